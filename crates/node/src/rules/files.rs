//! The rules of a standalone node, read from files and written back when an operator changes them.
//!
//! Invariants: the version increases by one at each accepted change, and at no other time. The watcher, SIGHUP and the admin
//! API all hold the `change` lock, so no change is lost and the node's own write is not mistaken for an edit.

mod overrides;
mod versions;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use leasehold_front::AdminError;
use leasehold_limit::KeySecret;
use leasehold_limit::rules::{RuleBook, RuleError, UPLOADED_FILE_NAME, documents, join_documents, parse_one};
use leasehold_model::{RulesVersion, Stamp};
use parking_lot::Mutex;

use super::RulesInForce;
use super::atomic_file::{self, WriteError};
use super::override_queue::OverrideQueue;
use super::overrides::now_ms;
use super::source::{ReadError, RuleFile, Source};
use crate::authority::ShardClock;
use crate::metrics::Metrics;
use overrides::OverrideFile;
use versions::Versions;
pub(crate) use versions::is_standalone_data;

/// Loads, reloads and edits a standalone node's rule files.
#[derive(Debug)]
pub(crate) struct FileRules {
    in_force: Arc<RulesInForce>,
    source: Source,
    versions: Versions,
    clock: Option<ShardClock>,
    overrides: Mutex<OverrideFile>,
    pub(super) override_queue: OverrideQueue,
    /// Locked for the duration of each change.
    change: Mutex<FileState>,
}

#[derive(Debug)]
struct FileState {
    /// The files at the last read, whether accepted or rejected. `None`: they were unreadable.
    last_read: Option<Vec<RuleFile>>,
    /// The files of the active rules.
    accepted: Vec<RuleFile>,
    /// The file of each domain.
    domain_files: BTreeMap<Arc<str>, PathBuf>,
    /// The last read was valid, but its version could not be stored.
    needs_retry: bool,
}

impl FileState {
    fn on_disk(&self, path: &Path) -> Option<&RuleFile> {
        self.last_read.iter().flatten().find(|file| file.path == path)
    }

    /// Whether the file has several documents and is not in force, so that their domains are unknown.
    fn has_refused_documents(&self, path: &Path) -> bool {
        let has_several = |text: &str| documents(text).len() > 1;
        match self.on_disk(path) {
            Some(file) => !self.accepted.contains(file) && has_several(&file.text),
            // It may not be UTF-8.
            None => {
                path.is_file()
                    && std::fs::read(path).is_ok_and(|bytes| has_several(&String::from_utf8_lossy(&bytes)))
            }
        }
    }
}

/// The outcome of a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reload {
    /// Nothing is different from the last time.
    Unchanged,
    /// New rules are in force.
    Accepted(RulesVersion),
    /// The files are invalid, and the old rules stay active.
    Refused,
}

/// Why rules could not be loaded.
#[derive(Debug)]
pub(crate) enum LoadError {
    Read(ReadError),
    Mistakes(Vec<RuleError>),
    /// The rules are valid, but their version could not be written to the data directory.
    StoreVersion(WriteError),
}

impl LoadError {
    /// For the rules' status, which lists every reason for a refusal by file.
    fn into_rule_errors(self) -> Vec<RuleError> {
        match self {
            Self::Read(error) => vec![error.into_rule_error()],
            Self::Mistakes(mistakes) => mistakes,
            Self::StoreVersion(error) => vec![RuleError {
                file: error.path.display().to_string(),
                line: 0,
                column: 0,
                field: String::new(),
                message: error.to_string(),
                fix: "make the data directory writable, then change the rules again".to_owned(),
            }],
        }
    }

    fn to_admin_error(&self) -> AdminError {
        match self {
            Self::Read(error) => {
                AdminError::Failed(format!("reading {}: {}", error.path.display(), error.source))
            }
            Self::Mistakes(mistakes) => AdminError::Invalid(mistakes.clone()),
            Self::StoreVersion(error) => error.to_admin_error(),
        }
    }
}

impl FileRules {
    /// Reads the first rules: without them a node doesn't start. Warns now and at each change while `default_domain` has
    /// no rules.
    pub(crate) fn load(
        source: Source,
        secret: KeySecret,
        metrics: Arc<Metrics>,
        default_domain: Option<String>,
    ) -> Result<Self, LoadError> {
        Self::load_with_data_dir(source, secret, metrics, default_domain, None)
    }

