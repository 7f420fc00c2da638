//! Resets that a partition delays until the usage that they removed has expired.

use leasehold_shard::Reset;

use super::*;

/// Each with the milliseconds after which a charge at the start has expired.
const SLIDING: [(Algorithm, u64); 2] =
    [(Algorithm::SlidingLog, 60_000), (Algorithm::SlidingCounter, 120_000)];
const MODES: [Consistency; 2] = [Consistency::Eventual, Consistency::Strict];

impl Peers {
    /// Three regions that all know of 10 tokens, which expire in about 10 s.
    fn near_expiry((algorithm, expiry_ms): (Algorithm, u64), consistency: Consistency) -> Self {
        let mut peers = Self::new(3, limit(algorithm, 100, 60), consistency);
        peers.check(0, 10);
        peers.heal();
        peers.pass(expiry_ms - 16_000);
        peers
    }

    pub(super) fn reset(&mut self, region: usize) {
        let commands = vec![Command::Reset(Reset { keys: vec![KEY] })];
        self.commit(region, Batch { commands, ..Batch::default() });
    }

    /// Loses every frame for that long.
    pub(super) fn partition(&mut self, ms: u64) {
        self.pass(ms);
        self.round(|_, _| false);
    }

    fn remaining(&mut self) -> [u64; 3] {
        [0, 1, 2].map(|region| self.check(region, 0))
    }
}

#[test]
fn a_late_reset_leaves_the_usage_that_was_admitted_after_it() {
    for (sliding, consistency) in MODES.into_iter().flat_map(|mode| SLIDING.map(|sliding| (sliding, mode))) {
        let mut peers = Peers::near_expiry(sliding, consistency);
        peers.reset(0);
        peers.partition(11_000);
        assert_eq!(peers.check(1, 8), 92);
        peers.round(|from, to| from != 0 && to != 0);
        peers.heal();
        assert_eq!(peers.remaining(), [92; 3], "{:?}", peers.limit);
    }
}

#[test]
fn a_late_reset_removes_its_own_charges_before_newer_ones() {
    for consistency in MODES {
        let mut peers = Peers::near_expiry(SLIDING[0].clone(), consistency);
        peers.reset(0);
        peers.partition(2_100);
        peers.check(1, 8);
        peers.heal();
        peers.pass(10_000);
        assert_eq!(peers.remaining(), [92; 3], "{consistency:?}");
    }
}

#[test]
fn a_late_reset_removes_the_charge_that_undoes_a_concurrent_refund() {
    for sliding in SLIDING {
        let mut peers = Peers::near_expiry(sliding, Consistency::Eventual);
        peers.reset(0);
        peers.perform(1, Operation::Refund, 4);
        peers.partition(11_000);
        peers.check(1, 8);
        // Region 2 gets that charge long before the reset.
        peers.rounds(300, |from, to| (from, to) != (0, 2));
        peers.heal();
        assert_eq!(peers.remaining(), [92; 3], "{:?}", peers.limit);
    }
}

#[test]
fn a_late_reset_finds_a_charge_that_debt_has_merged_into_a_newer_one() {
    let mut peers = Peers::new(3, limit(Algorithm::SlidingLog, 20, 60), Consistency::Eventual);
    peers.check(0, 10);
    peers.heal();
    peers.reset(0);
    for _ in 0..20 {
        peers.partition(200);
        peers.perform(1, Operation::Report, 1);
    }
    peers.heal();
    peers.perform(0, Operation::Refund, 5);
    peers.heal();
    assert_eq!(peers.remaining(), [5; 3]);
}
