//! Rules that the control group changes while they are in force.
//!
//! *Initial* rules are those in a node's own files, which it adds to a new cluster one domain at a time. The
//! *processed* version is the last one that the node has either activated or rejected.

use leasehold_control::{Cluster, ClusterId, Command, Refusal, Reply, RulesChange};
use leasehold_model::{ShardId, Stamp};
use leasehold_placement::{Placement, ShardMap};

use super::*;
use crate::testing::CapturedLog;

/// A control group without rules.
fn control() -> Control {
    let cluster = Cluster { id: ClusterId(7), secret: [3; 16], shards: 1, replicas: 1 };
    let mut control = Control::new();
    control.apply(Command::Create { cluster, nodes: Vec::new(), map: ShardMap::default() }, Stamp(1));
    control
}

fn set_domain_rules(control: &mut Control, domain: &str, text: Option<&str>) {
    let change =
        RulesChange { domain: domain.into(), text: text.map(Arc::from), expected: None, by: "a test".into() };
    control.apply(Command::Rules(change), Stamp(50));
}

fn text(domain: &str, per_minute: u64) -> String {
    format!("domain: {domain}\nlimits:\n  - {{ name: a, limit: {per_minute}/min }}\n")
}

fn rules() -> ClusterRules {
    ClusterRules::new("c", KeySecret::new([1; 16]), Arc::new(Metrics::new()), None, "eu".to_owned())
}

/// Version in force, and the tokens per minute of domain `d` in it.
fn in_force(rules: &ClusterRules) -> (u64, Option<u64>) {
    let active = rules.in_force().active();
    let limit = active.as_ref().and_then(|active| active.book.domains.get("d"));
    (rules.in_force().version().0, limit.map(|domain| domain.rules[0].limit.n()))
}

#[test]
fn no_rules_are_active_before_the_control_state_is_known_and_an_empty_set_counts() {
    let rules = rules();
    assert!(rules.in_force().active().is_none());
    rules.activate_from(&Control::new());
    assert!(rules.in_force().active().is_none(), "there is no cluster yet");
    rules.activate_from(&control());
    assert!(rules.in_force().active().is_some());
    assert_eq!((in_force(&rules), *rules.processed_version().borrow()), ((0, None), Some(RulesVersion(0))));
}

#[test]
fn a_change_of_one_domain_parses_no_other() {
    let (rules, mut control) = (rules(), control());
    let mut rule_of_d_after = |domain, per_minute| {
        set_domain_rules(&mut control, domain, Some(&text(domain, per_minute)));
        rules.activate_from(&control);
        Arc::clone(&rules.in_force().active().unwrap().book.domains["d"].rules[0])
    };
    assert!(Arc::ptr_eq(&rule_of_d_after("d", 1), &rule_of_d_after("e", 2)));
    assert_eq!(rule_of_d_after("d", 3).limit.n(), 3);
}

#[test]
fn whole_versions_are_followed_in_their_order_under_the_clusters_secret() {
    let (rules, mut control) = (rules(), control());
    set_domain_rules(&mut control, "d", Some(&text("d", 1)));
    rules.activate_from(&control);
    assert_eq!(in_force(&rules), (1, Some(1)));
    let active = rules.in_force().active().expect("known");
    assert_eq!(active.book.since, control.rules_since());
    assert_eq!(active.book.domains["d"].rules[0].tenant, KeySecret::new([3; 16]).tenant("d"));
    let old = control.clone();
    set_domain_rules(&mut control, "d", Some(&text("d", 2)));
    set_domain_rules(&mut control, "e", Some(&text("e", 9)));
    rules.activate_from(&control);
    rules.activate_from(&old);
    assert_eq!(in_force(&rules), (3, Some(2)));
    set_domain_rules(&mut control, "d", None);
    rules.activate_from(&control);
    assert_eq!(in_force(&rules), (4, None));
}

#[test]
fn a_node_decides_by_the_home_shards_of_its_region() {
    let homes =
        ["eu", "us", "eu", "us"].map(|home| Placement { home: Some(home.into()), ..Placement::default() });
    let map = ShardMap { shards: homes.into(), ..ShardMap::default() };
    let cluster = Cluster { id: ClusterId(7), secret: [3; 16], shards: 4, replicas: 1 };
    let mut control = Control::new();
    control.apply(Command::Create { cluster, nodes: Vec::new(), map }, Stamp(1));
    let rules = rules();
    rules.activate_from(&control);
    let expected = Region::new("eu", 4, [ShardId(0), ShardId(2)]);
    assert_eq!(rules.in_force().active().unwrap().region, expected);
}

