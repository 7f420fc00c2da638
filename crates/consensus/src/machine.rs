//! The interface of a replicated state machine.
//!
//! Invariant: the state depends only on the sequence of applied entries. Replicas that applied the same entries have
//! the same state and hash, and produced the same results.

use std::any::Any;
use std::io::{self, Read, Write};

use leasehold_model::Nanos;

/// An entry or snapshot can't be decoded. The process exits, because the replica cannot make progress.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{0}")]
pub struct MachineError(pub String);

/// The result of applying an entry, which the proposer downcasts. It never leaves the process.
pub type Answer = Box<dyn Any + Send + Sync>;

/// Local information about an entry. It differs between replicas, so neither state nor results may depend on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Arrival {
    /// How long ago this replica received it; zero where that isn't known.
    pub age: Nanos,
}

/// A point-in-time view of the state, which another thread reads while entries are being applied.
pub trait View: Send {
    /// Writes what [`Machine::snapshot`] would have returned.
    ///
    /// # Errors
    /// Those of `out`.
    fn write(&self, out: &mut dyn Write) -> io::Result<()>;

    /// Like [`Self::write`], when nobody waits for the result. It may take longer, to leave the CPU to
    /// requests.
    ///
    /// # Errors
    /// Those of `out`.
    fn write_in_background(&self, out: &mut dyn Write) -> io::Result<()> {
        self.write(out)
    }

    /// What [`Machine::state_hash`] would have returned.
    fn state_hash(&self) -> u64;
}

/// A decoded snapshot, of a type that only its machine knows.
pub type Decoded = Box<dyn Any + Send>;

/// Decodes a snapshot of the given length from a stream, without access to the machine.
pub type Decoder = Box<dyn FnOnce(&mut dyn Read, u64) -> Result<Decoded, MachineError> + Send>;

/// The replicated state of one group.
///
/// Every method runs under the lock that readers of the state wait for. A machine with a large state should therefore
/// implement [`Self::view`], [`Self::decoder`] and [`Self::install`], which move the long work out of it.
pub trait Machine: Any + Send + 'static {
    /// Applies a committed entry. An invalid command is reported in the answer, not as an error.
    ///
    /// # Errors
    /// If the entry can't be decoded. The state is unchanged, and no further entry is applied.
    fn apply(&mut self, entry: &[u8], arrival: Arrival) -> Result<Answer, MachineError>;

    /// All of the state as bytes.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the state with the output of [`Self::snapshot`].
    ///
    /// # Errors
    /// When the bytes aren't such a state. The machine isn't used afterwards.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), MachineError>;

    /// A hash of the state, to compare replicas by. May take as long as a snapshot.
    fn state_hash(&self) -> u64;

    /// A cheap view of the state, used in place of [`Self::snapshot`] and [`Self::state_hash`] if there is one.
    fn view(&self) -> Option<Box<dyn View>> {
        None
    }

    /// Returns a decoder whose output is passed to [`Self::install`]. The default only reads the bytes.
    fn decoder(&self) -> Decoder {
        Box::new(|from, _| {
            let mut bytes = Vec::new();
            from.read_to_end(&mut bytes).map_err(|error| MachineError(error.to_string()))?;
            Ok(Box::new(bytes))
        })
    }

    /// Replaces the state with the output of [`Self::decoder`]. What it leaves in `decoded`, such as its old state, is
    /// dropped outside the lock.
    ///
    /// # Errors
    /// As [`Self::restore`].
    fn install(&mut self, decoded: &mut Decoded) -> Result<(), MachineError> {
        self.restore(decoded.downcast_ref::<Vec<u8>>().expect("the default decoder makes bytes"))
    }
}
