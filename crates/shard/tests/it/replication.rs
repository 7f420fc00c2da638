//! Peers under adversarial delivery: every order of a few steps, and long random schedules with one-way partitions.

mod claims;
mod convergence;
mod late_resets;
mod leases;
mod lockouts;
mod races;
mod rollbacks;
mod rule_changes;
mod schedules;
mod sides;

use std::collections::{BTreeSet, VecDeque};

use leasehold_limit::{Algorithm, Consistency, Limit, Operation, RegionCopy, TokenRequest, Window};
use leasehold_model::{Key, Nanos, RequestId, RulesVersion, Stamp, TenantId};
use leasehold_shard::{
    Acquire, Batch, Bounds, Command, Demand, Entry, Frame, LimitSpec, Refund, RefundItem, Replication, Reply,
    Shard, Streams, Topology, checksum, hold_key,
};

const KEY: Key = Key { high: 1, low: 1 };
const ID: RequestId = RequestId { session: 7, seq: 0 };
const YEAR: u64 = 365 * 86_400;

struct Peers {
    key: Key,
    limit: Limit,
    version: RulesVersion,
    since: Stamp,
    shards: Vec<(Shard, Streams)>,
    /// Frames on their way, at `from * regions + to`.
    links: Vec<VecDeque<Frame>>,
    at: Stamp,
    admitted: Vec<(Stamp, u64)>,
}

impl Peers {
    fn new(regions: usize, limit: Limit, consistency: Consistency) -> Self {
        let limit = limit.with_region_copy(
            RegionCopy::new(0, regions.try_into().expect("few"), consistency).expect("a region"),
        );
        let shards = (0..regions).map(|_| (Shard::new(Bounds::default()), Streams::default())).collect();
        Self {
            limit,
            version: RulesVersion(1),
            since: Stamp::ZERO,
            key: KEY,
            shards,
            links: vec![VecDeque::new(); regions * regions],
            at: Stamp(1_000_000_000),
            admitted: Vec::new(),
        }
    }

    fn commit(&mut self, region: usize, batch: Batch) -> Vec<Reply> {
        let (regions, at) = (self.shards.len(), self.at);
        let (shard, streams) = &mut self.shards[region];
        let topology =
            Topology::new(1, (region.try_into().expect("few"), regions.try_into().expect("few")), (0, 0));
        let (exchange, entry) =
            (streams.start_entry(shard, Some(topology), at), Entry { at, batch, ..Entry::default() });
        let mut replies = shard.apply_entry_with(&entry, &exchange);
        for (command, reply) in entry.batch.commands.iter().zip(&mut replies) {
            streams.review(shard, &entry.batch.limits, command, reply, at);
        }
        if streams.entry_due().is_some() {
            self.commit(region, Batch::default());
            return replies;
        }
        streams.send(shard, at);
        for (to, frame) in streams.take_frames() {
            self.links[region * regions + usize::from(to)].push_back(frame);
        }
        replies
    }

    /// Returns what remains.
    fn perform(&mut self, region: usize, operation: Operation, cost: u64) -> u64 {
        self.perform_as(None, region, operation, cost)
    }

    fn spec(&self, operation: Operation) -> LimitSpec {
        let limit = self.limit.clone().with_operation(operation);
        LimitSpec { tenant: TenantId(1), version: self.version, since: self.since, limit }
    }

    /// As [`Self::perform`], under a caller's request id.
    fn perform_as(&mut self, id: Option<RequestId>, region: usize, operation: Operation, cost: u64) -> u64 {
        let limits = vec![self.spec(operation)];
        let demands =
            vec![Demand { key: self.key, limit: 0, ask: TokenRequest::exactly(cost), shadow: false }];
        let commands = vec![Command::Acquire(Acquire { id, demands, remember_denial: id.is_some() })];
        let replies = self.commit(region, Batch { limits, commands, ..Batch::default() });
        let [Reply::Acquired(acquired)] = &replies[..] else { panic!("{replies:?}") };
        if acquired.admitted && operation == Operation::Check && cost > 0 {
            self.admitted.push((self.at, cost));
        }
        acquired.decisions[0].remaining
    }

