//! Deadlines, the circuit breaker and `best_effort`, in paused time.

use leasehold_limit::check::Source;
use leasehold_shard::{Bounds, Demand, LimitSpec};
use parking_lot::Mutex;
use tokio::time::{sleep, sleep_until};

use super::*;
use crate::{LeaseSettings, ProposeError};

const ENVOY_TIMEOUT: Duration = Duration::from_millis(20);
const LATENCY: Duration = Duration::from_millis(2);

/// One shard per counter. The shards of limits with a rate in `down` never answer.
struct Cluster {
    counters: SingleShard,
    down: Mutex<Vec<u64>>,
    proposals: Mutex<u32>,
    previews: Mutex<u32>,
    loses_next_reply: Mutex<bool>,
    /// It is overloaded once it has had this many previews.
    previews_max: Mutex<u32>,
}

impl Cluster {
    fn new() -> Self {
        Self {
            counters: SingleShard::new(Bounds::default()),
            down: Mutex::default(),
            proposals: Mutex::default(),
            previews: Mutex::default(),
            loses_next_reply: Mutex::default(),
            previews_max: Mutex::new(u32::MAX),
        }
    }

    async fn reach(
        &self,
        limits: &[LimitSpec],
        acquire: &Acquire,
        deadline: Option<Instant>,
    ) -> Result<(), ProposeError> {
        let deadline = deadline.expect("a deadline");
        let is_down = |demand: &Demand| self.down.lock().contains(&limits[demand.limit as usize].limit.n());
        while Instant::now() + LATENCY <= deadline {
            sleep(LATENCY).await;
            if !acquire.demands.iter().any(is_down) {
                return Ok(());
            }
        }
        sleep_until(deadline).await;
        Err(ProposeError::Unreachable)
    }
}

impl Authority for Cluster {
    fn patience(&self) -> Option<Duration> {
        Some(Duration::from_secs(2))
    }

    async fn propose(
        &self,
        proposal: Proposal,
        deadline: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        *self.proposals.lock() += 1;
        if let Command::Acquire(acquire) = &proposal.batch.commands[0] {
            self.reach(&proposal.batch.limits, acquire, deadline).await?;
        }
        let reply = self.counters.propose(proposal, deadline).await;
        if std::mem::take(&mut self.loses_next_reply.lock()) { Err(ProposeError::Unreachable) } else { reply }
    }

    async fn preview(
        &self,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
        acquire: &Acquire,
        deadline: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        if *self.previews.lock() >= *self.previews_max.lock() {
            return Err(ProposeError::Overloaded("full"));
        }
        *self.previews.lock() += 1;
        self.reach(limits, acquire, deadline).await?;
        self.counters.preview(limits, terms, acquire, deadline).await
    }

    fn shard(&self, key: Key) -> ShardId {
        ShardId(u32::try_from(key.low >> 32).unwrap())
    }

    fn health(&self) -> Result<(), String> {
        Ok(())
    }
}

type ClusterEngine = Engine<Cluster, TestHost>;

/// Three a day for each `user`, five for each `ip`.
fn cluster(on_unavailable: &str) -> ClusterEngine {
    let rules = format!(
        "domain: d\non_unavailable: {on_unavailable}\nlimits:
  - {{ name: user, per: [user], limit: 3/day }}
  - {{ name: ip, per: [ip], limit: 5/day, algorithm: sliding_log }}"
    );
    engine_with_authority(Cluster::new(), &rules)
}

/// The rates of the two rules, by which tests name their shards.
const USER_RATE: u64 = 3;
const IP_RATE: u64 = 5;
const USER: &[(&str, &str)] = &[("user", "u")];
const IP: &[(&str, &str)] = &[("ip", "i")];
const BOTH: &[(&str, &str)] = &[("user", "u"), ("ip", "i")];

fn set_down_by_rate(engine: &ClusterEngine, rates: &[u64]) {
    *engine.authority().down.lock() = rates.to_vec();
}

/// The verdict and the milliseconds that it took.
async fn timed(engine: &ClusterEngine, attributes: &[(&str, &str)], budget: Duration) -> (Verdict, u128) {
    let started = Instant::now();
    let answer = engine.check(&request_with_cost(attributes, 1), Some(budget)).await.unwrap();
    (answer.verdict, started.elapsed().as_millis())
}

async fn admitted(engine: &ClusterEngine, attributes: &[(&str, &str)], requests: usize) -> usize {
    let mut admitted = 0;
    for _ in 0..requests {
        admitted += usize::from(timed(engine, attributes, ENVOY_TIMEOUT).await.0 == Verdict::Allowed);
    }
    admitted
}

