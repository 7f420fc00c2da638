//! What a group replicates: a machine that turns entries into answers.
//!
//! Invariant: a machine's state is a function of the entries applied to it, in order, and of nothing else; two replicas that
//! applied the same entries have the same state, the same hash, and gave the same answers to those who asked.

use std::any::Any;
use std::io::{self, Read, Write};

use leasehold_model::Nanos;

/// An entry or a snapshot that a machine can't read: the process ends, since this replica can't keep up with the others.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{0}")]
pub struct MachineError(pub String);

/// What a machine answers to an entry: a value of a type that the machine and who proposes agree on. It stays in this process.
pub type Answer = Box<dyn Any + Send + Sync>;

/// How an entry came to this replica. It differs from one to the other: no state may hang on it, nor what is answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Arrival {
    /// How long ago this replica received it; zero where that isn't known.
    pub age: Nanos,
}

/// A machine's state at one moment. It is read on another thread while the machine goes on.
pub trait View: Send {
    /// Writes what [`Machine::snapshot`] would have returned.
    ///
    /// # Errors
    /// Those of `out`.
    fn write(&self, out: &mut dyn Write) -> io::Result<()>;

    /// The same when nobody waits for the result, so that it may take longer and leave the CPU to requests.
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
    /// Applies one committed entry and answers it. Total in its meaning: one that makes no sense gets an answer that says so.
    ///
    /// # Errors
    /// When the bytes can't be read. The machine is as before, and nothing is applied to it afterwards.
    fn apply(&mut self, entry: &[u8], arrival: Arrival) -> Result<Answer, MachineError>;

    /// All of the state as bytes.
    fn snapshot(&self) -> Vec<u8>;

    /// Takes over the state that [`Self::snapshot`] gave, in place of its own.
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

    /// What prepares a snapshot for [`Self::install`]. By default it only reads the bytes.
    fn decoder(&self) -> Decoder {
        Box::new(|from, _| {
            let mut bytes = Vec::new();
            from.read_to_end(&mut bytes).map_err(|error| MachineError(error.to_string()))?;
            Ok(Box::new(bytes))
        })
    }

    /// Takes over what [`Self::decoder`] made. What it leaves in `decoded`, such as its old state, is dropped outside the
    /// lock.
    ///
    /// # Errors
    /// As [`Self::restore`].
    fn install(&mut self, decoded: &mut Decoded) -> Result<(), MachineError> {
        self.restore(decoded.downcast_ref::<Vec<u8>>().expect("the default decoder makes bytes"))
    }
}
