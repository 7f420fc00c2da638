//! `leasehold certs key` on a file that several processes or users share.

use std::fs;

use super::*;

fn add_key(path: &str) -> Command {
    leasehold(&["certs", "key", "shop", "--domain", "api", "--file", path])
}

#[test]
fn concurrent_runs_lose_no_key() {
    let folder = tempfile::tempdir().unwrap();
    let start = |_| add_key("keys").current_dir(&folder).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    let runs: Vec<_> = (0..32).map(start).collect();
    for process in runs {
        let output = process.unwrap().wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    assert_eq!(fs::read_to_string(folder.path().join("keys")).unwrap().matches("- id:").count(), 32);
}
