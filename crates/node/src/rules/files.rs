//! Rules that this node reads from files, and writes to them when an operator changes them.
//!
//! Invariants: the version counts up by one at each accepted change and at nothing else; whoever changes rules (watcher,
//! SIGHUP, operator) holds `change` meanwhile, so that no change is lost and an operator's own write is not taken for
//! somebody else's.

mod versions;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use leasehold_front::AdminError;
use leasehold_limit::KeySecret;
use leasehold_limit::rules::{RuleError, documents, join_documents};
use leasehold_model::{RulesVersion, Stamp};
use parking_lot::Mutex;

use super::source::{ReadError, RuleFile, Source};
use super::{Active, RulesInForce, store};
use crate::authority::Line;
use crate::metrics::Metrics;
use versions::Versions;

/// The rules of a node that runs alone, and how they change.
#[derive(Debug)]
pub(crate) struct FileRules {
    in_force: Arc<RulesInForce>,
    source: Source,
    versions: Versions,
    /// Held by whoever changes rules.
    change: Mutex<Known>,
}

/// What is known of the files.
#[derive(Debug)]
struct Known {
    /// Those that were last looked at, in force or refused. `None`: they could not be read.
    seen: Option<Vec<RuleFile>>,
    /// Those that the rules in force were made from.
    accepted: Vec<RuleFile>,
    /// Which of these holds which domain.
    homes: BTreeMap<Arc<str>, PathBuf>,
}

/// What a reload came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reload {
    /// Nothing is different from the last time.
    Unchanged,
    /// New rules are in force.
    Accepted(RulesVersion),
    /// There are mistakes; the old rules stay.
    Refused,
}

/// Why there are no rules to start with.
#[derive(Debug)]
pub(crate) enum LoadError {
    Read(ReadError),
    Mistakes(Vec<RuleError>),
}

impl FileRules {
    /// Reads the first rules: without them a node doesn't start. Warns now and at each change while `fallback_domain` has
    /// no rules.
    pub(crate) fn load(
        source: Source,
        secret: KeySecret,
        metrics: Arc<Metrics>,
        fallback_domain: Option<String>,
    ) -> Result<Self, LoadError> {
        Self::resume(source, secret, metrics, fallback_domain, None)
    }

    /// Like [`Self::load`], continuing the versions that a data directory has seen.
    pub(crate) fn resume(
        source: Source,
        secret: KeySecret,
        metrics: Arc<Metrics>,
        fallback_domain: Option<String>,
        data: Option<&Path>,
    ) -> Result<Self, LoadError> {
        let versions =
            data.map_or(Ok(Versions::InMemory(None)), Versions::stored_in).map_err(LoadError::Read)?;
        let files = source.read().map_err(LoadError::Read)?;
        let in_force = RulesInForce::unknown(source.to_string(), secret, metrics, fallback_domain);
        let (mut first, homes) = build(&in_force, &files, versions.first()).map_err(LoadError::Mistakes)?;
        versions.reserve(versions.first()).map_err(LoadError::Mistakes)?;
        Arc::make_mut(&mut first.book).since = versions.now();
        if source != Source::Pushed {
            in_force.begin(first);
        }
        let known = Known { seen: Some(files.clone()), accepted: files, homes };
        Ok(Self { in_force: Arc::new(in_force), source, versions, change: Mutex::new(known) })
    }

    /// These, with later sets in force since what `line` says when they are swapped in.
    pub(crate) fn since_by(self, line: Line) -> Self {
        Self { versions: Versions::InMemory(Some(line)), ..self }
    }

    /// The rules in force.
    pub(crate) fn in_force(&self) -> &Arc<RulesInForce> {
        &self.in_force
    }

    /// Where the rules come from.
    pub(crate) fn source(&self) -> &Source {
        &self.source
    }

    /// Looks at the files and puts what has changed in force. Blocks on the disk.
    pub(crate) fn reload(&self) -> Reload {
        self.catch_up(&mut self.change.lock())
    }

