//! How a mistake in a rule file is shown.

use std::fs;

use super::*;

fn mistake(line: usize, column: usize) -> RuleError {
    RuleError {
        file: "api.yaml".to_owned(),
        line,
        column,
        field: "limits[0].burst".to_owned(),
        message: "it is 0".to_owned(),
        fix: "use at least 1".to_owned(),
    }
}

#[test]
fn a_mistake_is_shown_with_its_line_and_a_caret_below_the_column() {
    let text = render(&mistake(2, 8), "limits:\n\tburst: 0\n");
    let expected = "error: limits[0].burst: it is 0\n --> api.yaml:2:8\n  |\n2 | \tburst: 0\n  | \t      ^\n  = fix: use at least 1\n";
    assert_eq!(text, expected);
}

#[test]
fn an_error_without_its_source_line_still_has_a_location() {
    for line in [0, 9] {
        let text = render(&mistake(line, 1), "");
        assert!(text.contains(&format!("--> api.yaml:{line}:1")), "{text}");
        assert!(!text.contains('^'), "{text}");
    }
}

#[test]
fn a_folder_is_read_as_a_server_would_read_it() {
    let folder = std::env::temp_dir().join(format!("leasehold-lint-{}", std::process::id()));
    fs::create_dir_all(folder.join("c.yaml")).unwrap();
    for name in ["b.yml", "a.yaml", ".hidden.yaml", "notes.txt"] {
        fs::write(folder.join(name), "").unwrap();
    }
    let found = rule_files(std::slice::from_ref(&folder));
    fs::remove_dir_all(&folder).unwrap();
    assert_eq!(found.unwrap(), [folder.join("a.yaml"), folder.join("b.yml")]);
}

#[test]
fn source_lines_are_shown_only_for_available_files() {
    let text = render_all(&[mistake(1, 1)], |_| String::new());
    assert!(text.contains("--> api.yaml:1:1") && !text.contains('^'), "{text}");
    let text = render_all(&[mistake(1, 1)], |file| format!("text of {file}"));
    assert!(text.contains("1 | text of api.yaml"), "{text}");
}

#[test]
fn a_column_beyond_the_line_or_far_along_it_still_gets_its_caret_in_view() {
    assert_eq!(excerpt_and_caret_indent("ab", 5), ("ab".to_owned(), "    ".to_owned()));
    let (shown, indent) = excerpt_and_caret_indent(&"x".repeat(10_000), 9_000);
    assert!(shown.len() <= SOURCE_COLUMNS_MAX && indent.len() < SOURCE_COLUMNS_MAX);
}

#[test]
fn control_characters_are_removed_from_the_source_line() {
    let text = render(&mistake(1, 4), "a: \u{1b}]0;x\u{7}\u{202e}");
    assert!(text.contains("1 | a: \u{fffd}]0;x\u{fffd}\u{fffd}\n  |    ^\n"), "{text:?}");
}

#[test]
fn a_file_in_a_subfolder_is_checked_recursively_or_named_as_skipped() {
    let folder = tempfile::tempdir().unwrap();
    let paths = [folder.path().to_owned()];
    let (top, nested) = (folder.path().join("a.yaml"), folder.path().join("team/b.yaml"));
    fs::write(&top, "").unwrap();
    assert_eq!(first_skipped_without_recursive(&paths), None);
    fs::create_dir(folder.path().join("team")).unwrap();
    fs::write(&nested, "").unwrap();
    assert_eq!(first_skipped_without_recursive(&paths).as_ref(), Some(&nested));
    assert_eq!(rule_files_recursive(&paths).unwrap(), [top, nested]);
}
