//! What a scenario holds its run to beside the promises.

use std::time::Duration;

use super::undershoot::undershoot;
use crate::history::{History, Outcome};

/// What the scenario says and wasn't so.
pub(super) fn unheld(history: &History) -> Vec<String> {
    let hold = &history.run.hold;
    let silence = hold.silence_max.as_ref().and_then(|(limit, most_ns)| {
        let (silence, most) = (longest_silence(history, limit), Duration::from_nanos(*most_ns));
        (silence > most).then(|| format!("{limit} was silent for {silence:.2?}, {most:.2?} are the most"))
    });
    let undershoot = hold.undershoot_max_percent.and_then(|most| too_few(history, most));
    silence.into_iter().chain(undershoot).collect()
}

fn too_few(history: &History, most_percent: f64) -> Option<String> {
    let (exact, missing) = undershoot(history);
    if exact == 0 {
        return Some("nothing was asked by which undershoot could be told".to_owned());
    }
    let percent = 100.0 * missing as f64 / exact as f64;
    let what = || {
        format!(
            "{missing} of {exact} units that exact limiters admit weren't admitted: {percent:.2} %, \
             {most_percent} % are the most"
        )
    };
    (percent > most_percent).then(what)
}

/// The longest time without a decision on a limit, of any of its counters, while the run lasted.
fn longest_silence(history: &History, limit: &str) -> Duration {
    let is_of =
        |name: &str| name.split_once('=').map_or(name, |(limit, _)| limit).rsplit('/').next() == Some(limit);
    let decided = |outcome| matches!(outcome, Outcome::Allowed | Outcome::OverLimit);
    let calls = history.calls.iter().filter(|call| decided(call.outcome) && !call.degraded);
    let of_limit = calls.filter(|call| history.keys(call.keys).iter().any(|key| is_of(history.text(*key))));
    let end = history.asked_until();
    let mut ends: Vec<u64> =
        of_limit.filter_map(|call| call.returned).filter(|returned| *returned <= end).collect();
    ends.sort_unstable();
    let longest = ends.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(end);
    Duration::from_nanos(longest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::sample::{SECOND, allowed, history, over_limit, phase, unknown};
    use crate::history::{Held, PhaseName};

    #[track_caller]
    fn check(hold: Held, history: History, expected: &[&str]) {
        let mut history = history;
        history.run.hold = hold;
        assert_eq!(unheld(&history), expected);
    }

    #[test]
    fn silence_is_between_two_decisions_and_what_nobody_answered_is_none() {
        let calls = || {
            [allowed(SECOND, 1), unknown(2 * SECOND, 1, "x"), allowed(4 * SECOND, 1), allowed(5 * SECOND, 1)]
        };
        let most = |ns| Held { silence_max: Some(("a".to_owned(), ns)), ..Held::default() };
        check(most(3 * SECOND), history().with_checks(calls()), &[]);
        let said = "a was silent for 3.00s, 2.00s are the most";
        check(most(2 * SECOND), history().with_checks(calls()), &[said]);
        // When loads have stopped nobody asks.
        let stopped = phase(2 * SECOND, PhaseName::Quiet);
        check(most(2 * SECOND), history().with_checks(calls()).with(stopped), &[]);
    }

    #[test]
    fn what_may_be_admitted_is_or_the_run_says_how_much_was_not() {
        let refused = || history().with_checks((0..8).map(|_| allowed(5, 1))).with_checks([over_limit(6, 2)]);
        let most = |percent| Held { undershoot_max_percent: Some(percent), ..Held::default() };
        check(most(20.0), refused(), &[]);
        let said = "2 of 10 units that exact limiters admit weren't admitted: 20.00 %, 19.9 % are the most";
        check(most(19.9), refused(), &[said]);
        check(most(50.0), history(), &["nothing was asked by which undershoot could be told"]);
    }
}
