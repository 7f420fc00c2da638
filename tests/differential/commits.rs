//! Checks that their owners can answer from memory put few commands into the log, their own or those of leases.

use futures_util::future::join_all;
use leasehold_limit::{Algorithm, Limit, Window};
use leasehold_model::Nanos;
use leasehold_router::Count;
use oorandom::Rand64;

use crate::world::{Call, World, pause, rules};
use crate::{Rng, ratelimit, simulate};

/// Sends 600 calls in 3 s, and as many again. Returns the commands that are logged in the second half.
fn logged(text: &str, process: usize, call: impl Fn(u64, &mut Rng) -> Vec<Call>) -> u64 {
    simulate(async {
        let (world, mut rng) = (World::new(1, 1, text), Rng(Rand64::new(1)));
        let send = async |nth: u64, calls: Vec<Call>| {
            pause(5 * (nth % 600)).await;
            join_all(calls.iter().map(|call| world.send(process, call))).await;
        };
        join_all((0..600).map(|nth| send(nth, call(nth, &mut rng)))).await;
        let before = world.cluster.meters.read().of(Count::Commands);
        join_all((600..1_200).map(|nth| send(nth, call(nth, &mut rng)))).await;
        world.cluster.meters.read().of(Count::Commands) - before
    })
}

#[test]
fn a_limit_that_commits_makes_no_other_shard_commit() {
    let text = rules(&["limit: 100/min", "limit: 20/s", "limit: 500/day"]);
    let logged =
        [0, 3].map(|process| logged(&text, process, |nth, _| vec![Call::check(&nth.to_string(), 1)]));
    assert_eq!(logged, [600; 2]);
}

#[test]
fn refused_hits_of_a_small_descriptor_are_counted_from_memory() {
    let text = ratelimit::file(1_000, "minute")
        .replace("minute, requests_per_unit: 10 ", "hour, requests_per_unit: 3 ");
    let call =
        |nth: u64, _: &mut Rng| vec![Call { second: Some(("b", 1)), ..Call::check(&nth.to_string(), 1) }];
    assert_eq!([0, 3].map(|process| logged(&text, process, call)), [0; 2]);
}

#[test]
fn a_limit_that_envoy_sends_is_answered_from_memory_unless_it_replaces_an_exact_one() {
    let limit = Limit::new(Algorithm::FixedWindow(Window::Epoch), 100, Nanos::from_secs(60)).ok();
    let call =
        |nth: u64, _: &mut Rng| vec![Call { limit: limit.clone(), ..Call::check(&nth.to_string(), 1) }];
    assert_eq!([0, 3].map(|process| logged(&rules(&["limit: 5/day"]), process, call)), [0; 2]);
    assert_eq!(logged(&rules(&["limit: 5/day, lease: never"]), 0, call), 600);
}

#[test]
fn a_few_requests_a_second_are_answered_from_memory() {
    let native = [
        "limit: 2/s",
        "limit: 60/min, burst: 5",
        "limit: 100/s, burst: 5",
        "limit: 5/s, algorithm: fixed_window",
        "limit: 5/s, algorithm: sliding_counter",
        "limit: 5/s, algorithm: sliding_log",
        "limit: 5/s, block_for: 1m",
        "limit: 10/s, on_unavailable: local, edges: 1",
    ];
    for text in native.map(|rule| rules(&[rule])).into_iter().chain([ratelimit::file(5, "second")]) {
        let call = |nth: u64, _: &mut Rng| vec![Call::check(&(nth % 250).to_string(), 1)];
        assert_eq!([0, 3].map(|process| logged(&text, process, call)), [0; 2], "{text}");
    }
}

#[test]
fn quotas_with_another_burst_or_a_fallback_reserve_are_answered_from_memory() {
    let fields = [
        "limit: 10000/day, burst: 100",
        "limit: 1000/hour, burst: 20",
        "limit: 500/hour, burst: 2000",
        "limit: 1200/hour, on_unavailable: local",
        "limit: 5000/day, on_unavailable: local",
        "limit: 100k/month, on_unavailable: local, local_share: 0.25",
    ];
    for text in fields.map(|rule| rules(&[rule])) {
        let call = |nth: u64, _: &mut Rng| vec![Call::check(&nth.to_string(), 1)];
        assert_eq!([0, 3].map(|process| logged(&text, process, call)), [0; 2], "{text}");
    }
}

#[test]
fn only_the_start_of_a_lockout_commits() {
    for limit in ["10/s, burst: 50", "1000/hour", "10000/hour", "100k/month, algorithm: fixed_window"] {
        let text = rules(&[&format!("limit: {limit}, block_for: 1h")]);
        let call = |nth: u64, _: &mut Rng| vec![Call::check(&nth.to_string(), 1)];
        assert_eq!([0, 3].map(|process| logged(&text, process, call)), [0; 2], "{limit}");
    }
}

#[test]
fn a_page_load_takes_no_lease() {
    let page = |nth: u64, _: &mut Rng| vec![Call::check(&nth.to_string(), 1); 6];
    assert_eq!([0, 3].map(|process| logged(&rules(&["limit: 100/s"]), process, page)), [0; 2]);
}

/// Thirty keys get about seven requests a second each.
#[test]
fn a_key_that_has_cooled_down_takes_few_new_leases() {
    for limit in ["100k/min", "2000/min", "10M/day, algorithm: fixed_window"] {
        for cost in [1, 2] {
            let logged = logged(&rules(&[&format!("limit: {limit}")]), 0, |nth, rng| {
                let (user, count) = if nth < 30 { (nth, 20) } else { (rng.below(30), 1) };
                vec![Call::check(&user.to_string(), cost); count]
            });
            assert!(logged <= 130, "{limit} at cost {cost}: {logged}");
        }
    }
}

#[test]
fn a_uniform_cost_takes_about_as_many_commits_as_a_cost_of_one() {
    let [one, five] = [1, 5].map(|cost| {
        logged(&rules(&["limit: 100k/min"]), 0, |_, rng| vec![Call::check(&rng.below(6).to_string(), cost)])
    });
    assert!(five <= one * 5 / 4, "{five} against {one}");
}

#[test]
fn a_log_that_is_too_small_for_leases_is_answered_from_memory() {
    let text = rules(&["limit: 50/s, algorithm: sliding_log"]);
    let logged = logged(&text, 0, |_, rng| vec![Call::check(&rng.below(6).to_string(), 1)]);
    assert!(logged <= 60, "{logged}");
}