    /// Puts a pushed set in force: the name and text of each file. An equal set changes nothing.
    pub(crate) fn replace(&self, files: Vec<(String, String)>) -> Result<(), AdminError> {
        let files: Vec<_> =
            files.into_iter().map(|(name, text)| RuleFile { path: name.into(), text }).collect();
        let (mut known, is_first) = (self.change.lock(), self.in_force.active().is_none());
        if !is_first && files == known.accepted {
            self.in_force.history.lock().mistakes.clear();
            return Ok(());
        }
        let (next, homes) = self.build(&files).map_err(|mistakes| {
            self.refuse(mistakes.clone());
            AdminError::Invalid(mistakes)
        })?;
        (known.accepted, known.homes) = (files, homes);
        self.accept(next);
        Ok(())
    }

    /// Validates one domain's rules, writes them to their file and puts them in force. Blocks on the disk.
    pub(crate) fn put(&self, text: &str, expected: Option<RulesVersion>) -> Result<RulesVersion, AdminError> {
        let mut known = self.change.lock();
        self.catch_up(&mut known);
        let current = self.in_force.version();
        if let Some(expected) = expected.filter(|expected| *expected != current) {
            return Err(AdminError::Conflict { expected, current });
        }
        let domain = self.in_force.parse(text).map_err(AdminError::Invalid)?;
        let path = self.source.path_for(&domain.name, &known.homes)?;
        let active = self.in_force.active();
        let held = active.as_ref().and_then(|active| active.book.domains.get(&domain.name));
        if held.is_some_and(|held| *held.source == *text) {
            return Ok(current);
        }
        let shared = self.shared_file(&known, &path, &domain.name, text)?;
        self.write(&mut known, &path, shared.as_deref().unwrap_or(text))
    }

    /// The file with one domain's document replaced, if the file holds other domains too.
    fn shared_file(
        &self,
        known: &Known,
        path: &Path,
        domain: &str,
        text: &str,
    ) -> Result<Option<String>, AdminError> {
        let active = self.in_force.active();
        let held = active.as_ref().and_then(|active| active.book.domains.get(domain));
        let (Some(held), Some(file)) = (held, known.accepted.iter().find(|file| file.path == path)) else {
            return Ok(None);
        };
        if file.text == *held.source {
            return Ok(None);
        }
        let mut parts = documents(&file.text);
        let unedited = known.seen.iter().flatten().any(|seen| seen == file);
        let Some(part) = parts.iter_mut().find(|part| unedited && **part == &*held.source) else {
            return Err(AdminError::ReadOnly(format!(
                "{domain:?} is merged from several documents, or {} has changes that are not in force: edit the files",
                path.display()
            )));
        };
        *part = text;
        Ok(Some(join_documents(parts)))
    }

    /// Writes one file, if the rules are valid with it, and puts them in force.
    fn write(&self, known: &mut Known, path: &Path, text: &str) -> Result<RulesVersion, AdminError> {
        let files = replaced(self.others(known.seen.as_deref())?, path, text);
        let (next, homes) = self.build(&files).map_err(AdminError::Invalid)?;
        store::write(path, text)?;
        *known = Known { seen: Some(files.clone()), accepted: files, homes };
        Ok(self.accept(next))
    }

    /// Removes one domain's file and takes its rules out of force. Blocks on the disk.
    pub(crate) fn remove(
        &self,
        domain: &str,
        expected: Option<RulesVersion>,
    ) -> Result<RulesVersion, AdminError> {
        let mut known = self.change.lock();
        self.catch_up(&mut known);
        let current = self.in_force.version();
        if let Some(expected) = expected.filter(|expected| *expected != current) {
            return Err(AdminError::Conflict { expected, current });
        }
        self.in_force.knows(domain)?;
        let home = self.source.path_for(domain, &known.homes)?;
        if let Some(rest) = self.shared_file(&known, &home, domain, "")? {
            return self.write(&mut known, &home, &rest);
        }
        let path = self.source.path_to_remove(domain, &known.homes)?;
        let seen = self.others(known.seen.as_deref())?;
        let files: Vec<_> = seen.iter().filter(|file| file.path != path).cloned().collect();
        if files.is_empty() && !matches!(self.source, Source::Tree(_)) {
            return Err(AdminError::ReadOnly(format!(
                "{} is the last rule file of its folder: an empty one is taken for one that isn't mounted",
                path.display()
            )));
        }
        let (next, homes) = self.build(&files).map_err(AdminError::Invalid)?;
        store::remove(&path)?;
        *known = Known { seen: Some(files.clone()), accepted: files, homes };
        Ok(self.accept(next))
    }

