//! Schedules the requests of the *streams*: senders that each have one request in flight at a time.
//!
//! In an open loop, a dedicated thread releases due requests several times per millisecond, because tokio's timers are too
//! coarse. A late stream takes the next due request at once, so none is skipped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

use super::clock::now;

/// The precision of the schedule. A shorter interval costs more CPU.
const RELEASE_EVERY: Duration = Duration::from_micros(100);

/// The times of a run, shared by all workers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    pub(super) begin: Instant,
    /// Requests due before this are the warm-up.
    pub(super) measure_from: Instant,
    /// Requests due from this time on are not sent.
    pub(super) end: Instant,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct DueRequest {
    pub(super) due: Instant,
    pub(super) measured: bool,
}

/// Tells one worker's streams when to send each request.
pub(super) struct Pacer {
    schedule: Schedule,
    mode: Mode,
    /// The measured requests left for all workers. `None` if the run ends by time.
    requests_left: Option<Arc<AtomicU64>>,
    stop: Arc<AtomicBool>,
}

enum Mode {
    Closed,
    Open {
        /// Requests a second of this worker.
        rate: f64,
        due: Semaphore,
        taken: AtomicU64,
    },
}

impl Pacer {
    /// A pace of `rate` requests a second, or, without one, as fast as answers come.
    pub(super) fn new(
        schedule: Schedule,
        rate: Option<f64>,
        requests_left: Option<Arc<AtomicU64>>,
    ) -> Arc<Self> {
        let mode = rate.map_or(Mode::Closed, |rate| Mode::Open {
            rate,
            due: Semaphore::new(0),
            taken: AtomicU64::new(0),
        });
        Arc::new(Self { schedule, mode, requests_left, stop: Arc::default() })
    }

    /// When the first request may be sent.
    pub(super) fn begin(&self) -> Instant {
        self.schedule.begin
    }

    /// Waits until a request is due. `None`: the run is over.
    pub(super) async fn next(&self) -> Option<DueRequest> {
        let due = match &self.mode {
            Mode::Closed => now(),
            Mode::Open { rate, due, taken } => {
                due.acquire().await.ok()?.forget();
                let index = taken.fetch_add(1, Ordering::Relaxed);
                self.schedule.begin + Duration::from_secs_f64(index as f64 / rate)
            }
        };
        let measured = due >= self.schedule.measure_from;
        let over = due >= self.schedule.end
            || self.stop.load(Ordering::Relaxed)
            || (measured && !self.take_from_requests_left());
        // An open loop that fell behind stops at the end too: what was due by then and not sent is reported.
        (!over && now() < self.schedule.end).then_some(DueRequest { due, measured })
    }

    fn take_from_requests_left(&self) -> bool {
        let Some(requests_left) = &self.requests_left else { return true };
        requests_left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
    }

    /// Releases requests as they fall due, until the end. Runs on a thread of its own; returns at once for a closed loop.
    pub(super) fn release_due_requests(&self) {
        let Mode::Open { rate, due, .. } = &self.mode else { return };
        let mut released = 0_u64;
        loop {
            let at = now().min(self.schedule.end);
            let elapsed = at.saturating_duration_since(self.schedule.begin);
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "at most 50 M/s for hours"
            )]
            let total = (elapsed.as_secs_f64() * rate) as u64;
            let newly_due = usize::try_from(total.saturating_sub(released)).unwrap_or(usize::MAX);
            due.add_permits(newly_due.min(Semaphore::MAX_PERMITS / 2));
            released = released.max(total);
            if at >= self.schedule.end || self.stop.load(Ordering::Relaxed) {
                break;
            }
            std::thread::sleep(RELEASE_EVERY);
        }
    }

    /// Ends the run for this worker's streams; returns how many requests were due and not sent.
    pub(super) fn close(&self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        match &self.mode {
            Mode::Closed => 0,
            Mode::Open { due, .. } => {
                due.close();
                u64::try_from(due.available_permits()).unwrap_or(u64::MAX)
            }
        }
    }
}
