//! Simulated lease holders (*edges*) with the production wallet. They lease from the replicated shards while
//! leaders change.
//!
//! Invariant: an edge acts only on the responses that reach it. The invariant checks also see the lost ones.

use std::collections::BTreeMap;

use leasehold_consensus::types::GroupId;
use leasehold_lease::{
    Answer, CheckOutcome, EdgeId, Event, LeaseId, LeaseReply, Outgoing, Settings, Ticket, Wallet,
    owner_lifetime,
};
use leasehold_model::{BootTime, Key, Nanos, RequestId, Stamp};
use leasehold_shard::{Batch, Command, LeaseCommand};
use rand::Rng;
use rand::rngs::SmallRng;

use crate::bucket::{Admitted, Bucket};
use crate::node::{GROUPS, Request, Requester, Response, Shared, spec};
use crate::observed::Observed;
use crate::world::MS;

const EDGES: u128 = 2;
/// Slightly above the edges' demand between surges, so that they hold leases.
const LEASED_BUCKET: Bucket = Bucket { burst: 20, rate: 40 };
/// The mean number of steps between an edge's requests for one counter.
const REQUEST_EVERY: u32 = 80;
/// One request in this many is replaced by a full burst.
const SURGE_EVERY: u32 = 40;
/// One of this many answers is lost on its way to the edge.
const LOST_EVERY: u32 = 10;
/// The maximum lease lifetime.
pub const LIFETIME_MAX_NS: u64 = 1_500 * MS;
/// How long a request waits for the owner's response.
const CHECK_TIMEOUT_NS: u64 = 1_000 * MS;

/// All simulated edges.
#[derive(Debug)]
pub struct Edges {
    /// Indexed by session minus one.
    wallets: Vec<Wallet<GroupId>>,
    /// The waiting requests by edge and ticket, each with its counter's group and its start time.
    waiting: BTreeMap<(usize, Ticket), (GroupId, u64)>,
    /// Responses in flight, with their arrival times.
    arriving: Vec<(u64, RequestId, LeaseReply)>,
    /// The first response that granted tokens, by request id.
    granted: BTreeMap<RequestId, LeaseReply>,
    /// When each lease expires on its shard's clock.
    ends: BTreeMap<(GroupId, LeaseId), Stamp>,
    admitted: BTreeMap<(GroupId, usize), Vec<Admitted>>,
}

/// The leased counter of a group.
fn key(group: GroupId) -> Key {
    Key { high: u64::from(group.0) << 32, low: 0 }
}

/// Every edge with every group.
fn pairs() -> impl Iterator<Item = (usize, GroupId)> {
    (0..EDGES as usize).flat_map(|edge| GROUPS.map(|group| (edge, group)))
}

impl Edges {
    /// Leases last about as long as a failover, so some outlast their leader, some end under the next.
    pub fn new(rng: &mut SmallRng) -> Self {
        let settings =
            Settings { lifetime: Nanos(rng.random_range(300 * MS..LIFETIME_MAX_NS)), ..Settings::default() };
        Self {
            wallets: (1..=EDGES).map(|session| Wallet::new(EdgeId(session), session, settings)).collect(),
            waiting: BTreeMap::new(),
            arriving: Vec::new(),
            granted: BTreeMap::new(),
            ends: BTreeMap::new(),
            admitted: BTreeMap::new(),
        }
    }

    /// Starts the requests of one step.
    pub fn begin(&mut self, at: u64, shared: &mut Shared, rng: &mut SmallRng) {
        for (edge, group) in pairs() {
            if rng.random_ratio(1, REQUEST_EVERY) {
                let requests = if rng.random_ratio(1, SURGE_EVERY) { LEASED_BUCKET.burst } else { 1 };
                (0..requests).for_each(|_| self.request(edge, group, at, shared));
            }
        }
    }

    fn request(&mut self, edge: usize, group: GroupId, at: u64, shared: &mut Shared) {
        match self.wallets[edge].handle_check(
            key(group),
            &group,
            1,
            BootTime(at + CHECK_TIMEOUT_NS),
            BootTime(at),
        ) {
            CheckOutcome::Answered(Answer::Taken { .. }) => {
                shared.observed.reached.spent_without_leader +=
                    u64::from(!shared.serving.contains_key(&group));
                self.admitted.entry((group, edge)).or_default().push(Admitted { returned: at, invoked: at });
            }
            CheckOutcome::Waiting(ticket) => drop(self.waiting.insert((edge, ticket), (group, at))),
            CheckOutcome::Answered(_) | CheckOutcome::NoRoom => {}
        }
    }

