//! Runs the target named by `LEASEHOLD_FUZZ_TARGET` under libFuzzer. If `LEASEHOLD_FUZZ_SEEDS` names a folder, the
//! target's seed inputs and corpus are written there at startup.

#![no_main]

use std::fs;
use std::path::PathBuf;
use std::sync::OnceLock;

use leasehold_fuzz::{TARGETS, Target, read_corpus};
use libfuzzer_sys::fuzz_target;

fn target() -> Target {
    let name = std::env::var("LEASEHOLD_FUZZ_TARGET").unwrap_or_default();
    let known = || TARGETS.map(|target| target.name).join(", ");
    TARGETS
        .into_iter()
        .find(|target| target.name == name)
        .unwrap_or_else(|| panic!("LEASEHOLD_FUZZ_TARGET is {name:?}; it may be: {}", known()))
}

static TARGET: OnceLock<Target> = OnceLock::new();

fuzz_target!(
    init: {
        let target = *TARGET.get_or_init(target);
        if let Some(folder) = std::env::var_os("LEASEHOLD_FUZZ_SEEDS").map(PathBuf::from) {
            let corpus = read_corpus(target.name).expect("the corpus can be read").into_iter().map(|(_, bytes)| bytes);
            for (index, bytes) in (target.seeds)().into_iter().chain(corpus).enumerate() {
                fs::write(folder.join(format!("seed-{index}")), bytes).expect("the folder is there and can be written");
            }
        }
    },
    |bytes: &[u8]| (TARGET.get_or_init(target).run)(bytes)
);