    fn check(&mut self, region: usize, cost: u64) -> u64 {
        self.perform(region, Operation::Check, cost)
    }

    /// A check that another shard will refuse. Returns its rollback, if it is charged.
    fn check_in_vain(&mut self, region: usize, cost: u64) -> Option<Batch> {
        let before = self.admitted.len();
        self.check(region, cost);
        let (charged_at, cost) = self.admitted.drain(before..).next()?;
        let id = RequestId { session: region as u128, seq: charged_at.0 };
        let rollback = Refund { id, items: vec![RefundItem { key: self.key, cost, charged_at }] };
        Some(Batch { commands: vec![Command::Refund(rollback)], ..Batch::default() })
    }

    /// Charges `tokens` under hold 8.
    fn reserve(&mut self, region: usize, tokens: u64) {
        self.reserve_under(8, region, tokens);
    }

    fn reserve_under(&mut self, hold: u64, region: usize, tokens: u64) {
        let spec = self.spec(Operation::Check);
        let limits = vec![spec.clone(), spec.hold(Nanos::from_secs(3_600))];
        let demands = [(KEY, 0, tokens), (hold_key(KEY, hold), 1, 1)].map(|(key, limit, cost)| Demand {
            key,
            limit,
            ask: TokenRequest::exactly(cost),
            shadow: false,
        });
        let commands = vec![Command::Acquire(Acquire { demands: demands.into(), ..Acquire::default() })];
        self.commit(region, Batch { limits, commands, ..Batch::default() });
    }

    fn deliver(&mut self, link: usize) {
        let to = link % self.shards.len();
        if let Some(frame) = self.links[link].pop_front() {
            let (shard, streams) = &mut self.shards[to];
            streams.receive(shard, Frame::decode(frame.encode()).expect("a frame"), self.at);
            self.commit(to, Batch::default());
        }
    }

    fn pass(&mut self, ms: u64) {
        self.at = self.at.after(Nanos::from_millis(ms));
    }

    /// 50 ms, in which the links that are up deliver everything and the others lose it.
    fn round(&mut self, is_up: impl Fn(usize, usize) -> bool) {
        let regions = self.shards.len();
        self.pass(50);
        (0..regions).for_each(|region| drop(self.commit(region, Batch::default())));
        for link in 0..self.links.len() {
            while is_up(link / regions, link % regions) && !self.links[link].is_empty() {
                self.deliver(link);
            }
            self.links[link].clear();
        }
    }

    fn rounds(&mut self, count: u64, is_up: impl Fn(usize, usize) -> bool) {
        (0..count).for_each(|_| self.round(&is_up));
    }

    /// Asks for up to 1,000 tokens in 20 s.
    fn use_up(&mut self, region: usize, is_up: impl Fn(usize, usize) -> bool) {
        for cost in [4, 1].repeat(200) {
            self.check(region, cost);
            self.round(&is_up);
        }
    }

    fn heal(&mut self) {
        self.rounds(120, |_, _| true);
        // An idle claim may have been withdrawn in the last round.
        for _ in 0..10 {
            if self.shards.iter().any(|(shard, _)| shard.replication().backlog() > 0) {
                self.round(|_, _| true);
            }
        }
    }

    fn total(&self) -> u64 {
        self.admitted.iter().map(|(_, cost)| cost).sum()
    }

    /// Whether one exact counter admits everything that the peers did.
    fn is_within_limit(&self) -> bool {
        let mut state = self.limit.fresh();
        self.admitted
            .iter()
            .all(|&(at, cost)| self.limit.acquire(&mut state, at, TokenRequest::exactly(cost)).allowed)
    }
}

