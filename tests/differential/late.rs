//! Limits hold on a disk that is too slow for the proxy's timeout, because checks that fail open are still counted.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;

use crate::world::{Call, World, pause, rules};
use crate::{simulate, sweep};

const QUOTA: &str = "limit: 100000/year, algorithm: fixed_window";

/// Sends hurried checks `gap_ms` apart to the processes in turn. Returns how many passed, and each rule's usage.
async fn play(world: &World, processes: &[usize], count: u64, gap_ms: u64) -> (u64, Vec<u64>) {
    let send = async |(nth, &process): (u64, &usize)| {
        pause(nth * gap_ms).await;
        u64::from(world.send(process, &Call::check("a", 1).hurried()).await.is_allowed())
    };
    let admitted = join_all((0..count).zip(processes.iter().cycle()).map(send)).await.iter().sum();
    pause(3_000).await;
    let usage = Call::check("a", 0).used(&world.processes[0]).await;
    (admitted, usage.into_iter().map(|(used, ..)| used).collect())
}

#[test]
fn only_checks_that_wait_for_the_last_commits_exceed_a_limit() {
    sweep(60, async |mut rng| {
        let sizes: Vec<u64> = (0..=rng.below(3)).map(|_| rng.pick(&[5, 30, 100, 1_000, 9_000])).collect();
        let mode = rng.pick(&["allow", "best_effort"]);
        let fields: Vec<_> = sizes
            .iter()
            .map(|n| {
                format!(
                    "limit: {n}/day, on_unavailable: {mode}, algorithm: {}{}",
                    rng.pick(&["fixed_window", "sliding_log", "sliding_counter"]),
                    rng.pick(&["", "", "", ", lease: never", ", block_for: 1h", ", post_paid: true"])
                )
            })
            .collect();
        let text = rules(&fields.iter().map(String::as_str).collect::<Vec<_>>());
        let world = World::new(1, rng.below(u64::MAX), &text);
        let (commit_ms, gap_ms) = (rng.pick(&[7, 12, 25]), rng.pick(&[5, 30, 300]));
        world.cluster.commit_ms.store(commit_ms, Relaxed);
        let processes = rng.pick(&[&[0][..], &[3], &[0, 1, 2], &[3, 4, 5]]);

        let (admitted, used) = play(&world, processes, 150, gap_ms).await;

        // A recall and then the check each wait for the entry in flight and their own.
        let (legal, waiting) = (sizes.iter().copied().fold(150, u64::min), 1 + 4 * commit_ms / gap_ms);
        if used.iter().chain([&admitted]).all(|count| (legal..=legal + waiting).contains(count)) {
            Ok(())
        } else {
            Err(format!(
                "{commit_ms} ms commits, {gap_ms} ms apart at {processes:?}: {admitted} admitted, {used:?} used\n{text}"
            ))
        }
    });
}

#[test]
fn a_late_check_that_fails_closed_is_rolled_back() {
    simulate(async {
        let world = World::new(1, 1, &rules(&["limit: 5/day, on_unavailable: deny", QUOTA]));
        world.cluster.commit_ms.store(12, Relaxed);
        assert_eq!(play(&world, &[3], 20, 600).await.1[1], 0);
    });
}

#[test]
fn a_check_that_an_owner_never_answers_is_rolled_back() {
    simulate(async {
        let world = World::new(1, 1, &rules(&["limit: 5/day, on_unavailable: best_effort", QUOTA]));
        world.cluster.crash(world.shard("a"));
        assert_eq!(play(&world, &[3], 20, 0).await, (5, vec![0, 0]));
    });
}
