//! Decisions from the fallback reserve, and the source reported for each decision.

use leasehold_limit::Decision;
use leasehold_limit::Share;
use leasehold_limit::check::{Attribute, Outcome, Source, Verdict};
use leasehold_limit::rules::{Lease, OnUnavailable};
use leasehold_shard::{Bounds, LimitSpec};
use parking_lot::Mutex;

use super::support::*;
use super::*;
use crate::{LeaseSettings, ProposeError};

/// An authority that cannot reach the owner, and has a reserve of this many tokens.
struct ReserveOnly {
    units: u64,
    taken: Mutex<u64>,
}

impl ReserveOnly {
    const fn with(units: u64) -> Self {
        Self { units, taken: Mutex::new(0) }
    }
}

impl Authority for ReserveOnly {
    fn patience(&self) -> Option<Duration> {
        None
    }

    async fn propose(&self, _: Proposal, _: Option<Instant>) -> Result<ProposalReply, ProposeError> {
        Err(ProposeError::Unreachable)
    }

    async fn preview(
        &self,
        _: &[LimitSpec],
        _: &[LeaseSettings],
        _: &Acquire,
        _: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        Err(ProposeError::Unreachable)
    }

    /// Decides from the reserve, and charges all demands or none.
    fn stand_in(
        &self,
        acquire: &Acquire,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
    ) -> Vec<Option<Decision>> {
        assert_eq!(terms.len(), limits.len(), "terms for each limit");
        let mut taken = self.taken.lock();
        let fits = |units: u64| *taken + units <= self.units;
        let terms = |index: u32| terms[usize::try_from(index).expect("small")];
        let pass = acquire.demands.iter().all(|demand| {
            let settings = terms(demand.limit);
            demand.shadow
                || if settings.has_reserve_or_overshoot() {
                    fits(demand.ask.min.max(1))
                } else {
                    settings.fails_open()
                }
        });
        let decided = acquire.demands.iter().map(|demand| {
            let allowed = fits(demand.ask.min.max(1));
            let granted = if pass && allowed { demand.ask.max } else { 0 };
            terms(demand.limit).has_reserve_or_overshoot().then_some(Decision {
                allowed,
                granted,
                remaining: self.units - *taken - granted,
                retry_after: (!allowed).then_some(leasehold_limit::RetryAfter::Never),
                reset_after: Nanos::ZERO,
                next_unit_after: Nanos::ZERO,
                wait: None,
            })
        });
        let decided: Vec<_> = decided.collect();
        *taken += decided.iter().flatten().map(|decision| decision.granted).sum::<u64>();
        decided
    }

    fn health(&self) -> Result<(), String> {
        Ok(())
    }
}

/// Rules a, b, … with these fields beside their limit.
fn rules(fields: &[&str]) -> String {
    let rule = |(name, fields): (char, &&str)| format!("  - {{ name: {name}, limit: 10/day, {fields} }}\n");
    let rules: String = ('a'..).zip(fields).map(rule).collect();
    format!("domain: d\nlimits:\n{rules}")
}

/// Asserts the answer and the tokens charged, with an unreachable owner and a reserve of two.
async fn check_during_outage(
    fields: &[&str],
    cost: u64,
    verdict: Verdict,
    sources: &[Option<Source>],
    taken: u64,
) {
    let engine = engine_with_authority(ReserveOnly::with(2), &rules(fields));
    let answer = engine.check(&request_with_cost(&[], cost), None).await.expect("an answer");
    assert_eq!((answer.verdict, answer.degraded), (verdict, true), "{answer:?}");
    let reported_sources: Vec<_> = answer.matched().map(|one| one.decision().map(|_| one.source)).collect();
    assert_eq!(reported_sources, sources);
    assert_eq!(*engine.authority().taken.lock(), taken);
}

/// Reserves five of ten tokens for the only sidecar.
const LOCAL: &str = "on_unavailable: local, local_share: 0.5, edges: 1";
const ALLOW: &str = "on_unavailable: allow";
const DENY: &str = "on_unavailable: deny";
const RESERVE: Option<Source> = Some(Source::Fallback);

