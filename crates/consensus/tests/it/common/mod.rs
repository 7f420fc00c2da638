//! Test helpers. An entry's bytes derive from its id, so a wrong entry is always detectable.

#![allow(dead_code, reason = "each test binary uses a part")]

use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use leasehold_consensus::log::{
    Change, Engine, Entry, EntryId, GroupId, OnFatal, PendingSync, Request, WriteError,
};
use parking_lot::Mutex;

/// SplitMix64, the tests' only source of randomness. A failure prints the seed.
pub(crate) struct Rng(pub(crate) u64);

impl Rng {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    pub(crate) fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).expect("it is below a length")
    }
}

/// An entry whose length and bytes derive from its group, term and index.
pub(crate) fn entry(group: GroupId, term: u64, index: u64) -> Entry {
    let mut rng = Rng(u64::from(group.0) << 48 ^ term << 32 ^ index);
    let length = usize::try_from(rng.below(120)).expect("it fits");
    let data: Vec<u8> =
        std::iter::repeat_with(|| rng.next().to_le_bytes()).take(length.div_ceil(8)).flatten().collect();
    Entry { id: EntryId { term, node: 1 + term % 3, index }, data: Bytes::from(data).slice(..length) }
}

/// A fatal error ends a process; a test that expects none fails on it.
pub(crate) fn no_fatal() -> OnFatal {
    Arc::new(|error| panic!("fatal: {error}"))
}

/// Processes the changes as one batch and returns their results.
pub(crate) fn process(
    engine: &mut Engine,
    changes: impl IntoIterator<Item = (GroupId, Change)>,
) -> Vec<Result<(), WriteError>> {
    with_requests(changes, |requests| engine.process(requests))
}

/// The same in several batches, whose syncs overlap and end in a random order.
pub(crate) fn process_overlapping(
    engine: &mut Engine,
    changes: impl IntoIterator<Item = (GroupId, Change)>,
    rng: &mut Rng,
) -> Vec<Result<(), WriteError>> {
    with_requests(changes, |mut requests| {
        let (mut pending, mut finished) = (Vec::<PendingSync>::new(), Vec::new());
        while !(requests.is_empty() && pending.is_empty() && finished.is_empty()) {
            match rng.below(3) {
                0 if !requests.is_empty() => {
                    let count = 1 + rng.index(requests.len().min(2));
                    pending.extend(engine.begin(requests.drain(..count)));
                }
                1 if !pending.is_empty() => finished.push(pending.remove(rng.index(pending.len())).run()),
                2 if !finished.is_empty() => engine.finish(finished.remove(rng.index(finished.len()))),
                _ => {}
            }
        }
    })
}

/// The results of the requests that `run` processes.
pub(crate) fn with_requests(
    changes: impl IntoIterator<Item = (GroupId, Change)>,
    run: impl FnOnce(Vec<Request>),
) -> Vec<Result<(), WriteError>> {
    let results = Arc::new(Mutex::new(Vec::new()));
    let mut requests = Vec::new();
    for (at, (group, change)) in changes.into_iter().enumerate() {
        let results = Arc::clone(&results);
        requests.push(Request {
            group,
            change,
            done: Box::new(move |result| results.lock().push((at, result))),
        });
    }
    let asked = requests.len();
    run(requests);
    let mut results = results.lock().clone();
    results.sort_by_key(|(at, _)| *at);
    assert_eq!(results.len(), asked, "everyone who waits is told once");
    results.into_iter().map(|(_, result)| result).collect()
}

/// Runs a test of one seed; a failure says how to run that one again.
pub(crate) fn with_seeds(test: &str, module: &str, seeds: std::ops::Range<u64>, body: impl Fn(u64)) {
    let seeds = match std::env::var("LEASEHOLD_SEED") {
        Ok(seed) => seed.parse::<u64>().map(|seed| seed..seed + 1).expect("LEASEHOLD_SEED is a number"),
        Err(_) => seeds,
    };
    for seed in seeds {
        let run = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| body(seed)));
        if let Err(panic) = run {
            eprintln!(
                "again: LEASEHOLD_SEED={seed} cargo test -p leasehold-consensus --test it -- --exact {module}::{test}"
            );
            std::panic::resume_unwind(panic);
        }
    }
}

/// The path of a program, or `None` after reporting that the test is skipped.
pub(crate) fn require(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|folder| folder.join(program)).find(|path| path.is_file());
    if found.is_none() {
        missing(program);
    }
    found
}

/// Reports that a test is skipped; fails when `LEASEHOLD_REQUIRE` lists what is missing.
pub(crate) fn missing(what: &str) {
    let required = std::env::var("LEASEHOLD_REQUIRE").unwrap_or_default();
    assert!(
        !required.split(',').any(|name| name.trim() == what),
        "LEASEHOLD_REQUIRE={required}, but no {what}"
    );
    // Bypass the harness, which captures the output of passing tests.
    let _ = writeln!(std::io::stderr(), "skipped: needs {what}");
}
