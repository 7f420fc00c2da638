//! Adapts shards and the control state to the state machine interface of the consensus crate.
//!
//! Invariant: the state depends only on the log entries. Their local arrival time is tracked separately and is in no
//! snapshot; a new leader uses it to resume the shard clock. An unreadable entry or snapshot ends the process, which needs
//! a newer version.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::machine::{Answer, Arrival, Decoded, Decoder, Machine, MachineError, View};
use leasehold_consensus::runner::MachineFactory;
use leasehold_consensus::types::GroupId;
use leasehold_control::{Control, FeatureLevels};
use leasehold_model::{BootTime, Nanos, Stamp};
use leasehold_shard::{Anchor, Bounds, ClockOrigin, Shard, checksum};
use leasehold_wire::control::LogEntry;
use leasehold_wire::{control, entry, replication, snapshot};
use tokio::sync::watch;

use crate::clock::Clock;

/// Keeps a snapshot to about a quarter of a core. At full speed it would use up a container's CPU quota, and the kernel would
/// then stop the whole process, checks included, for the rest of its 100 ms period.
const SNAPSHOT_PAUSE: Duration = Duration::from_micros(500);

/// One shard's replica.
#[derive(Debug)]
pub(crate) struct ShardMachine {
    pub(crate) shard: Shard,
    bounds: Bounds,
    arrivals: ArrivalTracker,
}

/// The control group's replica.
#[derive(Debug)]
pub(crate) struct ControlMachine {
    pub(crate) control: Control,
    /// The levels that this binary supports. An entry above them is a fatal error.
    levels: FeatureLevels,
    updates: watch::Sender<Arc<Control>>,
    arrivals: ArrivalTracker,
}

/// Records when the newest timestamp reached this replica.
#[derive(Debug)]
struct ArrivalTracker {
    clock: Arc<dyn Clock>,
    /// The newest timestamp, with the boot time of its arrival.
    anchor: Option<Anchor>,
    has_entry_since_start: bool,
}

impl ArrivalTracker {
    fn new(clock: &Arc<dyn Clock>) -> Self {
        Self { clock: Arc::clone(clock), anchor: None, has_entry_since_start: false }
    }

    /// Records the timestamp of an entry that arrived `age` ago.
    fn note(&mut self, stamp: Stamp, age: Nanos) {
        let received = BootTime(self.clock.boot().0.saturating_sub(age.0));
        self.has_entry_since_start |= age > Nanos::ZERO;
        Anchor::note(&mut self.anchor, stamp, received);
    }

    /// Starts over from a snapshot's timestamp.
    fn restore(&mut self, stamp: Stamp) {
        self.anchor = None;
        self.note(stamp, Nanos::ZERO);
    }
}

impl ShardMachine {
    pub(crate) fn new(bounds: Bounds, clock: &Arc<dyn Clock>) -> Self {
        Self { shard: Shard::new(bounds), bounds, arrivals: ArrivalTracker::new(clock) }
    }

    /// The locally configured bounds.
    pub(crate) const fn bounds(&self) -> Bounds {
        self.bounds
    }

    /// Whether an entry has arrived since this process started. Entries read back from disk have no known age.
    pub(crate) const fn has_entry_since_start(&self) -> bool {
        self.arrivals.has_entry_since_start
    }

    /// The starting point for a new leader's shard clock.
    pub(crate) fn clock_origin(&self) -> ClockOrigin {
        ClockOrigin { anchor: self.arrivals.anchor, empty: !self.shard.has_time_dependent_state() }
    }
}

/// Applying an entry returns a `Vec` of [`Reply`](leasehold_shard::Reply)s.
impl Machine for ShardMachine {
    fn apply(&mut self, entry: &[u8], arrival: Arrival) -> Result<Answer, MachineError> {
        let exchange = replication::decode_exchange(entry).map_err(entry_error)?;
        let replies =
            self.shard.apply_entry_with(&entry::decode_log_entry(entry).map_err(entry_error)?, &exchange);
        self.arrivals.note(self.shard.last(), arrival.age);
        Ok(Box::new(replies))
    }

    fn snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        snapshot::write_shard(&self.shard.view(), &mut bytes).expect("a vector has room for everything");
        bytes
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), MachineError> {
        self.install(&mut self.decoder()(&mut &*bytes, bytes.len() as u64)?)
    }

    fn state_hash(&self) -> u64 {
        fold_to_u64(self.shard.state_hash())
    }

    fn view(&self) -> Option<Box<dyn View>> {
        Some(Box::new(ShardView(self.shard.view())))
    }

    fn decoder(&self) -> Decoder {
        let bounds = self.bounds;
        Box::new(move |from, len| {
            Ok(Box::new(snapshot::read_shard(from, len, bounds).map_err(snapshot_error)?))
        })
    }

    fn install(&mut self, decoded: &mut Decoded) -> Result<(), MachineError> {
        std::mem::swap(&mut self.shard, decoded.downcast_mut().expect("the decoder makes a shard"));
        self.arrivals.restore(self.shard.last());
        Ok(())
    }
}

