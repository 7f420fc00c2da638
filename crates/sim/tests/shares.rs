//! Regional shares and fallback shares in virtual time: the limit holds, and callers get what an exact limiter would give them.

use leasehold_limit::{Algorithm, Limit, Window};
use leasehold_model::Nanos;
use leasehold_sim::shares::{Arrival, Measured, Outage, Scenario, explore};

fn bucket(n: u64, seconds: u64) -> Limit {
    Limit::new(Algorithm::TokenBucket { burst: n }, n, Nanos::from_secs(seconds)).expect("a valid limit")
}

fn window(n: u64, seconds: u64) -> Limit {
    Limit::new(Algorithm::FixedWindow(Window::Epoch), n, Nanos::from_secs(seconds)).expect("a valid limit")
}

/// One user sends `percent` of the limit's rate for twenty periods, in the region that `region` gives for each period's sixth.
fn steady(limit: &Limit, percent: u64, region: impl Fn(u64) -> u64) -> Vec<Arrival> {
    let period_ms = limit.period().0 / 1_000_000;
    let count = 20 * limit.n() * percent / 100;
    let arrival = |number| {
        let at_ms = number * 20 * period_ms / count;
        Arrival { at_ms, region: u8::try_from(region(at_ms * 6 / period_ms)).expect("few regions"), user: 0 }
    };
    (0..count).map(arrival).collect()
}

fn run(limit: &Limit, regions: u8, arrivals: Vec<Arrival>) -> Measured {
    let measured =
        Scenario { limit: limit.clone(), regions, arrivals, outages: Vec::new(), faults: None }.run();
    assert_eq!(measured.overshoot, 0, "{limit:?}");
    measured
}

#[test]
fn no_order_of_a_few_steps_around_a_transfer_overshoots() {
    let explored = explore(5);
    assert_eq!(explored.counterexample, None);
    assert!(explored.sequences > 30_000, "{explored:?}");
}

#[test]
fn lost_and_late_transfers_and_elections_never_overshoot() {
    for seed in 0..100 {
        let measured = Scenario::random(seed).run();
        assert!(measured.overshoot == 0 && measured.transfers > 0, "seed {seed}: {measured:?}");
    }
}

#[test]
fn one_user_gets_97_percent_of_the_limit_in_one_region_or_moving_between_them() {
    let mut missed = Vec::new();
    for limit in [bucket(100, 60), window(100, 60), bucket(100, 1), bucket(1_000, 1), window(1_000, 10)] {
        for (regions, percent, moves) in [2, 3]
            .into_iter()
            .flat_map(|regions| [(regions, 90, 0), (regions, 200, 0), (regions, 90, 1), (regions, 200, 1)])
        {
            let measured =
                run(&limit, regions, steady(&limit, percent, |sixth| sixth * moves % u64::from(regions)));
            if measured.admitted * 100 < measured.exact * 97 {
                missed.push((limit.n(), limit.period(), regions, percent, moves, measured));
            }
        }
    }
    assert_eq!(missed, []);
}

#[test]
fn users_below_half_a_share_cause_no_message() {
    let arrivals =
        (0..3_000).map(|number| Arrival { at_ms: number, region: (number % 3) as u8, user: number % 300 });
    let measured = run(&bucket(100, 60), 3, arrivals.collect());
    assert_eq!((measured.admitted, measured.transfers), (3_000, 0));
}

/// What one user gets in `region` during a minute from `from_ms`, in percent of the rate. The last region is cut off from
/// the 60th to the 200th second.
fn percent_of_rate(regions: u8, region: u8, from_ms: u64) -> u64 {
    let admitted_until = |end_ms: u64| {
        let arrivals = (0..end_ms).step_by(100).map(|at_ms| Arrival { at_ms, region, user: 0 }).collect();
        let outages = vec![Outage { region: regions - 1, during_ms: 60_000..200_000, is_stopped: false }];
        let measured = Scenario { limit: bucket(100, 60), regions, arrivals, outages, faults: None }.run();
        assert!(measured.is_safe(), "{measured:?}");
        measured.admitted
    };
    admitted_until(from_ms + 60_000) - admitted_until(from_ms)
}

#[test]
fn the_majority_has_90_percent_of_the_rate_within_30_seconds_of_a_cut() {
    let (majority, alone) = (percent_of_rate(3, 0, 90_000), percent_of_rate(3, 2, 90_000));
    assert!((90..=95).contains(&majority) && (6..=7).contains(&alone), "{majority}, {alone}");
}

#[test]
fn a_region_that_returns_has_the_whole_rate_again() {
    let returned = percent_of_rate(3, 2, 240_000);
    assert!(returned >= 97, "{returned}");
}

#[test]
fn a_cut_between_two_regions_leaves_each_its_half() {
    assert_eq!([percent_of_rate(2, 0, 90_000), percent_of_rate(2, 1, 90_000)], [50, 50]);
}

#[test]
fn overlapping_outages_never_refill_more_than_the_limit() {
    for seed in 0..100 {
        let measured = Scenario::random_outages(seed).run();
        assert!(measured.is_safe() && measured.admitted > 500, "seed {seed}: {measured:?}");
    }
}

