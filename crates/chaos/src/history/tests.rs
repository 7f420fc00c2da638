//! Histories round-trip, and errors name their location.

use super::fixtures::{SECOND, allowed, fault, per_second_limit, phase, unanswered_check};
use super::*;

/// In the file, the steady phase is spelled `calm` and an endpoint `door`.
fn every_event() -> Vec<Event> {
    vec![
        Event::Run(Run { scenario: "kill".to_owned(), must_reach: vec!["x".to_owned()], ..Run::default() }),
        Event::Rules(Rules {
            version: 1,
            in_force_at: Some(0),
            limits: vec![per_second_limit("a", 10)],
            ..Rules::default()
        }),
        phase(0, PhaseName::Faults),
        Event::Check(allowed(5, 1)),
        Event::Check(unanswered_check(6, 1, "r1")),
        // The owner's reply cache later shows that the unanswered check was charged.
        Event::OutcomeLookup(OutcomeLookup {
            at: 9,
            id: "r1".to_owned(),
            charged: vec!["shop/a=x".to_owned()],
            ..OutcomeLookup::default()
        }),
        fault(7, "kill", "node-1", FaultPhase::Once),
        Event::State(State {
            at: 8,
            node: "node-1".to_owned(),
            shards: vec![Shard { shard: 3, applied: 7, hash: Some("00ff".to_owned()), ..Shard::default() }],
            lease_totals: Some(LeaseTotals {
                granted: 3,
                spent: 1,
                outstanding: 2,
                ..LeaseTotals::default()
            }),
            ..State::default()
        }),
        Event::Reached(Reached { at: 9, name: "deposed_leader_asked".to_owned(), ..Reached::default() }),
    ]
}

fn written(events: &[Event]) -> String {
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes);
    for event in events {
        writer.write(event).expect("a vector takes all");
    }
    writer.flush().expect("a vector takes all");
    String::from_utf8(bytes).expect("JSON is UTF-8")
}

#[track_caller]
fn check_mistake(lines: &str, expected: &str) {
    let error = History::read_from(lines.as_bytes(), "h").expect_err("a mistake");
    let error = format!("{:#}", anyhow::Error::from(error));
    assert!(error.contains(expected), "{error:?} lacks {expected:?}");
}

/// The two lines that every history has, and a third.
fn with_third_line(line: &str) -> String {
    format!("{}{line}\n", written(&every_event()[..2]))
}

#[test]
fn every_event_round_trips() {
    let events = every_event();
    let text = written(&events);
    let back: Vec<Event> = Reader::new(text.as_bytes()).map(|event| event.expect("a good line")).collect();
    assert_eq!(back, events);
    assert_eq!(text.lines().count(), events.len());
}

#[test]
fn a_line_begins_with_the_name_of_its_event_and_has_no_empty_fields() {
    let text = written(&[Event::Check(unanswered_check(6, 1, "r1"))]);
    assert!(text.starts_with(r#"{"event":"check","invoked":6,"client":"c""#), "{text}");
    assert!(!text.contains("null"), "{text}");
}

#[test]
fn a_history_in_memory_knows_every_name() {
    let history = History::read_from(written(&every_event()).as_bytes(), "h").expect("a good history");
    let call = history.calls[1];
    assert_eq!((call.outcome, call.returned), (Outcome::Unknown, None));
    let keys: Vec<&str> = history.keys(call.keys).iter().map(|key| history.text(*key)).collect();
    assert_eq!(keys, ["shop/a=x"]);
    assert_eq!(history.text(call.endpoint), "node-1");
    let found = &history.looked_up_outcomes[&call.id.expect("it has an id")];
    assert_eq!((found.at, found.charged.as_slice()), (9, history.keys(call.keys)));
    let limit = history.limit(history.keys(call.keys)[0], &history.rules[0]).expect("its limit");
    assert_eq!((limit.amount, limit.period_ns), (10, SECOND));
    assert_eq!(
        (history.phase_start(PhaseName::Faults), history.phase_start(PhaseName::Steady)),
        (Some(0), None)
    );
    assert_eq!(history.end(), 8);
}

#[test]
fn unknown_fields_and_empty_lines_are_ignored() {
    let lines =
        with_third_line("\n{\"later\":1,\"event\":\"phase\",\"at\":3,\"name\":\"calm\",\"why\":[]}\n\n");
    let history = History::read_from(lines.as_bytes(), "h").expect("a good history");
    assert_eq!(history.phase_start(PhaseName::Steady), Some(3));
}

#[test]
fn an_error_names_its_line_and_field() {
    check_mistake("{\"event\":\"run\"}", "line 1: run: missing field `scenario`");
    check_mistake(&with_third_line("{"), "line 3: not an event");
    check_mistake(&with_third_line("{\"event\":\"chekc\"}"), "line 3: no such event: chekc");
    check_mistake(
        &with_third_line("{\"event\":\"phase\",\"at\":-1,\"name\":\"calm\"}"),
        "line 3: phase.at: invalid value",
    );
    check_mistake(
        &with_third_line("{\"event\":\"phase\",\"at\":1,\"name\":\"clam\"}"),
        "line 3: phase.name: unknown variant `clam`",
    );
    let shards = "{\"event\":\"state\",\"at\":1,\"node\":\"n\",\"shards\":[{\"shard\":1}]}";
    check_mistake(&with_third_line(shards), "line 3: state.shards[0]: missing field `applied`");
    check_mistake("", "no line says what was run");
}

#[test]
fn inconsistent_events_are_refused() {
    let check = |fields: &str| {
        with_third_line(&format!(
            "{{\"event\":\"check\",\"client\":\"c\",\"door\":\"d\",\"cost\":1,{fields}}}"
        ))
    };
    let backwards = check("\"invoked\":5,\"returned\":4,\"keys\":[\"shop/a\"],\"outcome\":\"allowed\"");
    check_mistake(&backwards, "line 3: check.returned: 4 is before 5");
    let unanswered = check("\"invoked\":5,\"keys\":[\"shop/a\"],\"outcome\":\"allowed\"");
    check_mistake(&unanswered, "line 3: check.returned: absent although");
    let unknown_limit = check("\"invoked\":5,\"keys\":[\"shop/b=x\"],\"outcome\":\"unknown\"");
    check_mistake(&unknown_limit, "line 3: check.keys: shop/b=x: no such limit");
}
