//! Rate-limits incoming datagrams before decryption, with a token bucket per source address.
//!
//! Decryption takes a few microseconds, so the limit is far above normal traffic and only protects the CPU from floods.
//! A flood with a member's spoofed address uses up that member's budget and delays its gossip, which is one reason why
//! liveness is only a hint.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;

/// Datagrams per source. A member of a 20-node cluster sends about 50 a second.
pub(crate) const RATE_PER_SECOND: u64 = 2_000;

pub(crate) const BURST: u64 = 2_000;

/// At this many buckets, idle ones are evicted. If none is idle, new sources share one bucket.
pub(crate) const SOURCES_MAX: usize = 1_024;

const COST_NANOS: u64 = 1_000_000_000 / RATE_PER_SECOND;
const CREDIT_MAX_NANOS: u64 = BURST * COST_NANOS;

/// The minimum interval between scans for idle buckets, which keeps a full table cheap.
const SWEEP_EVERY_NANOS: u64 = 100_000_000;

/// Buckets by source. Time is nanoseconds since any fixed point.
#[derive(Debug)]
pub(crate) struct SourceRateLimiter {
    sources: BTreeMap<IpAddr, Bucket>,
    shared: Bucket,
    swept_at: Option<u64>,
}

#[derive(Debug)]
struct Bucket {
    credit_nanos: u64,
    at: u64,
}

impl SourceRateLimiter {
    pub(crate) fn new() -> Self {
        Self { sources: BTreeMap::new(), shared: Bucket::full(0), swept_at: None }
    }

    /// Takes one datagram from the source's budget; false when there is none left.
    pub(crate) fn take(&mut self, source: IpAddr, now: u64) -> bool {
        let source = source_key(source);
        if let Some(bucket) = self.sources.get_mut(&source) {
            return bucket.take(now);
        }
        if self.sources.len() >= SOURCES_MAX {
            self.sweep(now);
        }
        if self.sources.len() >= SOURCES_MAX {
            return self.shared.take(now);
        }
        self.sources.entry(source).or_insert_with(|| Bucket::full(now)).take(now)
    }

    fn sweep(&mut self, now: u64) {
        if self.swept_at.is_some_and(|at| now < at.saturating_add(SWEEP_EVERY_NANOS)) {
            return;
        }
        self.swept_at = Some(now);
        self.sources.retain(|_, bucket| bucket.credit_at(now) < CREDIT_MAX_NANOS);
    }
}

impl Bucket {
    const fn full(at: u64) -> Self {
        Self { credit_nanos: CREDIT_MAX_NANOS, at }
    }

    fn credit_at(&self, now: u64) -> u64 {
        self.credit_nanos.saturating_add(now.saturating_sub(self.at)).min(CREDIT_MAX_NANOS)
    }

    fn take(&mut self, now: u64) -> bool {
        self.credit_nanos = self.credit_at(now);
        self.at = self.at.max(now);
        let left = self.credit_nanos.checked_sub(COST_NANOS);
        self.credit_nanos = left.unwrap_or(self.credit_nanos);
        left.is_some()
    }
}

/// The bucket key: an IPv4 address, or an IPv6 /64, since one client controls the whole prefix.
fn source_key(source: IpAddr) -> IpAddr {
    match source.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() & !u128::from(u64::MAX)).into()),
    }
}
