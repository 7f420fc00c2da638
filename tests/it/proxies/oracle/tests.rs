//! The oracle finds both kinds of error, and none in an exact limiter.

use super::{Bucket, Observed};

const BUCKET: Bucket = Bucket { burst: 2, interval_ns: 10 };

/// Overshoot and false denials of `(from, to, admitted)` requests.
fn judge(requests: &[(u64, u64, bool)]) -> (usize, usize) {
    let observed = |&(from_ns, to_ns, admitted)| Observed { from_ns, to_ns, admitted };
    let requests: Vec<_> = requests.iter().map(observed).collect();
    (BUCKET.overshoot(&requests), BUCKET.false_denials(&requests))
}

#[test]
fn an_error_of_one_nanosecond_is_found() {
    let after_burst = |request| judge(&[(0, 0, true), (0, 0, true), request]);
    assert_eq!(after_burst((9, 9, true)), (1, 0));
    assert_eq!(after_burst((10, 10, false)), (0, 1));
    assert_eq!(after_burst((9, 10, true)), (0, 0));
    assert_eq!(after_burst((9, 10, false)), (0, 0));
}

#[test]
fn an_exact_limiter_passes_at_any_latency_and_failing_open_or_closed_does_not() {
    let mut times: Vec<u64> = (0..200).map(|n| 100 + n * n * 7919 % 1499).collect();
    times.sort_unstable();
    let exact = BUCKET.decide(&times);
    for latency in 1..40 {
        let blurred = |(&at, &admitted)| (at - at * 3 % latency, at + at * 5 % latency, admitted);
        assert_eq!(judge(&times.iter().zip(&exact).map(blurred).collect::<Vec<_>>()), (0, 0));
    }
    let all = |admitted| times.iter().map(|&at| (at, at, admitted)).collect::<Vec<_>>();
    let refused = exact.iter().filter(|admitted| !**admitted).count();
    assert!(refused > 0);
    assert_eq!(judge(&all(true)), (refused, 0));
    assert_eq!(judge(&all(false)), (0, times.len()));
}
