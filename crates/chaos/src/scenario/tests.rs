//! Tests the parsing, validation and scheduling of scenarios.

use super::*;

/// Uses former field names, which must still parse: `trouble_s` for `faults_s`, `doors` for `endpoints`.
/// A `[[load]]` is a stream of checks, which carry request ids if it has `ids`.
const SMALL: &str = r#"
about = "One node is killed."
topology = { nodes = 3, edges = 1 }
phases = { trouble_s = 20 }

[[limit]]
name = "hot"
amount = 40
period_s = 1

[[load]]
limits = ["hot"]
doors = "nodes"
ids = true
rate = 100

[[fault]]
kind = "kill"
target = "leader"
at_s = 2
every_s = [4, 6]
for_s = 1.5
"#;

#[track_caller]
fn check_refused(old: &str, new: &str, expected: &str) {
    assert!(SMALL.contains(old), "{old}");
    let error = Scenario::read("small.toml", &SMALL.replace(old, new)).expect_err("it has a mistake");
    assert_eq!(error.to_string(), format!("small.toml: {expected}"));
}

#[test]
fn a_mistake_is_named_with_its_field_and_what_to_write_instead() {
    check_refused(
        r#"target = "leader""#,
        "",
        "fault[0].target: kill needs a target; write \"leader\", for example",
    );
    check_refused(
        r#"target = "leader""#,
        r#"target = "node-3""#,
        "fault[0].target: there is no node-3; count from 0 to 2",
    );
    check_refused(
        r#"kind = "kill""#,
        r#"kind = "clock-step""#,
        "fault[0].seconds: clock-step needs it; write a number, or [min, max]",
    );
    check_refused(
        r#"limits = ["hot"]"#,
        r#"limits = ["cold"]"#,
        r#"load[0].limits: no limit is named "cold"; name a [[limit]]"#,
    );
    check_refused(
        "ids = true",
        "give_up_ms = 5",
        "load[0].timeout_ms: only a request with an id can be looked up afterwards; set ids = true",
    );
    check_refused(
        "ids = true",
        "surges = { every_ms = 0, for_ms = 5 }",
        "load[0].surges.for_ms: it would send never or always; write at least 1, and less than every_ms",
    );
    check_refused("rate = 100", "rate = 5000", "load[0].rate: 5000 is out of range; write 1 to 2000");
    check_refused(
        "nodes = 3, edges = 1",
        "nodes = 9, sidecars = 8",
        "topology.nodes: 9 nodes and 8 sidecars; run at least one node, and at most 16 processes",
    );
    check_refused(
        "at_s = 2",
        "at_s = nan",
        "fault[0].at_s: NaN is out of range; write 0 to 3600, as one number or as [min, max]",
    );
    check_refused(
        "at_s = 2",
        "at_s = 2\ndelay_ms = 5",
        "fault[0].delay_ms: kill does not take it; leave it out",
    );
}