fn limit(algorithm: Algorithm, n: u64, seconds: u64) -> Limit {
    Limit::new(algorithm, n, Nanos::from_secs(seconds)).expect("valid")
}

fn quota(n: u64) -> Limit {
    limit(Algorithm::FixedWindow(Window::Epoch), n, YEAR)
}

/// `n` a year under each algorithm that can be strict.
fn yearly_limits(n: u64) -> [Limit; 4] {
    algorithms(n).map(|algorithm| limit(algorithm, n, YEAR))
}

const fn algorithms(burst: u64) -> [Algorithm; 4] {
    [
        Algorithm::TokenBucket { burst },
        Algorithm::FixedWindow(Window::Epoch),
        Algorithm::SlidingLog,
        Algorithm::SlidingCounter,
    ]
}

fn is_nightly() -> bool {
    std::env::var_os("LEASEHOLD_NIGHTLY").is_some()
}

/// The first sequence of checks, deliveries and timeouts that exceeds the limit.
fn search(regions: usize, n: u64, consistency: Consistency, depth: usize) -> Option<Vec<usize>> {
    let mut paths = vec![Vec::new()];
    while let Some(path) = paths.pop() {
        let mut peers = Peers::new(regions, quota(n), consistency);
        for &step in &path {
            peers.pass(20);
            match (step / regions, step % regions) {
                (from, _) if from == regions => peers.pass(2_000),
                (from, to) if from == to => drop(peers.check(to, 1)),
                _ => peers.deliver(step),
            }
        }
        if !peers.is_within_limit() {
            return Some(path);
        }
        let timeout = regions * regions;
        let is_enabled = |&step: &usize| match peers.links.get(step) {
            Some(link) => step / regions == step % regions || !link.is_empty(),
            None => !path.is_empty() && !path.contains(&timeout),
        };
        let steps = (0..=timeout).filter(is_enabled).filter(|_| path.len() < depth);
        paths.extend(steps.map(|step| [&path[..], &[step]].concat()));
    }
    None
}

#[test]
fn no_order_of_a_few_steps_exceeds_a_strict_limit() {
    let extra = if is_nightly() { 2 } else { 0 };
    for (regions, n, depth) in [(2, 1, 8), (2, 2, 8), (3, 3, 6)] {
        assert_eq!(search(regions, n, Consistency::Strict, depth + extra), None);
        assert!(
            search(regions, n, Consistency::Eventual, depth).is_some(),
            "the search can find an overshoot"
        );
    }
}

/// Each call gives the seed's next number below a bound.
fn seeded_draws(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut drawn = 0_u64;
    move |bound| {
        drawn += 1;
        checksum(&[seed.to_le_bytes(), drawn.to_le_bytes()].concat()) % bound
    }
}

fn seeded_indices(seed: u64) -> impl FnMut(usize) -> usize {
    let mut below = seeded_draws(seed);
    move |bound| usize::try_from(below(bound as u64)).expect("small")
}

