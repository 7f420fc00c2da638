//! A dry run predicts the ordinary check that follows it, also at the key limit.

use proptest::prelude::*;

use super::*;
use crate::Step;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn rule_fields() -> impl Strategy<Value = String> {
    let algorithm =
        prop::sample::select(&["token_bucket", "fixed_window", "sliding_log", "sliding_counter"][..]);
    let option = prop::sample::select(
        &[
            "",
            "",
            "shadow: true",
            "block_for: 2d",
            "on_unavailable: deny",
            "post_paid: true, on_unavailable: deny",
        ][..],
    );
    (algorithm, option).prop_map(|(algorithm, option)| format!("algorithm: {algorithm}, {option}"))
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_dry_run_has_the_verdict_of_a_check_and_changes_nothing(
        fields in prop::array::uniform3(rule_fields()),
        keys_max in 1..9_u32,
        requests in prop::collection::vec((prop::array::uniform3(prop::sample::select(&NAMES[..])), 1..6_u64), 1..25),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        let rule = |(name, fields)| format!("  - {{ name: {name}, per: [{name}], limit: 4/day, {fields} }}\n");
        let rules = format!("domain: d\nlimits:\n{}", NAMES.iter().zip(&fields).map(rule).collect::<String>());
        let [with_dry_runs, plain] = [(); 2].map(|()| engine_with_key_and_reply_bounds(keys_max, 100, &rules));
        for (values, cost) in requests {
            let request = request_with_cost(&NAMES.into_iter().zip(values).collect::<Vec<_>>(), cost);
            let decide = |engine: &TestEngine, step| {
                let answer = runtime.block_on(engine.check_with(&request, CheckOptions::default().in_step(step)));
                let answer = answer.expect("decided");
                ((answer.verdict, answer.retry_after(), answer.degraded), remaining_per_rule(&answer))
            };
            let (predicted, _) = decide(&with_dry_runs, Some(Step::Check));
            let checked = decide(&with_dry_runs, None);
            prop_assert_eq!(predicted, checked.0);
            prop_assert_eq!(checked, decide(&plain, None));
        }
    }
}

#[tokio::test]
async fn under_a_ratelimit_file_a_dry_run_sees_the_key_limit_and_the_end_of_an_unused_window() {
    let file = "{ domain: d, on_unavailable: deny, descriptors: [{ key: user, rate_limit: { unit: day, requests_per_unit: 5 } }] }";
    let engine = engine_with_key_and_reply_bounds(1, 100, file);
    for (user, hits, verdict) in [
        ("first", 2, Verdict::Allowed),
        ("second", 2, Verdict::Unavailable),
        ("second", 0, Verdict::Allowed),
        ("second", 6, Verdict::OverLimit),
        ("first", 2, Verdict::Allowed),
    ] {
        let request = request_with_cost(&[("user", user)], hits);
        let decide = async |step| {
            let answer =
                engine.check_with(&request, CheckOptions::default().in_step(step)).await.expect("decided");
            (answer.verdict, answer.matched().find_map(|limit| Some(limit.decision()?.reset_after)))
        };
        let (predicted, checked) = (decide(Some(Step::Check)).await, decide(None).await);
        assert_eq!([predicted.0, checked.0], [verdict; 2], "{user}, {hits} hits");
        assert!(user != "first" || predicted == checked, "{predicted:?}");
    }
}

#[tokio::test]
async fn a_dry_run_shows_no_more_room_in_an_idle_shaper_than_its_queue() {
    let engine = engine("{ domain: d, limits: [{ name: a, algorithm: shaper, limit: 1/hour, queue: 3 }] }");
    let options = CheckOptions::default().in_step(Some(Step::Check));
    let answer = engine.check_with(&request_with_cost(&[], 1), options).await.expect("decided");
    assert_eq!(remaining_per_rule(&answer), [Some(3)]);
}
