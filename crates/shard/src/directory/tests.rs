//! The directory, an ordered map of counters, against a `BTreeMap`.
//!
//! Its entries are in buckets, which are the leaves of a binary tree and have the indexes `leaves..2 * leaves`.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

/// The directory looks only at the key. The other fields, which hold a counter's state, carry `value` here.
fn entry(key: Key, value: u64) -> Entry {
    Entry { key, state_words: [value, 0], limit: 0, extra_bytes: [0; 3], packed_as: None }
}

/// Spreads small numbers over all 128 bits.
fn uniform(n: u64) -> Key {
    let mix = |x: u64| {
        let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    };
    Key { high: mix(n.wrapping_add(0x9e37_79b9_7f4a_7c15)), low: mix(!n) }
}

fn assert_same(directory: &Directory, model: &BTreeMap<Key, u64>) {
    assert_eq!(directory.len(), model.len());
    assert!(directory.iter().map(|e| (e.key, e.state_words[0])).eq(model.iter().map(|(k, v)| (*k, *v))));
}

#[derive(Clone, Debug)]
enum Op {
    Insert(Key, u64),
    Remove(Key),
    FirstAtOrAfter(Key),
}

fn ops(key: impl Strategy<Value = Key> + Clone) -> impl Strategy<Value = Vec<Op>> {
    let op = prop_oneof![
        3 => (key.clone(), any::<u64>()).prop_map(|(key, value)| Op::Insert(key, value)),
        2 => key.clone().prop_map(Op::Remove),
        1 => key.prop_map(Op::FirstAtOrAfter),
    ];
    proptest::collection::vec(op, 0..3_000)
}

fn check(ops: Vec<Op>) {
    let (mut directory, mut model) = (Directory::new(), BTreeMap::new());
    let mut clones = Vec::new();
    for (step, op) in ops.into_iter().enumerate() {
        if step % 97 == 0 {
            clones.push((directory.clone(), model.clone()));
        }
        match op {
            Op::Insert(key, value) => {
                assert_eq!(
                    directory.insert(entry(key, value)).map(|e| e.state_words[0]),
                    model.insert(key, value)
                );
                assert_eq!(directory.get(key).map(|e| e.state_words[0]), Some(value));
            }
            Op::Remove(key) => {
                assert_eq!(directory.remove(key).map(|e| e.state_words[0]), model.remove(&key));
                assert!(directory.get_mut(key).is_none());
            }
            Op::FirstAtOrAfter(key) => {
                let run: Vec<_> = directory.run_from(key).iter().map(|e| e.key).collect();
                let expected = model.range(key..).take(run.len().max(1)).map(|(key, _)| *key);
                assert_eq!(run, expected.collect::<Vec<_>>());
            }
        }
    }
    assert_same(&directory, &model);
    for (clone, then) in &clones {
        assert_same(clone, then);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn it_is_an_ordered_map_for_uniform_keys(ops in ops((0u64..2_000).prop_map(uniform))) {
        check(ops);
    }

    #[test]
    fn it_is_an_ordered_map_for_keys_that_share_all_top_bits(
        ops in ops((0u64..2_000).prop_map(|low| Key { high: 7, low })),
    ) {
        check(ops);
    }

    #[test]
    fn it_is_an_ordered_map_for_keys_at_both_ends(
        ops in ops(prop_oneof![
            (0u64..500).prop_map(|low| Key { high: 0, low }),
            (0u64..500).prop_map(|n| Key { high: u64::MAX - n, low: u64::MAX }),
        ]),
    ) {
        check(ops);
    }
}

#[test]
fn it_grows_and_shrinks_without_losing_a_key() {
    const N: u64 = 50_000;
    let (mut directory, mut model) = (Directory::new(), BTreeMap::new());
    for n in 0..N {
        directory.insert(entry(uniform(n), n));
        model.insert(uniform(n), n);
    }
    assert_same(&directory, &model);
    let grown = directory.leaves;
    assert!(grown >= 512, "{grown} buckets");
    for n in 0..N - 20 {
        assert_eq!(directory.remove(uniform(n)).map(|e| e.state_words[0]), Some(n));
        model.remove(&uniform(n));
    }
    assert_same(&directory, &model);
    assert!(directory.leaves <= 8, "{} buckets for 20 keys", directory.leaves);
}

#[test]
fn the_mix_of_bucket_sizes_stays_the_same_while_it_grows() {
    let mut directory = Directory::new();
    for n in 1..=100_000 {
        directory.insert(entry(uniform(n), n));
        if n >= 50_000 && n % 10_000 == 0 {
            let leaves = directory.leaves;
            let short = (leaves..2 * leaves).filter(|&leaf| directory.buckets[leaf].len() < 40).count();
            let long = (leaves..2 * leaves).filter(|&leaf| directory.buckets[leaf].len() > 60).count();
            let percent = (short * 100 / leaves, long * 100 / leaves);
            assert!((20..35).contains(&percent.0) && (10..25).contains(&percent.1), "{percent:?} at {n}");
        }
    }
}
