//! The rules that a sidecar starts from when no node is reachable: the last set it received, or else local files.
//!
//! Invariant: a node's rules replace them as soon as they arrive, unless they are older than the cache and that node is not ready.
//! A missing or damaged cache never prevents a start.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use leasehold_client::KnownRules;
use leasehold_decide::Region;
use leasehold_limit::KeySecret;
use leasehold_limit::rules::{FILE_BYTES_MAX, RuleBook, RuleError, merge_ratelimit, parse_all};
use leasehold_model::RulesVersion;
use leasehold_service::files::read_text;
use leasehold_service::security::FileError;

use crate::config::RulesConfig;

/// The rules read at startup, from the cache or local files.
#[derive(Debug)]
pub(crate) struct StartupRules {
    pub(crate) book: Arc<RuleBook>,
    pub(crate) region: Option<Region>,
    /// `None` if they come from local files, so that their counter keys are not the cluster's.
    pub(crate) cached: Option<KnownRules>,
}

impl StartupRules {
    /// Reads what the configuration names. Blocks on the disk.
    ///
    /// # Errors
    /// A local file is unreadable or invalid. That is reported at every start, not only during an outage.
    pub(crate) fn load(config: &RulesConfig) -> Result<Option<Self>, FileError> {
        let local = read_files(&config.files)?;
        Ok(match config.cache.as_deref().and_then(read_cache) {
            Some(cached) => Some(Self {
                book: Arc::clone(&cached.book),
                region: cached.region.clone(),
                cached: Some(cached),
            }),
            None => local.map(|book| Self { book: Arc::new(book), region: None, cached: None }),
        })
    }
}

fn read_cache(path: &Path) -> Option<KnownRules> {
    // Reading a pipe or a device might never end.
    if !path.is_file() {
        return None;
    }
    let read = fs::read(path).and_then(|bytes| KnownRules::from_bytes(&bytes));
    read.inspect_err(|error| tracing::warn!(path = %path.display(), %error, "ignoring the rule cache")).ok()
}

/// Replaces the cache atomically. Only its owner may read it: it holds the secrets of counter keys. Blocks on the disk.
pub(crate) fn write_cache(path: &Path, rules: &KnownRules) -> io::Result<()> {
    let Some(bytes) = rules.to_bytes() else { return Ok(()) };
    if path.exists() && !path.is_file() {
        return Err(io::Error::other("not a regular file; name a file in rules.cache"));
    }
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{:016x}", rand::random::<u64>()));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    let written =
        file.write_all(&bytes).and_then(|()| file.sync_data()).and_then(|()| fs::rename(&temporary, path));
    written.inspect_err(|_| drop(fs::remove_file(&temporary)))
}

fn read_files(paths: &[PathBuf]) -> Result<Option<RuleBook>, FileError> {
    let Some(last) = paths.last() else { return Ok(None) };
    let secret = KeySecret::new(rand::random());
    let mut domains = Vec::new();
    for path in paths {
        for file in rule_files(path).map_err(|error| unusable(path, error))? {
            let name = file.display().to_string();
            let text = read_text(&file, FILE_BYTES_MAX).map_err(|error| unusable(&file, error))?;
            let parsed = parse_all(&name, &text, &secret).map_err(|errors| invalid(&file, &errors))?;
            domains.extend(parsed.into_iter().map(|domain| (name.clone(), domain)));
        }
    }
    // Several envoyproxy/ratelimit files can make up one domain.
    let book = merge_ratelimit(domains, &secret).and_then(|domains| RuleBook::new(RulesVersion(0), domains));
    book.map(Some).map_err(|errors| invalid(last, &errors))
}

/// The file itself, or the YAML files of a directory that are not hidden.
fn rule_files(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| {
        file.extension().is_some_and(|extension| extension == "yaml" || extension == "yml")
            && file.file_name().is_some_and(|name| !name.as_encoded_bytes().starts_with(b"."))
    });
    files.sort();
    if files.is_empty() {
        return Err(io::Error::other("the directory has no .yaml or .yml file; add one or name a file"));
    }
    Ok(files)
}

fn invalid(path: &Path, errors: &[RuleError]) -> FileError {
    unusable(path, errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
}

fn unusable(path: &Path, message: impl ToString) -> FileError {
    FileError { field: "rules.files", path: path.to_owned(), message: message.to_string() }
}
