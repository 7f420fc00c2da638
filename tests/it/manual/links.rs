//! Every relative link in the manual leads to a file, and to a heading if it names one.

use std::fs;
use std::path::{Path, PathBuf};

use super::path;

fn pages(at: &Path) -> Vec<PathBuf> {
    match fs::read_dir(at) {
        Ok(entries) => {
            entries.flat_map(|entry| pages(&entry.expect("the folder is readable").path())).collect()
        }
        Err(_) if at.extension().is_some_and(|extension| extension == "md") => vec![at.to_owned()],
        Err(_) => Vec::new(),
    }
}

/// A page without its code blocks.
fn prose(page: &Path) -> String {
    fs::read_to_string(page).expect("a page is text").split("```").step_by(2).collect()
}

fn anchor(heading: &str) -> String {
    let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    words.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    let has_heading = || prose(&target).lines().any(|line| line.starts_with('#') && anchor(line) == fragment);
    target.exists() && (fragment.is_empty() || has_heading())
}

#[test]
fn every_link_resolves() {
    let (mut checked, mut broken) = (0, Vec::new());
    let roots = ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "docs", "deploy"];
    for page in roots.iter().flat_map(|root| pages(&path(root))) {
        for (link, _) in prose(&page).split("](").skip(1).filter_map(|rest| rest.split_once(')')) {
            checked += 1;
            if !link.contains("://") && !resolves(&page, link) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(checked > 100 && broken.is_empty(), "of {checked} links, these are broken: {broken:#?}");
}
