//! Layout of tables and numbers, and escaping.

use super::*;

#[test]
fn counts_have_thousands_separators() {
    assert_eq!([count(0), count(999), count(1_000), count(1_234_567)], ["0", "999", "1,000", "1,234,567"]);
}

#[test]
fn tables_align_words_left_and_numbers_right() {
    let rows = [vec!["a".to_owned(), "1".to_owned()], vec!["bcd".to_owned(), "1000".to_owned()]];
    assert_eq!(table(&[text("rule"), number("left")], rows), "RULE  LEFT\na        1\nbcd   1000\n");
}

/// Lays out one row of cells, and checks that every word of it is there and whole.
#[track_caller]
fn check_fits(columns: &[Column], cells: &[&str], expected: &str) {
    let output = table(columns, [cells.iter().map(|cell| (*cell).to_owned()).collect()]);
    assert_eq!(output, expected);
    assert!(output.lines().all(|line| line.chars().count() <= COLUMNS), "{output}");
    for word in cells.iter().flat_map(|cell| cell.split(' ')) {
        assert!(output.split_whitespace().any(|shown| shown == word), "{word} is broken:\n{output}");
    }
}

#[test]
fn overflow_wraps_or_moves_below_without_splitting_words() {
    let columns = [text("node"), text("words"), number("keys")];
    let words = ["word"; 16].join(" ");
    check_fits(
        &columns,
        &["a", &words, "1,234"],
        "\
NODE  WORDS                                                              KEYS
a     word word word word word word word word word word word word word  1,234
      word word word
",
    );
    let (long, longer) = ("x".repeat(40), "y".repeat(50));
    let expected = format!("NODE  WORDS\na     {long}\n\nNODE  ZONE\na     {longer}\n");
    check_fits(&[text("node"), text("words"), text("zone")], &["a", &long, &longer], &expected);
}

#[test]
fn row_labels_do_not_wrap() {
    let words = ["word"; 14].join(" ");
    let expected = "\
NODE                         WORDS
node-2 (123456789012345678)  word word word word word word word word word word
                             word word word word
";
    check_fits(&[text("node"), text("words")], &["node-2 (123456789012345678)", &words], expected);
}

#[test]
fn control_characters_become_one_replacement_character_each() {
    assert_eq!(visible("a\tb\n\u{e9}\u{4e2d}"), "a\tb\n\u{e9}\u{4e2d}");
    assert_eq!(visible("\u{1b}[31mx\u{9b}y\u{202e}z\r\0"), "\u{fffd}[31mx\u{fffd}y\u{fffd}z\u{fffd}\u{fffd}");
    let rows = [vec!["\u{1b}[2J".to_owned()]];
    assert!(!table(&[text("rule")], rows).contains('\u{1b}'));
}

fn check_duration(nanos: u64, expected: &str) {
    assert_eq!(duration(nanos), expected, "{nanos} ns");
}

#[test]
fn durations_are_rounded_up() {
    check_duration(0, "0s");
    check_duration(7, "7ns");
    check_duration(1_001, "2us");
    check_duration(250_000_000, "250ms");
    check_duration(1_500_000_000, "1.5s");
    check_duration(11_999_999_999, "12s");
    check_duration(60_000_000_000, "60s");
    check_duration(90_000_000_000, "1m 30s");
    check_duration(3_600_000_000_001, "1h 1m");
    check_duration(172_800_000_000_000, "2d");
}
