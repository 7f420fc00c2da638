//! Model checks the real ledger and wallet: every order of grants, spends, reports, returns and expiries in small
//! setups, with lost, repeated and reordered messages, crashes and a broker. A *world* is one state of the model.
//!
//! `just lease-model` runs larger setups. No world may have overshoot. To test the model itself, each known bug is
//! injected in turn and must be found.

mod bugs;
mod meter;
mod owner;
mod search;
mod world;

use crate::{DRIFT_PER_MILLE, owner_lifetime};
use leasehold_limit::{Algorithm, Limit, Window};
use leasehold_model::Nanos;

use bugs::Bug;
use search::search;
use world::{ActionCounts, Setup, TICK};

/// A search that would look at more is larger than it was meant to be: make the setup smaller.
const WORLDS_MAX: usize = 300_000;
/// For `just lease-model`.
const WORLDS_MAX_LARGE: usize = 50_000_000;

fn limit(algorithm: Algorithm, n: u64, ticks: u64) -> Limit {
    Limit::new(algorithm, n, Nanos(ticks * TICK.0)).expect("numbers that make a limit")
}

/// Holds four tokens, and refills one per tick.
fn bucket() -> Limit {
    limit(Algorithm::TokenBucket { burst: 4 }, 1, 1)
}

/// Four tokens in each window of three ticks.
fn window() -> Limit {
    limit(Algorithm::FixedWindow(Window::Epoch), 4, 3)
}

fn log() -> Limit {
    limit(Algorithm::SlidingLog, 4, 3)
}

fn sliding_counter() -> Limit {
    limit(Algorithm::SlidingCounter, 4, 3)
}

/// Whether this is the larger run.
fn large() -> bool {
    std::env::var("LEASEHOLD_MODEL").is_ok_and(|size| size == "large")
}

/// Each holder's broker, or `None` if it leases from the owner.
const TWO_HOLDERS: &[Option<usize>] = &[None, None];
/// Holder 0 is the broker of holder 1.
const BROKER_AND_CHILD: &[Option<usize>] = &[None, Some(0)];

fn setup(limit: Limit, broker_of: &[Option<usize>], actions_left: ActionCounts) -> Setup {
    Setup {
        limit,
        broker_of: broker_of.to_vec(),
        lifetime: Nanos(2 * TICK.0),
        return_idle_after: Nanos(2 * TICK.0),
        actions_left,
        holder_drifts_per_mille: vec![0; broker_of.len()],
        shard_drift_per_mille: 0,
        bug: None,
    }
}

/// One holder and a caller that makes exact checks, which allows longer histories than two holders.
const ONE_HOLDER: &[Option<usize>] = &[None];

/// How often each action may occur. A request pair is two requests at once at one holder.
fn many_actions() -> ActionCounts {
    ActionCounts { request_pairs: 2, requests: 1, exact_checks: 1, ticks: 3, ..ActionCounts::default() }
}

fn few_actions() -> ActionCounts {
    ActionCounts { request_pairs: 1, requests: 1, exact_checks: 1, ticks: 2, ..ActionCounts::default() }
}

/// Explores every state of a setup, and asserts that none has a violation.
#[track_caller]
fn check(mut setup: Setup) {
    let mut worlds_max = WORLDS_MAX;
    if large() {
        setup.actions_left.ticks += 1;
        worlds_max = WORLDS_MAX_LARGE;
    }
    let found = search(&setup, worlds_max);
    println!("{} worlds of {:?}", found.worlds, setup.actions_left);
    if let Some((path, violation)) = found.violation {
        panic!("{violation} after {path:?}");
    }
    assert!(!found.is_truncated, "more than {worlds_max} worlds");
}

#[test]
fn an_edge_of_a_bucket_never_overshoots() {
    check(setup(bucket(), ONE_HOLDER, many_actions()));
}

#[test]
fn no_burst_and_no_lifetime_of_leases_overshoots() {
    for burst in 1..=4 {
        for ticks in 1..=3 {
            let limit = limit(Algorithm::TokenBucket { burst }, 1, 1);
            check(Setup { lifetime: Nanos(ticks * TICK.0), ..setup(limit, ONE_HOLDER, few_actions()) });
        }
    }
}

