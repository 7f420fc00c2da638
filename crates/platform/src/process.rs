//! Resource usage of processes. Other systems than Linux report [`io::ErrorKind::Unsupported`].

use std::io;
use std::time::Duration;

/// What one process uses.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Usage {
    /// Resident memory.
    pub resident_bytes: u64,
    /// User and system time of all threads.
    pub cpu: Duration,
    /// When it started, since the Unix epoch.
    pub started: Duration,
    /// Open file descriptors; `None` for another user's process.
    pub open_fds: Option<u64>,
}

/// The usage of a process; `None` means this one.
///
/// # Errors
/// There is no such process, or the system does not report on it.
#[cfg(target_os = "linux")]
pub fn usage(pid: Option<u32>) -> io::Result<Usage> {
    use procfs::process::Process;

    let read = || -> procfs::ProcResult<Usage> {
        let process = pid.map_or_else(Process::myself, |pid| Process::new(pid.cast_signed()))?;
        let stat = process.stat()?;
        let time =
            |ticks: u64| Duration::from_millis(ticks.saturating_mul(1_000) / procfs::ticks_per_second());
        Ok(Usage {
            resident_bytes: stat.rss.saturating_mul(procfs::page_size()),
            cpu: time(stat.utime.saturating_add(stat.stime)),
            started: Duration::from_secs(procfs::boot_time_secs()?) + time(stat.starttime),
            open_fds: process.fd_count().ok().map(|count| count as u64),
        })
    };
    read().map_err(io::Error::other)
}

/// The usage of a process; `None` means this one.
///
/// # Errors
/// Always, on this system.
#[cfg(not(target_os = "linux"))]
pub fn usage(_pid: Option<u32>) -> io::Result<Usage> {
    Err(crate::linux_only("the resource usage of a process"))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn this_process_has_a_usage_and_an_absent_one_has_none() {
        let own = usage(None).unwrap();
        assert!(own.resident_bytes > 100_000 && own.open_fds >= Some(3), "{own:?}");
        let age = Duration::from_nanos(crate::wall_time().0).abs_diff(own.started);
        assert!(age < Duration::from_secs(3_600), "{own:?}");
        assert!(usage(Some(u32::MAX)).is_err());
    }
}
