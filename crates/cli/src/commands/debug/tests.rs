//! What is in a bundle, and what isn't.

use std::io::Read as _;

use leasehold_limit::rules;

use super::*;
use crate::commands::rules::lint::DUMMY_KEY_SECRET;

#[test]
fn a_bundle_unpacks_to_what_was_put_in() {
    let mut bundle = Bundle::default();
    bundle.add("a/b.txt", "hello");
    let packed = archive::pack(&bundle).unwrap();
    let mut unpacked = tar::Archive::new(flate2::read::GzDecoder::new(packed.as_slice()));
    let mut entry = unpacked.entries().unwrap().next().unwrap().unwrap();
    let mut text = String::new();
    entry.read_to_string(&mut text).unwrap();
    assert_eq!((entry.path().unwrap().to_str(), text.as_str()), (Some("leasehold-debug/a/b.txt"), "hello"));
}

#[test]
fn oversized_files_are_truncated_or_omitted_with_a_note() {
    let mut bundle = Bundle::default();
    for file in 0..9 {
        bundle.add(file.to_string(), vec![b'x'; (8 << 20) + 1]);
    }
    assert_eq!((bundle.files.len(), bundle.files[0].bytes.len()), (8, 8 << 20));
    assert!(bundle.notes.iter().any(|note| note.contains("8 is left out")), "{:?}", bundle.notes);
    assert!(summary_file_text(&bundle, &[]).contains("NOTE: 0 is cut"));
}

#[test]
fn rules_are_included_without_attribute_values() {
    let text = "\
# customer: secret
domain: api
limits:
  - { name: a, when: { plan: secret1, path: secret2*, ip: { cidr: [10.9.8.0/24] }, kind: [secret3, secret4] }, per: [user], limit: 5/min }
overrides:
  - { limit: a, values: [secret5], set: { limit: 9/min } }
";
    let domain = rules::parse("f", text, &DUMMY_KEY_SECRET).expect("valid rules");
    let actual = collect::rules_without_values(&domain).to_string();
    assert!(!actual.contains("secret") && !actual.contains("10.9.8"), "{actual}");
    for kept in ["\"name\":\"a\"", "plan: (value)", "5/min", "9/min", "\"per\":\"user\""] {
        assert!(actual.contains(kept), "{kept} in {actual}");
    }
}

#[test]
fn log_lines_that_may_hold_keys_are_left_out() {
    let kept = [
        "2026-12-01T00:00:00.000000Z  INFO leasehold_node: ready",
        "{\"timestamp\":\"t\",\"level\":\"WARN\",\"message\":\"m\"}",
    ];
    let left_out = [
        "2026-12-01T00:00:00.000000Z DEBUG leasehold_node: user=ann INFO",
        "{\"level\":\"TRACE\",\"message\":\"user=ann\"}",
        "{\"level\":\"INFO\",\"mess",
        "    user=ann",
        "",
    ];
    assert!(kept.iter().all(|line| logs::is_safe_to_share(line)));
    assert!(left_out.iter().all(|line| !logs::is_safe_to_share(line)));
}

#[test]
fn a_log_of_which_no_line_is_kept_gets_a_note() {
    let line = "2026-12-01T00:00:00.000000Z  INFO leasehold_node: ready\n";
    for (prefix, notes) in [("", 0), ("Dec 01 00:00:00 host leasehold[7]: ", 1), ("node-1  | ", 1)] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), format!("{prefix}{line}")).unwrap();
        let mut bundle = Bundle::default();
        logs::add(file.path(), &mut bundle);
        assert_eq!(bundle.notes.len(), notes, "{prefix}");
    }
}

#[test]
fn unreachable_servers_are_listed() {
    let silent = [("http://10.0.0.3:7602".to_owned(), "connection refused".to_owned())];
    let bundle = Bundle::default();
    assert!(
        summary_file_text(&bundle, &silent)
            .contains("NOT ANSWERED: http://10.0.0.3:7602: connection refused\n")
    );
    assert_eq!(to_json(Path::new("o"), &bundle, 1, &silent)["unanswered"][0]["why"], "connection refused");
}
