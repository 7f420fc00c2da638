//! The commands of a shard, and their replies.

use leasehold_lease::{LeaseReply, LeaseRequest};
use leasehold_limit::late::WhenLate;
use leasehold_limit::{Decision, Limit, Operation, TokenRequest};
use leasehold_model::{Key, RequestId, RulesVersion, Stamp, TenantId};

/// The commands of one log entry. They refer to `limits` by index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The distinct limits of this batch.
    pub limits: Vec<LimitSpec>,
    /// Applied in order.
    pub commands: Vec<Command>,
    /// Acknowledgements, applied before the commands.
    pub settled: Vec<Settled>,
    /// New resource limits; `None` keeps the current ones. The leader puts its own into every entry, so that
    /// differently configured replicas stay identical.
    pub bounds: Option<Bounds>,
}

impl Batch {
    /// The batch of one command.
    #[must_use]
    pub fn of(limits: Vec<LimitSpec>, command: Command) -> Self {
        Self { limits, commands: vec![command], ..Self::default() }
    }

    /// The batch of one lease request. A request that only reports usage drops its id: reports are cumulative, and so
    /// idempotent without a cached reply.
    #[must_use]
    pub fn of_lease(id: RequestId, spec: LimitSpec, ask: LeaseRequest, settled: Option<Settled>) -> Self {
        let id = (ask.need > 0 || ask.want > 0).then_some(id);
        let commands = vec![Command::Lease(LeaseCommand { id, limit: 0, ask })];
        Self { limits: vec![spec], commands, settled: settled.into_iter().collect(), bounds: None }
    }
}

/// A session's acknowledgement that it will not retry requests below a sequence number. Their cached replies are
/// dropped immediately, so that a busy session does not fill its tenant's cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Settled {
    /// The session.
    pub session: u128,
    /// The lowest sequence number that may still be retried.
    pub below: u64,
}

/// A limit as one command carries it: replicas never depend on when a rule reached them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LimitSpec {
    /// The tenant whose resource limits apply.
    pub tenant: TenantId,
    /// The rule set that defines this limit. A counter never returns to an older version.
    pub version: RulesVersion,
    /// When this limit took effect on the shard's clock, at the latest with that rule set; [`Stamp::ZERO`] means always.
    ///
    /// An older counter is converted as of that time, clamped between its last change and now, so that answers do not
    /// depend on when it is next used.
    pub since: Stamp,
    /// The limit, and the [`Operation`] of the demands that refer to it.
    pub limit: Limit,
}

impl LimitSpec {
    /// Whether both have the same tenant, version and counting parameters, regardless of `since`.
    pub(crate) fn same_version_and_parameters(&self, other: &Self) -> bool {
        self.version == other.version
            && self.tenant == other.tenant
            && self.limit.has_same_parameters(&other.limit)
    }
}

/// One command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Charge every counter or none.
    Acquire(Acquire),
    /// Credit the charges of an earlier acquire.
    Refund(Refund),
    /// Clear the usage of counters.
    Reset(Reset),
    /// Lease tokens of one counter to an edge, and record its reported usage.
    Lease(LeaseCommand),
}

impl Command {
    /// The counters that it names.
    pub fn keys(&self) -> impl Iterator<Item = Key> {
        let (demands, items, keys): (&[Demand], &[RefundItem], &[Key]) = match self {
            Self::Acquire(acquire) => (&acquire.demands, &[], &[]),
            Self::Refund(refund) => (&[], &refund.items, &[]),
            Self::Reset(reset) => (&[], &[], &reset.keys),
            Self::Lease(lease) => (&[], &[], std::slice::from_ref(&lease.ask.key)),
        };
        let refunded = items.iter().map(|item| item.key);
        demands.iter().map(|demand| demand.key).chain(refunded).chain(keys.iter().copied())
    }
}

/// Charges every counter or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acquire {
    /// Makes the command idempotent: a retry gets the first reply, and is not charged.
    pub id: Option<RequestId>,
    /// Whether to cache a denial under the id too. A caller that retries only after a lost reply does not need this,
    /// and an uncached denial needs no log entry.
    pub remember_denial: bool,
    /// The charges. A counter that appears more than once is charged for each.
    pub demands: Vec<Demand>,
}