#[test]
fn strict_limits_hold_and_copies_converge_under_any_partition() {
    for seed in 0..if is_nightly() { 50_000_u64 } else { 300 } {
        let mut below = seeded_draws(seed);
        let index = |n: u64| usize::try_from(n).expect("small");
        let (regions, n) = (2 + below(4), [3, 10, 30, 120][index(below(4))]);
        let seconds = [2, 10, 40, YEAR][index(below(4))];
        let mut peers = Peers::new(
            index(regions),
            limit(algorithms(n)[index(below(4))].clone(), n, seconds),
            Consistency::Strict,
        );
        for _ in 0..10 {
            let (sides, is_one_way, callers, pace) =
                (below(1 << regions) * below(2), below(3) == 0, below(1 << regions), 1 + below(20));
            let is_cut = |link: &u64| {
                if is_one_way {
                    below(5) == 0
                } else {
                    (sides >> (link / regions) ^ sides >> (link % regions)) & 1 == 1
                }
            };
            let cut: BTreeSet<_> = (0..regions * regions).filter(is_cut).collect();
            let cost_max = [1, 1, n / 3, n][index(below(4))];
            for _ in 0..below(120) {
                peers.pass(below(120));
                for link in 0..regions * regions {
                    let region = index(link % regions);
                    if link / regions == link % regions {
                        let cost = if callers >> region & 1 == 1 && below(pace) == 0 {
                            1 + below(cost_max)
                        } else {
                            0
                        };
                        peers.check(region, cost);
                    } else if cut.contains(&link) {
                        peers.links[index(link)].truncate(3);
                    } else {
                        (0..below(4)).for_each(|_| peers.deliver(index(link)));
                    }
                }
            }
            // A new leader, which starts from a snapshot.
            let (shard, streams) = &mut peers.shards[index(below(regions))];
            let stored =
                shard.replication().encode().map(|encoded| Replication::decode(encoded).expect("valid"));
            assert_eq!(&stored.unwrap_or_default(), shard.replication(), "seed {seed}");
            *streams = Streams::default();
        }
        assert!(peers.is_within_limit(), "seed {seed}: {:?} admitted {:?}", peers.limit, peers.admitted);
        peers.heal();
        for region in 0..index(regions) {
            assert_eq!(peers.shards[region].0.replication().backlog(), 0, "seed {seed}");
            assert!(seconds != YEAR || peers.check(region, 0) == n - peers.total(), "seed {seed}");
        }
        for _ in 0..3 {
            peers.pass(2_000 * seconds + 60_000);
            peers.heal();
        }
        assert!(
            peers.shards.iter().all(|(shard, _)| !shard.has_time_dependent_state()),
            "seed {seed}: {:?}",
            peers.shards[0].0.replication()
        );
    }
}

#[test]
fn each_side_of_a_partition_gets_its_part_of_a_strict_rate() {
    for (regions, caller, percent) in [(3, 1, 66), (3, 0, 33), (5, 1, 80), (2, 0, 50)] {
        let mut peers =
            Peers::new(regions, limit(Algorithm::TokenBucket { burst: 20 }, 10, 1), Consistency::Strict);
        let mut ten_seconds = |is_cut: bool| {
            let before = peers.total();
            for _ in 0..200 {
                peers.check(caller, 1);
                peers.round(|from, to| !is_cut || (from != 0 && to != 0));
            }
            peers.total() - before
        };
        let [_, healthy, _, cut, _, healed] = [false, false, true, true, false, false].map(&mut ten_seconds);
        assert!(
            healthy >= 99 && cut.abs_diff(percent) <= 2 && healed >= 99,
            "{regions} regions: {healthy}, {cut}, {healed}"
        );
        assert!(peers.is_within_limit());
    }
}

#[test]
fn a_lone_caller_that_returns_on_time_does_not_wait_for_a_strict_limit() {
    for seconds in [60, 1_800, 3_000] {
        let mut peers = Peers::new(2, limit(Algorithm::SlidingLog, 1, seconds), Consistency::Strict);
        while peers.total() == 0 {
            peers.check(0, 1);
            peers.round(|_, _| true);
        }
        for admitted in 2..5 {
            peers.heal();
            peers.at = peers.admitted.last().expect("one").0.after(Nanos::from_secs(seconds + 1));
            peers.check(0, 1);
            assert_eq!(peers.total(), admitted, "1 per {seconds} s");
        }
    }
}

#[test]
fn a_long_partition_merges_its_backlog_and_loses_nothing() {
    for algorithm in [
        Algorithm::FixedWindow(Window::Epoch),
        Algorithm::SlidingCounter,
        Algorithm::TokenBucket { burst: 100_000 },
    ] {
        let mut peers = Peers::new(3, limit(algorithm, 100_000, YEAR), Consistency::Eventual);
        for _ in 0..15_000 {
            peers.pass(1);
            peers.check(0, 3);
            peers.perform(0, Operation::Refund, 1);
        }
        assert!(peers.shards[0].0.replication().backlog() < 10_000);
        peers.round(|_, _| false);
        peers.heal();
        assert_eq!([0, 1, 2].map(|region| peers.check(region, 0)), [70_000; 3]);
    }
}

