//! Lists the rule files of a folder and its subfolders, as envoyproxy/ratelimit reads them.
//!
//! Links are followed and hidden names are skipped, so a mounted ConfigMap yields each file once.

use std::io;
use std::path::{Path, PathBuf};

use leasehold_limit::rules::FILE_BYTES_MAX;

use super::LoadError;
use super::source::{FILES_MAX, Source};
use crate::files::read_text;

/// Levels of subfolders. More are probably a loop of links, and are refused.
const DEPTH_MAX: usize = 16;

impl Source {
    /// Calls `load` for this source, or without its subfolders if only they make it fail, and then also returns their error.
    /// Commit 5b55da0 read no subfolders, so its users may keep anything there.
    pub(crate) fn load_or_skip_subfolders<T>(
        self,
        load: impl Fn(Self) -> Result<T, LoadError>,
    ) -> Result<(T, Option<LoadError>), LoadError> {
        let Self::RecursiveFolder(folder) = self.clone() else { return Ok((load(self)?, None)) };
        let error = match load(self) {
            Ok(loaded) => return Ok((loaded, None)),
            Err(error) => error,
        };
        let Ok(loaded) = load(Self::Folder(folder.clone())) else { return Err(error) };
        tracing::error!(
            folder = %folder.display(),
            "only this folder's own *.yaml and *.yml files are enforced; fix what `leasehold rules lint --recursive` reports, \
             then restart, or in a cluster run `leasehold rules apply`"
        );
        Ok((loaded, Some(error)))
    }
}

/// The rule files, sorted. There may be none.
pub(super) fn list(root: &Path) -> io::Result<Vec<PathBuf>> {
    let (mut files, mut folders) = (Vec::new(), vec![(root.to_owned(), 0)]);
    while let Some((folder, depth)) = folders.pop() {
        for entry in std::fs::read_dir(folder)? {
            let entry = entry?;
            let (name, path) = (entry.file_name().display().to_string(), entry.path());
            if name.starts_with('.') || name == "lost+found" {
                continue;
            }
            if path.is_dir() {
                folders.push((path, depth + 1));
            } else if is_rule_file(&name, &path) {
                files.push(path);
            }
        }
        if depth > DEPTH_MAX || files.len() > FILES_MAX {
            return Err(io::Error::other(format!(
                "more than {FILES_MAX} rule files or {DEPTH_MAX} levels of folders"
            )));
        }
    }
    files.sort();
    Ok(files)
}

/// A file of another name than `*.yaml` counts if it looks like rules, unless it is a backup or a Markdown page.
fn is_rule_file(name: &str, path: &Path) -> bool {
    if name.ends_with(".yaml") || name.ends_with(".yml") {
        return true;
    }
    ![".yaml", ".yml", ".md", ".bak", "~"].iter().any(|mark| name.contains(mark))
        && read_text(path, FILE_BYTES_MAX).is_ok_and(|text| looks_like_rules(&text))
}

fn looks_like_rules(text: &str) -> bool {
    let has_field = |field| text.contains(&format!("{field}:")) || text.contains(&format!("\"{field}\""));
    has_field("domain") || has_field("descriptors")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use leasehold_limit::KeySecret;

    use super::*;
    use crate::metrics::Metrics;
    use crate::rules::FileRules;
    use crate::rules::files::Reload;

    #[test]
    fn invalid_subfolders_are_reported_and_do_not_stop_the_start() {
        let [own, other] = ["a", "b"].map(|domain| format!("{{ domain: {domain}, descriptors: [] }}"));
        let (own, other, invalid) = (own.as_bytes(), other.as_bytes(), &b"{ domain: b, descriptors: [ }"[..]);
        for (top, nested, domains_and_errors) in [
            (own, &[other][..], Some((2, false))),
            (own, &[own], Some((1, true))),
            (own, &[own, other], Some((1, true))),
            (own, &[b"host: mydomain.example"], Some((1, true))),
            (own, &[invalid], Some((1, true))),
            (own, &[b"\xff"], Some((1, true))),
            (invalid, &[other], None),
        ] {
            let folder = tempfile::tempdir().unwrap();
            std::fs::write(folder.path().join("a.yaml"), top).unwrap();
            std::fs::create_dir(folder.path().join("old")).unwrap();
            for (nth, text) in nested.iter().enumerate() {
                std::fs::write(folder.path().join(format!("old/{nth}.yaml")), text).unwrap();
            }
            let source = Source::RecursiveFolder(folder.path().into());
            let rules = FileRules::load(source, KeySecret::new([0; 16]), Arc::new(Metrics::new()), None);
            let status = rules.ok().map(|rules| {
                std::fs::write(folder.path().join("a.yaml"), [top, b"\n# changed"].concat()).unwrap();
                assert!(matches!(rules.reload(), Reload::Accepted(_)));
                rules.in_force().status()
            });
            let seen = status.map(|status| (status.domains.len(), !status.errors.is_empty()));
            assert_eq!(seen, domains_and_errors, "{nested:?}");
        }
    }
}