/// A bit in the digest of a request with counters that every region admits on. It says that the request has no others, and names
/// one region's copies. Its parts are then the same in whichever region it arrives.
pub(crate) const ONLY_COPIES_OF_ONE_REGION: u64 = 1;

impl Acquire {
    /// A hash of the counters and costs of its whole request. A request id is bound to it.
    #[must_use]
    pub fn digest(&self, limits: &[LimitSpec]) -> u64 {
        if let Some(last) = self.demands.last().filter(|_| self.is_part(limits)) {
            return last.key.high;
        }
        let hash = crate::hash::fingerprint_acquire(limits, self);
        let region_of_copy = |demand: &Demand| {
            let limit = &demand.spec(limits)?.limit;
            limit.region_copy().filter(|_| limit.is_multi_writer()).map(|copy| copy.region())
        };
        let mut regions = self.demands.iter().map(region_of_copy);
        match regions.clone().flatten().next() {
            None => hash,
            first if regions.all(|region| region == first) => hash | ONLY_COPIES_OF_ONE_REGION,
            Some(_) => hash & !ONLY_COPIES_OF_ONE_REGION,
        }
    }

    /// Appends the demand that binds its id to the `digest` of a whole request. See [`Operation::Bind`].
    pub fn append_digest(&mut self, limits: &mut Vec<LimitSpec>, marker: Operation, digest: u64) {
        let (Some(first), Ok(limit)) = (limits.first(), u32::try_from(limits.len())) else { return };
        let without_request_options = first.limit.stored();
        limits.push(LimitSpec { limit: without_request_options.with_operation(marker), ..*first });
        let key = Key { high: digest, low: 0 };
        self.demands.push(Demand { key, limit, ask: TokenRequest::exactly(1), shadow: false });
    }

    /// Has a [part](Self::is_part) decided here, even if another region has answered that a different shard refused its request.
    /// That leaves out a part with reports or refunds, which that region has applied. The mark is the `shadow` flag of its digest.
    pub fn mark_decided_anew(&mut self, limits: &[LimitSpec]) {
        if self.is_part(limits)
            && self.demands.iter().all(|demand| !demand.operation(limits).is_unconditional())
            && let Some(digest) = self.demands.last_mut()
        {
            digest.shadow = true;
        }
    }

    pub(crate) fn is_decided_anew(&self, limits: &[LimitSpec]) -> bool {
        self.is_part(limits) && self.demands.last().is_some_and(|digest| digest.shadow)
    }

    /// Whether it has only some counters of a request, followed by its digest under [`Operation::Bind`].
    #[must_use]
    pub fn is_part(&self, limits: &[LimitSpec]) -> bool {
        matches!(&self.demands[..], [_, .., last] if last.operation(limits) == Operation::Bind)
    }
}

/// A request for tokens from one counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Demand {
    /// The counter.
    pub key: Key,
    /// Index into the batch's `limits`.
    pub limit: u32,
    /// How many tokens.
    pub ask: TokenRequest,
    /// A shadow demand is decided, and charged when everything else is admitted and it fits; it never refuses the rest.
    pub shadow: bool,
}

impl Demand {
    /// What becomes of its charge if its owner is late.
    #[must_use]
    pub fn when_late(&self, limits: &[LimitSpec]) -> WhenLate {
        self.spec(limits).map(|spec| spec.limit.when_late()).unwrap_or_default()
    }

    /// Its limit among those of its batch. `None` in a malformed command.
    #[must_use]
    pub fn spec<'a>(&self, limits: &'a [LimitSpec]) -> Option<&'a LimitSpec> {
        limits.get(usize::try_from(self.limit).ok()?)
    }

    /// What it does to its counter.
    #[must_use]
    pub fn operation(&self, limits: &[LimitSpec]) -> Operation {
        self.spec(limits).map_or(Operation::Check, |spec| spec.limit.operation())
    }
}

/// Credits the charges of an earlier acquire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refund {
    /// Makes the refund idempotent.
    pub id: RequestId,
    /// The charges to credit.
    ///
    /// From feature level 10, a last item of cost 0 that repeats an earlier key names a reservation's hold. Nothing is refunded
    /// once that reservation has been settled or renewed.
    pub items: Vec<RefundItem>,
}