/// A point-in-time copy of a shard, which another thread writes out while entries are being applied.
struct ShardView(leasehold_shard::View);

impl View for ShardView {
    fn write(&self, out: &mut dyn io::Write) -> io::Result<()> {
        // Yield, because a thread that was woken for a check would otherwise wait for this one's whole time
        // slice.
        snapshot::write_shard_paced(&self.0, out, std::thread::yield_now)
    }

    fn write_in_background(&self, out: &mut dyn io::Write) -> io::Result<()> {
        snapshot::write_shard_paced(&self.0, out, || std::thread::sleep(SNAPSHOT_PAUSE))
    }

    fn state_hash(&self) -> u64 {
        fold_to_u64(self.0.state_hash())
    }
}

impl ControlMachine {
    pub(crate) fn new(
        levels: FeatureLevels,
        clock: &Arc<dyn Clock>,
        updates: watch::Sender<Arc<Control>>,
    ) -> Self {
        Self { control: Control::new(), levels, updates, arrivals: ArrivalTracker::new(clock) }
    }

    /// See [`ShardMachine::clock_origin`].
    pub(crate) const fn clock_origin(&self) -> ClockOrigin {
        ClockOrigin { anchor: self.arrivals.anchor, empty: false }
    }

    /// See [`ShardMachine::has_entry_since_start`].
    pub(crate) const fn has_entry_since_start(&self) -> bool {
        self.arrivals.has_entry_since_start
    }

    fn publish(&self) {
        self.updates.send_replace(Arc::new(self.control.clone()));
    }
}

/// Applying a command returns a [`Reply`](leasehold_control::Reply). Applying a change of refill leases
/// returns whether its version was current.
impl Machine for ControlMachine {
    fn apply(&mut self, entry: &[u8], arrival: Arrival) -> Result<Answer, MachineError> {
        let (at, entry) = control::decode_log_entry(entry).map_err(entry_error)?;
        let level = match &entry {
            LogEntry::Command(command) => command.level(),
            LogEntry::Refill(_) => FeatureLevels::REFILL_LEASES,
        };
        if level > self.levels.max {
            return Err(entry_error(format_args!("it has feature level {level}")));
        }
        let answer: Answer = match entry {
            LogEntry::Command(command) => Box::new(self.control.apply(command, at)),
            LogEntry::Refill(change) => Box::new(self.control.change_refill(change, at)),
        };
        self.arrivals.note(self.control.last(), arrival.age);
        self.publish();
        Ok(answer)
    }

    fn snapshot(&self) -> Vec<u8> {
        encode_control(&self.control)
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), MachineError> {
        let (values, refills) = control::decode_state(bytes).map_err(snapshot_error)?;
        self.control = Control::restore(values).map_err(snapshot_error)?.with_refills(refills);
        self.arrivals.restore(self.control.last());
        self.publish();
        Ok(())
    }

    fn state_hash(&self) -> u64 {
        checksum(&self.snapshot())
    }

    fn view(&self) -> Option<Box<dyn View>> {
        Some(Box::new(ControlView(self.control.clone())))
    }
}

/// A copy that shares the rules' texts, which can take many milliseconds to encode.
struct ControlView(Control);

impl View for ControlView {
    fn write(&self, out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&encode_control(&self.0))
    }

    fn state_hash(&self) -> u64 {
        checksum(&encode_control(&self.0))
    }
}

fn encode_control(state: &Control) -> Vec<u8> {
    control::encode_state(&state.snapshot(), state.refills())
}

/// Returns the factory for a node's state machines. Shards are limited by `bounds`. The control machine accepts entries up
/// to `levels`, and publishes each new state on `updates`.
#[must_use]
pub fn machines(
    bounds: Bounds,
    levels: FeatureLevels,
    clock: Arc<dyn Clock>,
    updates: watch::Sender<Arc<Control>>,
) -> MachineFactory {
    Arc::new(move |group: GroupId| match group.shard() {
        Some(_) => Box::new(ShardMachine::new(bounds, &clock)),
        None => Box::new(ControlMachine::new(levels, &clock, updates.clone())),
    })
}

#[expect(clippy::cast_possible_truncation, reason = "folds 128 bits into their two halves")]
const fn fold_to_u64(hash: u128) -> u64 {
    (hash >> 64) as u64 ^ hash as u64
}

/// Skipping an unreadable entry would make replicas diverge.
fn entry_error(error: impl fmt::Display) -> MachineError {
    MachineError(format!(
        "its log holds an entry that this version can't read ({error}): run the version that the other nodes run"
    ))
}

fn snapshot_error(error: impl fmt::Display) -> MachineError {
    MachineError(format!("the snapshot can't be restored: {error}"))
}

#[cfg(test)]
mod tests;
