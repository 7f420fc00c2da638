//! Runs every fuzz target on its corpus and on mutated inputs. A failure names the seed or the corpus line.

use std::panic::{AssertUnwindSafe, catch_unwind};

use leasehold_fuzz::{Mutator, TARGETS, Target, read_corpus};

/// Mutations per target, unless `LEASEHOLD_FUZZ_TRIES` is set.
const TRIES: u64 = 3_000;

/// Runs the target, and prints the input if it panics.
#[track_caller]
fn run(target: Target, bytes: &[u8], label: &str) {
    let result = catch_unwind(AssertUnwindSafe(|| (target.run)(bytes)));
    assert!(result.is_ok(), "{}: {label}: {bytes:02x?}", target.name);
}

#[test]
fn no_corpus_input_panics() {
    for target in TARGETS {
        for (file, bytes) in read_corpus(target.name).expect("the corpus is readable") {
            run(target, &bytes, &file.display().to_string());
        }
    }
}

#[test]
fn no_mutated_input_panics() {
    let tries = std::env::var("LEASEHOLD_FUZZ_TRIES")
        .map_or(TRIES, |tries| tries.parse().expect("a number of tries"));
    for target in TARGETS {
        let mut inputs = (target.seeds)();
        assert!(!inputs.is_empty(), "{} has no seed inputs", target.name);
        for (index, bytes) in inputs.iter().enumerate() {
            run(target, bytes, &format!("seed input {index}"));
        }
        inputs.extend(
            read_corpus(target.name).expect("the corpus is readable").into_iter().map(|(_, bytes)| bytes),
        );
        for seed in 0..tries {
            run(target, &Mutator::new(seed).next(&inputs), &format!("seed {seed}"));
        }
    }
}
