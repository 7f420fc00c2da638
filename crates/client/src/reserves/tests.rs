//! Fallback reserves and overshoot allowances on one shard.
//!
//! An *overshoot allowance* is the reserve that `max_overshoot` puts on top of a limit.

use std::sync::Arc;

use leasehold_limit::KeySecret;
use leasehold_limit::check::Attribute;
use leasehold_limit::rules::{Matched, Rule, parse};

use super::*;

const SLOT_NUMBER: u16 = 0;
const DEFAULT_EDGES: u16 = 32;
const SHARD: ShardId = ShardId(3);

fn matched(rule: &str, user: &str) -> Matched {
    let text = format!("domain: api\nlimits:\n  - {{ name: some, per: [user], {rule} }}");
    let domain = parse("rules", &text, &KeySecret::new([7; 16])).expect("valid rules");
    let attributes = [Attribute { name: "user", value: user.as_bytes() }];
    Rule::matched(&Arc::clone(&domain.rules[0]), &attributes).expect("it applies")
}

fn demand(matched: &Matched, cost: u64) -> ReserveDemand<'_> {
    let limit_without_reserve = matched.owner();
    ReserveDemand {
        shard: SHARD,
        key: matched.key.expect("a counter"),
        limit: limit_without_reserve,
        reserve_version: RulesVersion(0),
        terms: LeaseSettings::of(matched),
        cost,
        shadow: false,
    }
}

fn at_secs(secs: u64) -> BootTime {
    BootTime(Nanos::from_secs(secs).0)
}

/// A holder with a fallback slot whose share has had time to fill.
fn with_slot() -> Reserves {
    let reserves = Reserves::default();
    let share_divisor = 1;
    reserves.record_slot(SHARD, SLOT_NUMBER, share_divisor, at_secs(0), at_secs(0));
    reserves
}

fn allowed_and_granted(decisions: &[Option<Decision>]) -> Vec<Option<(bool, u64)>> {
    decisions.iter().map(|found| found.map(|decision| (decision.allowed, decision.granted))).collect()
}

#[test]
fn there_is_no_reserve_without_a_fallback_slot() {
    let rule = matched("limit: 3200/s, on_unavailable: local", "a");
    assert_eq!(allowed_and_granted(&Reserves::default().fallback(&[demand(&rule, 1)], at_secs(9))), [None]);
}

#[test]
fn slots_are_dropped_when_the_history_of_rules_starts_over() {
    for (version, since, is_kept) in [(5, 50, true), (6, 60, true), (5, 60, false), (1, 60, false)] {
        let book = |version, since| RuleBook {
            version: RulesVersion(version),
            since: Stamp(since),
            ..RuleBook::default()
        };
        let reserves = with_slot();
        reserves.record_rules(&book(5, 50), at_secs(1));
        reserves.record_rules(&book(version, since), at_secs(2));
        assert_eq!(reserves.has_slot(SHARD, DEFAULT_EDGES, at_secs(3)), is_kept, "{version}, {since}");
    }
}

#[test]
fn the_reserve_of_rules_that_are_not_yet_recorded_starts_empty() {
    let (rule, reserves) = (matched("limit: 3200/s, on_unavailable: local", "a"), with_slot());
    reserves.record_rules(&RuleBook::default(), at_secs(0));
    let newer = ReserveDemand { reserve_version: RulesVersion(1), ..demand(&rule, 1) };
    assert_eq!(allowed_and_granted(&reserves.fallback(&[newer], at_secs(9))), [Some((false, 0))]);
}

#[test]
fn one_key_wanted_twice_pays_for_both_or_neither() {
    // This holder's share has a burst of ten.
    let rule = matched("limit: 3200/s, on_unavailable: local", "a");
    let reserves = with_slot();
    let both = [demand(&rule, 6), demand(&rule, 6)];
    assert_eq!(
        allowed_and_granted(&reserves.fallback(&both, at_secs(9))),
        [Some((true, 0)), Some((false, 0))]
    );
    let both = [demand(&rule, 6), demand(&rule, 4)];
    assert_eq!(
        allowed_and_granted(&reserves.fallback(&both, at_secs(9))),
        [Some((true, 6)), Some((true, 4))]
    );
}

#[test]
fn a_demand_that_fails_closed_leaves_other_reserves_uncharged() {
    let (local, deny) = (
        matched("limit: 3200/s, on_unavailable: local", "a"),
        matched("limit: 3200/s, on_unavailable: deny", "b"),
    );
    let reserves = with_slot();
    let several = [demand(&local, 10), demand(&deny, 1)];
    assert_eq!(allowed_and_granted(&reserves.fallback(&several, at_secs(9))), [Some((true, 0)), None]);
    assert_eq!(
        allowed_and_granted(&reserves.fallback(&[demand(&local, 10)], at_secs(9))),
        [Some((true, 10))]
    );
}

#[test]
fn a_demand_that_fails_open_does_not_block_the_others() {
    let (local, allow) = (
        matched("limit: 3200/s, on_unavailable: local", "a"),
        matched("limit: 3200/s, on_unavailable: allow", "b"),
    );
    let several = [demand(&local, 10), demand(&allow, 1)];
    assert_eq!(allowed_and_granted(&with_slot().fallback(&several, at_secs(9))), [Some((true, 10)), None]);
}

#[test]
fn the_overshoot_allowance_adds_to_the_reserve() {
    let rule = matched("limit: 3200/s, on_unavailable: local, max_overshoot: 0.1", "a");
    let reserves = with_slot();
    let spend_nine = || allowed_and_granted(&reserves.fallback(&[demand(&rule, 9)], at_secs(9)));
    assert_eq!(
        [spend_nine(), spend_nine(), spend_nine()].concat(),
        [Some((true, 9)), Some((true, 9)), Some((false, 0))]
    );
}

#[test]
fn a_holder_behind_a_broker_gets_its_part_of_the_share() {
    let rule = matched("limit: 3200/s, on_unavailable: local", "a");
    let reserves = Reserves::default();
    let share_divisor = 5;
    reserves.record_slot(SHARD, SLOT_NUMBER, share_divisor, at_secs(0), at_secs(0));
    assert_eq!(allowed_and_granted(&reserves.fallback(&[demand(&rule, 3)], at_secs(9))), [Some((false, 0))]);
    assert_eq!(allowed_and_granted(&reserves.fallback(&[demand(&rule, 2)], at_secs(9))), [Some((true, 2))]);
}

#[test]
fn a_slot_needs_renewal_before_it_expires() {
    let reserves = with_slot();
    // A slot lasts an hour, and needs renewal in the last quarter of it.
    assert!(reserves.has_slot(SHARD, DEFAULT_EDGES, at_secs(2_600)));
    assert!(!reserves.has_slot(SHARD, DEFAULT_EDGES, at_secs(2_800)));
}
