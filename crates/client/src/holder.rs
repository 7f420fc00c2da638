//! A thread-safe lease holder, made of lock-striped [`Wallet`]s (lease tables).
//!
//! Invariant: a thread that changes a wallet collects all its effects before unlocking, and runs them right after. So
//! no lease request waits for another caller, and none is sent under a lock.
//!
//! The wallet decides what to lease and which waiter to serve. This module adds locks, the clock, timers and the
//! upstream. Tokens are spent from a key's atomic cell without a lock.

mod children;
mod driver;
mod fallback_slots;
mod stripe;
mod wait;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use leasehold_decide::LeaseSettings;
use leasehold_lease::recall::{Notice, RefillSpeed};
use leasehold_lease::{
    Answer, CellHandle, Cells, CheckOutcome, CounterEstimate, Denial, Generation, KeyCell, LeaseId, Settings,
    Spend, Totals, Wallet,
};
use leasehold_limit::Decision;
use leasehold_model::{BootTime, Key, Nanos};
use leasehold_shard::LimitSpec;
use parking_lot::MutexGuard;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::reserves::Reserves;
use crate::{AnswerSender, Clock, Grant, LeaseError, Upstream};
use fallback_slots::SlotRequests;
use stripe::{Stripe, StripeState};
pub(crate) use wait::Wait;

/// Separately locked wallets. Far more than cores, to keep contention rare, but few enough to scan for the next timer.
const STRIPES: usize = 64;
const STRIPES_MASK: u128 = STRIPES as u128 - 1;

/// The limit and rule options that accompany a key's lease requests.
#[derive(Clone, Debug)]
pub(crate) struct LeasePolicy {
    pub(crate) spec: Arc<LimitSpec>,
    pub(crate) terms: LeaseSettings,
}

/// The result delivered to a queued request.
pub(crate) type WaitResult = Result<Answer, LeaseError>;

#[derive(Debug)]
pub(crate) enum CheckState<'a, U: Upstream> {
    Answered(Answer),
    Waiting(Wait<'a, U>),
    /// The wallet is full or draining.
    NoRoom,
}

/// The wallets, which callers share with the driver task.
pub(crate) struct Holder<U> {
    upstream: Arc<U>,
    clock: Arc<dyn Clock>,
    stripes: Box<[Stripe]>,
    /// Each stripe's cells, stored apart from the state that changes under its lock.
    cells: Box<[Arc<Cells>]>,
    /// Random, except that the low bits are reserved for a stripe's index.
    session: u128,
    answers: AnswerSender,
    reserves: Reserves,
    fallback_slots: SlotRequests,
    /// The boot time at which the driver task next wakes.
    asleep_until: AtomicU64,
    wake_driver: Notify,
    /// How many stripes have returned all their leases.
    drained_stripes: watch::Sender<usize>,
}

impl<U: Upstream> fmt::Debug for Holder<U> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Holder").finish_non_exhaustive()
    }
}