    /// Like [`Self::load`], continuing the versions that a data directory has seen.
    pub(crate) fn load_with_data_dir(
        source: Source,
        secret: KeySecret,
        metrics: Arc<Metrics>,
        default_domain: Option<String>,
        data: Option<&Path>,
    ) -> Result<Self, LoadError> {
        let (rules, skipped) = source.load_or_skip_subfolders(|source| {
            Self::open(source, secret.clone(), Arc::clone(&metrics), default_domain.clone(), data)
        })?;
        if let Some(error) = skipped {
            rules.refuse(error);
            let mut history = rules.in_force.reload_history.lock();
            history.skipped = std::mem::take(&mut history.mistakes);
        }
        Ok(rules)
    }

    fn open(
        source: Source,
        secret: KeySecret,
        metrics: Arc<Metrics>,
        default_domain: Option<String>,
        data: Option<&Path>,
    ) -> Result<Self, LoadError> {
        let versions = data.map_or(Ok(Versions::InMemory), Versions::stored_in).map_err(LoadError::Read)?;
        let files = source.read().map_err(LoadError::Read)?;
        let in_force = RulesInForce::without_rules(source.to_string(), secret, metrics, default_domain);
        let overrides = OverrideFile::open(data, now_ms()).map_err(LoadError::Read)?;
        let (mut first, domain_files) =
            build(&in_force, &overrides, &files, versions.first()).map_err(LoadError::Mistakes)?;
        versions.persist(versions.first()).map_err(LoadError::StoreVersion)?;
        // *Pushed* rules have no files: the embedding process, such as an xDS client, passes them to `replace`.
        if source != Source::Pushed {
            versions.date(&mut first, None);
            in_force.activate_initial(in_force.with_meters(first, None));
        }
        let state =
            FileState { last_read: Some(files.clone()), accepted: files, domain_files, needs_retry: false };
        Ok(Self {
            in_force: Arc::new(in_force),
            source,
            versions,
            clock: None,
            overrides: Mutex::new(overrides),
            override_queue: OverrideQueue::default(),
            change: Mutex::new(state),
        })
    }

    /// Uses the shard's clock to timestamp the activation of later rule sets.
    pub(crate) fn with_clock(self, clock: ShardClock) -> Self {
        Self { clock: Some(clock), ..self }
    }

    pub(crate) fn in_force(&self) -> &Arc<RulesInForce> {
        &self.in_force
    }

    pub(crate) fn source(&self) -> &Source {
        &self.source
    }

    /// Reads the files, and activates them if they have changed. Blocks on the disk.
    pub(crate) fn reload(&self) -> Reload {
        self.reload_locked(&mut self.change.lock())
    }

    /// Puts a pushed set in force: the name and text of each file. An equal set changes nothing.
    pub(crate) fn replace(&self, files: Vec<(String, String)>) -> Result<(), AdminError> {
        let files: Vec<_> =
            files.into_iter().map(|(name, text)| RuleFile { path: name.into(), text }).collect();
        let (mut state, is_first) = (self.change.lock(), self.in_force.active().is_none());
        if !is_first && files == state.accepted {
            self.in_force.reload_history.lock().mistakes.clear();
            return Ok(());
        }
        let (next, domain_files) = self.build(&files).map_err(|error| {
            let reply = error.to_admin_error();
            self.refuse(error);
            reply
        })?;
        (state.accepted, state.domain_files) = (files, domain_files);
        self.accept(next);
        Ok(())
    }

    /// Validates one domain's rules, writes them to their file and puts them in force. Blocks on the disk.
    pub(crate) fn put(&self, text: &str, expected: Option<RulesVersion>) -> Result<RulesVersion, AdminError> {
        let mut state = self.change.lock();
        self.reload_locked(&mut state);
        let current = self.in_force.version();
        if let Some(expected) = expected.filter(|expected| *expected != current) {
            return Err(AdminError::Conflict { expected, current });
        }
        let domain = self.in_force.parse(text).map_err(AdminError::Invalid)?;
        let path = self.source.path_for(&domain.name, &state.domain_files)?;
        let active = self.in_force.active();
        let existing = active.as_ref().and_then(|active| active.book.domains.get(&domain.name));
        // `written_source` is a domain's text without the overrides that were set through the API.
        if existing.is_some_and(|existing| *existing.written_source() == *text) {
            self.repair(&mut state, &RuleFile { path, text: text.to_owned() })?;
            return Ok(self.in_force.version());
        }
        let shared = self.shared_file(&state, &path, &domain.name, text)?;
        self.write(&mut state, &path, shared.as_deref().unwrap_or(text))
    }

