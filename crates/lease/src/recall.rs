//! Recalling leased tokens before a denial becomes final.
//!
//! The ledger counts outstanding tokens as used. So the owner reviews each denial after deciding it: if those tokens could
//! cover the request, it asks their holders to return them and marks the denial as [`PROVISIONAL`].
//!
//! Invariant: a review changes only the waits in a response, never a grant, a counter or the ledger. Its state is not
//! replicated, and losing it or a [`Notice`] can delay a caller but never over-admits.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_limit::{Algorithm, Decision, Limit, RetryAfter};
use leasehold_model::{Key, Nanos, RequestId, Stamp};

use crate::{EdgeId, LeaseId, LeaseReply, Ledger};

pub use crate::renamed::in_recall::*;

/// The retry time of a denial that a recall may overturn: at once. Holders that predate recalls do not cache it either.
pub const PROVISIONAL: RetryAfter = RetryAfter::In(Nanos(1));
/// The longest that requests wait for a recall. Within it, even a holder that ignores recalls returns idle tokens.
pub const WAIT_MAX: Nanos = Nanos::from_secs(1);
/// The longest retry time while outstanding tokens could cover a request that does not wait for them.
const RETRY_LEASED_OUT: Nanos = Nanos::from_millis(100);
/// The longest [gate](LeaseReply::gate) in that case.
const GATE_LEASED_OUT: Nanos = Nanos::from_millis(500);
/// The gate of an empty counter is shortened by up to this much.
const GATE_JITTER_MAX: Nanos = Nanos::from_millis(40);
/// A gate lasts at most this fraction (1/n) of [`Limit::lag_tolerance`].
const GATE_LAG_DIVISOR: u64 = 3;
/// A counter that refills sooner than this gets no fair shares, because a commit can outlast its gates.
const SHARED_FILL_MIN: Nanos = Nanos::from_millis(40);
/// How long a counter stays overloaded after the last sign of it.
pub(crate) const OVERLOAD: Nanos = Nanos::from_secs(1);
/// A denial is a sign of overload when at most this fraction (1/n) of the capacity, and of a second's rate, is unspent.
/// One large request is not.
const OVERLOAD_DIVISOR: u64 = 8;
/// A longer retry time is worth a recall that makes it exact.
const LONG_RETRY: Nanos = Nanos::from_secs(1);
/// How long denials wait for such a recall, and the shortest time between two.
const RETRY_RECALL: (Nanos, Nanos) = (Nanos::from_millis(30), Nanos::from_millis(250));
/// The shortest time between two notices of one kind for one counter.
const NOTICE_INTERVAL: Nanos = Nanos::from_millis(5);
/// Counters, and request ids, that are tracked. At the bound a counter is reviewed without history, and no denial is deferred.
const TRACKED_MAX: usize = 16 << 10;
/// How long an unused entry is tracked, at least.
const TRACKED_FOR: Nanos = Nanos::from_secs(2);

/// A message from an owner to lease holders. Delivery is best effort, and a duplicate is harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Notice {
    /// The holder is to return its unspent tokens and report the spent ones.
    Recall {
        /// The counter.
        key: Key,
        /// The only recipient.
        holder: EdgeId,
    },
    /// A counter was reset or refunded: every holder is to drop its cached denial.
    Credit {
        /// Half of the key. The whole key would let a holder of another domain spend the counter.
        key_high: u64,
    },
}

/// How quickly a limit refills. The slower it is, the more latency an exact decision is worth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefillSpeed {
    /// Below 50 tokens a second. Once the counter runs low, its owner can decide every admission itself.
    /// Also any limit that refills its whole capacity in less than 40 ms: its tokens are as scarce.
    Slow,
    /// Below 200 a second. Under overload, holders need fair shares to keep their calls to the owner few.
    Medium,
    /// Anything faster. A recall between regions, at some 250 ms, would stall 50 requests or more.
    Fast,
}

/// A counter at the time of a review.
#[derive(Clone, Copy, Debug)]
pub struct Counter<'a> {
    /// Its key.
    pub key: Key,
    /// Its limit.
    pub limit: &'a Limit,
    /// Tokens that are neither used nor leased.
    pub left: u64,
    /// The ledger that holds its leases.
    pub ledger: &'a Ledger,
    /// The time of the review.
    pub at: Stamp,
}

/// What the owner of one shard remembers between reviews, and the notices that it has yet to send.
#[derive(Clone, Debug, Default)]
pub struct Recalls {
    counters: BTreeMap<Key, History>,
    deferred: BTreeMap<RequestId, Stamp>,
    notices: Vec<Notice>,
    pruned_at: Option<Stamp>,
    spans_regions: bool,
    /// The state of a linear congruential generator.
    jitter: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct History {
    updated_at: Option<Stamp>,
    overloaded_at: Option<Stamp>,
    recalled_at: Option<Stamp>,
    recalled_for_retry_at: Option<Stamp>,
    credited_at: Option<Stamp>,
    /// The oldest outstanding lease, and when it was first recalled.
    oldest: Option<(LeaseId, Stamp)>,
}

/// Why a request was denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// The request would not fit even if every lease came back.
    UsedUp,
    /// The request may fit after the recall.
    Recalling,
    /// The request may fit, but the counter is overloaded or a holder does not respond.
    LeasedOut,
}