#[test]
fn an_edge_of_a_window_never_overshoots() {
    check(setup(window(), ONE_HOLDER, many_actions()));
}

#[test]
fn an_edge_of_a_log_never_overshoots() {
    check(setup(log(), ONE_HOLDER, many_actions()));
}

#[test]
fn an_edge_of_a_sliding_counter_never_passes_its_estimate() {
    check(setup(sliding_counter(), ONE_HOLDER, many_actions()));
}

#[test]
fn two_edges_never_overshoot() {
    check(setup(bucket(), TWO_HOLDERS, few_actions()));
}

#[test]
fn a_fault_at_one_holder_does_not_let_the_other_over_admit() {
    let few = ActionCounts { exact_checks: 0, ..few_actions() };
    for actions_left in [
        ActionCounts { losses: 1, ..few },
        ActionCounts { duplicates: 1, ..few },
        ActionCounts { crashes: 1, ..few },
        ActionCounts { failovers: 1, ..few },
    ] {
        check(setup(bucket(), TWO_HOLDERS, actions_left));
    }
}

#[test]
fn lost_and_repeated_messages_never_over_admit() {
    check(setup(
        bucket(),
        ONE_HOLDER,
        ActionCounts { losses: 1, duplicates: 1, request_pairs: 2, ..few_actions() },
    ));
}

#[test]
fn a_holder_crash_never_over_admits() {
    check(setup(bucket(), ONE_HOLDER, ActionCounts { crashes: 1, request_pairs: 2, ..few_actions() }));
}

#[test]
fn a_new_leader_never_over_admits() {
    check(setup(bucket(), ONE_HOLDER, ActionCounts { failovers: 1, losses: 1, ticks: 3, ..few_actions() }));
}

#[test]
fn a_new_leader_never_over_admits_in_a_window() {
    check(setup(window(), ONE_HOLDER, ActionCounts { failovers: 1, losses: 1, ..few_actions() }));
}

#[test]
fn a_broker_and_its_child_never_overshoot() {
    check(setup(bucket(), BROKER_AND_CHILD, few_actions()));
}

#[test]
fn a_broker_or_child_crash_never_over_admits() {
    check(setup(
        bucket(),
        BROKER_AND_CHILD,
        ActionCounts { crashes: 1, requests: 0, ticks: 3, ..few_actions() },
    ));
}

#[test]
fn lost_and_repeated_messages_around_a_broker_never_over_admit() {
    check(setup(
        bucket(),
        BROKER_AND_CHILD,
        ActionCounts { losses: 1, duplicates: 1, requests: 0, ..few_actions() },
    ));
}

/// A bucket of four that refills in 0.1 ms, so that even a slightly late spend shows as overshoot. A lease expires at
/// its owner just before the second tick.
fn drift_setup(holder_drifts_per_mille: &[i64], shard_drift_per_mille: i64) -> Setup {
    let limit = limit(Algorithm::TokenBucket { burst: 4 }, 4_000, 1);
    let actions_left =
        ActionCounts { request_pairs: 1, requests: 1, exact_checks: 4, ticks: 2, ..ActionCounts::default() };
    let until_owner_ends = Nanos(2 * TICK.0 - 200_000);
    // Subtracts the owner's margin for clock drift.
    let lifetime = Nanos(until_owner_ends.0 - (owner_lifetime(until_owner_ends).0 - until_owner_ends.0));
    let return_idle_after = Nanos(10 * TICK.0);
    Setup {
        lifetime,
        return_idle_after,
        holder_drifts_per_mille: holder_drifts_per_mille.to_vec(),
        shard_drift_per_mille,
        ..setup(limit, &TWO_HOLDERS[..holder_drifts_per_mille.len()], actions_left)
    }
}

#[test]
fn clock_drift_within_the_bound_never_over_admits() {
    let drift = i64::try_from(DRIFT_PER_MILLE).expect("small");
    for (edge, shard) in [(-drift, drift), (drift, -drift), (-drift, 0), (0, drift)] {
        check(drift_setup(&[edge], shard));
    }
}

