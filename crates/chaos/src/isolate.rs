//! Where a whole harness runs, so that nothing of it is left however it ends: a group of processes of its own, in namespaces
//! where they can be made.
//!
//! The program starts itself again inside, and waits. In namespaces the one inside is the first process: when it ends, all
//! that it started is killed, its network is gone and nothing stays mounted. On the loopback there is only the group. A guard
//! outside of it sees when this program is no more: then it kills the group and removes the temporary folder.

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

/// Says that this is the one inside, and of what.
const INSIDE: &str = "LEASEHOLD_CHAOS_INSIDE";
const NAMESPACES: &str = "namespaces";
const GROUP: &str = "group";

/// New namespaces, and the end of whoever made them is the end of all inside.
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

/// Before whatever else the machine does: processes that wait for a processor for seconds are the scheduler's trouble, not one
/// that a scenario made. Not a real-time class: there a node that replays its log keeps a core for 100 ms at a time, and the
/// others miss their heartbeats.
const BEFORE_OTHERS: &[&str] = &["nice", "-n", "-15"];

/// Its input ends with this program; a line says that there is nothing to do. Who is being killed may still write a file.
const GUARD: &str = r#"read -r done && exit
kill -s KILL -- "-$1"
for try in 1 2 3 4 5 6 7 8 9; do rm -rf -- "$2" && exit; sleep 0.3; done"#;

/// Who was told to stop ends its processes and writes down what it knows; then it is killed.
const STOPS_WITHIN: Duration = Duration::from_secs(30);

/// Whether this process has namespaces of its own.
pub(crate) fn is_isolated() -> bool {
    env::var_os(INSIDE).is_some_and(|inside| inside == NAMESPACES)
}

/// Whether namespaces can be made here, and a device for the network in them.
fn can_isolate() -> bool {
    let try_it = "ip link set lo up && ip tuntap add mode tun name probe && nsenter --version";
    can_run(UNSHARE, &["sh", "-c", try_it])
}

/// Whether a program works through another.
fn can_run(through: &[&str], program: &[&str]) -> bool {
    let words: Vec<&str> = through.iter().chain(program).copied().collect();
    let tried = Command::new(words[0])
        .args(&words[1..])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    tried.is_ok_and(|status| status.success())
}

/// Runs this program again inside: in namespaces where they can be made,
/// unless it is to be on the loopback. `None`: this is the one inside; go on.
///
/// # Errors
/// When it can't be started or waited for.
pub fn enter(on_loopback: bool) -> io::Result<Option<ExitCode>> {
    if env::var_os(INSIDE).is_some() {
        return Ok(None);
    }
    let isolates = !on_loopback && can_isolate();
    let temporary = tempfile::Builder::new().prefix("leasehold-chaos-").tempdir()?;
    let through = if isolates { UNSHARE } else { &[] };
    // Without the right to, `nice` complains and goes on.
    let first = if can_run(BEFORE_OTHERS, &["sh", "-c", "[ $(nice) -lt 0 ]"]) { BEFORE_OTHERS } else { &[] };
    let mut words: Vec<OsString> = through.iter().chain(first).map(OsString::from).collect();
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
        // As shells say it.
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

/// Waits for it, and tells the one inside to stop when this one is told to.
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

/// Starts who cleans up if this program can't, in a group of its own: it outlives what kills this one's.
fn guard(group: u32, temporary: &Path) -> io::Result<Child> {
    let mut command = Command::new("sh");
    command.args(["-c", GUARD, "guard", &group.to_string()]).arg(temporary).process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
}

/// Who ended by itself left nobody behind; what is left of one that was killed is the guard's.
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
