//! How tests share the machine: how many clusters run at once, and what only a nightly run does.

use std::cell::RefCell;
use std::num::NonZero;
use std::sync::{Arc, Weak};

use parking_lot::{Condvar, Mutex};

/// Three unoptimised nodes under load keep two cores busy. With less, leaders miss their heartbeats.
const CORES_PER_CLUSTER: usize = 2;

static PERMITS_TAKEN: Mutex<usize> = Mutex::new(0);
static PERMIT_RELEASED: Condvar = Condvar::new();

thread_local! {
    static HELD: RefCell<Weak<Permit>> = const { RefCell::new(Weak::new()) };
}

/// The right to run a cluster or a flood. Released when dropped.
#[derive(Debug)]
pub struct Permit(());

impl Permit {
    /// Blocks until enough cores are free. A test that already holds a permit gets the same one again.
    #[must_use]
    pub fn acquire() -> Arc<Self> {
        if let Some(held) = HELD.with_borrow(Weak::upgrade) {
            return held;
        }
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        let mut taken = PERMITS_TAKEN.lock();
        PERMIT_RELEASED.wait_while(&mut taken, |taken| *taken >= (cores / CORES_PER_CLUSTER).max(1));
        *taken += 1;
        let permit = Arc::new(Self(()));
        HELD.set(Arc::downgrade(&permit));
        permit
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *PERMITS_TAKEN.lock() -= 1;
        PERMIT_RELEASED.notify_one();
    }
}

/// Whether this is `just nightly`: an optimised build alone on its machine, with long sweeps.
#[must_use]
pub fn is_nightly() -> bool {
    std::env::var_os("LEASEHOLD_NIGHTLY").is_some()
}

/// Reports a figure that depends on machine speed. Only a nightly run enforces its goal; never use it for safety.
///
/// # Panics
/// In a nightly run, when the goal is not met.
#[track_caller]
pub fn speed_goal(met: bool, figure: &str) {
    eprintln!("speed goal {}: {figure}", if met { "met" } else { "missed" });
    assert!(met || !is_nightly(), "speed goal missed: {figure}");
}
