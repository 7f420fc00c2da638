//! Detects overshoot by replaying every actual spend against a limit without leases.
//!
//! A token counts when it is spent from a lease, or when the owner charges it for a waiting request. Buckets and logs
//! use true time; windows use the shard's clock, which defines them.

use std::collections::BTreeMap;
use std::hash::{Hash as _, Hasher};

use leasehold_limit::{Algorithm, Limit, State, TokenRequest};
use leasehold_model::Stamp;

#[derive(Clone, Debug)]
pub(super) struct OvershootMeter {
    limit: Limit,
    /// For buckets: a bucket without leases, which is charged for each spend.
    bucket: State,
    /// For windows and logs: units by when they were spent.
    spent: BTreeMap<Stamp, u64>,
    /// Units beyond the limit.
    pub(super) overshoot: u64,
}

impl OvershootMeter {
    pub(super) fn new(limit: &Limit) -> Self {
        Self { limit: limit.clone(), bucket: limit.fresh(), spent: BTreeMap::new(), overshoot: 0 }
    }

    pub(super) fn hash(&self, hash: &mut impl Hasher) {
        hash_state(&self.bucket, hash);
        self.spent.hash(hash);
    }

    /// Records a spend at the true time `now`, when the shard's clock reads `shard_time`.
    pub(super) fn spend(&mut self, units: u64, now: Stamp, shard_time: Stamp) {
        let n = self.limit.n();
        let period = self.limit.period().0;
        let beyond = match self.limit.algorithm() {
            Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. } | Algorithm::Shaper { .. } => {
                let ask = TokenRequest { min: 1, max: units };
                units - self.limit.acquire(&mut self.bucket, now, ask).granted
            }
            Algorithm::FixedWindow(_) => {
                let start = Stamp(shard_time.0 - shard_time.0 % period);
                self.record(units, shard_time);
                self.sum(start, shard_time).saturating_sub(n)
            }
            Algorithm::SlidingLog => {
                self.record(units, now);
                self.sum(Stamp((now.0 + 1).saturating_sub(period)), now).saturating_sub(n)
            }
            Algorithm::SlidingCounter => {
                let (start, elapsed) = (shard_time.0 - shard_time.0 % period, shard_time.0 % period);
                self.record(units, shard_time);
                let before = self.sum(Stamp(start - period), Stamp(start - 1));
                let weighted = u128::from(before) * u128::from(period - elapsed) / u128::from(period);
                let estimate = u64::try_from(weighted).expect("small") + self.sum(Stamp(start), shard_time);
                estimate.saturating_sub(n)
            }
        };
        self.overshoot = self.overshoot.max(beyond);
    }

    fn record(&mut self, units: u64, at: Stamp) {
        *self.spent.entry(at).or_default() += units;
    }

    fn sum(&self, from: Stamp, to: Stamp) -> u64 {
        self.spent.range(from..=to).map(|(_, units)| units).sum()
    }
}

pub(super) fn hash_state(state: &State, hash: &mut impl Hasher) {
    match state {
        State::Bucket(bucket) => (bucket.used, bucket.at).hash(hash),
        // A shaper's state: the time queued ahead of a new request.
        State::Queue(queue) => (queue.ahead, queue.at).hash(hash),
        State::Window(window) => (window.start, window.count).hash(hash),
        State::Log(log) => log.entries().hash(hash),
        State::Counter(counter) => (counter.window, counter.previous, counter.current).hash(hash),
    }
}
