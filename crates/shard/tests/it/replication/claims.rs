//! Strict limits while links break one by one, and callers with large claims keep retrying.

use super::*;

/// Large costs and changing links for 8 s, then a stream of small costs that takes whatever the sides have left.
fn run(seed: u64) -> Peers {
    let mut index = seeded_indices(seed);
    let (regions, seconds) = ([3, 3, 4, 5][index(4)], [YEAR, YEAR, 60, 6][index(4)]);
    let algorithm =
        [Algorithm::TokenBucket { burst: 900 }, Algorithm::FixedWindow(Window::Epoch), Algorithm::SlidingLog];
    let mut peers =
        Peers::new(regions, limit(algorithm[index(3)].clone(), 900, seconds), Consistency::Strict);
    let costs: Vec<u64> = (0..regions).map(|_| [0, 0, 250, 400, 600][index(5)]).collect();
    // A claimant that is idle does not notice a broken link.
    let pauses: Vec<usize> = (0..regions).map(|_| [6, 6, 50][index(3)]).collect();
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
            let small = if round < 160 { u64::from(seed.is_multiple_of(2)) } else { 25 };
            if index(if round < 160 { pauses[region] } else { 6 }) == 0 {
                peers.check(region, if (round < 160 && large > 0) || index(4) == 0 { large } else { small });
            }
        }
        peers.round(|from, to| !is_cut[from * regions + to]);
    }
    peers
}

#[test]
fn no_claim_is_spent_beside_the_other_regions_parts_of_it() {
    let mut used_up = 0;
    // The last seed spends a claim of a smaller side after that has split.
    for seed in (0..if is_nightly() { 20_000 } else { 400 }).chain([2_070]) {
        let peers = run(seed);
        assert!(peers.is_within_limit(), "seed {seed}: {:?} admitted {:?}", peers.limit, peers.admitted);
        used_up += u64::from(peers.total() > 800);
    }
    assert!(used_up > 80, "only {used_up} runs came near the limit");
}

#[test]
fn a_claim_that_was_extended_within_a_side_counts_in_full_after_that_has_ended_for_one_member() {
    let mut peers = Peers::new(3, limit(Algorithm::TokenBucket { burst: 900 }, 900, 60), Consistency::Strict);
    let rounds = |peers: &mut Peers, count: u64, up: &[(usize, usize)]| {
        peers.rounds(count, |from, to| up.contains(&(from, to)));
    };
    let outwards = [(0, 1), (1, 0), (0, 2), (1, 2)];
    peers.check(0, 1);
    rounds(&mut peers, 50, &outwards);
    peers.check(0, 600);
    rounds(&mut peers, 29, &outwards);
    // A new leader sends its acknowledgements at once. They end region 1's side just after region 0 has extended its claim.
    peers.shards[2].1 = Streams::default();
    peers.check(2, 1);
    rounds(&mut peers, 1, &[(0, 1), (1, 0), (2, 1)]);
    rounds(&mut peers, 720, &[]);

    let before = peers.total();
    peers.check(0, 600);
    assert_eq!(peers.total(), before + 600);
    for region in [1, 2].repeat(60) {
        peers.check(region, 5);
    }

    assert!(peers.is_within_limit(), "{} at once", peers.total() - before);
}
