//! Runs the harness in its own process group, and in namespaces if possible, so that it leaves nothing behind.
//!
//! The program executes itself again as a child, and waits. In namespaces the child is PID 1, so its exit removes its
//! processes, network and mounts. A guard process outside the group notices if the parent dies, and then kills the group and
//! removes the temporary folder.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::Path;
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};

/// This variable marks the child. Its value is the kind of isolation.
const INSIDE: &str = "LEASEHOLD_CHAOS_INSIDE";
const NAMESPACES: &str = "namespaces";
const GROUP: &str = "group";

/// Creates namespaces whose processes are killed when the parent dies.
const UNSHARE: &[&str] = &[
    "setpriv",
    "--pdeathsig",
    "KILL",
    "unshare",
    "--net",
    "--pid",
    "--mount",
    "--fork",
    "--kill-child",
    "--mount-proc",
];

/// Raises the priority, so that a run measures its faults and not a busy machine's scheduler. A real-time class would let a
/// node that replays its log hold a core for 100 ms, and the others would miss heartbeats.
const HIGH_PRIORITY: &[&str] = &["nice", "-n", "-15"];

/// Cleans up if its input closes without a line. The removal is retried, because a dying process may still write a file.
const GUARD: &str = r#"read -r done && exit
kill -s KILL -- "-$1"
for try in 1 2 3 4 5 6 7 8 9; do rm -rf -- "$2" && exit; sleep 0.3; done"#;

/// After SIGTERM, the child has this long to end its processes and write its history. Then it is killed.
const STOPS_WITHIN: Duration = Duration::from_secs(30);

/// Whether this process has namespaces of its own.
pub(crate) fn is_isolated() -> bool {
    env::var_os(INSIDE).is_some_and(|inside| inside == NAMESPACES)
}

/// Whether namespaces and a TUN device can be created.
fn can_isolate() -> bool {
    let try_it = "ip link set lo up && ip tuntap add mode tun name probe && nsenter --version";
    can_run(UNSHARE, &["sh", "-c", try_it])
}

/// Whether `program` succeeds under the command `wrapper`.
fn can_run(wrapper: &[&str], program: &[&str]) -> bool {
    let words: Vec<&str> = wrapper.iter().chain(program).copied().collect();
    let tried = Command::new(words[0])
        .args(&words[1..])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    tried.is_ok_and(|status| status.success())
}

/// Runs this program again as an isolated child and returns its exit code. In the child it returns `None`, and the caller
/// continues. Namespaces are used if possible, unless `on_loopback` is set.
///
/// # Errors
/// When it can't be started or waited for.
pub fn enter(on_loopback: bool) -> io::Result<Option<ExitCode>> {
    if env::var_os(INSIDE).is_some() {
        return Ok(None);
    }
    let isolates = !on_loopback && can_isolate();
    let temporary = tempfile::Builder::new().prefix("leasehold-chaos-").tempdir()?;
    let wrapper = if isolates { UNSHARE } else { &[] };
    // Without the privilege, `nice` only warns, so test its effect.
    let priority =
        if can_run(HIGH_PRIORITY, &["sh", "-c", "[ $(nice) -lt 0 ]"]) { HIGH_PRIORITY } else { &[] };
    let mut words: Vec<OsString> = wrapper.iter().chain(priority).map(OsString::from).collect();
    words.push(env::current_exe()?.into_os_string());
    words.extend(env::args_os().skip(1));
    let mut command = Command::new(&words[0]);
    command
        .args(&words[1..])
        .process_group(0)
        .env(INSIDE, if isolates { NAMESPACES } else { GROUP })
        .env("TMPDIR", temporary.path());
    let status = wait(command, isolates, temporary.path())?;
    Ok(Some(match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(code) => ExitCode::from(code),
        // The shell's convention for a fatal signal.
        None => {
            ExitCode::from(128 + status.signal().and_then(|signal| u8::try_from(signal).ok()).unwrap_or(0))
        }
    }))
}

/// Runs `work` to its end. On SIGINT or SIGTERM it is dropped, which ends all that it started, and the result is `None`.
///
/// # Errors
/// When the runtime cannot be started.
pub fn interruptible<T>(work: impl Future<Output = T>) -> io::Result<Option<T>> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let (mut terminate, mut interrupt) =
            (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        tokio::select! {
            done = work => Ok(Some(done)),
            _ = terminate.recv() => Ok(None),
            _ = interrupt.recv() => Ok(None),
        }
    })
}

/// Runs the child, and sends it SIGTERM if this process is interrupted.
fn wait(command: Command, isolates: bool, temporary: &Path) -> io::Result<ExitStatus> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let (mut terminate, mut interrupt) =
            (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let mut child = tokio::process::Command::from(command).spawn()?;
        let started = child.id().unwrap_or_default();
        let guard = guard(started, temporary)?;
        tokio::select! {
            status = child.wait() => return dismiss(guard, status?),
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        let inside = if isolates { child_of(started) } else { pid(started) };
        if let Some(inside) = inside {
            let _ = kill_process(inside, Signal::TERM);
        }
        let status = match tokio::time::timeout(STOPS_WITHIN, child.wait()).await {
            Ok(status) => status,
            Err(_) => {
                child.start_kill()?;
                child.wait().await
            }
        };
        dismiss(guard, status?)
    })
}

/// Starts the guard in its own process group, so that it survives a kill of this one.
fn guard(group: u32, temporary: &Path) -> io::Result<Child> {
    let mut command = Command::new("sh");
    command.args(["-c", GUARD, "guard", &group.to_string()]).arg(temporary).process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
}

/// Waits for the guard, which cleans up only if a signal killed the child.
fn dismiss(mut guard: Child, status: ExitStatus) -> io::Result<ExitStatus> {
    if let Some(mut input) = guard.stdin.take().filter(|_| status.code().is_some()) {
        input.write_all(b"done\n")?;
    }
    guard.wait()?;
    Ok(status)
}

/// The only child of a process.
fn child_of(parent: u32) -> Option<Pid> {
    let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).ok()?;
    pid(children.split_whitespace().next()?.parse().ok()?)
}

fn pid(id: u32) -> Option<Pid> {
    i32::try_from(id).ok().and_then(Pid::from_raw)
}