#[test]
fn a_refund_that_overtakes_its_charge_is_credited_everywhere() {
    for has_arrived in [false, true] {
        let mut peers = Peers::new(3, quota(900), Consistency::Eventual);
        peers.check(0, 280);
        peers.round(|from, to| has_arrived && (from, to) == (0, 1));
        peers.perform(1, Operation::Refund, 280);
        peers.round(|from, _| from == 1);
        peers.check(1, 5);
        peers.heal();
        assert_eq!([0, 1, 2].map(|region| peers.check(region, 0)), [895; 3]);
    }
}

#[test]
fn the_backlog_of_a_lost_region_drops_keys_that_have_expired() {
    let mut peers =
        Peers::new(3, limit(Algorithm::TokenBucket { burst: 30_000 }, 30_000, 1), Consistency::Strict);
    // The first round fills the window of events that are kept one by one.
    let [full, later] = [4_200, 1].map(|checks| {
        peers.key.high += 1;
        for _ in 0..checks {
            peers.perform(1, Operation::Report, 1);
            peers.perform(1, Operation::Refund, 1);
        }
        peers.check(1, 1);
        peers.rounds(400, |from, to| from != 0 && to != 0);
        peers.shards[1].0.replication().backlog()
    });
    assert!(full > 0 && later == full, "{full}, then {later}");
}

#[test]
fn a_refund_that_is_retried_where_its_charge_is_unknown_credits_once() {
    // The retry waits 10 s for the charge.
    for partition_ms in [1_000, 11_000] {
        let mut peers = Peers::new(2, quota(900), Consistency::Eventual);
        peers.check(0, 100);
        peers.perform_as(Some(ID), 0, Operation::Refund, 100);
        peers.perform_as(Some(ID), 1, Operation::Refund, 100);
        peers.pass(partition_ms);
        peers.check(0, 200);
        peers.round(|_, _| false);
        peers.heal();
        assert_eq!([0, 1].map(|region| peers.check(region, 0)), [700; 2], "{partition_ms} ms");
    }
}

#[test]
fn a_settlement_in_two_regions_counts_once_behind_more_than_a_frame_of_events() {
    let mut peers = Peers::new(2, quota(9_000), Consistency::Eventual);
    peers.reserve(0, 100);
    peers.heal();
    for _ in 0..1_100 {
        peers.check(0, 1);
    }
    for region in [0, 1] {
        peers.perform(region, Operation::Settle { hold: 8, cost: 30 }, 100);
    }
    // Region 0 has the other's settlement before it gets its own first frame through.
    peers.rounds(40, |from, _| from == 1);
    peers.heal();
    assert_eq!([0, 1].map(|region| peers.check(region, 0)), [9_000 - 1_100 - 30; 2]);
}

#[test]
fn a_late_refund_leaves_the_newer_usage_of_a_strict_limit() {
    for (algorithm, refund_after_ms) in
        [(Algorithm::SlidingLog, 44_000), (Algorithm::SlidingCounter, 104_000)]
    {
        let mut peers = Peers::new(2, limit(algorithm, 100, 60), Consistency::Strict);
        peers.check(0, 10);
        peers.heal();
        peers.pass(refund_after_ms);
        peers.perform(0, Operation::Refund, 10);
        peers.round(|_, _| false);
        // The refunded charge expires meanwhile.
        peers.pass(11_000);
        assert_eq!(peers.check(1, 10), 90);
        peers.round(|_, _| false);
        peers.heal();
        assert_eq!([0, 1].map(|region| peers.check(region, 0)), [90; 2], "{:?}", peers.limit);
    }
}
