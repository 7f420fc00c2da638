//! Fuzz targets for every decoder of external input.
//!
//! A target processes valid input as a node does: it applies entries and restores snapshots. Only a panic, an abort or
//! a hang is a failure. `tests/` replays the corpus and mutations of it in every test run, and `libfuzzer/` runs
//! coverage-guided fuzzing.

mod corpus;
mod mutate;
mod targets;

pub use corpus::{corpus_path, read_corpus};
pub use mutate::Mutator;
pub use targets::{TARGETS, Target};
