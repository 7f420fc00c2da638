//! Moves usage from this region's share of a global limit to the shares of other regions, before it runs out.
//!
//! A transfer charges the other share, and then credits this one. The leader of a shard starts transfers as it
//! [reviews](Transfers::review) its replies, and puts the credits into its own entries.
//!
//! Invariant: a share is credited once, after the other region has committed the charge, and by no more than the
//! [transferable](leasehold_limit::TransferableUsage) usage. None of this state is replicated: losing it wastes the tokens in transit, and
//! never over-admits.

mod key;
mod peer;
mod review;

use std::collections::{BTreeMap, BTreeSet};

use leasehold_lease::recall::Recalls;
use leasehold_limit::{Operation, TokenRequest};
use leasehold_model::{Key, Nanos, Stamp};

use self::key::TrackedShare;
use self::peer::Link;
use crate::{Acquire, Batch, Command, Demand, LimitSpec, Reply, Shard};

/// Counters that one leader tracks, at under a kilobyte each with three regions. At the bound another counter has only its own share.
const TRACKED_SHARES_MAX: usize = 16 << 10;
/// How often counters are dropped, and how long one must have been idle for that.
const PRUNE_INTERVAL: Nanos = Nanos::from_secs(2);
/// Counters credited by one entry. The rest wait for the next.
const CREDITS_MAX: usize = 256;

/// A request to charge another region's share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The key of this region's share.
    pub key: Key,
    /// The other region.
    pub region: u8,
    /// The other share's limit, with [`Operation::TransferIn`].
    pub spec: LimitSpec,
    /// What to request under it. A peek only finds out what the other share has left.
    pub ask: TokenRequest,
    id: u64,
    sent: Stamp,
}

impl Transfer {
    /// How long it is retried. If the other share was charged and no reply arrives in this time, the tokens are wasted.
    pub const TIMEOUT: Nanos = Nanos::from_secs(20);
}

/// The transfers that one shard leader has in progress.
#[derive(Clone, Debug, Default)]
pub struct Transfers {
    keys: BTreeMap<Key, TrackedShare>,
    outbox: Outbox,
    /// Counters with a credit for the next entry.
    credits_due: BTreeSet<Key>,
    /// Counters whose usage a proposed entry lowers. The applied state overstates what is movable until then.
    credit_in_flight: BTreeSet<Key>,
    pruned_at: Stamp,
}

/// The transfers to send, and what is known of the regions they go to.
#[derive(Clone, Debug, Default)]
struct Outbox {
    links: BTreeMap<u8, Link>,
    transfers: Vec<Transfer>,
    last_id: u64,
}

impl Transfers {
    /// Forgets every transfer in progress. A leader does this in each new term, because another may have moved the same usage.
    pub fn clear(&mut self) {
        *self =
            Self { outbox: Outbox { last_id: self.outbox.last_id, ..Outbox::default() }, ..Self::default() };
    }

    /// Forgets the transfers between shares of token and leaky buckets, which wastes their tokens in transit.
    pub fn forget_buckets(&mut self) {
        self.keys.retain(|_, tracked| !tracked.spec.limit.is_shared_bucket());
    }

    /// Carries the transfers of buckets over to the refill rate that `shard` has just changed to.
    pub fn refill_rate_changed(&mut self, shard: &Shard) {
        for tracked in self.keys.values_mut().filter(|tracked| tracked.spec.limit.is_shared_bucket()) {
            let rate = shard.with_refill_rate(std::slice::from_ref(&tracked.spec))[0].limit.refill_rate();
            tracked.set_refill_rate(rate, shard.last());
        }
    }

    /// The transfers that reviews have started since the last call. Report each to [`Self::answered`].
    pub fn take_started(&mut self) -> Vec<Transfer> {
        std::mem::take(&mut self.outbox.transfers)
    }

    /// The other region's reply. `None`: there was none, and the transfer is given up.
    pub fn answered(&mut self, recalls: &mut Recalls, transfer: &Transfer, reply: Option<&Reply>, at: Stamp) {
        if let Some(link) = self.outbox.links.get_mut(&transfer.region) {
            link.answered(transfer.sent, reply.is_some(), at);
        }
        let Some(tracked) = self.keys.get_mut(&transfer.key) else { return };
        let ends_cached_denials = tracked.answered(transfer, reply, at);
        if ends_cached_denials {
            recalls.refunded(transfer.key, at);
        }
        if tracked.has_credit() {
            self.credits_due.insert(transfer.key);
        }
    }

