//! The readiness of a process, as set by its startup and shutdown code.
//!
//! Invariant: draining is final. No later change of the cluster or the rules makes the process ready again.

use leasehold_decide::Readiness;
use parking_lot::RwLock;

/// Holds the process's current readiness.
#[derive(Debug)]
pub struct ReadinessGate(RwLock<State>);

#[derive(Debug)]
struct State {
    readiness: Readiness,
    draining: bool,
}

impl ReadinessGate {
    /// Starts as not ready, for this reason.
    #[must_use]
    pub fn closed(reason: &str) -> Self {
        Self(RwLock::new(State { readiness: Readiness::NotReady(reason.to_owned()), draining: false }))
    }

    /// The current readiness.
    pub fn get(&self) -> Readiness {
        self.0.read().readiness.clone()
    }

    /// Sets the readiness, unless the process is draining. Returns whether it changed.
    pub fn set(&self, readiness: Readiness) -> bool {
        let mut state = self.0.write();
        if state.draining || state.readiness == readiness {
            return false;
        }
        state.readiness = readiness;
        true
    }

    /// Makes the process permanently not ready.
    pub fn drain(&self) {
        *self.0.write() = State { readiness: Readiness::NotReady("draining".to_owned()), draining: true };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draining_is_final() {
        let gate = ReadinessGate::closed("starting");
        assert!(gate.set(Readiness::Ready));
        assert!(!gate.set(Readiness::Ready));
        gate.drain();
        assert!(!gate.set(Readiness::Ready));
        assert_eq!(gate.get(), Readiness::NotReady("draining".to_owned()));
    }
}