impl<U: Upstream> Holder<U> {
    /// Starts an empty holder and its driver task. The bounds in `settings` apply to all stripes together.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub(crate) fn start(
        upstream: Arc<U>,
        clock: Arc<dyn Clock>,
        settings: Settings,
    ) -> (Arc<Self>, AbortOnDropHandle<()>) {
        let (answers, answered) = mpsc::unbounded_channel();
        let session = rand::random::<u128>() & !STRIPES_MASK;
        let stripe_settings = Settings {
            keys_max: settings.keys_max.div_ceil(STRIPES),
            child_replies_max: settings.child_replies_max.div_ceil(STRIPES),
            ..settings
        };
        let edge = upstream.edge();
        // Leases shrink as a slowly refilling counter runs low. A cost that no lease covers is left to an exact
        // check, because a lease request could charge only part of it.
        let wallet = |number: u128| {
            Wallet::new(edge, session | number, stripe_settings)
                .shrinking(|policy: &LeasePolicy| RefillSpeed::of(&policy.spec.limit))
                .with_lag_tolerance(|policy| &policy.spec.limit)
                .without_partial_charges()
        };
        let wallets: Vec<_> = (0..=STRIPES_MASK).map(wallet).collect();
        let holder = Arc::new(Self {
            upstream,
            clock,
            cells: wallets.iter().map(|wallet| Arc::clone(wallet.cells())).collect(),
            stripes: wallets.into_iter().map(Stripe::new).collect(),
            session,
            answers,
            reserves: Reserves::default(),
            fallback_slots: SlotRequests::new(rand::random()),
            asleep_until: AtomicU64::new(0),
            wake_driver: Notify::new(),
            drained_stripes: watch::Sender::new(0),
        });
        let driver = AbortOnDropHandle::new(tokio::spawn(driver::run(Arc::clone(&holder), answered)));
        (holder, driver)
    }

    pub(crate) fn upstream(&self) -> &U {
        &self.upstream
    }

    pub(crate) fn reserves(&self) -> &Reserves {
        &self.reserves
    }

    #[inline]
    pub(crate) fn now(&self) -> BootTime {
        self.clock.boot()
    }

    /// Spends from the key's cell, if it has one. Call [`Holder::report_low_water`] if the result `is_running_low`.
    #[inline]
    pub(crate) fn spend(&self, key: Key, cost: u64, now: BootTime) -> Option<Spent> {
        Some(Spent::from(self.cells(key).find(key)?, cost, now))
    }

    /// The key's cell. It stops spending once the key leaves the wallet, and must then be looked up again.
    pub(crate) fn cell(&self, key: Key) -> Option<CellHandle> {
        self.cells(key).hold(key)
    }

    pub(crate) fn has_cell(&self, key: Key) -> bool {
        self.cells(key).find(key).is_some()
    }

    /// The counter's state as its owner last reported it.
    pub(crate) fn estimate(&self, key: Key, now: BootTime) -> CounterEstimate {
        self.cells(key).find(key).map(|cell| cell.estimate(now)).unwrap_or_default()
    }

    /// Reports that a cell is running low. Skipped if the stripe is locked, because the lock's holder will notice too.
    pub(crate) fn report_low_water(&self, key: Key, now: BootTime) {
        let stripe = Self::stripe_of(key);
        let Some(mut state) = self.stripes[stripe].try_lock() else { return };
        state.wallet.handle_low_water(key, now);
        self.unlock_and_run_effects(stripe, state, now, None);
    }

    /// The slow path for a check that the cell could not serve. Without a `deadline`, it uses only tokens that are already leased.
    pub(crate) fn check(
        &self,
        key: Key,
        policy: &LeasePolicy,
        cost: u64,
        deadline: Option<Instant>,
    ) -> CheckState<'_, U> {
        let now = self.now();
        let until = deadline.map_or(now, |deadline| self.boot_time(deadline, now));
        self.with_stripe_of(key, now, |state| {
            let checked = state.wallet.handle_check(key, policy, cost, until, now);
            if let CheckOutcome::Waiting(ticket) = checked
                && deadline.is_none()
            {
                state.wallet.give_up(key, ticket, now);
                return CheckState::Answered(Answer::Undecided);
            }
            self.check_state(key, state, checked)
        })
    }

    /// After an owner's denial, checks whether this holder has the missing tokens or is about to receive them.
    pub(crate) fn recheck_after_denial(&self, key: Key, deadline: Instant) -> CheckState<'_, U> {
        let now = self.now();
        let deadline = self.boot_time(deadline, now);
        self.with_stripe_of(key, now, |state| {
            let checked = state.wallet.handle_refused_elsewhere(key, deadline, now);
            self.check_state(key, state, checked)
        })
    }

    fn check_state(&self, key: Key, state: &mut StripeState, checked: CheckOutcome) -> CheckState<'_, U> {
        match checked {
            CheckOutcome::Answered(answer) => CheckState::Answered(answer),
            CheckOutcome::NoRoom => CheckState::NoRoom,
            CheckOutcome::Waiting(ticket) => {
                CheckState::Waiting(Wait::new(self, key, ticket, state.wait_for(ticket)))
            }
        }
    }

    /// Records an owner's decision that bypassed the wallet, so that the next request finds a lease or a cached denial.
    pub(crate) fn record_owner_decision(
        &self,
        key: Key,
        policy: &LeasePolicy,
        cost: u64,
        decision: &Decision,
    ) {
        let now = self.now();
        self.with_stripe_of(key, now, |state| {
            state.wallet.handle_decided_elsewhere(key, policy, cost, decision, now);
        });
    }

    pub(crate) fn pause_leasing(&self, key: Key) {
        let now = self.now();
        self.with_stripe_of(key, now, |state| state.wallet.pause_leasing(key, now));
    }

    /// Puts back units that were taken from a cell and not used.
    pub(crate) fn put_back(&self, key: Key, units: u64, cell_filling: Generation) {
        if !self.cells(key).find(key).is_some_and(|cell| cell.put_back(units, cell_filling)) {
            let now = self.now();
            self.with_stripe_of(key, now, |state| {
                state.wallet.handle_put_back(key, units, cell_filling, now)
            });
        }
    }

    /// As [`Self::spend`], but keeps the tokens out of usage reports until [`Self::unpin`]. Returns their lease too.
    pub(crate) fn spend_pinned(
        &self,
        key: Key,
        cost: u64,
        now: BootTime,
    ) -> Option<(Spent, Option<LeaseId>)> {
        // Under the lock, no report can come between the two steps.
        self.with_stripe_of(key, now, |state| {
            let spent = self.spend(key, cost, now)?;
            let Spent::Taken { generation, .. } = spent else { return Some((spent, None)) };
            Some((spent, state.wallet.pin(key, cost, generation, now)))
        })
    }

    /// Spends pinned tokens, or puts them back.
    pub(crate) fn unpin(&self, key: Key, units: u64, lease: LeaseId, is_spent: bool) {
        let now = self.now();
        self.with_stripe_of(key, now, |state| state.wallet.unpin(key, units, lease, is_spent, now));
    }

    /// Acts on an owner's notice, and returns the recalls to pass on to children.
    pub(crate) fn notify(&self, notice: Notice) -> Vec<Notice> {
        let key = match notice {
            Notice::Recall { key, .. } => key,
            // A reset or refund names only the high half of its key, which selects the stripe.
            Notice::Credit { key_high } => Key { high: key_high, low: 0 },
        };
        let now = self.clock.boot();
        self.with_stripe_of(key, now, |state| state.wallet.handle_notice(notice, now))
    }

    /// Clears all cached denials, and returns the leases of the keys that `keep` rejects. A key does not identify its rule, so
    /// only the next check knows its new limit.
    pub(crate) fn review_limits(&self, keep: impl Fn(Key, &mut LeasePolicy) -> bool) {
        let now = self.now();
        for stripe in 0..STRIPES {
            self.with_stripe(stripe, now, |state| state.wallet.review_limits(&keep, now));
        }
    }

    /// As [`Self::review_limits`], for one key.
    pub(crate) fn review_limit(&self, key: Key, keep: impl FnOnce(&mut LeasePolicy) -> bool) {
        let now = self.now();
        self.with_stripe_of(key, now, |state| state.wallet.review_limit(key, keep, now));
    }

    /// Returns all leases and takes no new ones. The result says whether that finished by `deadline`.
    pub(crate) async fn return_leases(&self, deadline: Instant) -> bool {
        let now = self.now();
        for stripe in 0..STRIPES {
            self.with_stripe(stripe, now, |state| state.drain(now));
        }
        self.has_returned_all_by(deadline).await
    }

    /// Releases the fallback slots. It follows [`Self::return_leases`], because a lease request in flight would take one again.
    pub(crate) async fn release_slots(&self, deadline: Instant) {
        self.release_slots_after(halfway_to(deadline), deadline).await;
    }

    pub(crate) async fn return_all(&self, deadline: Instant) -> bool {
        let halfway = halfway_to(deadline);
        self.return_leases(halfway).await;
        self.release_slots_after(halfway, deadline).await;
        self.has_returned_all_by(deadline).await
    }

    async fn has_returned_all_by(&self, deadline: Instant) -> bool {
        let mut drained = self.drained_stripes.subscribe();
        let all = drained.wait_for(|&stripes| stripes == STRIPES);
        tokio::time::timeout_at(deadline, all).await.is_ok_and(|all| all.is_ok())
            && !self.stripes.iter().any(Stripe::has_lost_returns)
    }

    /// Sums over all wallets, and how many keys they hold.
    pub(crate) fn totals(&self) -> (Totals, usize) {
        let (totals, keys): (Vec<_>, Vec<_>) = self.stripes.iter().map(Stripe::totals).unzip();
        let sum = |field: fn(&Totals) -> u64| totals.iter().map(field).sum();
        let totals = Totals {
            asks: sum(|one| one.asks),
            resends: sum(|one| one.resends),
            leases: sum(|one| one.leases),
            granted: sum(|one| one.granted),
            returned: sum(|one| one.returned),
            sync_lost: sum(|one| one.sync_lost),
            put_back_lost: sum(|one| one.put_back_lost),
            waited: sum(|one| one.waited),
            sub_leases: sum(|one| one.sub_leases),
            lent: sum(|one| one.lent),
            stranded: sum(|one| one.stranded),
        };
        (totals, keys.into_iter().sum())
    }

    fn boot_time(&self, deadline: Instant, now: BootTime) -> BootTime {
        BootTime(now.0.saturating_add(Nanos::from(deadline.saturating_duration_since(Instant::now())).0))
    }

    fn stripe_of(key: Key) -> usize {
        usize::try_from(u128::from(key.high) & STRIPES_MASK).expect("a stripe's number is small")
    }

    #[inline]
    fn cells(&self, key: Key) -> &Cells {
        &self.cells[Self::stripe_of(key)]
    }

    /// Runs `with` under the lock of the key's stripe, then runs the resulting effects.
    fn with_stripe_of<R>(&self, key: Key, now: BootTime, with: impl FnOnce(&mut StripeState) -> R) -> R {
        self.with_stripe(Self::stripe_of(key), now, with)
    }

    fn with_stripe<R>(&self, stripe: usize, now: BootTime, with: impl FnOnce(&mut StripeState) -> R) -> R {
        let mut state = self.stripes[stripe].lock();
        let result = with(&mut state);
        self.unlock_and_run_effects(stripe, state, now, None);
        result
    }

    /// Ends a change of a wallet. `outcome` is the upstream response that caused it, if any.
    fn unlock_and_run_effects(
        &self,
        stripe: usize,
        mut state: MutexGuard<'_, StripeState>,
        now: BootTime,
        outcome: Option<&Result<Grant, LeaseError>>,
    ) {
        let effects = state.collect_effects(now, outcome);
        self.stripes[stripe].unlock(state);
        self.run_effects(effects);
    }
}

/// The result of spending from a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Spent {
    Taken {
        left: u64,
        is_running_low: bool,
        /// Identifies this filling of the cell, for putting the tokens back.
        generation: Generation,
        estimate: CounterEstimate,
    },
    Denied(Denial),
    /// The cell cannot decide; use the wallet.
    Miss,
}

impl Spent {
    #[inline]
    pub(crate) fn from(cell: KeyCell<'_>, cost: u64, now: BootTime) -> Self {
        match cell.spend(cost, now) {
            Spend::Taken { left, low: is_running_low, generation, known: estimate } => {
                Self::Taken { left, is_running_low, generation, estimate }
            }
            // The cell has too few tokens, or its lease has expired.
            Spend::Short | Spend::Over => cell.refuse(cost, now).map_or(Self::Miss, Self::Denied),
        }
    }
}

/// How long to wait before slots are released, so that an unresponsive shard does not prevent the release on the others.
fn halfway_to(deadline: Instant) -> Instant {
    deadline - deadline.saturating_duration_since(Instant::now()) / 2
}