    /// Another region's share of the counter has gained tokens, so it may no longer be empty.
    pub fn credited_elsewhere(&mut self, key_high: u64, at: Stamp) {
        let keys = Key { high: key_high, low: 0 }..=Key { high: key_high, low: u64::MAX };
        self.keys.range_mut(keys).for_each(|(_, tracked)| tracked.note_possible_gain(at, at));
    }

    /// Whether a credit waits for an entry.
    #[must_use]
    pub fn has_credits(&self) -> bool {
        !self.credits_due.is_empty()
    }

    /// Appends the credits to the batch of an entry with timestamp `at`. `keeps_rate`: shares have refilled at the rate that
    /// the shard last applied, and go on doing so.
    pub fn start_entry(&mut self, batch: &mut Batch, at: Stamp, keeps_rate: bool) {
        for command in &batch.commands {
            self.note_refunds(&batch.limits, command, at);
        }
        for key in std::iter::from_fn(|| self.credits_due.pop_first()).take(CREDITS_MAX) {
            let Some(tracked) = self.keys.get_mut(&key) else { continue };
            if !keeps_rate {
                // The surplus, refill that a small share had no room for, assumes one rate.
                tracked.clear_surplus(at);
            }
            let Some((spec, units)) = tracked.take_credit(at) else { continue };
            self.credit_in_flight.insert(key);
            let index = batch.limits.iter().rposition(|known| *known == spec).unwrap_or_else(|| {
                batch.limits.push(spec);
                batch.limits.len() - 1
            });
            let limit = u32::try_from(index).unwrap_or(u32::MAX);
            let demands = vec![Demand { key, limit, ask: TokenRequest::exactly(units), shadow: false }];
            batch.commands.push(Command::Acquire(Acquire { demands, ..Acquire::default() }));
        }
    }

    /// An entry was applied, and so were all earlier ones that ever will be.
    pub fn applied(&mut self) {
        self.credit_in_flight.clear();
    }

    /// The entry with timestamp `at` may be applied without being [observed](Self::observe).
    pub fn failed(&mut self, at: Stamp) {
        self.keys.values_mut().for_each(|tracked| tracked.clear_surplus(at));
    }

    /// How many credits the counters of an acquire have had. A request that waits can expect more while this grows.
    #[must_use]
    pub fn progress(&self, acquire: &Acquire) -> u64 {
        acquire
            .demands
            .iter()
            .filter_map(|demand| self.keys.get(&demand.key))
            .map(TrackedShare::credits)
            .sum()
    }

    /// Usage that is refunded cannot move as well.
    fn note_refunds(&mut self, limits: &[LimitSpec], command: &Command, at: Stamp) {
        let refunds: Vec<(Key, u64)> = match command {
            Command::Acquire(acquire) => {
                let refunds =
                    acquire.demands.iter().filter(|demand| demand.operation(limits) == Operation::Refund);
                refunds.map(|demand| (demand.key, demand.ask.max)).collect()
            }
            Command::Refund(refund) => refund.items.iter().map(|item| (item.key, item.cost)).collect(),
            Command::Reset(reset) => {
                for key in &reset.keys {
                    self.keys.remove(key);
                    self.credit_in_flight.insert(*key);
                }
                return;
            }
            Command::Lease(_) => return,
        };
        for (key, units) in refunds {
            self.credit_in_flight.insert(key);
            if let Some(tracked) = self.keys.get_mut(&key) {
                tracked.refunded(units, at);
            }
        }
    }

    /// Drops the idle counters whose other shares have no known usage, or all idle ones if space is short.
    fn prune(&mut self, at: Stamp) {
        if at.since(self.pruned_at) >= PRUNE_INTERVAL {
            self.pruned_at = at;
            let is_short = self.keys.len() > TRACKED_SHARES_MAX / 2;
            self.keys.retain(|_, tracked| !tracked.is_idle(at) || (!is_short && tracked.knows_of_usage(at)));
        }
    }
}
