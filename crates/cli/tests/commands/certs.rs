//! `leasehold certs key` on a file that several processes or users share.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;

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

#[test]
fn a_member_of_the_group_keeps_the_group_and_mode() {
    // The other user may have no access to `TMPDIR` or the build directory.
    let folder = tempfile::tempdir_in("/tmp").unwrap();
    let path = file(&folder, "keys", "");
    let (owner, member, group) = (60_001, 60_002, 60_003);
    if chown(&path, Some(owner), Some(group)).is_err() {
        return skip_without("root");
    }
    // A copy that this process wrote could still be open in another test's child.
    let binary = folder.path().join("leasehold");
    let install = Command::new("install").arg(env!("CARGO_BIN_EXE_leasehold")).arg(&binary).status();
    assert!(install.unwrap().success());
    chown(folder.path(), Some(member), None).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    let output =
        Command::new(binary).args(add_key(&path).get_args()).uid(member).gid(group).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let found = fs::metadata(&path).unwrap();
    assert_eq!((found.uid(), found.gid(), found.mode() & 0o777), (member, group, 0o640));
}