    /// The files that one is replaced among. A folder that can't be read hides the limits of other domains; a file that
    /// can't be read holds nothing but what is replaced.
    fn others<'a>(&self, seen: Option<&'a [RuleFile]>) -> Result<&'a [RuleFile], AdminError> {
        match (seen, &self.source) {
            (Some(files), _) => Ok(files),
            (None, Source::File(_) | Source::BuiltIn | Source::Pushed) => Ok(&[]),
            (None, Source::Folder(_) | Source::Tree(_)) => {
                let history = self.in_force.history.lock();
                let why = history.mistakes.first().map(ToString::to_string).unwrap_or_default();
                Err(AdminError::Failed(format!("the other rules cannot be read: {why}")))
            }
        }
    }

    fn catch_up(&self, known: &mut Known) -> Reload {
        if self.source == Source::Pushed {
            return Reload::Unchanged;
        }
        let files = match self.source.read() {
            Ok(files) => files,
            Err(error) => {
                known.seen = None;
                return self.refuse(vec![error.into_mistake()]);
            }
        };
        if known.seen.as_ref() == Some(&files) {
            return Reload::Unchanged;
        }
        known.seen = Some(files.clone());
        if files == known.accepted {
            self.in_force.history.lock().mistakes.clear();
            tracing::info!(version = %self.in_force.version(), "the rules on disk are again those in force");
            return Reload::Unchanged;
        }
        match self.build(&files) {
            Ok((next, homes)) => {
                (known.accepted, known.homes) = (files, homes);
                Reload::Accepted(self.accept(next))
            }
            Err(mistakes) => self.refuse(mistakes),
        }
    }

    fn build(&self, files: &[RuleFile]) -> Result<Built, Vec<RuleError>> {
        let version = RulesVersion(self.in_force.version().0.saturating_add(1)).max(self.versions.first());
        let built = build(&self.in_force, files, version)?;
        self.versions.reserve(version)?;
        Ok(built)
    }

    fn accept(&self, mut next: Active) -> RulesVersion {
        Arc::make_mut(&mut next.book).since = self.versions.now();
        self.in_force.accept(next)
    }

    fn refuse(&self, mistakes: Vec<RuleError>) -> Reload {
        if self.in_force.refuse(mistakes) { Reload::Refused } else { Reload::Unchanged }
    }
}

type Built = (Active, BTreeMap<Arc<str>, PathBuf>);

fn build(
    in_force: &RulesInForce,
    files: &[RuleFile],
    version: RulesVersion,
) -> Result<Built, Vec<RuleError>> {
    let texts = files.iter().map(|file| (file.path.display().to_string(), &*file.text));
    let (active, names) = in_force.build(version, Stamp::ZERO, None, texts)?;
    let paths: BTreeMap<_, _> =
        files.iter().map(|file| (file.path.display().to_string(), &file.path)).collect();
    let homes = names.into_iter().map(|(domain, file)| (domain, paths[&file].clone()));
    Ok((active, homes.collect()))
}

fn replaced(files: &[RuleFile], path: &Path, text: &str) -> Vec<RuleFile> {
    let mut files: Vec<_> = files.iter().filter(|file| file.path != path).cloned().collect();
    files.push(RuleFile { path: path.to_owned(), text: text.to_owned() });
    files.sort();
    files
}
