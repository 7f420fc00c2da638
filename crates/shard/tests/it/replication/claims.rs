//! Strict limits while links break one by one, and callers with large claims keep retrying.

use super::*;

/// Large costs and changing links for 8 s, then a stream of small costs that takes whatever the sides have left.
fn run(seed: u64) -> Peers {
    let mut below = seeded_draws(seed);
    let mut index = |bound: usize| usize::try_from(below(bound as u64)).expect("small");
    let (regions, seconds) = ([3, 3, 4, 5][index(4)], [YEAR, YEAR, 60, 6][index(4)]);
    let algorithm =
        [Algorithm::TokenBucket { burst: 900 }, Algorithm::FixedWindow(Window::Epoch), Algorithm::SlidingLog];
    let mut peers =
        Peers::new(regions, limit(algorithm[index(3)].clone(), 900, seconds), Consistency::Strict);
    let costs: Vec<u64> = (0..regions).map(|_| [0, 0, 250, 400, 600][index(5)]).collect();
    let (isolated, isolated_at, changes) = (index(regions), index(3) * index(10), 20 + index(60));
    let mut is_cut = vec![false; regions * regions];
    for round in 0..400 {
        for other in (0..regions).filter(|_| round == isolated_at) {
            (is_cut[isolated * regions + other], is_cut[other * regions + isolated]) = (true, true);
        }
        if round < 160 && index(changes) == 0 {
            is_cut[index(regions * regions)] ^= true;
        }
        for (region, &large) in costs.iter().enumerate() {
            if index(6) == 0 {
                peers.check(region, if round < 160 || index(4) == 0 { large } else { 25 });
            }
        }
        peers.round(|from, to| !is_cut[from * regions + to]);
    }
    peers
}

#[test]
fn no_claim_is_spent_beside_the_other_regions_parts_of_it() {
    let mut used_up = 0;
    for seed in 0..if is_nightly() { 10_000 } else { 200 } {
        let peers = run(seed);
        assert!(peers.is_within_limit(), "seed {seed}: {:?} admitted {:?}", peers.limit, peers.admitted);
        used_up += u64::from(peers.total() > 800);
    }
    assert!(used_up > 50, "only {used_up} runs came near the limit");
}