#[tokio::test(start_paused = true)]
async fn the_reserve_decides_during_an_outage_and_is_marked_degraded() {
    check_during_outage(&[LOCAL], 2, Verdict::Allowed, &[RESERVE], 2).await;
    check_during_outage(&[LOCAL], 3, Verdict::OverLimit, &[RESERVE], 0).await;
    check_during_outage(&["max_overshoot: 0.05"], 1, Verdict::Allowed, &[RESERVE], 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_spends_the_reserve_once() {
    for fields in [LOCAL, "max_overshoot: 0.05, on_unavailable: best_effort"] {
        let engine = engine_with_authority(ReserveOnly::with(4), &rules(&[fields]));
        for (id, cost, taken) in [("a", 2, 2), ("a", 2, 2), ("b", 1, 3), ("a", 1, 4), ("a", 2, 4)] {
            let request =
                Request { request_id: Some(engine.request_id("d", id)), ..request_with_cost(&[], cost) };
            let answer = engine.check(&request, None).await.expect("an answer");
            assert_eq!(
                (answer.verdict, *engine.authority().taken.lock()),
                (Verdict::Allowed, taken),
                "{fields}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_peek_reads_the_reserve_without_spending_it() {
    check_during_outage(&[LOCAL], 0, Verdict::Allowed, &[RESERVE], 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_fail_closed_limit_blocks_the_reserve_and_a_fail_open_one_does_not() {
    check_during_outage(&[LOCAL, ALLOW], 1, Verdict::Allowed, &[RESERVE, None], 1).await;
    check_during_outage(&[LOCAL, DENY], 1, Verdict::Unavailable, &[RESERVE, None], 0).await;
}

#[tokio::test(start_paused = true)]
async fn the_reserve_is_not_consulted_if_no_rule_has_one() {
    check_during_outage(&[ALLOW], 1, Verdict::Allowed, &[None], 0).await;
    check_during_outage(&[DENY], 1, Verdict::Unavailable, &[None], 0).await;
}

#[tokio::test(start_paused = true)]
async fn the_reserve_is_not_spent_after_the_deadline() {
    let engine = engine_with_authority(ReserveOnly::with(2), &rules(&[LOCAL]));
    let answer = engine.check(&request_with_cost(&[], 1), Some(Duration::ZERO)).await.expect("an answer");
    assert_eq!((answer.verdict, *engine.authority().taken.lock()), (Verdict::Unavailable, 0));
}

/// Reports a fixed source for every decision, and records the last terms.
struct FixedSource {
    counters: SingleShard,
    source: Source,
    terms: Mutex<Vec<LeaseSettings>>,
}

impl FixedSource {
    fn new(source: Source) -> Self {
        Self { counters: SingleShard::new(Bounds::default()), source, terms: Mutex::default() }
    }

    fn with_source(&self, proposed: ProposalReply) -> ProposalReply {
        let Reply::Acquired(acquired) = &proposed.reply else { return proposed };
        ProposalReply { sources: vec![self.source; acquired.decisions.len()], ..proposed }
    }
}

impl Authority for FixedSource {
    fn patience(&self) -> Option<Duration> {
        None
    }

    async fn propose(
        &self,
        proposal: Proposal,
        deadline: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        self.terms.lock().clone_from(&proposal.terms);
        self.counters.propose(proposal, deadline).await.map(|proposed| self.with_source(proposed))
    }

    async fn preview(
        &self,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
        acquire: &Acquire,
        deadline: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        let proposed = self.counters.preview(limits, terms, acquire, deadline).await;
        proposed.map(|proposed| self.with_source(proposed))
    }

    fn health(&self) -> Result<(), String> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn the_source_is_reported_and_only_a_fallback_is_degraded() {
    for source in [Source::Owner, Source::Lease, Source::DenyCache, Source::Fallback] {
        let engine = engine_with_authority(FixedSource::new(source), TEN_A_DAY_PER_USER);
        for answer in [peek(&engine, &[("user", "u")]).await, check(&engine, &[("user", "u")]).await] {
            assert_eq!(answer.descriptors[0].matched[0].source, source);
            assert_eq!(answer.degraded, source == Source::Fallback);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_already_refused_request_reports_the_source_of_its_peeks() {
    let rules = "
domain: d
limits:
  - { name: everybody, limit: 10/day }
  - { name: users, per: [{ attribute: user, absent: deny }], limit: 10/day }
";
    let engine = engine_with_authority(FixedSource::new(Source::Lease), rules);
    let answer = check(&engine, &[]).await;
    let sources: Vec<_> =
        answer.matched().map(|one| (one.outcome == Outcome::Unidentified, one.source)).collect();
    assert_eq!(sources, [(false, Source::Lease), (true, Source::Owner)]);
}

#[tokio::test(start_paused = true)]
async fn rules_of_equal_numbers_share_a_limit_only_if_their_terms_are_equal_too() {
    let engine = engine_with_authority(
        FixedSource::new(Source::Owner),
        &rules(&[ALLOW, "lease: never", ALLOW, "on_unavailable: local"]),
    );
    check(&engine, &[]).await;
    let terms = engine.authority().terms.lock().clone();
    let sent: Vec<_> = terms.iter().map(|terms| (terms.lease, terms.on_unavailable)).collect();
    assert_eq!(
        sent,
        [
            (Lease::Auto, OnUnavailable::Allow),
            (Lease::Never, OnUnavailable::Allow),
            (Lease::Auto, OnUnavailable::Local)
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn the_owner_enforces_the_unreserved_part_and_the_answer_shows_the_declared_limit() {
    let engine = engine_with_authority(FixedSource::new(Source::Owner), &rules(&[LOCAL]));
    let answer = check(&engine, &[]).await;
    assert_eq!(
        (answer.descriptors[0].matched[0].limit.n(), remaining_per_rule(&answer)),
        (10, vec![Some(4)])
    );
    let terms = engine.authority().terms.lock()[0];
    // `local` is one sidecar's reserve as a fraction of the owner's limit: five tokens of five.
    assert_eq!((terms.local, terms.overshoot, terms.edges), (Some(Share::WHOLE), None, 1));
}

#[tokio::test(start_paused = true)]
async fn a_reset_needs_no_terms() {
    let engine = engine_with_authority(FixedSource::new(Source::Owner), TEN_A_DAY_PER_USER);
    check(&engine, &[("user", "u")]).await;
    let attributes = [Attribute { name: "user", value: b"u" }];
    assert_eq!(engine.reset(ResetTarget { domain: "d", attributes: &attributes, rule: None }).await, Ok(1));
}