#[test]
fn unparsable_rules_log_an_error_and_leave_the_old_ones_active() {
    let (rules, mut control) = (rules(), control());
    set_domain_rules(&mut control, "d", Some(&text("d", 1)));
    rules.activate_from(&control);
    let log = CapturedLog::capture();
    set_domain_rules(&mut control, "d", Some("domain: d\nlimits:\n  - { name: a, limit: 1/fortnight }\n"));
    rules.activate_from(&control);
    assert_eq!(
        (in_force(&rules), *rules.processed_version().borrow()),
        ((1, Some(1)), Some(RulesVersion(2)))
    );
    assert!(log.text().contains("ERROR") && log.text().contains("not understood here"), "{}", log.text());
    assert_eq!(rules.in_force().status().errors[0].file, "d");
    set_domain_rules(&mut control, "d", Some(&text("d", 3)));
    rules.activate_from(&control);
    assert_eq!((in_force(&rules), rules.in_force().status().errors), ((3, Some(3)), vec![]));
}

/// Initial rules for domains `d` and `e`.
fn initial_rules() -> ConfiguredRules {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for domain in ["e", "d"] {
        let path = folder.path().join(format!("{domain}.yaml"));
        std::fs::write(path, text(domain, 1)).expect("written");
    }
    ConfiguredRules::read(&Source::path_or_built_in(Some(folder.path())), &KeySecret::new([1; 16]))
        .expect("valid")
}

#[test]
fn initial_rules_are_awaited_until_complete_or_superseded() {
    let (initial, mut control) = (initial_rules(), control());
    let names: Vec<_> = initial.texts().iter().map(|(domain, _)| &**domain).collect();
    assert_eq!(names, ["d", "e"]);
    assert!(initial.are_still_being_added(&control) && !initial.equals_rules_of(&control));
    set_domain_rules(&mut control, "e", Some(&text("e", 1)));
    assert!(initial.are_still_being_added(&control));
    let mut other = control.clone();
    set_domain_rules(&mut control, "d", Some(&text("d", 1)));
    assert!(!initial.are_still_being_added(&control) && initial.equals_rules_of(&control));
    set_domain_rules(&mut other, "d", Some(&text("d", 2)));
    assert!(!initial.are_still_being_added(&other) && !initial.equals_rules_of(&other));
}

#[test]
fn missing_initial_rules_are_added_unless_the_rules_were_changed() {
    let (initial, mut control) = (initial_rules(), control());
    set_domain_rules(&mut control, "e", Some(&text("e", 1)));
    let mut other = control.clone();
    set_domain_rules(&mut other, "f", Some(&text("f", 1)));
    let missing = initial.changes_for_missing_domains(&control);
    assert_eq!(missing.len(), 1);
    for change in missing {
        control.apply(Command::Rules(change.clone()), Stamp(60));
        let refused = other.apply(Command::Rules(change), Stamp(60));
        assert!(matches!(refused, Reply::Refused(Refusal::RulesConflict(_))), "{refused:?}");
    }
    assert!(initial.equals_rules_of(&control));
    assert!(initial.changes_for_missing_domains(&control).is_empty());
}

#[test]
fn empty_initial_rules_are_not_awaited() {
    assert!(!ConfiguredRules::default().are_still_being_added(&control()));
}

#[test]
fn initial_rules_reject_two_files_for_one_domain() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for name in ["a.yaml", "b.yaml"] {
        std::fs::write(folder.path().join(name), text("d", 1)).expect("written");
    }
    let read =
        ConfiguredRules::read(&Source::path_or_built_in(Some(folder.path())), &KeySecret::new([1; 16]));
    assert!(matches!(read, Err(LoadError::Mistakes(mistakes)) if mistakes.len() == 1));
}

#[test]
fn first_rules_with_new_syntax_wait_for_feature_level_4() {
    let initial =
        ConfiguredRules(vec![("d".into(), (text("d", 1) + "on_unavailable: best_effort\n").into())]);
    let mut control = control();
    assert!(initial.changes_for_missing_domains(&control).is_empty());
    assert!(initial.unsupported_by(&control).expect("level 1").fix.contains("leasehold feature-level raise"));
    control.apply(Command::RaiseLevel { level: 4, by: "a test".into() }, Stamp(2));
    assert_eq!(initial.changes_for_missing_domains(&control).len(), 1);
}
