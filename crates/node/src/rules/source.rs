//! Where rules come from: the built-in examples, one file, or a folder of files.
//!
//! Invariant: a set is read twice and must be the same both times, so that files swapped meanwhile don't mix.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use leasehold_front::AdminError;
use leasehold_limit::rules::{FILE_BYTES_MAX, RuleError};

use crate::files::read_text;

/// The built-in example rules.
pub const EXAMPLE_RULES_YAML: &str = include_str!("../dev_rules.yaml");

/// A folder with more rule files is rejected, because reading only some would drop limits.
pub(super) const FILES_MAX: usize = 4_096;

/// Attempts to get two equal reads. After these the last read is used, and the next event or poll reads again.
const READINGS_MAX: usize = 5;

/// Where rules come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// The examples in the program.
    BuiltIn,
    /// One file, with a domain in each document.
    File(PathBuf),
    /// Every `*.yaml` and `*.yml` in it that isn't hidden.
    Folder(PathBuf),
    /// A folder with its subfolders. It may be empty.
    RecursiveFolder(PathBuf),
    /// Whole sets passed to [`Node::replace_rules`](crate::Node::replace_rules).
    Pushed,
}

/// One rule file as it was read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RuleFile {
    pub(crate) path: PathBuf,
    pub(crate) text: String,
}

/// A file or folder that could not be read.
#[derive(Debug)]
pub(crate) struct ReadError {
    pub(crate) path: PathBuf,
    pub(crate) source: io::Error,
}

impl Source {
    /// Treats the path as a folder if it is one now, and otherwise as a file.
    pub(crate) fn path_or_built_in(path: Option<&Path>) -> Self {
        match path {
            None => Self::BuiltIn,
            Some(path) if path.is_dir() => Self::Folder(path.to_owned()),
            Some(path) => Self::File(path.to_owned()),
        }
    }

    /// The files, by path. Blocks on the disk.
    pub(crate) fn read(&self) -> Result<Vec<RuleFile>, ReadError> {
        let mut last = self.read_once()?;
        for _ in 1..READINGS_MAX {
            let again = self.read_once()?;
            if again == last {
                break;
            }
            last = again;
        }
        Ok(last)
    }

    fn read_once(&self) -> Result<Vec<RuleFile>, ReadError> {
        match self {
            Self::BuiltIn => {
                Ok(vec![RuleFile { path: PathBuf::from("built in"), text: EXAMPLE_RULES_YAML.to_owned() }])
            }
            Self::File(path) => Ok(vec![read_file(path)?]),
            Self::Pushed => Ok(Vec::new()),
            Self::Folder(folder) | Self::RecursiveFolder(folder) => {
                let listed = if matches!(self, Self::RecursiveFolder(_)) {
                    super::tree::list(folder)
                } else {
                    rule_files(folder)
                };
                let paths = listed.map_err(|source| ReadError { path: folder.clone(), source })?;
                paths.iter().map(|path| read_file(path)).collect()
            }
        }
    }

    /// The file that one domain's rules are written to.
    pub(crate) fn path_for(
        &self,
        domain: &str,
        domain_files: &BTreeMap<Arc<str>, PathBuf>,
    ) -> Result<PathBuf, AdminError> {
        let path = match (self, domain_files.get(domain)) {
            (Self::BuiltIn, _) => {
                return Err(AdminError::ReadOnly(
                    "the rules are the built-in examples; start with rules: FILE to change them".to_owned(),
                ));
            }
            (Self::Pushed, _) => {
                return Err(AdminError::ReadOnly(
                    "the rules come from a control plane; change them there".to_owned(),
                ));
            }
            (Self::File(_) | Self::Folder(_) | Self::RecursiveFolder(_), Some(path)) => path.clone(),
            (Self::File(path), None) => {
                return Err(AdminError::ReadOnly(format!(
                    "{} does not hold the domain {domain:?}; add it there, or start with rules: FOLDER to hold several",
                    path.display()
                )));
            }
            (Self::Folder(folder) | Self::RecursiveFolder(folder), None) => new_file(folder, domain)?,
        };
        if path.is_symlink() {
            return Err(AdminError::ReadOnly(format!(
                "{} is a symbolic link: edit its target",
                path.display()
            )));
        }
        Ok(path)
    }