    /// Handles a response. Every leader must repeat the first grant for a request id (`lease_once`).
    pub fn handle_response(
        &mut self,
        (group, id): (GroupId, RequestId),
        response: Response,
        at: u64,
        observed: &mut Observed,
        rng: &mut SmallRng,
    ) {
        // Otherwise the wallet retries after its timeout.
        let Response::Leased(leased) = response else { return };
        observed.fold(&[id.seq, leased.granted, leased.sync, leased.at.0]);
        match self.granted.get(&id) {
            Some(first) if *first == leased => observed.reached.granted_again += 1,
            Some(first) => {
                observed.violation("lease_once", at, format!("{id:?}: {first:?}, then {leased:?}"))
            }
            None if leased.granted + leased.sync > 0 => drop(self.granted.insert(id, leased)),
            None => {}
        }
        if let Some(lease) = leased.lease {
            self.ends.insert((group, lease), leased.at.after(owner_lifetime(leased.lifetime)));
        }
        if !rng.random_ratio(1, LOST_EVERY) {
            self.arriving.push((at + rng.random_range(0..40) * MS, id, leased));
        }
    }

    /// Delivers the responses that have arrived, and runs the wallets' due work.
    pub fn step(&mut self, at: u64, shared: &mut Shared, rng: &mut SmallRng) {
        let now = BootTime(at);
        for (_, id, leased) in self.arriving.extract_if(.., |(arrives, ..)| *arrives <= at) {
            self.wallets[id.session as usize - 1].handle_leased(id, &leased, now);
        }
        for (edge, wallet) in self.wallets.iter_mut().enumerate() {
            wallet.handle_timeout(now);
            while let Some(outgoing) = wallet.poll_request(now) {
                shared.send(lease_request(outgoing), rng);
            }
            while let Some(event) = wallet.poll_event() {
                if let Event::Answered { ticket, answer } = event
                    && let Some((group, invoked)) = self.waiting.remove(&(edge, ticket))
                    && matches!(answer, Answer::Taken { .. })
                {
                    self.admitted.entry((group, edge)).or_default().push(Admitted { returned: at, invoked });
                }
            }
        }
        self.stops_first(at, shared);
    }

    /// A lease must not expire on the shard's clock before it expires in the wallet, across leader changes too
    /// (`stops_first`).
    fn stops_first(&mut self, at: u64, shared: &mut Shared) {
        for (&group, latest) in &shared.latest_stamps {
            let held = self.wallets.iter().flat_map(|wallet| wallet.balances(key(group)));
            for holding in held.filter(|holding| holding.deadline > BootTime(at)) {
                if self.ends.get(&(group, holding.id)).is_some_and(|end| end <= latest) {
                    self.ends.remove(&(group, holding.id));
                    shared.observed.violation("stops_first", at, format!("group {group} ended {holding:?}"));
                }
            }
        }
    }

    /// Finds an edge with no admission on some counter after `from` (`heals`).
    pub fn unserved(&self, from: u64) -> Option<String> {
        let last = |edge, group| self.admitted.get(&(group, edge))?.last().filter(|unit| unit.invoked > from);
        let (edge, group) = pairs().find(|&(edge, group)| last(edge, group).is_none())?;
        Some(format!("edge {edge} has no admissions in group {group}"))
    }

    /// Checks the combined admissions of all edges at the end of a run (`bounded_overshoot`).
    pub fn final_check(self, at: u64, observed: &mut Observed) {
        for group in GROUPS {
            let all_edges = self.admitted.range((group, 0)..=(group, usize::MAX));
            let admitted = all_edges.flat_map(|(_, admitted)| admitted).copied().collect();
            if let Some(what) = LEASED_BUCKET.overshoot(admitted) {
                observed.violation("bounded_overshoot", at, format!("leases of group {group}: {what}"));
            }
        }
    }
}

fn lease_request(Outgoing { id, ask, limit: group, .. }: Outgoing<GroupId>) -> Request {
    let commands = vec![Command::Lease(LeaseCommand { id: Some(id), limit: 0, ask })];
    let batch = Batch { limits: vec![spec(LEASED_BUCKET.limit())], commands, ..Batch::default() };
    Request { by: Requester::Edge(group, id), group, batch }
}
