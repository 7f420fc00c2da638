//! Brokering: holders (children) that lease from another holder instead of the owner.

use std::sync::Arc;
use std::time::Duration;

use leasehold_client::{AuthoritySettings, LeaseAuthority, LeaseError, UpstreamRequest};
use leasehold_decide::{Authority as _, LeaseSettings, Proposal};
use leasehold_lease::{EdgeId, FallbackSlotRequest, LeaseReply, LeaseRequest, MilliRate, Usage};
use leasehold_limit::TokenRequest;
use leasehold_limit::rules::{Lease, OnUnavailable, Scope};
use leasehold_model::{Nanos, RequestId, TenantId};
use leasehold_shard::{Acquire, Batch, Command, Demand, Refusal, Reply, Settled};
use tokio::time::{Instant, sleep};

use crate::owner::{Edge, Faults};
use crate::support::World;

const LIMIT: &str = "  - { name: some, per: [user], limit: 1000/8760h }";
const TERMS: LeaseSettings = LeaseSettings {
    lease: Lease::Auto,
    scope: Scope::Global,
    on_unavailable: OnUnavailable::Deny,
    local: None,
    overshoot: None,
    edges: 32,
};

fn broker(world: &World) -> LeaseAuthority<Edge> {
    let clock = Arc::new(world.owner.clock);
    LeaseAuthority::start(Edge::new(&world.owner, 1), clock, AuthoritySettings::default())
}

/// A session whose low bits select the key's stripe, as a real holder's do.
fn session(world: &World) -> u128 {
    (1 << 64) | u128::from(world.counter("some", &[("user", "a")]).0.high % 64)
}

fn ask(world: &World, child: u128, seq: u64, units: (u64, u64), usage: Vec<Usage>) -> UpstreamRequest {
    let (key, spec) = world.counter("some", &[("user", "a")]);
    let (rate, lifetime) = (MilliRate(60_000), Nanos::from_secs(5));
    let ask = LeaseRequest {
        edge: EdgeId(child),
        key,
        need: units.0,
        want: units.1,
        rate,
        lifetime,
        usage,
        slot: FallbackSlotRequest::ANY,
    };
    UpstreamRequest {
        id: RequestId { session: session(world), seq },
        spec: Arc::new(spec),
        terms: TERMS,
        ask,
    }
}

/// Asks and waits a second for the answer.
async fn sub_lease(broker: &LeaseAuthority<Edge>, ask: UpstreamRequest) -> Result<LeaseReply, LeaseError> {
    broker.sub_lease(ask, Instant::now() + Duration::from_secs(1)).await
}

#[tokio::test(start_paused = true)]
async fn a_childs_retry_gets_the_same_response_and_is_charged_once() {
    let delay = Duration::from_millis(40);
    let world = World::new(LIMIT, Faults { delay, ..Faults::default() });
    let broker = broker(&world);
    let once = || ask(&world, 2, 1, (1, 11), Vec::new());
    let (first, again) = tokio::join!(sub_lease(&broker, once()), sub_lease(&broker, once()));
    let first = first.expect("lent");
    assert_eq!((first.sync, first.granted), (1, 10));
    assert_eq!(again, Ok(first));
    assert_eq!(sub_lease(&broker, once()).await.map(|leased| leased.lease), Ok(first.lease));
    assert_eq!(broker.sub_leases(), (1, 1));
    broker.child_settled(Settled { session: session(&world), below: 2 });
    assert_ne!(sub_lease(&broker, once()).await.map(|leased| leased.lease), Ok(first.lease), "forgotten");
}

#[tokio::test(start_paused = true)]
async fn tokens_that_children_return_are_leased_again_or_returned_to_the_owner() {
    let world = World::new(LIMIT, Faults::default());
    let broker = broker(&world);
    let leased = sub_lease(&broker, ask(&world, 2, 1, (1, 51), Vec::new())).await.expect("lent");
    let usage = Usage { lease: leased.lease.expect("one"), spent_total: 20, returned_total: 30 };
    // From here on, sub-leases can only come from the broker's own tokens.
    world.owner.set(|faults| faults.silent = true);
    assert!(sub_lease(&broker, ask(&world, 2, 2, (0, 0), vec![usage])).await.is_ok());
    let other = sub_lease(&broker, ask(&world, 3, 3, (1, 21), Vec::new())).await.expect("lent");
    assert_eq!((other.sync, other.granted), (1, 20));
    let usage = Usage { lease: other.lease.expect("one"), spent_total: 0, returned_total: 20 };
    assert!(sub_lease(&broker, ask(&world, 3, 4, (0, 0), vec![usage])).await.is_ok());
    assert_eq!(broker.sub_leases(), (0, 0));
    world.owner.set(|faults| faults.silent = false);
    assert!(broker.return_all(Instant::now() + Duration::from_secs(3)).await);
    assert_eq!(world.left("some", &[("user", "a")]), 1_000 - 1 - 20 - 1);
    assert_eq!(sub_lease(&broker, ask(&world, 2, 5, (1, 1), Vec::new())).await, Err(LeaseError::Overloaded));
}

