//! A string interner.

use std::collections::HashMap;

/// An interned string, valid only in the history that created it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Interned(u32);

#[derive(Debug, Default)]
pub(crate) struct Interner {
    texts: Vec<Box<str>>,
    found: HashMap<Box<str>, Interned>,
}

impl Interner {
    pub(super) fn intern(&mut self, text: &str) -> Interned {
        if let Some(known) = self.find(text) {
            return known;
        }
        let name = Interned(
            u32::try_from(self.texts.len()).expect("a run has fewer names than checks fit in memory"),
        );
        self.texts.push(text.into());
        self.found.insert(text.into(), name);
        name
    }

    pub(super) fn find(&self, text: &str) -> Option<Interned> {
        self.found.get(text).copied()
    }

    pub(super) fn text(&self, name: Interned) -> &str {
        usize::try_from(name.0).ok().and_then(|index| self.texts.get(index)).map_or("", AsRef::as_ref)
    }
}