#[test]
fn clock_drift_between_child_and_broker_never_over_admits() {
    let drift = i64::try_from(DRIFT_PER_MILLE).expect("small");
    let broker_of = BROKER_AND_CHILD.to_vec();
    check(Setup { broker_of, actions_left: few_actions(), ..drift_setup(&[drift, -drift], drift) });
}

#[test]
fn the_model_catches_a_clock_that_is_slower_than_it_may_be() {
    // The margins of both sides cover four thousandths.
    let drift = 5 * i64::try_from(DRIFT_PER_MILLE).expect("small");
    let found = search(&drift_setup(&[-drift], 0), 4 * WORLDS_MAX);
    let (path, violation) =
        found.violation.unwrap_or_else(|| panic!("nothing wrong in {} worlds", found.worlds));
    println!("{violation} after {} worlds: {path:?}", found.worlds);
}

/// Injects a bug into a setup with one holder and exact checks. The search must find a violation with it, and none
/// without it.
#[track_caller]
fn catches(bug: Bug, without_bug: Setup) {
    let control = search(&without_bug, 2 * WORLDS_MAX);
    println!("{} worlds without {bug:?}", control.worlds);
    assert_eq!(control.violation, None, "without {bug:?}");
    let found = search(&Setup { bug: Some(bug), ..without_bug }, 4 * WORLDS_MAX);
    let (path, violation) =
        found.violation.unwrap_or_else(|| panic!("nothing wrong in {} worlds", found.worlds));
    println!("{violation} after {} worlds: {path:?}", found.worlds);
}

/// A bucket of four that gains `refill` tokens per tick. Leases last for `ticks`, and idle tokens are not returned.
fn bug_setup(refill: u64, ticks: u64, actions_left: ActionCounts) -> Setup {
    let limit = limit(Algorithm::TokenBucket { burst: 4 }, refill, 1);
    Setup {
        lifetime: Nanos(ticks * TICK.0),
        return_idle_after: Nanos(10 * TICK.0),
        ..setup(limit, &[None], actions_left)
    }
}

fn many_exact_checks() -> ActionCounts {
    ActionCounts { request_pairs: 1, requests: 2, exact_checks: 4, ticks: 2, ..ActionCounts::default() }
}

#[test]
fn the_model_catches_a_credit_at_expiry() {
    catches(Bug::CreditAtExpiry, setup(bucket(), &[None], ActionCounts { ticks: 3, ..many_exact_checks() }));
}

#[test]
fn the_model_catches_units_kept_after_their_return() {
    catches(Bug::KeepAfterReturn, Setup { return_idle_after: TICK, ..bug_setup(2, 3, many_exact_checks()) });
}

#[test]
fn the_model_catches_totals_that_are_added_up() {
    catches(
        Bug::TotalsAsIncrements,
        bug_setup(4, 4, ActionCounts { duplicates: 1, ticks: 3, ..many_exact_checks() }),
    );
}

#[test]
fn the_model_catches_a_bucket_that_refills_while_units_are_out() {
    catches(Bug::RefillWhileLeased, bug_setup(2, 3, many_exact_checks()));
}

#[test]
fn the_model_catches_a_refill_credited_from_the_grant_on() {
    catches(Bug::RefillCreditedFromGrant, bug_setup(2, 3, many_exact_checks()));
}

#[test]
fn the_model_catches_a_deadline_counted_from_receipt() {
    catches(
        Bug::DeadlineFromReceipt,
        bug_setup(4, 2, ActionCounts { requests: 1, ticks: 3, ..many_exact_checks() }),
    );
}

#[test]
fn the_model_catches_a_shard_clock_that_jumps_ahead() {
    catches(Bug::ClockJumps, bug_setup(2, 3, ActionCounts { ticks: 0, failovers: 1, ..many_exact_checks() }));
}

#[test]
fn the_model_catches_a_leader_that_forgot_the_last_answer() {
    catches(
        Bug::LastWriteLost,
        bug_setup(2, 3, ActionCounts { ticks: 0, failovers: 1, ..many_exact_checks() }),
    );
}