    /// Writes an accepted file back if the next start would fail on it, unless it has several documents.
    fn repair(&self, state: &mut FileState, file: &RuleFile) -> Result<(), AdminError> {
        let is_broken = || match state.on_disk(&file.path) {
            Some(edited) => documents(&edited.text).len() == 1 && self.in_force.parse(&edited.text).is_err(),
            // In a folder it may have been renamed.
            None => matches!(self.source, Source::File(_)) && !file.path.exists(),
        };
        if state.accepted.contains(file) && is_broken() {
            atomic_file::write(&file.path, &file.text)?;
            self.reload_locked(state);
        }
        Ok(())
    }

    /// Stores and activates the overrides that `edit` appends to a domain's text. Blocks on the disk.
    pub(super) fn edit_overrides(
        &self,
        domain: &str,
        edit: impl FnOnce(Option<&str>) -> Result<String, AdminError>,
    ) -> Result<RulesVersion, AdminError> {
        let _change = self.change.lock();
        let old = self.in_force.require_domain(domain)?;
        let (new, mut overrides) = (edit(Some(&old.source))?, self.overrides.lock().clone());
        if new == *old.source {
            return Ok(self.in_force.version());
        }
        overrides.set(domain, &new);
        let mut next = self.in_force.active().map(|active| RuleBook::clone(&active.book)).unwrap_or_default();
        next.domains
            .insert(old.name, parse_one(UPLOADED_FILE_NAME, &new, &old.secret).map_err(AdminError::Invalid)?);
        next.version = self.next_version();
        self.versions.persist(next.version)?;
        overrides.save()?;
        *self.overrides.lock() = overrides;
        // Files that were refused are still not in force.
        let mistakes = self.in_force.reload_history.lock().mistakes.clone();
        let version = self.accept(next);
        self.in_force.reload_history.lock().mistakes = mistakes;
        Ok(version)
    }

    /// The file with one domain's document replaced, if the file holds other domains too.
    fn shared_file(
        &self,
        state: &FileState,
        path: &Path,
        domain: &str,
        text: &str,
    ) -> Result<Option<String>, AdminError> {
        let edit_by_hand = || {
            AdminError::ReadOnly(format!(
                "{domain:?} is merged from several documents, or {} has changes that are not in force: edit the files",
                path.display()
            ))
        };
        if state.has_refused_documents(path) {
            return Err(edit_by_hand());
        }
        let active = self.in_force.active();
        let existing = active.as_ref().and_then(|active| active.book.domains.get(domain));
        let (Some(existing), Some(file)) = (existing, state.accepted.iter().find(|file| file.path == path))
        else {
            return Ok(None);
        };
        if file.text == *existing.written_source() {
            return Ok(None);
        }
        let mut parts = documents(&file.text);
        let unedited = state.last_read.iter().flatten().any(|last_read| last_read == file);
        let part = parts.iter_mut().find(|part| unedited && **part == existing.written_source());
        *part.ok_or_else(edit_by_hand)? = text;
        Ok(Some(join_documents(parts)))
    }

    /// Writes one file, if the rules are valid with it, and puts them in force.
    fn write(&self, state: &mut FileState, path: &Path, text: &str) -> Result<RulesVersion, AdminError> {
        let files = replaced(self.current_files(state.last_read.as_deref())?, path, text);
        let (next, domain_files) = self.build(&files).map_err(|error| error.to_admin_error())?;
        atomic_file::write(path, text)?;
        *state =
            FileState { last_read: Some(files.clone()), accepted: files, domain_files, needs_retry: false };
        Ok(self.accept(next))
    }

    /// Removes one domain's file and takes its rules out of force. Blocks on the disk.
    pub(crate) fn remove(
        &self,
        domain: &str,
        expected: Option<RulesVersion>,
    ) -> Result<RulesVersion, AdminError> {
        let mut state = self.change.lock();
        self.reload_locked(&mut state);
        let current = self.in_force.version();
        if let Some(expected) = expected.filter(|expected| *expected != current) {
            return Err(AdminError::Conflict { expected, current });
        }
        self.in_force.require_domain(domain)?;
        let domain_file = self.source.path_for(domain, &state.domain_files)?;
        if let Some(rest) = self.shared_file(&state, &domain_file, domain, "")? {
            return self.write(&mut state, &domain_file, &rest);
        }
        let path = self.source.path_to_remove(domain, &state.domain_files)?;
        let last_read = self.current_files(state.last_read.as_deref())?;
        let files: Vec<_> = last_read.iter().filter(|file| file.path != path).cloned().collect();
        if files.is_empty() && !matches!(self.source, Source::RecursiveFolder(_)) {
            return Err(AdminError::ReadOnly(format!(
                "{} is the last rule file of its folder: an empty folder is treated as unmounted",
                path.display()
            )));
        }
        let (next, domain_files) = self.build(&files).map_err(|error| error.to_admin_error())?;
        atomic_file::remove(&path)?;
        *state =
            FileState { last_read: Some(files.clone()), accepted: files, domain_files, needs_retry: false };
        Ok(self.accept(next))
    }

