//! The readiness of a process, as set by its startup and shutdown code.
//!
//! Invariant: draining is final. No later change of the cluster or the rules makes the process ready again.

use leasehold_decide::Readiness;
use parking_lot::RwLock;

/// Holds the process's current readiness.
#[derive(Debug)]
pub struct ReadinessGate(RwLock<Readiness>);

impl ReadinessGate {
    /// Starts as not ready, for this reason.
    #[must_use]
    pub fn closed(reason: &str) -> Self {
        Self(RwLock::new(Readiness::NotReady(reason.to_owned())))
    }

    /// The current readiness.
    pub fn get(&self) -> Readiness {
        self.0.read().clone()
    }

    /// Sets the readiness, unless the process is draining. Returns whether it changed.
    pub fn set(&self, readiness: Readiness) -> bool {
        let mut state = self.0.write();
        if state.is_draining() || *state == readiness {
            return false;
        }
        *state = readiness;
        true
    }

    /// Makes the process permanently not ready.
    pub fn drain(&self) {
        *self.0.write() = Readiness::NotReady(Readiness::DRAINING.to_owned());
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

    #[test]
    fn a_full_disk_is_named_before_any_reason_but_draining() {
        let gate = ReadinessGate::closed("waiting for a leader");
        let with_full_disk = || gate.get().with_health(Err("the disk is full".to_owned()));
        assert_eq!(with_full_disk(), Readiness::NotReady("the disk is full".to_owned()));
        gate.drain();
        assert!(with_full_disk().is_draining());
    }
}