    /// The file to delete when a domain is removed.
    pub(crate) fn path_to_remove(
        &self,
        domain: &str,
        domain_files: &BTreeMap<Arc<str>, PathBuf>,
    ) -> Result<PathBuf, AdminError> {
        if let Self::File(path) = self {
            return Err(AdminError::ReadOnly(format!(
                "{} is all the rules there are: a node starts with some; start with rules: FOLDER to hold several",
                path.display()
            )));
        }
        self.path_for(domain, domain_files)
    }

    /// The folders whose changes may change the rules.
    pub(crate) fn folders(&self) -> Vec<PathBuf> {
        match self {
            Self::BuiltIn | Self::Pushed => Vec::new(),
            Self::Folder(folder) | Self::RecursiveFolder(folder) => vec![folder.clone()],
            Self::File(path) => {
                let target = path.canonicalize().ok();
                let mut folders: Vec<_> =
                    [Some(path.as_path()), target.as_deref()].into_iter().flatten().map(parent).collect();
                folders.dedup();
                folders
            }
        }
    }
}

fn parent(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
        Some(_) | None => PathBuf::from("."),
    }
}

/// The rule files of a folder, sorted by path. Skips hidden names, such as editor files and Kubernetes' `..data`.
///
/// # Errors
/// The folder can't be read, or holds no rule file, or too many.
pub fn rule_files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        let hidden = path.file_name().is_none_or(|name| name.as_encoded_bytes().starts_with(b"."));
        let yaml = path.extension().is_some_and(|extension| extension == "yaml" || extension == "yml");
        if yaml && !hidden && !path.is_dir() {
            paths.push(path);
        }
    }
    if paths.len() > FILES_MAX {
        return Err(io::Error::other(format!("more than {FILES_MAX} rule files")));
    }
    // An empty folder is more likely a missing mount than an intent to have no limits.
    if paths.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "no *.yaml file in this folder"));
    }
    paths.sort();
    Ok(paths)
}

/// The name and text of each rule file in a folder and its subfolders. Blocks on the disk.
///
/// # Errors
/// The folder or one of the files cannot be read.
pub fn read_rule_tree(folder: &Path) -> Result<Vec<(String, String)>, RuleError> {
    let files = Source::RecursiveFolder(folder.to_owned()).read().map_err(ReadError::into_rule_error)?;
    Ok(files.into_iter().map(|file| (file.path.display().to_string(), file.text)).collect())
}

fn read_file(path: &Path) -> Result<RuleFile, ReadError> {
    match read_text(path, FILE_BYTES_MAX) {
        Ok(text) => Ok(RuleFile { path: path.to_owned(), text }),
        Err(source) => Err(ReadError { path: path.to_owned(), source }),
    }
}

/// A new domain's file is named after it.
fn new_file(folder: &Path, domain: &str) -> Result<PathBuf, AdminError> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    if domain.starts_with('.') || !domain.chars().all(plain) {
        return Err(AdminError::ReadOnly(format!(
            "no file can be named after the domain {domain:?}: put one into {} by hand",
            folder.display()
        )));
    }
    let path = folder.join(format!("{domain}.yaml"));
    if path.exists() {
        return Err(AdminError::Failed(format!(
            "{} exists and does not hold the domain {domain:?}: fix or move it first",
            path.display()
        )));
    }
    Ok(path)
}

impl ReadError {
    /// Converts to a rule error, so that it is reported like one.
    pub(crate) fn into_rule_error(self) -> RuleError {
        RuleError {
            file: self.path.display().to_string(),
            line: 1,
            column: 1,
            field: String::new(),
            message: format!("cannot be read: {}", self.source),
            fix: "make the file readable again, or remove it from the folder".to_owned(),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BuiltIn => f.write_str("built in"),
            Self::Pushed => f.write_str("control plane"),
            Self::File(path) | Self::Folder(path) | Self::RecursiveFolder(path) => path.display().fmt(f),
        }
    }
}
