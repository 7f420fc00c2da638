//! An exhaustive model of transfers between regional shares. It runs every order of a few steps in two
//! regions with two tokens each, and then uses up both shares.

use std::collections::VecDeque;

use leasehold_lease::{EdgeId, FallbackSlotRequest, LeaseRequest, MilliRate};
use leasehold_limit::{Algorithm, Limit, RegionShare, TokenRequest, Window};
use leasehold_model::{Key, Nanos, RequestId};
use leasehold_router::Next;
use leasehold_shard::{Command, LeaseCommand, Refund, RefundItem, Reply, Transfer};

use super::region::{Region, ReplyTo, acquire};
use super::{Admitted, overshoot};
use crate::standing_model::SearchResults;

const CAPACITY: u64 = 4;
const PERIOD: Nanos = Nanos::from_secs(4);
/// The length of a `Step::Wait`. One refills a token of a share, and two make a whole window.
const WAIT_NS: u64 = 2_000_000_000;
/// At first, region 1 is still in the window that region 0 has just left.
const START_NS: u64 = 400_100_000_000;
const LAG_NS: u64 = 300_000_000;
const KEY: Key = Key { high: 1, low: 0 };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// A check of one unit in region 0.
    Check,
    /// Takes all that a region has left.
    Drain(usize),
    /// Leases one unit in region 0, and spends it at once.
    Lease,
    /// Rolls back the last check in region 0.
    RollBack,
    /// The oldest transfer reaches the other region.
    Deliver,
    /// The oldest reply to a transfer arrives.
    Reply,
    /// The oldest transfer is given up before it arrives.
    Lose,
    Wait,
    /// Region 0 elects its leader again.
    NewTerm,
}

const STEPS: [Step; 10] = [
    Step::Check,
    Step::Drain(0),
    Step::Drain(1),
    Step::Lease,
    Step::RollBack,
    Step::Deliver,
    Step::Reply,
    Step::Lose,
    Step::Wait,
    Step::NewTerm,
];

/// Runs every sequence of up to `depth` steps under a token bucket and a fixed window.
#[must_use]
pub fn explore(depth: usize) -> SearchResults {
    let mut results = SearchResults::default();
    for algorithm in [Algorithm::TokenBucket { burst: CAPACITY }, Algorithm::FixedWindow(Window::Epoch)] {
        let limit = Limit::new(algorithm, CAPACITY, PERIOD).expect("a valid limit");
        search(&limit, &mut Vec::new(), depth, &mut results);
    }
    results
}

fn search(limit: &Limit, steps: &mut Vec<Step>, depth: usize, results: &mut SearchResults) {
    let mut world = World::new(limit);
    if results.counterexample.is_some() || !steps.iter().all(|&step| world.step(step)) {
        return;
    }
    results.sequences += 1;
    for step in [
        Step::Drain(0),
        Step::Drain(1),
        Step::Deliver,
        Step::Reply,
        Step::Drain(0),
        Step::Drain(1),
        Step::Wait,
        Step::Drain(1),
    ] {
        world.step(step);
    }
    if overshoot(limit, &mut world.admitted) > 0 {
        results.counterexample =
            Some(format!("{}: {steps:?} admits {:?}", limit.algorithm().name(), world.admitted));
    }
    for step in STEPS.into_iter().filter(|_| depth > 0) {
        steps.push(step);
        search(limit, steps, depth - 1, results);
        steps.pop();
    }
}

struct World {
    now_ns: u64,
    regions: [Region; 2],
    /// Each with the region that sent it.
    transfers: VecDeque<(usize, Transfer)>,
    replies: VecDeque<(usize, Transfer, Reply)>,
    admitted: Vec<Admitted>,
    /// The last admitted check of region 0: its index in `admitted`, and its charge.
    last_check: Option<(usize, RefundItem)>,
}

