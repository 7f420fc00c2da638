//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.
//!
//! Some are re-exports, because a type alias cannot stand for everything, such as a tuple constructor or `use Enum::*`.

use leasehold_limit::check::{Answer, Request};
use leasehold_model::{BootTime, Key};

use crate::sketch::{Entry, Sketch};
use crate::top_keys::KeySample;
use crate::{LeaseSettings, Region, TopKeys};

/// The former name of [`crate::LeaseSettings`].
#[deprecated(since = "0.2.0", note = "use `LeaseSettings`")]
pub type Terms = crate::LeaseSettings;

/// The former name of [`crate::ProposalReply`].
#[deprecated(since = "0.2.0", note = "use `ProposalReply`")]
pub type Proposed = crate::ProposalReply;

/// The former name of [`crate::decision_budget`].
#[deprecated(since = "0.2.0", note = "use `decision_budget`")]
pub use crate::decision_budget as less_margin;

pub(crate) mod in_bounds {
    /// The former name of [`crate::bounds::nonempty_attributes`].
    #[deprecated(since = "0.2.0", note = "use `nonempty_attributes`")]
    pub use crate::bounds::nonempty_attributes as some_attributes;
}

pub(crate) mod in_top_keys {
    /// The former name of [`crate::top_keys::KeySample`].
    #[deprecated(since = "0.2.0", note = "use `KeySample`")]
    pub type AskedKey = crate::top_keys::KeySample;

    /// The former name of [`crate::top_keys::key_samples`].
    #[deprecated(since = "0.2.0", note = "use `key_samples`")]
    pub use crate::top_keys::key_samples as asked_keys;

    /// The former name of [`crate::top_keys::should_sample`].
    #[deprecated(since = "0.2.0", note = "use `should_sample`")]
    pub use crate::top_keys::should_sample as draws;
}

impl LeaseSettings {
    /// The former name of [`Self::has_reserve_or_overshoot`].
    #[deprecated(since = "0.2.0", note = "use `has_reserve_or_overshoot`")]
    #[must_use]
    pub fn sets_aside(&self) -> bool {
        self.has_reserve_or_overshoot()
    }

    /// The former name of [`Self::fails_open`].
    #[deprecated(since = "0.2.0", note = "use `fails_open`")]
    #[must_use]
    pub fn lets_pass(&self) -> bool {
        self.fails_open()
    }
}

impl<V> Sketch<V> {
    /// The former name of [`Self::record`].
    #[deprecated(since = "0.2.0", note = "use `record`")]
    pub fn see(&mut self, key: Key, refused: bool, value: impl FnOnce() -> V) {
        self.record(key, refused, value)
    }

    /// The former name of [`Self::record_many`].
    #[deprecated(since = "0.2.0", note = "use `record_many`")]
    pub fn see_many(&mut self, key: Key, seen: u64, refused: u64, value: impl FnOnce() -> V) {
        self.record_many(key, seen, refused, value)
    }
}

impl<V: Clone> Sketch<V> {
    /// The former name of [`Self::merge`].
    #[deprecated(since = "0.2.0", note = "use `merge`")]
    #[must_use]
    pub fn and(&self, other: &Self) -> Vec<Entry<V>> {
        self.merge(other)
    }
}

impl TopKeys {
    /// The former name of [`Self::record`].
    #[deprecated(since = "0.2.0", note = "use `record`")]
    pub fn see(&self, now: BootTime, region: Option<&Region>, request: &Request<'_>, answer: &Answer) {
        self.record(now, region, request, answer)
    }

    /// The former name of [`Self::record_remote`].
    #[deprecated(since = "0.2.0", note = "use `record_remote`")]
    pub fn hear(&self, now: BootTime, asked: &KeySample) {
        self.record_remote(now, asked)
    }

    /// The former name of [`Self::should_sample`].
    #[deprecated(since = "0.2.0", note = "use `should_sample`")]
    #[must_use]
    pub fn draws(&self) -> bool {
        self.should_sample()
    }
}