impl Recalls {
    /// Says whether holders may be in other regions. If so, demand alone makes a [`RefillSpeed::Fast`] counter overloaded.
    pub const fn set_spans_regions(&mut self, spans_regions: bool) {
        self.spans_regions = spans_regions;
    }

    /// Reviews the response to a lease request that needed `need` tokens immediately.
    pub fn review_lease(&mut self, counter: Counter<'_>, need: u64, leased: &mut LeaseReply) {
        // `sync` is the part of `need` that was granted. `need` sums many requests, so even one returned token can
        // admit one of them.
        let cause = (leased.sync < need).then(|| self.cause(counter, 1));
        if let Some(cause) = cause {
            leased.retry_after = leased.retry_after.map(|retry| cause.retry_after(retry));
        }
        // A gate shares the rate fairly by refusing requests that would fit, which is only right under overload.
        leased.gate = leased.gate.filter(|_| self.confirm_overload(counter));
        leased.gate =
            leased.gate.map(|gate| gate.min(Nanos(counter.limit.lag_tolerance().0 / GATE_LAG_DIVISOR)));
        if cause == Some(Cause::LeasedOut) {
            leased.gate = leased.gate.map(|gate| gate.min(GATE_LEASED_OUT));
        }
        if leased.remaining == 0 {
            leased.gate = leased.gate.map(|gate| self.jittered(gate));
        }
    }

    /// Reviews the denial of an exact check for `need` tokens.
    pub fn review_denial(&mut self, counter: Counter<'_>, need: u64, decision: &mut Decision) {
        let Some(retry @ RetryAfter::In(_)) = decision.retry_after else { return };
        let reviewed = self.cause(counter, need).retry_after(retry);
        decision.retry_after = Some(reviewed);
        if let RetryAfter::In(wait) = reviewed {
            decision.next_unit_after = decision.next_unit_after.min(wait);
        }
    }

    /// Makes a reviewed denial briefly provisional if its retry time is long and counts leased tokens as used. Call it only for a
    /// request that waits for recalls.
    pub fn recall_for_retry_time(&mut self, counter: Counter<'_>, decision: &mut Decision) {
        let (Counter { key, limit, ledger, at, .. }, (wait, interval)) = (counter, RETRY_RECALL);
        let mut history = self.history(key);
        if !may_overstate_retry(limit, decision)
            || ledger.outstanding(key, at).units() == 0
            || within(history.overloaded_at, OVERLOAD, at)
            || self.spans_regions
        {
            return;
        }
        if !within(history.recalled_for_retry_at, interval, at) {
            history.recalled_for_retry_at = Some(at);
            self.store(key, history, at);
        }
        // At the bound on tracked counters nothing is stored, and the wait would not end.
        if within(self.history(key).recalled_for_retry_at, wait, at) && self.recall(counter) {
            decision.retry_after = Some(PROVISIONAL);
        }
    }

    /// Whether to return a provisional denial without recording it under its request id. True once for each id, so that
    /// the next attempt gets the answer that all retries get.
    pub fn defer(&mut self, id: RequestId, at: Stamp) -> bool {
        self.prune(at);
        self.deferred.len() < TRACKED_MAX && self.deferred.insert(id, at).is_none()
    }

    /// Records that a counter was reset, so that holders drop their cached denials.
    pub fn reset(&mut self, key: Key) {
        self.counters.remove(&key);
        self.notices.push(Notice::Credit { key_high: key.high });
    }

    /// Records that an empty counter was refunded, or its retry time has changed otherwise.
    pub fn refunded(&mut self, key: Key, at: Stamp) {
        let history = self.history(key);
        if !within(history.credited_at, NOTICE_INTERVAL, at) {
            self.notices.push(Notice::Credit { key_high: key.high });
            self.store(key, History { credited_at: Some(at), ..history }, at);
        }
    }

