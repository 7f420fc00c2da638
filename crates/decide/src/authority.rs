//! The [`Authority`] trait, through which the engine reaches counters: a local shard, a shard's leader, or leased tokens.

use std::future::Future;
use std::time::Duration;

use leasehold_limit::check::Source;
use leasehold_limit::rules::{Lease, Matched, OnUnavailable, Scope};
use leasehold_limit::{Decision, Share};
use leasehold_model::{Key, ShardId};
use leasehold_shard::{Acquire, Batch, Demand, LimitSpec, Reply};
use smallvec::SmallVec;
use tokio::time::Instant;

/// Executes commands on counters, in a single order.
pub trait Authority: Send + Sync + 'static {
    /// The default timeout, for callers without a deadline. `None` if its counters are in this process, so that it waits
    /// only for recalls.
    fn patience(&self) -> Option<Duration>;

    /// Decides an acquire without a request id at once, if this process can. The engine tries it before [`Self::propose`].
    /// `terms[i]` belongs to `limits[i]`.
    ///
    /// `None`: nothing was charged, and the acquire has to be proposed.
    fn try_local(
        &self,
        demands: &[Demand],
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
    ) -> Option<LocalReply> {
        let _ = (demands, limits, terms);
        None
    }

    /// Carries out the one command of a proposal. Nothing happens before the future is polled, and it ends by `deadline`.
    ///
    /// # Errors
    /// It could not be carried out, or it isn't known whether it was. A retry under the same request ids is safe.
    fn propose(
        &self,
        proposal: Proposal,
        deadline: Option<Instant>,
    ) -> impl Future<Output = Result<ProposalReply, ProposeError>> + Send;

    /// A dry run of an acquire: charges and records nothing, and ends by `deadline`. `terms[i]` belongs to `limits[i]`.
    ///
    /// # Errors
    /// The owner is unreachable or overloaded.
    fn preview(
        &self,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
        acquire: &Acquire,
        deadline: Option<Instant>,
    ) -> impl Future<Output = Result<ProposalReply, ProposeError>> + Send;

    /// Decides an acquire from this process's fallback reserve, after [`ProposeError::Unreachable`]. Returns one entry per
    /// demand, with `None` for a demand without a reserve. An empty vector means that no demand has one.
    ///
    /// Charges all or nothing: nothing if an enforced demand is denied, or has no reserve and fails closed. Each limit has the
    /// [version of its reserve](leasehold_limit::rules::RuleBook::reserve_version).
    fn stand_in(
        &self,
        acquire: &Acquire,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
    ) -> Vec<Option<Decision>> {
        let _ = (acquire, limits, terms);
        Vec::new()
    }

    /// As [`Self::stand_in`], but spends nothing. The default only peeks, and so overlooks a cost that does not fit.
    fn preview_stand_in(
        &self,
        acquire: &Acquire,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
    ) -> Vec<Option<Decision>> {
        let peek = |demand: &Demand| Demand { ask: leasehold_limit::TokenRequest::PEEK, ..*demand };
        self.stand_in(
            &Acquire { demands: acquire.demands.iter().map(peek).collect(), ..*acquire },
            limits,
            terms,
        )
    }

    /// The shard of a counter. Counters of one shard share a circuit breaker.
    fn shard(&self, key: Key) -> ShardId {
        let _ = key;
        ShardId(0)
    }

    /// Whether a lease or a cached denial decides a demand whose circuit breaker is open. If not, it is left undecided.
    fn decides_locally(&self, demand: &Demand, limits: &[LimitSpec], terms: &[LeaseSettings]) -> bool {
        let _ = (demand, limits, terms);
        false
    }

    /// Whether a lease would pay for a demand now.
    fn is_leased(&self, demand: &Demand, limits: &[LimitSpec], terms: &[LeaseSettings]) -> bool {
        let _ = (demand, limits, terms);
        false
    }

    /// Whether it can charge [a part](Acquire::is_part) of a request, so that a retry of the whole does not charge that again.
    fn accepts_parts(&self) -> bool {
        false
    }

    /// Whether it is known to have no connection to any node.
    fn is_disconnected(&self) -> bool {
        false
    }

    /// Whether this authority can serve traffic. It is part of the process's readiness.
    ///
    /// # Errors
    /// The reason that it cannot.
    fn health(&self) -> Result<(), String>;
}

/// One command for counters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// Its limits and exactly one command.
    pub batch: Batch,
    /// `terms[i]` belongs to `batch.limits[i]`.
    pub terms: Vec<LeaseSettings>,
}

/// A rule's settings for leasing and fallback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseSettings {
    /// Whether tokens may be leased.
    pub lease: Lease,
    /// Whether the limit is global or regional.
    pub scope: Scope,
    /// The failure mode.
    pub on_unavailable: OnUnavailable,
    /// Each sidecar's fallback reserve, as a fraction of the limit that the owner enforces. `None` without a reserve.
    pub local: Option<Share>,
    /// What each sidecar may admit beyond the limit, as a fraction of the limit that the owner enforces. `None` allows no
    /// overshoot.
    pub overshoot: Option<Share>,
    /// The number of fallback slots. Only a sidecar whose slot is below it gets these fractions.
    pub edges: u16,
}

impl LeaseSettings {
    /// The settings of a matched rule.
    #[must_use]
    pub fn of(matched: &Matched) -> Self {
        let Matched { rule, escrow, .. } = matched;
        Self {
            lease: rule.lease,
            scope: rule.scope,
            on_unavailable: rule.on_unavailable,
            local: escrow.as_ref().map(|escrow| escrow.each),
            overshoot: rule.overshoot(),
            edges: rule.edges,
        }
    }

    /// Disables leases and fallback.
    pub(crate) const fn owner_only(scope: Scope) -> Self {
        Self {
            lease: Lease::Never,
            scope,
            on_unavailable: OnUnavailable::Deny,
            local: None,
            overshoot: None,
            edges: 0,
        }
    }

    /// Whether the rule has a fallback reserve or allows overshoot.
    #[must_use]
    pub fn has_reserve_or_overshoot(&self) -> bool {
        self.local.is_some() || self.overshoot.is_some()
    }

    /// Whether the rule fails open when there is no reserve.
    #[must_use]
    pub fn fails_open(&self) -> bool {
        self.on_unavailable == OnUnavailable::Allow
    }
}

/// The answer of [`Authority::try_local`]. Up to two decisions need no allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalReply {
    pub(crate) admitted: bool,
    pub(crate) decisions: SmallVec<[(Decision, Source); 2]>,
}

impl LocalReply {
    /// Whether the acquire was admitted, and for each demand, in order, its decision and source.
    #[inline]
    pub fn new(admitted: bool, decisions: impl IntoIterator<Item = (Decision, Source)>) -> Self {
        Self { admitted, decisions: decisions.into_iter().collect() }
    }
}

/// The answer to a [`Proposal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposalReply {
    /// The shard's reply.
    pub reply: Reply,
    /// For an acquire, the source of each decision. Empty if the owner made all of them.
    pub sources: Vec<Source>,
}

impl ProposalReply {
    /// A reply that came entirely from the owner.
    #[must_use]
    pub const fn by_owner(reply: Reply) -> Self {
        Self { reply, sources: Vec::new() }
    }
}

/// Why a proposal got no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The owner did not respond in time, so each rule's failure mode applies.
    #[error("the counters cannot be reached")]
    Unreachable,
    /// Nothing was done, and the caller should retry. Failing open here would let a caller bypass limits by flooding.
    #[error("{0}")]
    Overloaded(&'static str),
}