/// Stops the shard of `USER`, and lets a request for both shards time out.
async fn open_breaker(engine: &ClusterEngine) {
    set_down_by_rate(engine, &[USER_RATE]);
    engine.check(&request_with_cost(BOTH, 0), Some(ENVOY_TIMEOUT)).await.unwrap();
    sleep(Duration::from_millis(250)).await;
}

#[tokio::test(start_paused = true)]
async fn an_answer_leaves_a_margin_before_the_callers_deadline() {
    for (timeout, answered) in [(4, 2), (10, 5), (20, 11), (40, 30), (100, 75), (5_000, 4_900)] {
        let engine = cluster("deny");
        set_down_by_rate(&engine, &[USER_RATE]);
        assert_eq!(
            timed(&engine, USER, Duration::from_millis(timeout)).await,
            (Verdict::Unavailable, answered)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_known_outage_is_answered_at_once_until_a_probe_succeeds() {
    let engine = cluster("deny");
    open_breaker(&engine).await;
    for _ in 0..4 {
        assert_eq!(timed(&engine, USER, ENVOY_TIMEOUT).await, (Verdict::Unavailable, 0));
        sleep(Duration::from_secs(10)).await;
    }
    assert_eq!(timed(&engine, USER, Duration::from_secs(600)).await, (Verdict::Unavailable, 0));
    assert_eq!(engine.unreachable_shards(), 1);
    set_down_by_rate(&engine, &[]);
    sleep(2 * LATENCY).await;
    assert_eq!(engine.unreachable_shards(), 0);
    assert_eq!(admitted(&engine, USER, 9).await, 3);
}

#[tokio::test(start_paused = true)]
async fn a_caller_with_a_long_timeout_rides_out_an_election() {
    let engine = cluster("deny");
    open_breaker(&engine).await;
    let election = async {
        sleep(Duration::from_millis(500)).await;
        set_down_by_rate(&engine, &[]);
    };
    assert_eq!(tokio::join!(check(&engine, USER), election).0.verdict, Verdict::Allowed);
}

#[tokio::test(start_paused = true)]
async fn a_reservation_whose_reply_is_lost_beside_a_known_outage_is_cancelled() {
    let engine = cluster("allow");
    engine.host().set_rules(
        "domain: d\nlimits:
  - { name: user, per: [user], limit: 3/day }
  - { name: ip, per: [ip], limit: 5/day, on_unavailable: deny }",
    );
    open_breaker(&engine).await;
    *engine.authority().loses_next_reply.lock() = true;
    let options = CheckOptions::within(Some(ENVOY_TIMEOUT));
    let reserved = engine.reserve(&request_with_cost(BOTH, 2), options).await.unwrap();
    assert_eq!((reserved.answer.verdict, reserved.reservation), (Verdict::Unavailable, None));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(remaining_per_rule(&peek(&engine, IP).await), [Some(5)]);
}

#[tokio::test(start_paused = true)]
async fn a_reservation_that_is_refused_during_a_partial_outage_sends_no_needless_cancellations() {
    // It is refused by the dead shard's rule, by the healthy shard's limit, or for a lost reply. Only the last is cancelled.
    for (user, cost, loses_reply, verdict, proposals) in [
        ("deny", 2, false, Verdict::Unavailable, 0),
        ("allow", 3, false, Verdict::OverLimit, 1),
        ("allow", 2, true, Verdict::Unavailable, 2),
    ] {
        let rules = format!(
            "domain: d\nlimits:
  - {{ name: user, per: [user], limit: 3/day, on_unavailable: {user} }}
  - {{ name: ip, per: [ip], limit: 5/day, on_unavailable: deny }}"
        );
        let engine = engine_with_authority(Cluster::new(), &rules);
        assert_eq!(admitted(&engine, IP, 3).await, 3);
        open_breaker(&engine).await;
        *engine.authority().loses_next_reply.lock() = loses_reply;
        *engine.authority().proposals.lock() = 0;
        let options = CheckOptions::within(Some(ENVOY_TIMEOUT));
        let reserved = engine.reserve(&request_with_cost(BOTH, cost), options).await.unwrap();
        sleep(Duration::from_secs(60)).await;
        assert_eq!((reserved.answer.verdict, *engine.authority().proposals.lock()), (verdict, proposals));
    }
}

#[tokio::test(start_paused = true)]
async fn a_block_and_a_previewed_denial_stand_if_the_owner_is_overloaded() {
    for previews_max in [0, 1] {
        let rules = "{ domain: d, overrides: [{ limit: user, values: [u], set: blocked }], limits: [
            { name: user, per: [user], limit: 3/day }, { name: ip, per: [ip], limit: 5/day, block_for: 1h }] }";
        let engine = engine_with_authority(Cluster::new(), rules);
        assert_eq!(admitted(&engine, IP, 5).await, 5);
        *engine.authority().previews_max.lock() = previews_max;
        let request = Request { request_id: Some(engine.request_id("d", "x")), ..request_with_cost(BOTH, 1) };
        let answer = engine.check(&request, None).await.unwrap();
        assert_eq!(
            (answer.verdict, answer.violated().count()),
            (Verdict::OverLimit, 1 + previews_max as usize)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn tiny_deadlines_do_not_open_the_breaker() {
    let engine = cluster("allow");
    for _ in 0..1_000 {
        assert_eq!(timed(&engine, USER, LATENCY).await, (Verdict::Allowed, 1));
    }
    assert_eq!(admitted(&engine, USER, 9).await, 3);
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_is_always_late_gets_few_probes_and_its_outage_is_still_noticed() {
    let engine = cluster("allow");
    let late_for = async |ms| {
        for _ in 0..ms {
            timed(&engine, USER, LATENCY).await;
        }
    };
    late_for(1_000).await;
    assert_eq!(*engine.authority().previews.lock(), 10);
    set_down_by_rate(&engine, &[USER_RATE]);
    late_for(350).await;
    assert_eq!(timed(&engine, USER, ENVOY_TIMEOUT).await, (Verdict::Allowed, 0));
}

#[tokio::test(start_paused = true)]
async fn a_dead_shard_leaves_the_other_limits_of_a_request_exact() {
    for (on_unavailable, together, left) in [("allow", 5, 0), ("deny", 0, 5), ("best_effort", 3, 2)] {
        let engine = cluster(on_unavailable);
        open_breaker(&engine).await;
        assert_eq!(admitted(&engine, BOTH, 9).await, together, "{on_unavailable}");
        assert_eq!(admitted(&engine, IP, 9).await, left, "{on_unavailable}");
    }
}

#[tokio::test(start_paused = true)]
async fn best_effort_continues_from_what_this_process_admitted() {
    let engine = cluster("best_effort");
    assert_eq!(admitted(&engine, USER, 2).await, 2);
    set_down_by_rate(&engine, &[USER_RATE]);
    assert_eq!(admitted(&engine, USER, 30).await, 1);
    assert_eq!(admitted(&engine, &[("user", "new")], 30).await, 3);
    let answer = check(&engine, USER).await;
    assert_eq!((answer.verdict, answer.degraded), (Verdict::OverLimit, true));
    assert_eq!(answer.binding().unwrap().source, Source::Fallback);
    sleep(Duration::from_secs(8 * 3600)).await;
    assert_eq!(admitted(&engine, USER, 9).await, 1);
}

#[tokio::test(start_paused = true)]
async fn best_effort_charges_nothing_to_a_refused_request() {
    for down in [&[USER_RATE][..], &[USER_RATE, IP_RATE]] {
        let engine = cluster("best_effort");
        assert_eq!(admitted(&engine, IP, 5).await, 5);
        set_down_by_rate(&engine, down);
        assert_eq!(admitted(&engine, BOTH, 30).await, 0);
        assert_eq!(admitted(&engine, USER, 9).await, 3);
    }
}

#[tokio::test(start_paused = true)]
async fn best_effort_follows_a_reset_here_or_elsewhere() {
    let attributes = [Attribute { name: "user", value: b"u" }];
    for elsewhere in [false, true] {
        let engine = cluster("best_effort");
        let rules = engine.host().active().unwrap().book.domains["d"].source.clone();
        let other = Engine::new(TestHost::with_rules(&rules), Arc::clone(engine.authority()), DEMANDS_MAX);
        let (resetting, before_outage) = if elsewhere { (&other, 1) } else { (&engine, 0) };
        assert_eq!(admitted(&engine, USER, 3).await, 3);
        resetting.reset(ResetTarget { domain: "d", attributes: &attributes, rule: None }).await.unwrap();
        assert_eq!(admitted(&engine, USER, before_outage).await, before_outage);
        set_down_by_rate(&engine, &[USER_RATE]);
        assert_eq!(admitted(&engine, USER, 4).await, 3 - before_outage);
    }
}

#[tokio::test(start_paused = true)]
async fn best_effort_limits_new_callers_of_a_full_domain() {
    let engine = engine_with_key_and_reply_bounds(
        1,
        1,
        "domain: d\nlimits: [{ name: a, per: [user], limit: 1/day, on_unavailable: best_effort }]",
    );
    check(&engine, &[("user", "first")]).await;
    assert_eq!(check(&engine, USER).await.verdict, Verdict::Allowed);
    assert_eq!(check(&engine, USER).await.verdict, Verdict::OverLimit);
}

#[tokio::test(start_paused = true)]
async fn a_report_during_an_outage_fails_unless_a_local_counter_takes_it() {
    for (on_unavailable, recorded) in [("allow", false), ("best_effort", true)] {
        let engine = cluster(on_unavailable);
        set_down_by_rate(&engine, &[USER_RATE]);
        let options = CheckOptions::default().recording(Usage::Report, None);
        assert_eq!(engine.check_with(&request_with_cost(USER, 7), options).await.is_ok(), recorded);
        assert_eq!(admitted(&engine, USER, 1).await, usize::from(!recorded));
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_outages_do_not_renew_the_best_effort_allowance() {
    let engine = cluster("best_effort");
    for during_outage in [5, 0, 0] {
        set_down_by_rate(&engine, &[IP_RATE]);
        assert_eq!(admitted(&engine, IP, 6).await, during_outage);
        set_down_by_rate(&engine, &[]);
        assert_eq!(admitted(&engine, IP, 1).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_healthy_shard_still_refuses_a_request_with_an_id() {
    let engine = cluster("allow");
    open_breaker(&engine).await;
    let both = Request { request_id: Some(engine.request_id("d", "x")), ..request_with_cost(BOTH, 1) };
    assert_eq!(engine.check(&both, Some(ENVOY_TIMEOUT)).await.unwrap().verdict, Verdict::Allowed);
    assert_eq!(admitted(&engine, IP, 9).await, 5);
    assert_eq!(engine.check(&both, Some(ENVOY_TIMEOUT)).await.unwrap().verdict, Verdict::OverLimit);
}

#[tokio::test(start_paused = true)]
async fn a_retry_in_health_counts_once_towards_best_effort() {
    let engine = cluster("best_effort");
    assert_eq!(admitted(&engine, IP, 2).await, 2);
    let retried = Request { request_id: Some(engine.request_id("d", "x")), ..request_with_cost(IP, 1) };
    for _ in 0..3 {
        engine.check(&retried, None).await.unwrap();
    }
    set_down_by_rate(&engine, &[IP_RATE]);
    assert_eq!(admitted(&engine, IP, 9).await, 2);
}

#[tokio::test(start_paused = true)]
async fn usage_for_a_dead_shard_leaves_the_other_limits_of_its_call_exact() {
    for on_unavailable in ["allow", "deny"] {
        let rules = format!(
            "domain: d\nlimits:
  - {{ name: user, per: [user], limit: 3/day, post_paid: true }}
  - {{ name: ip, per: [ip], limit: 5/day, on_unavailable: {on_unavailable} }}"
        );
        let engine = engine_with_authority(Cluster::new(), &rules);
        open_breaker(&engine).await;
        let options = CheckOptions::within(Some(ENVOY_TIMEOUT)).with_hits(&[crate::Hits::OfDescriptor]);
        for nth in 0..8 {
            let answer = engine.check_with(&request_with_cost(BOTH, 1), options).await.unwrap();
            assert_eq!(answer.is_allowed(), nth < 5, "{on_unavailable}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_refund_beside_a_check_is_sent_to_a_shard_whose_breaker_is_open() {
    let rules = "domain: d\nlimits:
  - { name: user, per: [user], limit: 3/day, post_paid: true }
  - { name: ip, per: [ip], limit: 5/day }";
    let engine = engine_with_authority(Cluster::new(), rules);
    assert_eq!(admitted(&engine, USER, 2).await, 2);
    open_breaker(&engine).await;
    set_down_by_rate(&engine, &[]);
    let descriptors = [USER, IP].into_iter().flat_map(|sent| request_with_cost(sent, 1).descriptors);
    let request = Request { domain: "d", descriptors: descriptors.collect(), request_id: None };
    let hits = [crate::Hits::Negative, crate::Hits::OfRequest];
    let options = CheckOptions::within(Some(ENVOY_TIMEOUT)).with_hits(&hits);
    assert!(engine.check_with(&request, options).await.unwrap().degraded);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(remaining_per_rule(&peek(&engine, USER).await), [Some(2)]);
}
