//! The simulated network: latency, loss, duplication, reordering and partitions.
//!
//! Invariant: a cut drops the messages of one direction while it lasts.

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
    region_latency: Time,
    pub(crate) lost_per_mille: u64,
    pub(crate) duplicated_per_mille: u64,
    /// The largest random extra delay, which reorders messages.
    pub(crate) reorder_delay_max: Time,
    /// When the cut of each link ends.
    cuts: BTreeMap<(Endpoint, Endpoint), Time>,
    /// Until when messages to each endpoint are delayed.
    delayed_until: BTreeMap<Endpoint, Time>,
    /// The last arrival on each link. Without reordering, no message overtakes it.
    last: BTreeMap<(Endpoint, Endpoint), Time>,
}

impl Net {
    /// `region_latency` is one way.
    #[must_use]
    pub(crate) fn new(regions: usize, region_latency: Time) -> Self {
        Self { regions, region_latency, ..Self::default() }
    }

    /// The arrival time of each copy of a message sent now. There are none if it is lost.
    pub(crate) fn arrivals(
        &mut self,
        from: Endpoint,
        to: Endpoint,
        now: Time,
        rng: &mut Rng,
    ) -> [Option<Time>; 2] {
        if rng.chance_per_mille(self.lost_per_mille) {
            return [None, None];
        }
        let first = self.arrival(from, to, now, rng);
        let second = if rng.chance_per_mille(self.duplicated_per_mille) {
            self.arrival(from, to, now, rng)
        } else {
            None
        };
        [first, second]
    }

    fn arrival(&mut self, from: Endpoint, to: Endpoint, now: Time, rng: &mut Rng) -> Option<Time> {
        let near = self.region(from) == self.region(to);
        let latency = if near { MILLI / 5 } else { self.region_latency } + rng.below(MILLI / 2);
        let mut at = now + latency;
        if let Some(&until) = self.delayed_until.get(&to) {
            at = at.max(until);
        }
        if self.reorder_delay_max > 0 {
            at += rng.below(self.reorder_delay_max);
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
    pub(crate) fn reconnect(&mut self, one: Endpoint, other: Endpoint) {
        self.cuts.remove(&(one, other));
        self.cuts.remove(&(other, one));
    }

    /// Delays all messages to an endpoint.
    pub(crate) fn delay_delivery(&mut self, to: Endpoint, until: Time) {
        self.delayed_until.insert(to, until);
    }

    /// Ends all network faults.
    pub(crate) fn heal(&mut self) {
        (self.lost_per_mille, self.duplicated_per_mille, self.reorder_delay_max) = (0, 0, 0);
        self.cuts.clear();
        self.delayed_until.clear();
    }
}
