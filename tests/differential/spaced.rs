//! Operations that are a few seconds apart get the standalone node's verdict, `remaining` and retry time.

use std::time::Duration;

use leasehold_control::FeatureLevels;
use leasehold_decide::{CallerLimit, Decider, Reservation, Settlement, Usage};
use leasehold_limit::RetryAfter;
use leasehold_limit::check::Answer;
use leasehold_model::Nanos;
use tokio::time::{Instant, sleep_until};

use crate::generate::{GRID_SECONDS, Shape};
use crate::world::{Call, World};
use crate::{Rng, simulate, sweep_with};

const STEPS: u64 = 30;
const STEP: Duration = Duration::from_secs(7);

/// The oracle is asked when the cluster has answered, which can be a few round trips after it decided.
const RETRY_TOLERANCE: Nanos = Nanos::from_secs(1);

#[test]
fn spaced_operations_get_the_answers_of_a_standalone_node() {
    sweep_with(240, &[2_195, 3_233, 3_413, 3_942, 5_729, 6_392, 9_578, 10_007, 10_481], async |rng| {
        history(rng, FeatureLevels::SUPPORTED.max).await
    });
}

#[test]
fn the_comparison_finds_the_wrong_answers_of_regional_shares() {
    let run = |seed| simulate(history(Rng(oorandom::Rand64::new(seed)), FeatureLevels::REPLICATED_USAGE - 1));
    assert!((0..20).any(|seed| run(seed).is_err()));
}

async fn history(mut rng: Rng, level: u32) -> Result<(), String> {
    let (mut shape, regions) = (Shape::new(&mut rng), rng.pick(&[1, 2, 3, 3, 5]));
    let mut story = vec![format!("{regions} regions"), shape.file(&mut rng)];
    let world = World::at_level(level, regions, rng.below(u64::MAX), &story[1]);
    let (mut retried, mut reservations) = (None, Vec::<(Reservation, Reservation)>::new());
    let has_quotas = level >= FeatureLevels::QUOTAS;
    for step in 0..STEPS {
        let (next, processes) = (Instant::now() + STEP, world.processes.len());
        let place = if shape.is_regional { rng.pick(&[0, processes / 2]) } else { rng.index(processes) };
        let (process, mut call) =
            (&world.processes[place], retried.take().unwrap_or_else(|| draw(&mut rng, step)));
        let takes_limit = world.domain().rules[0].caller_limit() && !rng.one_in(4);
        call.limits =
            takes_limit.then(|| CallerLimit::new("r0", shape.limit(&mut rng), None)).into_iter().collect();
        story.extend(call.limits.iter().map(|limit| format!("with {limit:?}")));
        match rng.below(if has_quotas { 32 } else { 20 }) {
            20 => {
                let limit = shape.limit(&mut rng);
                story.push(format!("override {limit}"));
                world.set_override("a", &limit);
            }
            21 => {
                let (got, expected) = (call.used(process).await, call.used(&world.oracle).await);
                if got != expected {
                    return Err(format!(
                        "{}\n{place}: usage of {call:?}: {got:?}, expected {expected:?}",
                        story.join("\n")
                    ));
                }
            }
            22..=26 => {
                let call =
                    Call { cost: call.cost.max(1), second: None, id: call.id.map(|_| STEPS + step), ..call };
                let (got, expected) = (
                    call.reserve(process).await.expect("an answer"),
                    call.reserve(&world.oracle).await.expect("an answer"),
                );
                story.push(format!(
                    "{place}: reserve {:?} {:?} cost {}: {}",
                    call.user,
                    call.path,
                    call.cost,
                    describe(&got.answer)
                ));
                if !agree(&got.answer, &expected.answer) {
                    return Err(format!("{}\nexpected {}", story.join("\n"), describe(&expected.answer)));
                }
                reservations.extend(
                    got.reservation
                        .map(|id| id.to_string().parse().expect("an id"))
                        .zip(expected.reservation),
                );
            }
            kind @ 27.. if !reservations.is_empty() => {
                let index = rng.index(reservations.len()).max(rng.index(reservations.len()));
                let ((id, oracle_id), cost) =
                    (&reservations[index], Settlement::new(Some(call.cost / 2), &[]));
                let (got, expected) = match kind {
                    27 => (process.renew(id, None).await, world.oracle.renew(oracle_id, None).await),
                    _ => (
                        process.settle(id, cost, None).await,
                        world.oracle.settle(oracle_id, cost, None).await,
                    ),
                };
                story.push(format!(
                    "{place}: reservation {index}, {:?}: {got:?}",
                    (kind > 27).then_some(cost)
                ));
                if got != expected || got.is_err() {
                    return Err(format!("{}\nexpected {expected:?}", story.join("\n")));
                }
            }

            0 => {
                if rng.one_in(2) {
                    shape.change_algorithm(&mut rng);
                }
                story.push(shape.file(&mut rng));
                world.set_rules(&story[story.len() - 1]);
            }
            1 => {
                story.push(format!("{place}: reset {:?} {:?}", call.user, call.path));
                if call.reset(process).await != call.reset(&world.oracle).await {
                    return Err(story.join("\n"));
                }
            }
            2 | 3 => {
                let seconds = GRID_SECONDS * rng.pick(&[1, 2, 6, 150]);
                story.push(format!("{seconds} s pass"));
                world.cluster.clock.skip(Nanos::from_secs(seconds));
            }
            _ => {
                let (got, expected) = (call.send(process).await, call.send(&world.oracle).await);
                let Call { user, path, cost, id, usage, second, .. } = &call;
                story.push(format!(
                    "{place}: {user:?} {path:?} cost {cost} and {second:?} id {id:?} {usage:?}: {:?}",
                    got.as_ref().map(describe)
                ));
                if !matches!((&got, &expected), (Ok(got), Ok(expected)) if agree(got, expected)) {
                    return Err(format!(
                        "{}\nexpected {:?}",
                        story.join("\n"),
                        expected.as_ref().map(describe)
                    ));
                }
                retried = Some(call).filter(|call| call.id == Some(step) && rng.one_in(2));
            }
        }
        sleep_until(next).await;
    }
    Ok(())
}

