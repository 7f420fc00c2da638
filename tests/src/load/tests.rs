//! The load generator against a running node and an unreachable address.

use super::*;
use crate::bound::Bound;
use crate::node::TestNode;
use crate::ports::own_port;

const RULES: &str = "domain: api\nlimits:\n  - { name: per-user, per: [user], limit: 20/1s }\n";

fn load(protocol: Protocol) -> Load {
    let load = Load::of("api", "user", "ada");
    Load { protocol, within: Duration::from_millis(2_500), give_up_within: Duration::from_secs(2), ..load }
}

/// A single node admits exactly its limit while a second target is unreachable.
async fn check(protocol: Protocol) {
    let node = TestNode::start(RULES);
    let clock = Timeline::start();
    let recording = load(protocol).start(vec![node.clients, own_port()], clock).finish().await;
    recording.assert_within(Bound::bucket(20, Duration::from_secs(1)));
    assert!((60..=71).contains(&recording.admitted_tokens()), "{recording}");
    assert!(recording.count(Outcome::Denied) > 100, "{recording}");
    assert_eq!(recording.count(Outcome::Unknown), 0, "{recording}");
    assert!(recording.retried() > 50, "{recording}");
    assert!(recording.longest_silence() < Duration::from_secs(1), "{recording}");
    assert!(recording.granted_after(0).is_some_and(|wait| wait < Duration::from_secs(1)), "{recording}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_http_every_check_is_retried_until_it_is_decided() {
    check(Protocol::Http).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_grpc_every_check_is_retried_until_it_is_decided() {
    check(Protocol::Grpc).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_ends_at_checks_max_or_when_stopped() {
    let node = TestNode::start(RULES);
    let clock = Timeline::start();
    let counted = Load { checks_max: 7, ..load(Protocol::Grpc) }.start(vec![node.clients], clock);
    assert_eq!(counted.finish().await.checks.len(), 7);
    let long = Load { within: Duration::from_secs(600), ..load(Protocol::Grpc) };
    let running = long.start(vec![node.clients], clock);
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(running.begun() > 0);
    assert!(!running.stop().await.checks.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unanswered_check_is_recorded_as_unknown() {
    let unanswered =
        Load { checks_max: 1, give_up_within: Duration::from_millis(50), ..load(Protocol::Http) };
    let recording = unanswered.start(vec![own_port()], Timeline::start()).finish().await;
    assert_eq!((recording.count(Outcome::Unknown), recording.admitted_tokens()), (1, 0), "{recording}");
    assert!(recording.checks[0].tries > 1, "{recording}");
}

#[test]
fn denials_count_as_decisions_but_not_as_grants() {
    let check = |at_ms: u64, outcome| Recorded {
        value: 0,
        cost: 1,
        invoked_ns: at_ms * 1_000_000,
        returned_ns: (at_ms + 1) * 1_000_000,
        tries: 1,
        unavailable: 0,
        outcome,
        source: None,
    };
    let mut checks = vec![check(0, Outcome::Denied), check(9, Outcome::Admitted), check(19, Outcome::Denied)];
    let longest = |checks: &[Recorded]| {
        let recording = Recording { checks: checks.to_vec() };
        [recording.longest_silence(), recording.longest_without_grant()].map(|longest| longest.as_millis())
    };
    assert_eq!(longest(&checks), [10, 10]);
    checks.extend([check(29, Outcome::Denied), check(39, Outcome::Admitted)]);
    assert_eq!(longest(&checks), [10, 30]);
    // Trailing denials also count as time without a grant.
    checks.extend((5..10).map(|ten| check(ten * 10 - 1, Outcome::Denied)));
    assert_eq!(longest(&checks), [10, 50]);
    assert_eq!(longest(&[]), [0, 0]);
}

#[test]
#[should_panic(expected = "counter 1: 30 tokens admitted within 1.9s (0..1900000000 ns), 1 beyond the bound")]
fn one_token_too_many_on_any_counter_is_found() {
    let bound = Bound::bucket(10, Duration::from_secs(1));
    let at =
        |value, ms: u64| Recorded::of(value, ms * 1_000_000..ms * 1_000_000, Answer::Admitted(Source::Lease));
    // A burst of ten, then one every 100 ms, is exactly at the bound.
    let exact =
        |value| (0..10).map(move |_| at(value, 0)).chain((1..20).map(move |tenth| at(value, tenth * 100)));
    let mut recording = Recording { checks: exact(0).chain(exact(1)).collect() };
    recording.assert_within(bound);
    recording.checks.push(at(1, 1_900));
    recording.assert_within(bound);
}
