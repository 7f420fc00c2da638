//! Simulates a fallback reserve over a day of virtual time. The production shard assigns fallback slots to
//! sidecars that are cut off, killed and restarted, and each spends its share whenever it can.
//!
//! Invariant: all that is admitted under one slot fits one share, whoever held the slot. Slots last for
//! hours, so the other simulations never see one expire.

use std::collections::BTreeMap;

use leasehold_lease::{Allowances, EdgeId, FallbackSlotRequest, LeaseRequest, MilliRate};
use leasehold_limit::{Algorithm, Limit, Share, Window};
use leasehold_model::{BootTime, Key, Nanos, RulesVersion, Stamp, TenantId};
use leasehold_shard::{Batch, Bounds, Command, Entry, LeaseCommand, LimitSpec, Reply, Shard};

use crate::clocks::SECOND;
use crate::rng::Rng;
use crate::shares::{Admitted, overshoot};

const HOUR_NS: u64 = 3_600 * SECOND;
const KEY: Key = Key { high: 1, low: 0 };
/// More sidecars than slots with a share, so that a free slot is taken at once.
const SIDECARS: usize = 6;
/// The rule's `edges`: only slots below this have a share.
const EDGES: u16 = 4;
/// A fifth of a limit of 400 is reserved, which makes shares of 20.
const LIMIT: u64 = 400;
const RESERVED_PPM: u32 = 200_000;
const SHARE: u64 = 20;

/// The results of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measured {
    /// Tokens that sidecars admitted from their shares.
    pub admitted: u64,
    /// Tokens admitted beyond a share.
    pub overshoot: u64,
    /// How often a slot was used by another sidecar than before.
    pub handovers: u64,
}

struct Sidecar {
    id: EdgeId,
    /// Its fallback slot, and its share of each key.
    allowances: Allowances,
    started_ns: u64,
    /// How much slower than true time the sidecar's clock runs. A slow clock keeps a slot for longer.
    slow_ppm: u64,
    cut_off_until_ns: u64,
    /// Slot grants in flight to this sidecar: arrival time, request time and slot index.
    replies: Vec<(u64, BootTime, u16)>,
}

struct World {
    rng: Rng,
    now_ns: u64,
    limit: Limit,
    shard: Shard,
    /// By slot: its last user, and all admissions.
    used: BTreeMap<u16, (EdgeId, Vec<Admitted>)>,
    measured: Measured,
}

/// Simulates one day from a seed.
///
/// # Panics
/// If the shard refuses a request for a slot.
#[must_use]
pub fn run(seed: u64) -> Measured {
    let mut rng = Rng::new(seed);
    let (period, is_bucket) = (Nanos::from_secs(*rng.pick(&[60, 600, 3_600])), rng.chance_per_mille(500));
    let limit_of = |n| {
        let algorithm = if is_bucket {
            Algorithm::TokenBucket { burst: n }
        } else {
            Algorithm::FixedWindow(Window::Epoch)
        };
        Limit::new(algorithm, n, period).expect("a valid limit")
    };
    let (shard, used, measured) = (Shard::new(Bounds::default()), BTreeMap::new(), Measured::default());
    let mut world = World { rng, now_ns: HOUR_NS, limit: limit_of(LIMIT), shard, used, measured };
    let mut sidecars: Vec<Sidecar> = (0..SIDECARS).map(|_| world.start()).collect();
    while world.now_ns < 25 * HOUR_NS {
        world.now_ns += world.rng.between(1, 20 * SECOND);
        let index = world.rng.index(SIDECARS);
        world.step(&mut sidecars[index]);
    }
    let beyond = |(&slot, (_, admitted)): (&u16, &mut (EdgeId, Vec<Admitted>))| match slot < EDGES {
        true => overshoot(&limit_of(SHARE), admitted),
        false => admitted.iter().map(|one| one.units).sum(),
    };
    Measured { overshoot: world.used.iter_mut().map(beyond).sum(), ..world.measured }
}

