//! The production shard as a Raft state machine.
//!
//! Invariant: production code initialises a leader's shard clock. It never runs ahead of simulated time, which is every
//! host's wall clock.

use leasehold_consensus::machine::{Answer, Arrival, Machine, MachineError};
use leasehold_limit::TokenRequest;
use leasehold_model::{BootTime, Key, WallTime};
use leasehold_shard::{
    Acquire, Anchor, Bounds, ClockOrigin, Demand, LimitSpec, Reply, Shard, SlewingClock, checksum,
};
use leasehold_wire::{entry, snapshot};

/// One replica of a shard.
pub struct ShardMachine {
    shard: Shard,
    anchor: Option<Anchor>,
    /// Snapshots that replaced the state while the group ran.
    pub restored: u64,
}

/// The simulated time, which is every machine's boot time.
pub fn now() -> BootTime {
    let elapsed = turmoil::sim_elapsed().unwrap_or_default();
    BootTime(u64::try_from(elapsed.as_nanos()).expect("simulations are short"))
}

/// The wall time, which is the same on every host.
pub fn wall() -> WallTime {
    WallTime(now().0)
}

impl Default for ShardMachine {
    fn default() -> Self {
        Self { shard: Shard::standalone(Bounds::default()), anchor: None, restored: 0 }
    }
}

impl ShardMachine {
    /// The shard clock for a new leader.
    pub fn start_clock(&self) -> SlewingClock {
        let clock_origin = ClockOrigin { anchor: self.anchor, empty: !self.shard.has_time_dependent_state() };
        clock_origin.start_clock(now(), wall())
    }

    /// The replicated state.
    pub fn shard(&self) -> &Shard {
        &self.shard
    }

    /// Tokens that a counter has left.
    pub fn left(&self, key: Key, spec: LimitSpec) -> u64 {
        let demand = Demand { key, limit: 0, ask: TokenRequest::PEEK, shadow: false };
        let peek = Acquire { demands: vec![demand], ..Acquire::default() };
        match self.shard.preview(&[spec], &peek, self.shard.last()) {
            Reply::Acquired(acquired) => acquired.decisions[0].remaining,
            other => panic!("a peek was answered by {other:?}"),
        }
    }

    fn note(&mut self, received: BootTime) {
        Anchor::note(&mut self.anchor, self.shard.last(), received);
    }
}

impl Machine for ShardMachine {
    fn apply(&mut self, bytes: &[u8], arrival: Arrival) -> Result<Answer, MachineError> {
        let entry = entry::decode_log_entry(bytes).map_err(|error| MachineError(error.to_string()))?;
        let replies = self.shard.apply_entry(&entry);
        self.note(BootTime(now().0.saturating_sub(arrival.age.0)));
        Ok(Box::new(replies))
    }

    fn snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        snapshot::write_shard(&self.shard.view(), &mut bytes).expect("writing to a Vec cannot fail");
        bytes
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), MachineError> {
        let shard = snapshot::read_shard(&mut &*bytes, bytes.len() as u64, Bounds::default());
        self.shard = shard.map_err(|error| MachineError(error.to_string()))?;
        self.anchor = None;
        self.restored += 1;
        self.note(now());
        Ok(())
    }

    fn state_hash(&self) -> u64 {
        checksum(&self.snapshot())
    }
}
