//! The *quota groups* of a call under an envoyproxy/ratelimit file, which are alternatives to each other.
//!
//! Descriptors in quota mode share a group if they name the same backend and model, or else have the same entries. One
//! refusal exhausts a group, and a call is refused once all its groups are exhausted.

use std::collections::BTreeMap;

use super::RateLimitDescriptor;

/// The entries by which Envoy AI Gateway names a backend and its model.
pub(super) const BACKEND_KEYS: [&str; 2] = ["backend_name", "model_name_override"];

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Group<'a> {
    Backend([&'a str; 2]),
    Entries(Vec<(&'a str, &'a str)>),
}

/// Whether each group is exhausted.
#[derive(Debug, Default)]
pub(super) struct QuotaGroups<'a>(BTreeMap<Group<'a>, bool>);

impl<'a> QuotaGroups<'a> {
    pub(super) fn add(&mut self, descriptor: &'a RateLimitDescriptor, is_over: bool) {
        *self.0.entry(group(descriptor)).or_default() |= is_over;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn refuse(&self) -> bool {
        !self.is_empty() && self.0.values().all(|&is_exhausted| is_exhausted)
    }

    pub(super) fn is_exhausted(&self, descriptor: &'a RateLimitDescriptor) -> bool {
        self.0.get(&group(descriptor)) == Some(&true)
    }
}

/// The values of [`BACKEND_KEYS`], unless both are empty.
pub(super) fn backend(descriptor: &RateLimitDescriptor) -> Option<[&str; 2]> {
    let value =
        |key| descriptor.entries.iter().rfind(|entry| entry.key == key).map_or("", |entry| &entry.value);
    Some(BACKEND_KEYS.map(value)).filter(|values| *values != [""; 2])
}

fn group(descriptor: &RateLimitDescriptor) -> Group<'_> {
    let entries = || descriptor.entries.iter().map(|entry| (&*entry.key, &*entry.value)).collect();
    backend(descriptor).map_or_else(|| Group::Entries(entries()), Group::Backend)
}