fn draw(rng: &mut Rng, step: u64) -> Call {
    let cost = rng.pick(&[0, 1, 1, 1, 1, 2, 3, 15, 60, 400]);
    Call {
        user: rng
            .pick(&[Some("a"), Some("a"), Some("a"), Some("a"), Some("A"), Some("b"), None])
            .map(Into::into),
        path: rng.pick(&[None, Some("/a"), Some("/a"), Some("/b"), Some("/c")]),
        id: rng.one_in(4).then_some(step),
        second: rng.one_in(5).then(|| (rng.pick(&["a", "b"]), rng.pick(&[1, 2, 15]))),
        usage: (cost > 0 && rng.one_in(5)).then(|| (rng.pick(&[Usage::Report, Usage::Refund]), None)),
        ..Call::check("", cost)
    }
}

fn agree(got: &Answer, expected: &Answer) -> bool {
    let rules =
        |answer: &Answer| answer.matched().map(|rule| (rule.refused(), rule.remaining())).collect::<Vec<_>>();
    let same_retry = match (got.retry_after(), expected.retry_after()) {
        (Some(RetryAfter::In(got)), Some(RetryAfter::In(expected))) => {
            got.0.abs_diff(expected.0) <= RETRY_TOLERANCE.0
        }
        (got, expected) => got == expected,
    };
    (got.verdict, got.degraded, rules(got)) == (expected.verdict, expected.degraded, rules(expected))
        && same_retry
}

pub(crate) fn describe(answer: &Answer) -> String {
    let rules = answer.matched().map(|rule| {
        format!(
            "{} {}{} by {}",
            rule.rule.name,
            if rule.refused() { "refuses " } else { "" },
            rule.remaining(),
            rule.source.name()
        )
    });
    format!("{} {:?} [{}]", answer.verdict.name(), answer.retry_after(), rules.collect::<Vec<_>>().join(", "))
}