impl Refund {
    /// The id of the refund that rolls back the acquire with this id, and the reverse. A refund under it also revokes the
    /// acquire's cached reply, so that no retry is admitted by a charge that was returned.
    #[must_use]
    pub const fn rollback_id(id: RequestId) -> RequestId {
        RequestId { session: id.session ^ u128::from_be_bytes(*b"rollback-request"), ..id }
    }
}

/// One charge to credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RefundItem {
    /// The counter.
    pub key: Key,
    /// Tokens charged.
    pub cost: u64,
    /// When they were charged ([`Acquired::at`]).
    pub charged_at: Stamp,
}

/// Makes counters fresh again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reset {
    /// The counters.
    pub keys: Vec<Key>,
}

/// An edge's lease request for one counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseCommand {
    /// Makes the grant idempotent. Usage reports are cumulative, so they are idempotent without it.
    pub id: Option<RequestId>,
    /// Index into the batch's `limits`.
    pub limit: u32,
    /// The request and usage report.
    pub ask: LeaseRequest,
}

/// The answer to one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// To [`Command::Acquire`].
    Acquired(Acquired),
    /// To [`Command::Refund`]: the whole tokens credited for each item.
    Refunded(Vec<u64>),
    /// To [`Command::Reset`]: how many of the counters had usage.
    Reset(u32),
    /// It was not carried out, and nothing changed.
    Refused(Refusal),
    /// To [`Command::Lease`].
    Leased(LeaseReply),
}

/// The answer to an acquire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acquired {
    /// Whether all non-shadow demands were admitted and charged.
    pub admitted: bool,
    /// The timestamp of the decision.
    pub at: Stamp,
    /// One for each demand, in order. When not admitted, a demand that would have fitted says `allowed` with nothing granted.
    pub decisions: Vec<Decision>,
}

impl Acquired {
    /// Whether one of its own limits refused.
    #[must_use]
    pub fn is_denial(&self) -> bool {
        !self.admitted && !self.is_denied_elsewhere()
    }

    /// Whether it is a part of a request, and only remembers another shard's denial.
    #[must_use]
    pub fn is_denied_elsewhere(&self) -> bool {
        !self.admitted && self.decisions.iter().all(|decision| decision.allowed)
    }

    /// Whether a shadow limit refuses, and it is admitted without taking anything.
    #[must_use]
    pub fn is_shadow_refusal(&self) -> bool {
        self.admitted
            && self.decisions.iter().all(|decision| decision.granted == 0)
            && self.decisions.iter().any(|decision| !decision.allowed)
    }
}

/// Why a command was not carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The tenant holds as many counters as it may, and this needs a new one.
    #[error("the domain holds as many counters as it may; they are dropped as they refill")]
    KeysFull(TenantId),
    /// The id is new, and its reply would exceed the tenant's reply cache limit.
    #[error(
        "the domain has as many request ids to remember as it may; retry later or without an id, or raise counters.request_ids_per_domain_max"
    )]
    RepliesFull(TenantId),
    /// The id was used by a different command.
    #[error("the request id was used for a different request")]
    RequestIdReused,
    /// An invalid command: an index beyond `limits`, or more demands than the bound.
    #[error("malformed command")]
    Malformed,
}

/// A cached reply takes one cache slot per this many decisions or refund items. Most requests have fewer.
pub const DECISIONS_PER_REPLY: usize = 4;

/// A shard's resource limits. At a limit new items are refused; nothing is evicted to make room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Counters per tenant. Each takes about 40 bytes. A sliding log adds 16 bytes per entry, and
    /// has at most one entry per token of its limit.
    pub keys_per_tenant_max: u32,
    /// Counters of all tenants.
    pub keys_max: u32,
    /// Reply cache slots per tenant, about 600 bytes each. See [`DECISIONS_PER_REPLY`].
    pub replies_per_tenant_max: u32,
    /// How long a reply is cached for retries.
    pub retry_window: leasehold_model::Nanos,
    /// Demands in one acquire, items in one refund, keys in one reset.
    pub items_max: u32,
    /// Leases plus per-edge demand records, about 120 bytes each. At the limit no leases are granted, and edges get
    /// only the tokens that they need immediately.
    pub leases_max: u32,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            keys_per_tenant_max: 1_000_000,
            keys_max: 10_000_000,
            replies_per_tenant_max: 100_000,
            retry_window: leasehold_model::Nanos::from_secs(60),
            items_max: 256,
            leases_max: 100_000,
        }
    }
}
