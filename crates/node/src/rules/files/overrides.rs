//! The overrides of a standalone node. They are kept apart from its rule files, which others may replace.
//!
//! The data directory's file `overrides` has one paragraph for each domain: its name, followed by
//! its overrides in the format that is appended to rule texts.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use leasehold_limit::rules::{RuleBook, RuleError, StoredOverrides, UPLOADED_FILE_NAME, parse_one};

use crate::rules::atomic_file::{self, WriteError};
use crate::rules::source::ReadError;

/// The overrides of all domains, and the file that stores them.
#[derive(Clone, Debug)]
pub(super) struct OverrideFile {
    /// `None`: they last as long as the process.
    path: Option<PathBuf>,
    /// The text to append, by domain.
    appended: BTreeMap<String, String>,
}

impl OverrideFile {
    /// Leaves out the overrides that have expired at this Unix time.
    pub(super) fn open(data: Option<&Path>, now_ms: u64) -> Result<Self, ReadError> {
        let path = data.map(|data| data.join("overrides"));
        let text = match path.as_ref().map(|path| (path, std::fs::read_to_string(path))) {
            Some((_, Ok(text))) => text,
            Some((path, Err(source))) if source.kind() != ErrorKind::NotFound => {
                return Err(ReadError { path: path.clone(), source });
            }
            Some(_) | None => String::new(),
        };
        let paragraphs = text
            .split_inclusive("\n\n")
            .map(|lines| StoredOverrides::split(lines.strip_suffix('\n').unwrap_or(lines)));
        let unexpired = |(domain, appended): (&str, &str)| {
            let mut stored = StoredOverrides::of(appended);
            stored.expire(now_ms);
            (domain.to_owned(), stored.append_to("").unwrap_or_else(|_| appended.to_owned()))
        };
        Ok(Self { path, appended: paragraphs.map(unexpired).collect() })
    }

    /// Takes a domain's overrides from its text.
    pub(super) fn set(&mut self, domain: &str, source: &str) {
        let (_rules, overrides) = StoredOverrides::split(source);
        self.appended.insert(domain.to_owned(), overrides.to_owned());
    }

    pub(super) fn save(&self) -> Result<(), WriteError> {
        let kept = self.appended.iter().filter(|(_, appended)| !appended.is_empty());
        let text: String = kept.flat_map(|(domain, appended)| [domain, appended, "\n"]).collect();
        self.path.as_ref().map_or(Ok(()), |path| atomic_file::write(path, &text))
    }

    /// Adds the overrides to rules that were read from files.
    pub(super) fn apply(&self, book: &mut RuleBook) -> Result<(), Vec<RuleError>> {
        for (name, domain) in &mut book.domains {
            if let Some(appended) = self.appended.get(&**name) {
                let without_overrides = domain.written_source();
                *domain =
                    parse_one(UPLOADED_FILE_NAME, &[without_overrides, appended].concat(), &domain.secret)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_override_that_expired_while_the_node_was_down_is_not_loaded() {
        let data = tempfile::tempdir().unwrap();
        let mut file = OverrideFile::open(Some(data.path()), 0).unwrap();
        file.set("api", "\n#leasehold:overrides:1\n# r blocked - 5 user=a\n# r 9/s - - user=b\n");
        file.save().unwrap();

        let loaded = |now_ms| {
            StoredOverrides::of(&OverrideFile::open(Some(data.path()), now_ms).unwrap().appended["api"])
                .iter()
                .count()
        };

        assert_eq!([4, 5].map(loaded), [2, 1]);
    }
}