#[tokio::test(start_paused = true)]
async fn a_child_learns_by_its_deadline_that_the_owner_is_unreachable() {
    let world = World::new(LIMIT, Faults { silent: true, ..Faults::default() });
    let broker = broker(&world);
    let asked = Instant::now();
    assert_eq!(sub_lease(&broker, ask(&world, 2, 1, (1, 1), Vec::new())).await, Err(LeaseError::Unreachable));
    assert!(asked.elapsed() < Duration::from_millis(1_100));
    sleep(Duration::from_secs(10)).await;
    assert_eq!(broker.sub_leases(), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_child_learns_why_the_owner_has_rejected_the_request() {
    let full = Refusal::KeysFull(TenantId(1));
    for (faults, error) in [
        (Faults { overloaded: true, ..Faults::default() }, LeaseError::Overloaded),
        (Faults { refuses: Some(full), ..Faults::default() }, LeaseError::Refused(full)),
    ] {
        let world = World::new(LIMIT, faults);
        assert_eq!(sub_lease(&broker(&world), ask(&world, 2, 1, (1, 1), Vec::new())).await, Err(error));
    }
}

#[tokio::test(start_paused = true)]
async fn a_child_with_replaced_rules_does_not_bring_back_their_limit() {
    let faults = Faults { delay: Duration::from_millis(5), ..Faults::default() };
    let world = World::new("  - { name: some, per: [user], limit: 1000/s }", faults);
    let (broker, outdated) = (broker(&world), ask(&world, 2, 1, (1, 2), Vec::new()));
    world.change_rules(2, "  - { name: some, per: [user], limit: 10/h }");
    broker.rules_changed_to(&world.book(), None);
    sub_lease(&broker, outdated).await.expect("lent");

    let admitted = admitted_of_200(&world, &broker, async |_| {}).await;
    assert!(admitted <= 10, "{admitted}");
}

#[tokio::test(start_paused = true)]
async fn a_child_that_stays_on_old_rules_leaves_the_broker_its_lease() {
    let limit = "  - { name: some, per: [user], limit: 1000/s }";
    let world = World::new(limit, Faults { delay: Duration::from_millis(5), ..Faults::default() });
    let (broker, outdated) = (broker(&world), ask(&world, 2, 0, (1, 1), Vec::new()));
    world.change_rules(2, limit);
    broker.rules_changed_to(&world.book(), None);
    let child_asks = async |seq| {
        let again = UpstreamRequest { id: RequestId { seq, ..outdated.id }, ..outdated.clone() };
        sub_lease(&broker, again).await.expect("lent");
    };
    assert_eq!(admitted_of_200(&world, &broker, child_asks).await, 200);
    assert!(broker.counts().by_lease > 180, "{:?}", broker.counts());
}

/// Makes the broker's own checks, 50 a second, and runs `between` after each.
async fn admitted_of_200(world: &World, broker: &LeaseAuthority<Edge>, between: impl AsyncFn(u64)) -> u32 {
    let (key, spec) = world.counter("some", &[("user", "a")]);
    let demands = vec![Demand { key, limit: 0, ask: TokenRequest::exactly(1), shadow: false }];
    let commands = vec![Command::Acquire(Acquire { demands, ..Acquire::default() })];
    let check =
        Proposal { batch: Batch { limits: vec![spec], commands, ..Batch::default() }, terms: vec![TERMS] };
    let mut admitted = 0;
    for number in 0..200 {
        sleep(Duration::from_millis(20)).await;
        let reply = broker.propose(check.clone(), None).await.expect("an answer").reply;
        admitted += u32::from(matches!(reply, Reply::Acquired(acquired) if acquired.admitted));
        between(number).await;
    }
    admitted
}
