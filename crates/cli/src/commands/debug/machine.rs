//! Adds system and process statistics from `/proc` and `/sys` to a bundle.

use std::fs;

use rustix::process::{Resource, getrlimit};

use super::archive::Bundle;

/// Files that say what a machine is and how busy it is. None of them names a person or a secret.
const FILES: [(&str, &str); 5] = [
    ("kernel", "/proc/version"),
    ("load", "/proc/loadavg"),
    ("uptime", "/proc/uptime"),
    ("clock source", "/sys/devices/system/clocksource/clocksource0/current_clocksource"),
    ("pressure of memory", "/proc/pressure/memory"),
];

/// Lines of `/proc/meminfo` that matter.
const MEMORY_FIELDS: [&str; 4] = ["MemTotal:", "MemAvailable:", "SwapTotal:", "SwapFree:"];

/// Lines of `/proc/PID/status` that matter.
const PROCESS_FIELDS: [&str; 5] = ["Threads:", "VmRSS:", "VmHWM:", "VmSize:", "voluntary_ctxt_switches:"];

pub(super) fn add(bundle: &mut Bundle) {
    add_machine(bundle);
    bundle.add("processes.txt", describe_processes());
}

/// Threads, memory and file descriptors of every visible Leasehold process. Omits command lines, which may contain secrets.
fn describe_processes() -> String {
    let program = std::env::current_exe().ok().and_then(|path| path.file_name().map(ToOwned::to_owned));
    let mut text = String::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let path = entry.path();
        let is_ours = fs::read_link(path.join("exe")).is_ok_and(|exe| exe.file_name() == program.as_deref());
        let id = entry.file_name().to_string_lossy().into_owned();
        if !is_ours || id == std::process::id().to_string() {
            continue;
        }
        text.push_str(&format!("process {id}\n"));
        let status = fs::read_to_string(path.join("status")).unwrap_or_default();
        for line in status.lines().filter(|line| PROCESS_FIELDS.iter().any(|wanted| line.starts_with(wanted)))
        {
            text.push_str(&format!("  {line}\n"));
        }
        if let Ok(open) = fs::read_dir(path.join("fd")) {
            text.push_str(&format!("  open files: {}\n", open.count()));
        }
        let limits = fs::read_to_string(path.join("limits")).unwrap_or_default();
        if let Some(limit) = limits.lines().find(|line| line.starts_with("Max open files")) {
            text.push_str(&format!("  {limit}\n"));
        }
    }
    if text.is_empty() { "none on this machine, or none that this user may see\n".to_owned() } else { text }
}

fn add_machine(bundle: &mut Bundle) {
    let mut text = format!(
        "program: leasehold {}\nbuilt for: {} {}\n",
        crate::commands::version(),
        std::env::consts::ARCH,
        std::env::consts::OS
    );
    let cpus = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    text.push_str(&format!("processors: {cpus}\n"));
    let files = getrlimit(Resource::Nofile).current;
    let files = files.map_or_else(|| "no limit".to_owned(), |files| files.to_string());
    text.push_str(&format!("open files of this shell at most: {files}\n"));
    for (what, path) in FILES {
        if let Ok(read) = fs::read_to_string(path) {
            text.push_str(&format!("{what}: {}\n", read.trim().replace('\n', "; ")));
        }
    }
    let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    for line in memory.lines().filter(|line| MEMORY_FIELDS.iter().any(|wanted| line.starts_with(wanted))) {
        text.push_str(&format!("{line}\n"));
    }
    bundle.add("machine.txt", text);
}
