//! Lists the rule files of a folder and its subfolders, as envoyproxy/ratelimit reads them.
//!
//! Links are followed and hidden names are skipped, so a mounted ConfigMap yields each file once.

use std::io;
use std::path::{Path, PathBuf};

use leasehold_limit::KeySecret;
use leasehold_limit::rules::{FILE_BYTES_MAX, RuleBook};
use leasehold_model::RulesVersion;

use super::parse_domains;
use super::source::{FILES_MAX, RuleFile, Source};
use crate::files::read_text;

/// Levels of subfolders. More are probably a loop of links, and are refused.
const DEPTH_MAX: usize = 16;

impl Source {
    /// A folder with its subfolders, unless they make its rules invalid and have no domain of their own. Commit 5b55da0 read no
    /// subfolders, so its users may keep old copies or other YAML there. Blocks on the disk.
    pub(crate) fn tree_or_top_folder(folder: PathBuf) -> Self {
        let (top, tree) = (Self::Folder(folder.clone()), Self::RecursiveFolder(folder));
        let (Ok(top_files), Ok(files)) = (top.read(), tree.read()) else { return tree };
        let Some(top_book) = (files != top_files).then(|| valid_book(&top_files)).flatten() else {
            return tree;
        };
        let adds_no_domain = |file: &RuleFile| match valid_book(std::slice::from_ref(file)) {
            Some(book) => book.domains.keys().all(|domain| top_book.domains.contains_key(domain)),
            None => !looks_like_rules(&file.text),
        };
        if valid_book(&files).is_some() || !files.iter().all(adds_no_domain) {
            return tree;
        }
        tracing::warn!(folder = %top, "subfolders are ignored until the next start; see `leasehold rules lint --recursive`");
        top
    }
}

fn valid_book(files: &[RuleFile]) -> Option<RuleBook> {
    let texts = files.iter().map(|file| (file.path.display().to_string(), &*file.text));
    RuleBook::new(RulesVersion(1), parse_domains(texts, &KeySecret::new([0; 16])).ok()?).ok()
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
    use super::*;

    #[test]
    fn subfolders_are_ignored_only_if_they_break_the_rules_and_add_none() {
        let [own, other] = ["a", "b"].map(|domain| format!("{{ domain: {domain}, descriptors: [] }}"));
        for (nested, is_ignored) in [
            (&[&*own][..], true),
            (&["host: mydomain.example", &own], true),
            (&[&other], false),
            (&[&own, &other], false),
            (&["{ domain: b, descriptors: [ }"], false),
            (&[], false),
        ] {
            let folder = tempfile::tempdir().unwrap();
            std::fs::write(folder.path().join("a.yaml"), &own).unwrap();
            std::fs::create_dir(folder.path().join("old")).unwrap();
            for (nth, text) in nested.iter().enumerate() {
                std::fs::write(folder.path().join(format!("old/{nth}.yaml")), text).unwrap();
            }
            let source = Source::tree_or_top_folder(folder.path().into());
            assert_eq!(matches!(source, Source::Folder(_)), is_ignored, "{nested:?}");
        }
    }
}
