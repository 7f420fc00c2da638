//! Writes log lines without waiting for their reader. A full pipe would otherwise stop the thread that logs, and its checks.
//!
//! Invariant: lines keep their order. While the reader keeps up, each is written before the call returns, so a crash loses none.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr, write};

/// Lines that wait for a slow reader. Further ones are dropped.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// A pipe that is ready takes this much without blocking.
const DIRECT_BYTES_MAX: usize = if cfg!(target_os = "linux") { 4_096 } else { 512 };

/// A file or pipe that takes one line with each write.
#[derive(Debug)]
pub(super) struct Output<F>(Arc<Shared<F>>);

#[derive(Debug)]
struct Shared<F> {
    file: F,
    /// `Some` while a thread writes these bytes, or earlier ones.
    queue: Mutex<Option<Vec<u8>>>,
    drained: Condvar,
    dropped_lines: AtomicU64,
}

impl<F: AsFd + Send + Sync + 'static> Output<F> {
    pub(super) fn new(file: F) -> Self {
        Self(Arc::new(Shared {
            file,
            queue: Mutex::default(),
            drained: Condvar::new(),
            dropped_lines: 0.into(),
        }))
    }

    /// Waits until no line is queued, for `timeout` at most.
    pub(super) fn drain(&self, timeout: Duration) {
        self.0.drained.wait_while_for(&mut self.0.queue.lock(), |queue| queue.is_some(), timeout);
    }

    pub(super) fn add(&self, line: &[u8]) {
        let (shared, mut queue) = (&self.0, self.0.queue.lock());
        match &mut *queue {
            Some(queued) if queued.len() < QUEUED_BYTES_MAX => queued.extend_from_slice(line),
            Some(_) => drop(shared.dropped_lines.fetch_add(1, Relaxed)),
            None if line.len() <= DIRECT_BYTES_MAX && shared.is_ready(Some(&Timespec::default())) => {
                shared.write_all(line);
            }
            None => {
                let shared = Arc::clone(shared);
                let writer =
                    std::thread::Builder::new().name("log".into()).spawn(move || shared.write_queue());
                *queue = writer.is_ok().then(|| line.to_vec());
            }
        }
    }
}

impl<F: AsFd> Shared<F> {
    fn write_queue(&self) {
        let mut queue = self.queue.lock();
        while let Some(lines) = queue.as_mut().map(std::mem::take).filter(|lines| !lines.is_empty()) {
            MutexGuard::unlocked(&mut queue, || {
                // The queue has room for this only now.
                if let lines @ 1.. = self.dropped_lines.swap(0, Relaxed) {
                    tracing::warn!(lines, "log lines were dropped, because standard error was not read");
                }
                self.write_all(&lines);
            });
        }
        *queue = None;
        self.drained.notify_all();
    }

    /// Also if a write would fail at once.
    fn is_ready(&self, timeout: Option<&Timespec>) -> bool {
        poll(&mut [PollFd::new(&self.file, PollFlags::OUT)], timeout) != Ok(0)
    }

    /// A failure cannot be logged, so it only loses the lines.
    fn write_all(&self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            match retry_on_intr(|| write(&self.file, bytes)) {
                Ok(written @ 1..) => bytes = &bytes[written..],
                Err(Errno::AGAIN) if self.is_ready(None) => {}
                Ok(0) | Err(_) => return,
            }
        }
    }
}

impl<F: AsFd + Send + Sync + 'static> io::Write for &Output<F> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.add(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    /// The numbers of the lines that a reader gets, if it starts only after `count` have been logged.
    fn read_late(count: usize) -> Vec<usize> {
        let (mut reader, writer) = io::pipe().unwrap();
        let output = Output::new(writer);
        (0..count).for_each(|nth| output.add(format!("{nth:099}\n").as_bytes()));
        drop(output);
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        text.lines().map(|line| line.parse().unwrap()).collect()
    }

    #[test]
    fn lines_wait_in_order_for_a_reader_that_stalls() {
        assert!(read_late(10_000).into_iter().eq(0..10_000));
    }

    #[test]
    fn a_reader_that_stalls_for_long_loses_whole_lines() {
        let lines = read_late(100_000);
        assert!(
            lines.is_sorted() && (QUEUED_BYTES_MAX / 100..100_000).contains(&lines.len()),
            "{}",
            lines.len()
        );
    }
}