#[test]
fn a_region_change_that_cannot_work_is_refused() {
    let text = Scenario::text("region-retired").expect("it is built in");
    for (old, new, field) in [
        ("region-ap", "leader", "fault[0].target"),
        (r#", "us""#, "", "topology.regions"),
        ("nodes = 9", "nodes = 8", "topology.nodes"),
        (r#"endpoints = "sidecars""#, "endpoints = \"nodes\"\nids = true", "load[0].ids"),
    ] {
        let error = Scenario::read("my.toml", &text.replace(old, new)).expect_err("it has a mistake");
        assert_eq!(error.field, field, "{error}");
    }
}

#[test]
fn an_unknown_field_and_an_unknown_kind_are_refused_where_they_are() {
    for (old, new, field) in [
        ("rate = 100", "rates = 100", "load[0]"),
        (r#"kind = "kill""#, r#"kind = "explode""#, "fault[0].kind"),
        (r#"target = "leader""#, r#"target = "everybody""#, "fault[0].target"),
    ] {
        let error = Scenario::read("small.toml", &SMALL.replace(old, new)).expect_err("it has a mistake");
        assert!(error.field.starts_with(field) && error.file.starts_with("small.toml:"), "{error}");
    }
}

#[test]
fn the_seed_determines_the_schedule() {
    let scenario = Scenario::read("small.toml", SMALL).expect("it has no mistake");
    let fault_phase = scenario.fault_phase();
    let planned = plan(&scenario, 7, fault_phase);
    assert_eq!(planned, plan(&scenario, 7, fault_phase));
    assert_ne!(planned, plan(&scenario, 8, fault_phase));
    assert!((3..=5).contains(&planned.len()), "{planned:?}");
    assert!(planned.iter().all(|one| one.at + one.length <= fault_phase), "{planned:?}");
}

#[test]
fn every_scenario_that_comes_with_the_harness_can_be_read_and_has_a_history_of_its_faults() {
    for name in Scenario::expand("all") {
        let scenario = Scenario::named(name).unwrap_or_else(|error| panic!("{error}"));
        let planned = plan(&scenario, 1, scenario.fault_phase());
        let happens = |fault: usize| planned.iter().any(|one| one.fault == fault);
        assert!((0..scenario.faults.len()).all(happens), "{name}: a fault never comes: {planned:?}");
    }
    assert!(SHORT_SUITE.iter().all(|name| Scenario::named(name).is_ok()));
}

#[test]
fn every_scenario_has_valid_rules() {
    for name in Scenario::expand("all") {
        let scenario = Scenario::named(name).unwrap_or_else(|error| panic!("{error}"));
        let changed: Vec<LimitSpec> = scenario.limits.iter().map(LimitSpec::with_changed_amount).collect();
        for limits in [&scenario.limits, &changed] {
            let text = rules_yaml(limits);
            let parsed =
                leasehold_limit::rules::parse("rules.yaml", &text, &leasehold_limit::KeySecret::new([7; 16]));
            assert!(parsed.is_ok(), "{name}: {parsed:?}\n{text}");
        }
    }
}

#[test]
fn a_surge_comes_at_the_end_of_each_period() {
    let surges = Surges { every_ms: 100, for_ms: 10 };
    let on = [0, 89, 90, 99, 100, 190].map(|ms| surges.is_on(Duration::from_millis(ms)));
    assert_eq!(on, [false, false, true, true, false, true]);
}

#[test]
fn user_rules_replace_the_loads_and_their_expectations() {
    let settings =
        Settings { user_rules: true, regions: vec!["eu".into(), "us".into()], ..Settings::default() };
    let with = |name| Scenario::named(name).and_then(|scenario| scenario.with(&settings));
    let scenario = with("kill-leaders").expect("it can be run");
    assert!(scenario.loads.is_empty() && scenario.expectations.must_reach.is_empty(), "{scenario:?}");
    assert_eq!((scenario.topology.nodes, scenario.region(3)), (6, Some("us")));
    assert!(with("rules-midway").is_err_and(|error| error.fix.contains("without --rules")));
}

#[test]
fn a_pair_of_regions_can_have_its_own_round_trip() {
    let settings = Settings {
        regions: ["eu", "us", "ap"].map(str::to_owned).into(),
        round_trip: Some(Duration::from_millis(40)),
        pair_round_trips: vec![(["us", "ap"].map(str::to_owned), Duration::from_millis(120))],
        ..Settings::default()
    };
    let scenario = Scenario::named("kill-owners").unwrap().with(&settings).unwrap();
    let pairs = [("ap", "us"), ("us", "ap"), ("eu", "us"), ("eu", "eu")];
    assert_eq!(pairs.map(|(from, to)| scenario.topology.delay_ms(from, to)), [60, 60, 20, 0]);
    assert_eq!(scenario.round_trip(), Duration::from_millis(120));
}
