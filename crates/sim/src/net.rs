//! The simulated network: latency, loss, duplication, reordering and partitions.
//!
//! Invariant: a cut drops the messages of one direction while it lasts. A clog delays messages and drops none.

use std::collections::BTreeMap;

use crate::clocks::{MILLI, Time};
use crate::rng::Rng;

/// A network endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Endpoint {
    Node(usize),
    /// A sidecar.
    Edge(usize),
    Client(usize),
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Node(node) => write!(f, "node {node}"),
            Self::Edge(edge) => write!(f, "edge {edge}"),
            Self::Client(client) => write!(f, "client {client}"),
        }
    }
}

/// The state of all links.
#[derive(Debug, Default)]
pub(crate) struct Net {
    regions: usize,
    far: Time,
    /// The loss rate, in thousandths.
    pub(crate) lost: u64,
    /// The duplication rate, in thousandths.
    pub(crate) doubled: u64,
    /// The largest random extra delay, which reorders messages.
    pub(crate) reordered: Time,
    /// When the cut of each link ends.
    cuts: BTreeMap<(Endpoint, Endpoint), Time>,
    /// Until when messages to each endpoint are delayed.
    clogs: BTreeMap<Endpoint, Time>,
    /// The last arrival on each link. Without reordering, no message overtakes it.
    last: BTreeMap<(Endpoint, Endpoint), Time>,
}

impl Net {
    /// `far` is the one-way latency between regions.
    #[must_use]
    pub(crate) fn new(regions: usize, far: Time) -> Self {
        Self { regions, far, ..Self::default() }
    }

    /// The arrival time of each copy of a message sent now. There are none if it is lost.
    pub(crate) fn arrivals(
        &mut self,
        from: Endpoint,
        to: Endpoint,
        now: Time,
        rng: &mut Rng,
    ) -> [Option<Time>; 2] {
        if rng.per_mille(self.lost) {
            return [None, None];
        }
        let first = self.arrival(from, to, now, rng);
        let second = if rng.per_mille(self.doubled) { self.arrival(from, to, now, rng) } else { None };
        [first, second]
    }

    fn arrival(&mut self, from: Endpoint, to: Endpoint, now: Time, rng: &mut Rng) -> Option<Time> {
        let near = self.region(from) == self.region(to);
        let latency = if near { MILLI / 5 } else { self.far } + rng.below(MILLI / 2);
        let mut at = now + latency;
        if let Some(&until) = self.clogs.get(&to) {
            at = at.max(until);
        }
        if self.reordered > 0 {
            at += rng.below(self.reordered);
        } else {
            let last = self.last.entry((from, to)).or_default();
            at = at.max(*last + 1);
            *last = at;
        }
        let cut = self.cuts.get(&(from, to)).is_some_and(|&until| at < until || now < until);
        (!cut).then_some(at)
    }

    #[must_use]
    pub(crate) fn region(&self, endpoint: Endpoint) -> usize {
        let (Endpoint::Node(endpoint) | Endpoint::Edge(endpoint) | Endpoint::Client(endpoint)) = endpoint;
        endpoint % self.regions.max(1)
    }

    /// Cuts a link in one direction.
    pub(crate) fn cut(&mut self, from: Endpoint, to: Endpoint, until: Time) {
        let end = self.cuts.entry((from, to)).or_default();
        *end = (*end).max(until);
    }

    /// Ends a cut, both ways.
    pub(crate) fn join(&mut self, one: Endpoint, other: Endpoint) {
        self.cuts.remove(&(one, other));
        self.cuts.remove(&(other, one));
    }

    /// Delays all messages to an endpoint.
    pub(crate) fn clog(&mut self, to: Endpoint, until: Time) {
        self.clogs.insert(to, until);
    }

    /// Ends all network faults.
    pub(crate) fn heal(&mut self) {
        (self.lost, self.doubled, self.reordered) = (0, 0, 0);
        self.cuts.clear();
        self.clogs.clear();
    }
}
