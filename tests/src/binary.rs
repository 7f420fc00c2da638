//! Builds the `leasehold` binary once per test run, in the tests' own profile.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

/// The path in `LEASEHOLD_BIN`, or else a binary that is built on first use.
///
/// # Panics
/// When it doesn't compile.
#[must_use]
pub fn leasehold() -> &'static Path {
    static BINARY: OnceLock<Option<PathBuf>> = OnceLock::new();
    BINARY
        .get_or_init(|| env::var_os("LEASEHOLD_BIN").map(PathBuf::from).or_else(build))
        .as_deref()
        .expect("leasehold compiles")
}

/// Whether this is an optimised build, the only kind that timing goals apply to.
#[must_use]
pub fn is_release() -> bool {
    profile_folder().file_name().is_some_and(|name| name == "release")
}

/// `target/debug` or `target/release`. Harnesses run from there, and test binaries from its `deps`.
fn profile_folder() -> PathBuf {
    let executable = env::current_exe().expect("the executable has a path");
    let folder = executable.parent().expect("the executable has a parent folder");
    let inside = folder.file_name().is_some_and(|name| name == "deps" || name == "examples");
    let folder = if inside { folder.parent() } else { Some(folder) };
    folder.expect("deps and examples are in target/PROFILE").to_owned()
}

/// Returns `None` if the build fails, so that the compiler's errors are printed only once.
fn build() -> Option<PathBuf> {
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let folder = profile_folder();
    let mut command = Command::new(cargo);
    command
        .args(["build", "--quiet", "--workspace", "--bin", "leasehold"])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .env("CARGO_TARGET_DIR", folder.parent().expect("a profile's folder is in the target folder"))
        .stdin(Stdio::null());
    // Build scripts watch cargo's package variables, so inheriting them would cause a rebuild.
    let is_package_variable =
        |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_package_variable)) {
        command.env_remove(name);
    }
    if is_release() {
        command.arg("--release");
    } else {
        // Including a test target selects the same features as `cargo test --workspace`, which reuses its build.
        command.args(["--test", "commands"]);
    }
    let status = command.status().expect("cargo can be started");
    status.success().then(|| folder.join("leasehold"))
}