    /// The files that a change starts from. An unreadable folder is an error, because other domains would lose their limits.
    /// An unreadable single file is not, because the change replaces it.
    fn current_files<'a>(&self, last_read: Option<&'a [RuleFile]>) -> Result<&'a [RuleFile], AdminError> {
        match (last_read, &self.source) {
            (Some(files), _) => Ok(files),
            (None, Source::File(_) | Source::BuiltIn | Source::Pushed) => Ok(&[]),
            (None, Source::Folder(_) | Source::RecursiveFolder(_)) => {
                let reload_history = self.in_force.reload_history.lock();
                let why = reload_history.mistakes.first().map(ToString::to_string).unwrap_or_default();
                Err(AdminError::Failed(format!("the other rules cannot be read: {why}")))
            }
        }
    }

    fn reload_locked(&self, state: &mut FileState) -> Reload {
        if self.source == Source::Pushed {
            return Reload::Unchanged;
        }
        let files = match self.source.read() {
            Ok(files) => files,
            Err(error) => {
                state.last_read = None;
                return self.refuse(LoadError::Read(error));
            }
        };
        if !std::mem::take(&mut state.needs_retry) && state.last_read.as_ref() == Some(&files) {
            return Reload::Unchanged;
        }
        state.last_read = Some(files.clone());
        if files == state.accepted {
            self.in_force.reload_history.lock().mistakes.clear();
            tracing::info!(version = %self.in_force.version(), "the rules on disk are again those in force");
            return Reload::Unchanged;
        }
        match self.build(&files) {
            Ok((next, domain_files)) => {
                (state.accepted, state.domain_files) = (files, domain_files);
                Reload::Accepted(self.accept(next))
            }
            Err(error) => {
                state.needs_retry = matches!(error, LoadError::StoreVersion(_));
                self.refuse(error)
            }
        }
    }

    fn build(&self, files: &[RuleFile]) -> Result<Built, LoadError> {
        let version = self.next_version();
        let built =
            build(&self.in_force, &self.overrides.lock(), files, version).map_err(LoadError::Mistakes)?;
        self.versions.persist(version).map_err(LoadError::StoreVersion)?;
        Ok(built)
    }

    fn next_version(&self) -> RulesVersion {
        RulesVersion(self.in_force.version().0.saturating_add(1)).max(self.versions.first())
    }

    fn accept(&self, next: RuleBook) -> RulesVersion {
        let mut next = self.in_force.with_meters(next, None);
        self.versions.date(Arc::make_mut(&mut next.book), self.clock.as_ref());
        self.in_force.accept(next)
    }

    fn refuse(&self, error: LoadError) -> Reload {
        if self.in_force.refuse(error.into_rule_errors()) { Reload::Refused } else { Reload::Unchanged }
    }
}

type Built = (RuleBook, BTreeMap<Arc<str>, PathBuf>);

fn build(
    in_force: &RulesInForce,
    overrides: &OverrideFile,
    files: &[RuleFile],
    version: RulesVersion,
) -> Result<Built, Vec<RuleError>> {
    let texts = files.iter().map(|file| (file.path.display().to_string(), &*file.text));
    let (mut book, names) = in_force.build(version, Stamp::ZERO, texts)?;
    overrides.apply(&mut book)?;
    let paths: BTreeMap<_, _> =
        files.iter().map(|file| (file.path.display().to_string(), &file.path)).collect();
    let domain_files = names.into_iter().map(|(domain, file)| (domain, paths[&file].clone()));
    Ok((book, domain_files.collect()))
}

fn replaced(files: &[RuleFile], path: &Path, text: &str) -> Vec<RuleFile> {
    let mut files: Vec<_> = files.iter().filter(|file| file.path != path).cloned().collect();
    files.push(RuleFile { path: path.to_owned(), text: text.to_owned() });
    files.sort();
    files
}