impl World {
    fn start(&mut self) -> Sidecar {
        let keys_max = 1;
        Sidecar {
            id: EdgeId(self.rng.session_id()),
            allowances: Allowances::new(keys_max),
            started_ns: self.now_ns,
            slow_ppm: self.rng.below(1_000),
            cut_off_until_ns: 0,
            replies: Vec::new(),
        }
    }

    fn step(&mut self, sidecar: &mut Sidecar) {
        let now = sidecar.clock(self.now_ns);
        for (_, sent, slot) in sidecar.replies.extract_if(.., |reply| reply.0 <= self.now_ns) {
            sidecar.allowances.handle_slot(slot, sent, now);
        }
        self.spend(sidecar, now);
        let is_connected = self.now_ns >= sidecar.cut_off_until_ns;
        match self.rng.below(1_000) {
            // Killed.
            0..2 => *sidecar = self.start(),
            // Stopped gracefully.
            2..12 if is_connected => {
                self.request(sidecar.id, FallbackSlotRequest::Release);
                *sidecar = self.start();
            }
            12..16 => sidecar.cut_off_until_ns = self.now_ns + self.rng.below(4 * HOUR_NS),
            16..500 if is_connected => {
                let slot = self.request(sidecar.id, FallbackSlotRequest::Below(EDGES));
                // Some replies are later than a slot lasts.
                let late_ns = if self.rng.chance_per_mille(50) { self.rng.below(3 * HOUR_NS) } else { 0 };
                sidecar.replies.extend(slot.map(|slot| (self.now_ns + late_ns, now, slot)));
            }
            _ => {}
        }
    }

    /// Spends all tokens available in the sidecar's share.
    fn spend(&mut self, sidecar: &mut Sidecar, now: BootTime) {
        // One sidecar's fraction of the limit: the reserve, divided by `EDGES`.
        let share = Share::each(RESERVED_PPM, EDGES.into());
        let mut take = || sidecar.allowances.acquire(KEY, &self.limit, share, EDGES.into(), 1, now);
        let units =
            (0..LIMIT).take_while(|_| take().is_some_and(|decision| decision.allowed)).map(|_| 1).sum();
        if units > 0 {
            let slot = sidecar.allowances.slot(now).unwrap_or(u16::MAX);
            let (user, admitted) = self.used.entry(slot).or_insert((sidecar.id, Vec::new()));
            self.measured.handovers += u64::from(std::mem::replace(user, sidecar.id) != sidecar.id);
            self.measured.admitted += units;
            admitted.push(Admitted { at_ns: self.now_ns, region_clock_ns: self.now_ns, units });
        }
    }

    fn request(&mut self, edge: EdgeId, slot: FallbackSlotRequest) -> Option<u16> {
        let (rate, lifetime, limit) = (MilliRate(0), Nanos::from_secs(1), self.limit.clone());
        // With `need` and `want` at 0, it asks for no tokens.
        let ask = LeaseRequest { edge, key: KEY, need: 0, want: 0, rate, lifetime, usage: Vec::new(), slot };
        let batch = Batch {
            limits: vec![LimitSpec {
                tenant: TenantId(1),
                version: RulesVersion(1),
                since: Stamp::ZERO,
                limit,
            }],
            commands: vec![Command::Lease(LeaseCommand { id: None, limit: 0, ask })],
            ..Batch::default()
        };
        match self.shard.apply_entry(&Entry { at: Stamp(self.now_ns), batch, ..Entry::default() }).as_slice()
        {
            [Reply::Leased(leased)] => leased.slot,
            other => panic!("a request for a slot got {other:?}"),
        }
    }
}

impl Sidecar {
    const fn clock(&self, now_ns: u64) -> BootTime {
        let elapsed_ns = now_ns - self.started_ns;
        BootTime(elapsed_ns - elapsed_ns / 1_000_000 * self.slow_ppm)
    }
}
