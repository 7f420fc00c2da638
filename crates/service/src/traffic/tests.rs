//! `TrafficLog::note` samples each rule's running totals (its *tally*) into a time series of 5 s *steps*.

use super::*;

fn tally(rule: &str, allowed: u64, denied: u64) -> RuleTally {
    RuleTally { domain: "d".to_owned(), rule: rule.to_owned(), shadow: false, allowed, denied, degraded: 0 }
}

fn at(second: u64) -> BootTime {
    BootTime(second * 1_000_000_000)
}

fn steps(log: &TrafficLog, rule: &str) -> Vec<(u32, u32)> {
    let (rules, _) = log.read(usize::MAX);
    let rule = rules.iter().find(|actual| actual.rule == rule).expect("it is kept");
    rule.steps.iter().map(|step| (step.allowed, step.denied)).collect()
}

#[test]
fn a_step_holds_what_the_counters_rose_by() {
    let log = TrafficLog::default();
    log.note(at(0), || vec![tally("a", 3, 0)]);
    log.note(at(1), || panic!("no step has passed"));
    log.note(at(5), || vec![tally("a", 10, 2)]);
    log.note(at(10), || vec![tally("a", 10, 2)]);
    assert_eq!(steps(&log, "a"), [(3, 0), (7, 2), (0, 0)]);
    let actual = &log.read(1).0[0];
    assert_eq!((actual.allowed, actual.denied, actual.recent()), (10, 2, 12));
}

#[test]
fn a_rule_that_is_gone_is_forgotten_and_one_that_comes_again_begins_anew() {
    let log = TrafficLog::default();
    log.note(at(0), || vec![tally("a", 3, 0), tally("b", 1, 0)]);
    log.note(at(5), || vec![tally("b", 1, 0)]);
    assert_eq!(log.read(usize::MAX).0.len(), 1);
    log.note(at(10), || vec![tally("a", 2, 0), tally("b", 1, 0)]);
    assert_eq!(steps(&log, "a"), [(2, 0)]);
}

#[test]
fn a_counter_that_fell_counts_from_zero() {
    let log = TrafficLog::default();
    log.note(at(0), || vec![tally("a", 9, 0)]);
    log.note(at(5), || vec![tally("a", 2, 0)]);
    assert_eq!(steps(&log, "a"), [(9, 0), (2, 0)]);
}

#[test]
fn the_recently_busiest_rules_come_first_and_memory_is_bounded() {
    let log = TrafficLog::default();
    let many = || (0..RULES_KEPT + 3).map(|number| tally(&format!("r{number:05}"), 0, 0)).collect::<Vec<_>>();
    log.note(at(0), many);
    log.note(at(5), || vec![tally("quiet", 1_000, 0), tally("busy", 5_000, 5)]);
    let (rules, more) = log.read(1);
    assert_eq!((&*rules[0].rule, more), ("busy", true));
    log.note(at(10), many);
    assert_eq!(log.read(usize::MAX).0.len(), RULES_KEPT);
    for step in 3..TRAFFIC_STEPS + 10 {
        log.note(at(u64::try_from(step).unwrap() * 5), || vec![tally("a", 0, 0)]);
    }
    assert_eq!(steps(&log, "a").len(), TRAFFIC_STEPS);
}