#[test]
fn transfers_per_decision_do_not_grow_with_traffic_or_regions() {
    // One user in ten sends 90 % of the limit for ten minutes, and the others a tenth of that.
    let per_thousand = |regions: u8, users: u64| {
        let requests = |user: u64| {
            let (step_ms, region) = (
                if user.is_multiple_of(10) { 667 } else { 6_670 },
                (user / 10 % u64::from(regions)).try_into().unwrap(),
            );
            (0..600_000).step_by(step_ms).map(move |at_ms| Arrival { at_ms: at_ms + user, region, user })
        };
        let measured = run(&bucket(100, 60), regions, (0..users).flat_map(requests).collect());
        assert_eq!(measured.admitted, measured.exact);
        measured.transfers * 1_000 / measured.admitted
    };
    let (small, large, wide) = (per_thousand(3, 30), per_thousand(3, 1_000), per_thousand(5, 1_000));
    println!("transfers per 1000 decisions: {small} with 30 users, {large} with 1,000, {wide} in 5 regions");
    assert!(large <= small + 1 && wide <= 3 * large, "{small}, {large}, {wide}");
}

#[test]
fn a_quota_is_not_refused_for_the_rest_of_its_window_while_another_region_has_tokens() {
    // Every way to visit regions four times. Tokens move ahead of the user, also while the next visit begins.
    for ((seconds, step_ms), number) in [(4, 40), (3_600, 5), (3_600, 40), (3_600, 1_000)]
        .into_iter()
        .flat_map(|case| (0..81 * 64).map(move |number: u64| (case, number)))
    {
        let visits = [0, 1, 2, 3]
            .map(|visit| (number / 3_u64.pow(visit) % 3, 3 + ((number / 81) >> (2 * visit)) % 4 * 3));
        let regions = visits
            .into_iter()
            .flat_map(|(region, count)| (0..count).map(move |_| u8::try_from(region).unwrap()))
            .take(30);
        let arrivals =
            regions.zip(0..).map(|(region, number)| Arrival { at_ms: number * step_ms, region, user: 0 });
        assert_eq!(
            run(&window(30, seconds), 3, arrivals.collect()).long_denials,
            0,
            "{visits:?}, {step_ms} ms apart"
        );
    }
}

#[test]
fn a_small_limit_loses_little_although_a_share_is_a_single_token() {
    let mut missed = Vec::new();
    // The first regions get the remainder, so the last has the smallest share. `None` is another region every minute.
    for (n, region, least_percent) in [
        (20, Some(2), 97),
        (10, Some(2), 97),
        (7, Some(2), 97),
        (5, Some(0), 97),
        (5, Some(2), 97),
        (4, Some(2), 96),
        (3, Some(0), 87),
        (10, None, 97),
        (5, None, 86),
        (4, None, 66),
        (3, None, 58),
    ] {
        let limit = bucket(n, 60);
        for percent in [50, 70, 90, 100, 130, 200, 500] {
            let measured = run(&limit, 3, steady(&limit, percent, |sixth| region.unwrap_or(sixth / 6 % 3)));
            if measured.admitted * 100 < measured.exact * least_percent {
                missed.push((n, region, percent, measured));
            }
        }
    }
    assert_eq!(missed, []);
}

#[test]
fn a_caller_that_retries_is_served_from_another_region_whatever_part_of_a_token_is_missing() {
    // Its first request drains another region's only token, which then takes a minute to refill.
    for (region, second) in
        [1, 2].into_iter().flat_map(|region| (5..60).step_by(5).map(move |second| (region, second)))
    {
        let tries = (second..second + 3).map(|second| Arrival { at_ms: second * 1_000, region, user: 0 });
        let arrivals = [Arrival { at_ms: 0, region: 0, user: 0 }].into_iter().chain(tries).collect();
        assert!(run(&bucket(3, 60), 3, arrivals).admitted >= 2, "region {region} after {second} s");
    }
}

#[test]
fn the_surplus_of_a_small_share_never_overshoots() {
    for seed in 0..100 {
        let measured = Scenario::random_small(seed).run();
        assert!(measured.is_safe() && measured.transfers > 0, "seed {seed}: {measured:?}");
    }
}

#[test]
fn sidecars_that_follow_each_other_in_a_fallback_slot_spend_one_share() {
    for seed in 0..50 {
        let measured = leasehold_sim::fallback::run(seed);
        assert!(measured.overshoot == 0 && measured.handovers > 5, "seed {seed}: {measured:?}");
    }
}

/// The workload of the lease benchmark: 40 keys by Zipf's law, each unevenly spread over three regions, with surges.
#[test]
fn hot_keys_that_all_regions_share_need_few_messages_and_lose_little() {
    let mut arrivals = Vec::new();
    for user in 0..40_u64 {
        let (mut due, mut sent) = (0, 0);
        for at_ms in 0..20_000 {
            let is_surge = (at_ms + user * 777) % 2_500 < 500;
            due += if is_surge { 2_700 } else { 1_080 } / (user + 1);
            while due >= 1_000 {
                (due, sent) = (due - 1_000, sent + 1);
                let region = u8::try_from(([0, 1, 0, 0, 2, 0, 1, 0, 0, 1][sent % 10] + user) % 3).unwrap();
                arrivals.push(Arrival { at_ms, region, user });
            }
        }
    }
    let requests = arrivals.len() as u64;
    let measured = run(&bucket(300, 1), 3, arrivals);
    let (per_thousand, lost) =
        (measured.transfers * 1_000 / requests, 1_000 - measured.admitted * 1_000 / measured.exact);
    println!(
        "{requests} requests: {per_thousand} transfers per 1000, {lost} per mille below an exact limiter"
    );
    assert!(per_thousand <= 30 && lost <= 10, "{measured:?}");
}
