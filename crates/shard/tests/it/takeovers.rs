//! Resets of the charge that a takeover puts on every counter.

use leasehold_limit::Window;
use leasehold_shard::{Entry, Usage};

use super::*;

/// A leader gets a standing lease at this second, and another takes over in the next.
fn crash(bench: &mut Bench, second: u64) {
    let (at, usage) =
        (START.after(secs(second)), Usage { limits: bench.limits.clone(), charges: Vec::new() });
    bench.shard.apply_entry(&Entry { at, usage, holder: Some(1), renew: true, ..Entry::default() });
    bench.shard.apply_entry(&Entry { at: at.after(secs(1)), ..Entry::default() });
}

#[test]
fn a_reset_clears_the_charge_of_earlier_takeovers_from_a_counter_that_is_not_stored() {
    // A crash costs each of them 5 tokens.
    for (n, seconds) in [(100, 60), (100_000, 86_400)] {
        let limit = Limit::new(Algorithm::FixedWindow(Window::Epoch), n, secs(seconds)).expect("valid");
        let mut bench = Bench::new([LimitSpec { limit, ..bucket(1) }]);
        bench.shard = Shard::standalone(bench.bounds);
        let used = |bench: &Bench, second| [1, 2].map(|counter| n - bench.left(secs(second), counter));

        crash(&mut bench, 0);
        bench.one(secs(2), reset([1]));
        assert_eq!(used(&bench, 3), [0, 5], "{n}");
        crash(&mut bench, 20);
        bench.batch(secs(seconds / 2), []);
        assert_eq!(used(&bench, seconds / 2), [5, 10], "{n}");

        bench.shard.apply_entry(&Entry { at: START.after(secs(3 * seconds)), ..Entry::default() });
        assert!(!bench.shard.has_time_dependent_state(), "{n}");
    }
}