    /// The notices that reviews have produced since the last call.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    fn cause(&mut self, counter: Counter<'_>, need: u64) -> Cause {
        let Counter { key, limit, left, ledger, at } = counter;
        let unspent_max = left.saturating_add(ledger.outstanding(key, at).units());
        // What a holder has not spent by the end of a window is lost, and one recall per window is cheap.
        let always_recalls = matches!(limit.algorithm(), Algorithm::FixedWindow(_)) && !self.spans_regions;
        if unspent_max < need {
            if unspent_max <= limit.cap().min(per_second(limit)) / OVERLOAD_DIVISOR {
                self.mark_overloaded(counter);
            }
            Cause::UsedUp
        } else if self.confirm_overload(counter) && (left >= need || !always_recalls) {
            Cause::LeasedOut
        } else if left >= need || self.recall(counter) {
            Cause::Recalling
        } else {
            self.mark_overloaded(counter);
            Cause::LeasedOut
        }
    }

    /// Recalls every lease of the counter, and returns whether that is worth waiting for.
    pub fn recall(&mut self, Counter { key, ledger, at, .. }: Counter<'_>) -> bool {
        let mut history = self.history(key);
        if !within(history.recalled_at, NOTICE_INTERVAL, at) {
            history.recalled_at = Some(at);
            let holders: BTreeSet<_> = ledger.live_leases(key, at).map(|lease| lease.edge).collect();
            self.notices.extend(holders.into_iter().map(|holder| Notice::Recall { key, holder }));
        }
        let oldest = ledger.live_leases(key, at).map(|lease| lease.id).min();
        if history.oldest.map(|(id, _)| id) != oldest {
            history.oldest = oldest.map(|id| (id, at));
        }
        self.store(key, history, at);
        within(history.oldest.map(|(_, since)| since), WAIT_MAX, at)
    }

    /// Whether the counter is overloaded: it was used up, and its holders have wanted more than its rate ever since.
    /// Their tokens are not idle then, and a recall would only move denials from one holder to another.
    fn confirm_overload(&mut self, counter: Counter<'_>) -> bool {
        let overloaded = within(self.history(counter.key).overloaded_at, OVERLOAD, counter.at);
        let presumed = self.spans_regions && RefillSpeed::of(counter.limit) == RefillSpeed::Fast;
        if (overloaded || presumed) && counter.ledger.demand_reaches_rate(counter.key, counter.limit) {
            self.mark_overloaded(counter);
            return true;
        }
        overloaded
    }

    fn mark_overloaded(&mut self, Counter { key, limit, at, .. }: Counter<'_>) {
        if RefillSpeed::of(limit) != RefillSpeed::Slow {
            self.store(key, History { overloaded_at: Some(at), ..self.history(key) }, at);
        }
    }

    /// With equal gates, a holder that asks just after another would find the counter empty every time.
    fn jittered(&mut self, gate: Nanos) -> Nanos {
        self.jitter = self.jitter.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        Nanos(gate.0 - (self.jitter >> 32) % (GATE_JITTER_MAX.0.min(gate.0 / 2) + 1))
    }

    fn history(&self, key: Key) -> History {
        self.counters.get(&key).copied().unwrap_or_default()
    }

    fn store(&mut self, key: Key, history: History, at: Stamp) {
        self.prune(at);
        if self.counters.len() < TRACKED_MAX || self.counters.contains_key(&key) {
            self.counters.insert(key, History { updated_at: Some(at), ..history });
        }
    }

    fn prune(&mut self, at: Stamp) {
        if !within(self.pruned_at, TRACKED_FOR, at) {
            self.pruned_at = Some(at);
            self.counters.retain(|_, history| within(history.updated_at, TRACKED_FOR, at));
            self.deferred.retain(|_, deferred_at| at.since(*deferred_at) < TRACKED_FOR);
        }
    }
}

impl Cause {
    /// The retry time to report in place of the one that counts outstanding tokens as used.
    fn retry_after(self, counted: RetryAfter) -> RetryAfter {
        match self {
            Self::UsedUp => counted,
            Self::Recalling => PROVISIONAL,
            Self::LeasedOut => counted.min(RetryAfter::In(RETRY_LEASED_OUT)),
        }
    }
}

impl RefillSpeed {
    /// The refill speed of a limit.
    #[must_use]
    pub fn of(limit: &Limit) -> Self {
        if limit.fill_time() < SHARED_FILL_MIN {
            return Self::Slow;
        }
        match per_second(limit) {
            ..50 => Self::Slow,
            50..200 => Self::Medium,
            200.. => Self::Fast,
        }
    }
}

/// The pause before the next attempt of a request that has `waited` for a recall: half of that, from 1 to 32 ms.
#[must_use]
pub fn backoff(waited: Nanos) -> Nanos {
    Nanos(waited.0 / 2).clamp(Nanos::from_millis(1), Nanos::from_millis(32))
}

/// Whether a denial's retry time may be worth a [recall](Recalls::recall_for_retry_time).
#[must_use]
pub fn may_overstate_retry(limit: &Limit, decision: &Decision) -> bool {
    !matches!(limit.algorithm(), Algorithm::FixedWindow(_))
        && matches!(decision.retry_after, Some(RetryAfter::In(wait)) if wait >= LONG_RETRY)
}

fn per_second(limit: &Limit) -> u64 {
    let rate = u128::from(limit.n()) * u128::from(Nanos::from_secs(1).0) / u128::from(limit.period().0);
    u64::try_from(rate).unwrap_or(u64::MAX)
}

fn within(then: Option<Stamp>, span: Nanos, at: Stamp) -> bool {
    then.is_some_and(|then| at.since(then) < span)
}
