//! Operations that follow each other within milliseconds, so that keys are leased and denials cached, get the standalone
//! node's verdict. Callers take a few seconds to move to another region.

use leasehold_decide::{Decider, Settlement, Usage};

use crate::generate::Shape;
use crate::spaced::describe;
use crate::world::{Call, World, pause};
use crate::{Rng, sweep_with};

/// The time that a notice or a returned lease takes within a region, with room to spare.
const NOTICE_MS: u64 = 50;

#[test]
fn operations_on_a_busy_key_get_the_verdicts_of_a_standalone_node() {
    sweep_with(100, &[615], async |mut rng| {
        let (shape, regions) = (Shape::slow(&mut rng), rng.pick(&[1, 1, 3]));
        let mut story = vec![format!("{regions} regions"), shape.file(&mut rng)];
        let world = World::new(regions, rng.below(u64::MAX), &story[1]);
        let result = history(&world, shape, &mut rng, &mut story).await;
        result.map_err(|error| format!("{}\n{error}", story.join("\n")))
    });
}

async fn history(
    world: &World,
    mut shape: Shape,
    rng: &mut Rng,
    story: &mut Vec<String>,
) -> Result<(), String> {
    let (regions, mut region) = (world.cluster.regions, 0);
    let check = |cost| Call { path: Some("/a"), ..Call::check("a", cost) };
    for step in 0..8 {
        if regions > 1 && !shape.is_regional && rng.one_in(3) {
            region = rng.index(regions);
            pause(2_000).await;
        }
        let near: Vec<_> = (region..world.processes.len()).step_by(regions).collect();
        let (places, cost) = ([rng.pick(&near), rng.pick(&near)], rng.pick(&[1, 1, 1, 3]));
        let second = rng.one_in(4).then(|| (rng.pick(&["a", "b"]), rng.pick(&[0, 1, 2])));
        let repeated = Call { second, ..check(cost) };
        let repeated = if regions == 1 && rng.one_in(2) { repeated.hurried() } else { repeated };
        let count = rng.below(25);
        story.push(format!(
            "{places:?}: {count} checks of cost {cost} and {second:?} within {:?}",
            repeated.timeout
        ));
        for nth in 0..count {
            compare(world, rng.pick(&places), &repeated)
                .await
                .map_err(|error| format!("check {nth}: {error}"))?;
            pause(rng.below(10)).await;
        }
        let (place, kind) = (
            rng.pick(&near),
            rng.pick(&["rules", "override", "reset", "refund", "report", "id", "reserve", "check", "peek"]),
        );
        let (process, call) = (&world.processes[place], check(rng.pick(&[1, 5, 15, 60])));
        story.push(format!("{place}: {kind}, cost {}", call.cost));
        match kind {
            "rules" => {
                if rng.one_in(3) {
                    shape.change_algorithm(rng);
                }
                story.push(shape.file(rng));
                world.set_rules(&story[story.len() - 1]);
                // A changed rule may be decided in another region.
                pause(if regions > 1 { 1_000 } else { 0 }).await;
            }
            "override" => {
                story.push(shape.limit(rng));
                world.set_override("a", &story[story.len() - 1]);
            }
            "reset" => {
                call.reset(process).await;
                call.reset(&world.oracle).await;
            }
            "refund" | "report" => {
                let call = call.recording(if kind == "refund" { Usage::Refund } else { Usage::Report });
                world.send(place, &call).await;
                call.send(&world.oracle).await.expect("an answer");
            }
            "reserve" => {
                let (got, expected) = (
                    reserve_and_settle(process, &call).await,
                    reserve_and_settle(&world.oracle, &call).await,
                );
                if got != expected {
                    return Err(format!("settled: {got}, expected {expected}"));
                }
            }
            "id" => compare(world, place, &Call { id: Some(step), ..call }).await?,
            "peek" => compare(world, place, &check(0)).await?,
            _ => compare(world, place, &call).await?,
        }
        pause(NOTICE_MS).await;
    }
    pause(4_000).await;
    let (got, expected) = (check(0).used(&world.processes[0]).await, check(0).used(&world.oracle).await);
    (got == expected).then_some(()).ok_or_else(|| format!("usage {got:?}, expected {expected:?}"))
}

async fn compare(world: &World, place: usize, call: &Call) -> Result<(), String> {
    let (got, expected) = (world.send(place, call).await, call.send(&world.oracle).await.expect("an answer"));
    let agrees = (got.verdict, got.degraded) == (expected.verdict, expected.degraded);
    agrees
        .then_some(())
        .ok_or_else(|| format!("{place}: {}, expected {}", describe(&got), describe(&expected)))
}

async fn reserve_and_settle(at: &impl Decider, call: &Call) -> bool {
    let Some(id) = call.reserve(at).await.expect("an answer").reservation else { return false };
    at.settle(&id, Settlement::new(Some(10), &[]), None).await.expect("an answer")
}
