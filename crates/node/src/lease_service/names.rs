//! The names of connected sidecars, for the lease list of the admin API.
//!
//! Invariant: a name is untrusted input. It is truncated, and has no control or bidirectional characters.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_lease::EdgeId;
use parking_lot::Mutex;

/// Longer names are truncated.
const CHARS_MAX: usize = 64;

/// One entry per connected sidecar, and one for this node.
#[derive(Debug, Default)]
pub(crate) struct EdgeNames(Mutex<BTreeMap<EdgeId, Entry>>);

#[derive(Debug)]
struct Entry {
    name: String,
    /// A reconnecting sidecar briefly has two streams.
    streams: usize,
}

/// Unregisters a sidecar's name when dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    names: Arc<EdgeNames>,
    edge: EdgeId,
}

impl EdgeNames {
    /// Registers a name until the result is dropped.
    pub(crate) fn register(self: &Arc<Self>, edge: EdgeId, name: &str) -> Registration {
        self.insert(edge, name);
        Registration { names: Arc::clone(self), edge }
    }

    /// Registers a name permanently.
    pub(crate) fn insert(&self, edge: EdgeId, name: &str) {
        let mut names = self.0.lock();
        let entry = names.entry(edge).or_insert_with(|| Entry { name: String::new(), streams: 0 });
        entry.name = printable_name(name);
        entry.streams += 1;
    }

    /// The sidecar's name, if it is connected and has one.
    pub(crate) fn of(&self, edge: EdgeId) -> Option<String> {
        self.0.lock().get(&edge).map(|entry| entry.name.clone()).filter(|name| !name.is_empty())
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut names = self.names.0.lock();
        let Some(entry) = names.get_mut(&self.edge) else { return };
        entry.streams -= 1;
        if entry.streams == 0 {
            names.remove(&self.edge);
        }
    }
}

/// Truncates an untrusted name, and replaces everything but printable ASCII with `?`.
pub(crate) fn printable_name(name: &str) -> String {
    let shown = |c: char| if c.is_ascii_graphic() || c == ' ' { c } else { '?' };
    name.trim().chars().take(CHARS_MAX).map(shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_known_while_its_sidecar_is_connected() {
        let names = Arc::new(EdgeNames::default());
        let first = names.register(EdgeId(1), "gateway");
        let again = names.register(EdgeId(1), "gateway");
        drop(first);
        assert_eq!(names.of(EdgeId(1)).as_deref(), Some("gateway"));
        drop(again);
        assert_eq!(names.of(EdgeId(1)), None);
        let _nameless = names.register(EdgeId(2), "");
        assert_eq!(names.of(EdgeId(2)), None);
    }

    #[test]
    fn a_name_is_sanitized_and_truncated() {
        assert_eq!(printable_name(" a\x1b[2J\u{202e}b\n "), "a?[2J?b");
        assert_eq!(printable_name(&"x".repeat(300)).len(), CHARS_MAX);
    }
}
