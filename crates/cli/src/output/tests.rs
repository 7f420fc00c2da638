//! Durations, numbers and tables as people read them.

use super::*;

#[test]
fn a_failure_names_each_cause_once_and_the_next_step() {
    let error = anyhow::anyhow!("connection refused").context("cannot reach the server");
    let text = describe(&Failure::error(error).with_next_step("start one"), false);
    assert_eq!(text, "error: cannot reach the server\n  caused by: connection refused\n  next: start one");
}

#[test]
fn in_one_line_each_cause_is_said_once() {
    let error = anyhow::anyhow!("refused").context("cannot connect: refused").context("cannot reach it");
    assert_eq!(in_one_line(&error), "cannot reach it: cannot connect: refused");
    assert_eq!([seconds(1_863_000_000), seconds(90_999_999_999)], ["1s", "1m 30s"]);
}

#[test]
fn long_text_is_wrapped_below_where_it_begins() {
    let text = "word ".repeat(20);
    let reported = wrapped("next: ", &text);
    assert!(reported.lines().all(|line| line.chars().count() <= COLUMNS), "{reported}");
    assert_eq!(
        (reported.lines().count(), reported.lines().nth(1).map(|line| line.starts_with("      word"))),
        (2, Some(true))
    );
    assert_eq!(wrapped("a ", &"x".repeat(100)).lines().count(), 1);
    assert_eq!(wrapped("a", ""), "a\n");
}

#[test]
fn a_failure_cannot_act_on_a_terminal() {
    let text = describe(&Failure::error(anyhow!("\u{1b}b").context("\u{1b}a")), false);
    assert!(!text.contains('\u{1b}'), "{text:?}");
}
