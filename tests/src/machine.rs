//! How tests share the machine: how many clusters run at once, and what only a nightly run does.

use std::cell::RefCell;
use std::num::NonZero;
use std::sync::{Arc, Weak};

use parking_lot::{Condvar, Mutex};

/// A cluster that mostly waits for elections and timers uses about a third of a core. One under constant load uses more than one.
const SLOTS_PER_TWO_CORES: usize = 4;
const BUSY_SLOTS: usize = 3;

static SLOTS_TAKEN: Mutex<usize> = Mutex::new(0);
static PERMIT_RELEASED: Condvar = Condvar::new();

thread_local! {
    static HELD: RefCell<Weak<Permit>> = const { RefCell::new(Weak::new()) };
}

/// The right to run a cluster or a flood. Released when dropped.
#[derive(Debug)]
pub struct Permit {
    slots: usize,
}

impl Permit {
    /// Blocks until there is CPU for a cluster that mostly waits. A test that already holds a permit gets the same one again.
    #[must_use]
    pub fn acquire() -> Arc<Self> {
        HELD.with_borrow(Weak::upgrade).unwrap_or_else(|| Self::take(1))
    }

    /// For a test that keeps a core busy; take it before starting a cluster. On two cores these run one at a time.
    #[must_use]
    pub fn busy() -> Arc<Self> {
        Self::take(BUSY_SLOTS)
    }

    fn take(slots: usize) -> Arc<Self> {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        let slots_max = (cores * SLOTS_PER_TWO_CORES / 2).max(slots);
        let mut taken = SLOTS_TAKEN.lock();
        PERMIT_RELEASED.wait_while(&mut taken, |taken| *taken + slots > slots_max);
        *taken += slots;
        let permit = Arc::new(Self { slots });
        HELD.set(Arc::downgrade(&permit));
        permit
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *SLOTS_TAKEN.lock() -= self.slots;
        PERMIT_RELEASED.notify_all();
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
