//! One region's copy of a global counter, and how the copies are kept consistent.

use crate::{CommitMode, Limit};

/// How a global rule is decided when every region holds a copy of its counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Consistency {
    /// Each region decides by the usage that has reached it.
    Eventual,
    /// Each region also leaves room for the usage that may not have reached it.
    Strict,
    /// All requests of a key are decided in one region, which the key selects.
    SingleOwner,
}

impl Consistency {
    /// The mode's name in JSON output.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Eventual => "eventual",
            Self::Strict => "strict",
            Self::SingleOwner => "single_owner",
        }
    }
}

/// Which copy of a counter a request is decided by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RegionCopy {
    region: u8,
    regions: u8,
    consistency: Consistency,
}

impl RegionCopy {
    /// The copy of the region with this index. `None` unless it is one of `regions`.
    #[must_use]
    pub const fn new(region: u8, regions: u8, consistency: Consistency) -> Option<Self> {
        if region < regions { Some(Self { region, regions, consistency }) } else { None }
    }

    /// The index of its region.
    #[must_use]
    pub const fn region(self) -> u8 {
        self.region
    }

    /// How many regions have a copy.
    #[must_use]
    pub const fn regions(self) -> u8 {
        self.regions
    }

    /// How it is decided.
    #[must_use]
    pub const fn consistency(self) -> Consistency {
        self.consistency
    }
}

impl Limit {
    /// How it is decided, if other regions have copies of it.
    #[must_use]
    pub fn consistency_across_regions(&self) -> Option<Consistency> {
        self.region_copy().filter(|copy| copy.regions > 1).map(RegionCopy::consistency)
    }

    /// Whether other regions admit requests on the same counter.
    #[must_use]
    pub fn is_multi_writer(&self) -> bool {
        self.consistency_across_regions().is_some_and(|consistency| consistency != Consistency::SingleOwner)
    }

    /// Whether one of several regions decides for all of them.
    #[must_use]
    pub fn has_owner_region(&self) -> bool {
        self.consistency_across_regions() == Some(Consistency::SingleOwner)
    }

    /// Whether an admission must leave room for what other regions may be admitting.
    #[must_use]
    pub fn is_strict(&self) -> bool {
        self.consistency_across_regions() == Some(Consistency::Strict)
    }

    /// For previews: a limit that reads the same counter, but is not strict. Like a strict one, it takes no crash charge.
    #[must_use]
    pub fn without_claims(&self) -> Self {
        let Some(copy) = self.region_copy().filter(|_| self.is_strict()) else { return self.clone() };
        self.clone()
            .with_region_copy(RegionCopy { consistency: Consistency::Eventual, ..copy })
            .with_commit_mode(CommitMode::WriteThrough)
    }

    /// How many of a rule's fallback `slots` belong to this copy. Each copy assigns slots by itself, so they are divided.
    #[must_use]
    pub fn own_slots(&self, slots: u16) -> u16 {
        match self.region_copy().filter(|_| self.is_multi_writer()) {
            Some(copy) => slots.saturating_sub(copy.region.into()).div_ceil(copy.regions.into()),
            None => slots,
        }
    }
}