impl World {
    fn new(limit: &Limit) -> Self {
        let region =
            |index, lag_ns| Region::new(limit, RegionShare::new(index, 2).expect("one of two"), lag_ns);
        Self {
            now_ns: START_NS,
            regions: [region(0, 0), region(1, LAG_NS)],
            transfers: VecDeque::new(),
            replies: VecDeque::new(),
            admitted: Vec::new(),
            last_check: None,
        }
    }

    /// Returns whether the step is possible.
    fn step(&mut self, step: Step) -> bool {
        match step {
            Step::Check => self.submit(0, acquire(KEY, TokenRequest::exactly(1))),
            Step::Drain(region) => self.submit(region, acquire(KEY, TokenRequest { min: 1, max: CAPACITY })),
            Step::Lease => self.submit(0, lease()),
            Step::RollBack => {
                let Some((index, item)) = self.last_check.take() else { return false };
                self.admitted[index].units = 0;
                self.submit(
                    0,
                    Command::Refund(Refund {
                        id: RequestId { session: 1, seq: index as u64 },
                        items: vec![item],
                    }),
                );
            }
            Step::Deliver => {
                let Some((from, transfer)) = self.transfers.pop_front() else { return false };
                self.regions[1 - from].charge_transfer(self.now_ns, from, transfer);
            }
            Step::Reply => {
                let Some((from, transfer, reply)) = self.replies.pop_front() else { return false };
                self.regions[from].finish_transfer(self.now_ns, &transfer, Some(&reply));
            }
            Step::Lose => {
                let Some((from, transfer)) = self.transfers.pop_front() else { return false };
                self.regions[from].finish_transfer(self.now_ns, &transfer, None);
            }
            Step::Wait => self.now_ns += WAIT_NS,
            Step::NewTerm => {
                let commits_entry_in_flight = false;
                self.regions[0].new_term(commits_entry_in_flight);
            }
        }
        (0..2).for_each(|region| self.drive(region));
        true
    }

    fn submit(&mut self, region: usize, command: Command) {
        let spec = self.regions[region].spec.clone();
        self.regions[region].submit(self.now_ns, spec, command, &ReplyTo::Caller(0));
    }

    /// Commits a region's pending entries, and collects its outgoing messages.
    fn drive(&mut self, index: usize) {
        let region = &mut self.regions[index];
        while let Next::Propose(_) = region.poll(self.now_ns) {
            region.commit();
        }
        self.transfers.extend(region.take_transfers().into_iter().map(|transfer| (index, transfer)));
        for (reply_to, reply) in region.take_replies() {
            let (at, units) = match (reply_to, reply) {
                (ReplyTo::Region(from, transfer), reply) => {
                    self.replies.push_back((from, *transfer, reply));
                    continue;
                }
                (ReplyTo::Caller(_), Reply::Acquired(acquired)) => {
                    let cost = acquired.decisions[0].granted;
                    if index == 0 && cost > 0 {
                        self.last_check = Some((
                            self.admitted.len(),
                            RefundItem { key: KEY, cost, charged_at: acquired.at },
                        ));
                    }
                    (acquired.at, cost)
                }
                // `sync` is the tokens that were charged at once instead of being leased.
                (ReplyTo::Caller(_), Reply::Leased(leased)) => (leased.at, leased.granted + leased.sync),
                (ReplyTo::Caller(_), _) => continue,
            };
            self.admitted.push(Admitted { at_ns: region.simulated_ns(at), region_clock_ns: at.0, units });
        }
    }
}

/// Asks to lease `want` tokens. `need` is 0, because no request is waiting.
fn lease() -> Command {
    let (edge, rate, lifetime) = (EdgeId(1), MilliRate(1_000), Nanos::from_secs(1));
    let ask = LeaseRequest {
        edge,
        key: KEY,
        need: 0,
        want: 1,
        rate,
        lifetime,
        usage: Vec::new(),
        slot: FallbackSlotRequest::NONE,
    };
    Command::Lease(LeaseCommand { id: None, limit: 0, ask })
}
