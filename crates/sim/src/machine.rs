//! A replica's state machine, and the clock with which its leader timestamps entries.
//!
//! Invariant: the product's own code starts and advances that clock.

use std::collections::BTreeMap;

use leasehold_control::Control;
use leasehold_model::{BootTime, Stamp};
use leasehold_shard::{Anchor, Bounds, ClockOrigin, Shard, SlewingClock};

use crate::clocks::{Clocks, Time};
use crate::log::{Body, Entry, LogSnapshot, SnapshotContent};
use crate::node::CONTROL_GROUP;

/// The replicated state of one group.
#[derive(Debug)]
pub(crate) enum State {
    /// A shard's state.
    Shard(Box<Shard>),
    /// The control group's state.
    Control(Box<Control>),
}

/// The replies to one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Replies {
    /// The entry has no command.
    None,
    /// One per command.
    Shard(Vec<leasehold_shard::Reply>),
    /// The reply to a control command.
    Control(leasehold_control::Reply),
}

/// A replica's state, and its shard clock.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) state: State,
    bounds: Bounds,
    /// The newest timestamp applied and its arrival time, from which a new leader extrapolates the shard clock.
    anchor: Option<Anchor>,
    /// The term and arrival time of entries, by index, until they are applied.
    received_at: BTreeMap<u64, (u64, BootTime)>,
    /// A leader's term and its clock, which approaches wall time gradually (*slews*) instead of jumping.
    shard_clock: Option<(u64, SlewingClock)>,
    /// The index of the snapshot that it was restored from, or 0.
    pub(crate) restored_index: u64,
}

impl Machine {
    /// An empty state machine. Its shard is at the newest feature level, unless the world has regional shares.
    #[must_use]
    pub(crate) fn new(group: usize, bounds: Bounds, has_shares: bool) -> Self {
        let state = match group {
            CONTROL_GROUP => State::Control(Box::new(Control::new())),
            _ if has_shares => State::Shard(Box::new(Shard::new(bounds))),
            _ => State::Shard(Box::new(Shard::standalone(bounds))),
        };
        Self {
            state,
            bounds,
            anchor: None,
            received_at: BTreeMap::new(),
            shard_clock: None,
            restored_index: 0,
        }
    }

    /// Records that an entry arrived at the boot time `boot`.
    pub(crate) fn received(&mut self, entry: &Entry, boot: BootTime) {
        let known = self.received_at.get(&entry.index).is_some_and(|(term, _)| *term == entry.term);
        if !known {
            self.received_at.insert(entry.index, (entry.term, boot));
        }
    }

    /// Applies a committed entry.
    pub(crate) fn apply(&mut self, entry: &Entry, boot: BootTime) -> Replies {
        let receipt = self.received_at.remove(&entry.index).filter(|(term, _)| *term == entry.term);
        let replies = match (&mut self.state, &entry.body) {
            (State::Shard(shard), Body::Shard(entry)) => Replies::Shard(shard.apply_entry(entry)),
            (State::Control(control), Body::Control(command)) => {
                Replies::Control(control.apply(command.clone(), entry.stamp))
            }
            (State::Control(control), Body::Refill(change)) => {
                control.change_refill(*change, entry.stamp);
                Replies::None
            }
            (State::Shard(_), Body::TermStart | Body::Control(_) | Body::Refill(_))
            | (State::Control(_), Body::TermStart | Body::Shard(_)) => Replies::None,
        };
        self.update_anchor(receipt.map_or(boot, |(_, boot)| boot));
        replies
    }

    fn update_anchor(&mut self, received: BootTime) {
        let last = self.last();
        Anchor::note(&mut self.anchor, last, received);
    }

    /// The latest timestamp applied.
    #[must_use]
    pub(crate) fn last(&self) -> Stamp {
        match &self.state {
            State::Shard(shard) => shard.last(),
            State::Control(control) => control.last(),
        }
    }

    /// The current timestamp for a leader in `term`.
    pub(crate) fn stamp(&mut self, term: u64, clocks: &Clocks, now: Time) -> Stamp {
        let clock_origin = self.clock_origin();
        let shard_clock = match &mut self.shard_clock {
            Some((of, shard_clock)) if *of == term => shard_clock,
            shard_clock => {
                &mut shard_clock
                    .insert((term, clock_origin.start_clock(clocks.boot_time(now), clocks.wall(now))))
                    .1
            }
        };
        shard_clock.stamp(clocks.boot_time(now), || clocks.wall(now))
    }

    fn clock_origin(&self) -> ClockOrigin {
        let empty = match &self.state {
            State::Shard(shard) => !shard.has_time_dependent_state(),
            State::Control(_) => false,
        };
        ClockOrigin { anchor: self.anchor, empty }
    }

    /// Takes a snapshot at this log position.
    #[must_use]
    pub(crate) fn snapshot(&self, index: u64, term: u64) -> LogSnapshot {
        let content = match &self.state {
            // `standing()` is what leaders are permitted: the standing lease and the refill lease. `replication()` is
            // what the shard stores about other regions.
            State::Shard(shard) => SnapshotContent::Shard(
                shard.snapshot(),
                shard.standing().clone(),
                Box::new(shard.replication().clone()),
            ),
            State::Control(control) => {
                SnapshotContent::Control(control.snapshot(), control.refills().clone())
            }
        };
        LogSnapshot { index, term, content }
    }

    /// Restores a snapshot. The panic for an inconsistent one becomes a finding.
    ///
    /// # Panics
    /// If the snapshot contradicts itself.
    pub(crate) fn restore(&mut self, snapshot: &LogSnapshot, boot: BootTime) {
        self.state = match snapshot.content.clone() {
            SnapshotContent::Shard(values, permissions, replication) => {
                let shard = Shard::restore(values, self.bounds);
                State::Shard(Box::new(
                    shard
                        .expect("a shard starts from what a shard wrote")
                        .with_standing(permissions)
                        .with_replication(*replication),
                ))
            }
            SnapshotContent::Control(values, refills) => {
                let control = Control::restore(values).map(|control| control.with_refills(refills));
                State::Control(Box::new(control.expect("the control state starts from what it wrote")))
            }
        };
        self.received_at.retain(|index, _| *index > snapshot.index);
        (self.anchor, self.shard_clock, self.restored_index) = (None, None, snapshot.index);
        self.update_anchor(boot);
    }

    /// `None` for the control group.
    #[must_use]
    pub(crate) fn shard(&self) -> Option<&Shard> {
        match &self.state {
            State::Shard(shard) => Some(shard),
            State::Control(_) => None,
        }
    }

    /// `None` for a shard.
    #[must_use]
    pub(crate) fn control(&self) -> Option<&Control> {
        match &self.state {
            State::Control(control) => Some(control),
            State::Shard(_) => None,
        }
    }

    /// A hash of everything that can influence an answer.
    #[must_use]
    pub(crate) fn state_hash(&self) -> u128 {
        match &self.state {
            State::Shard(shard) => shard.state_hash(),
            State::Control(control) => {
                use std::hash::{DefaultHasher, Hash as _, Hasher as _};
                let mut hasher = DefaultHasher::new();
                format!("{:?}", (control.snapshot(), control.refills())).hash(&mut hasher);
                u128::from(hasher.finish())
            }
        }
    }
}
