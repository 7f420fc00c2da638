//! Lists the rule files of a folder and its subfolders, as envoyproxy/ratelimit reads them.
//!
//! Links are followed and hidden names are skipped, so a mounted ConfigMap yields each file once.

use std::io;
use std::path::{Path, PathBuf};

use leasehold_limit::rules::FILE_BYTES_MAX;

use super::source::FILES_MAX;
use crate::files::read_text;

/// Levels of subfolders. More are probably a loop of links, and are refused.
const DEPTH_MAX: usize = 16;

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
    let has_field =
        |text: &str, field| text.contains(&format!("{field}:")) || text.contains(&format!("\"{field}\""));
    ![".yaml", ".yml", ".md", ".bak", "~"].iter().any(|mark| name.contains(mark))
        && read_text(path, FILE_BYTES_MAX)
            .is_ok_and(|text| has_field(&text, "domain") || has_field(&text, "descriptors"))
}
