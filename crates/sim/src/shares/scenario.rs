//! Regions 60 to 150 ms apart in virtual time, with callers that cannot wait for another region.

use std::collections::BTreeMap;

use leasehold_lease::recall::PROVISIONAL;
use leasehold_limit::{Algorithm, Ask, Limit, RegionShare, RetryAfter, Window};
use leasehold_model::{Key, Nanos};
use leasehold_router::Next;
use leasehold_shard::{Reply, Transfer};

use super::region::{Region, Ticket, acquire};
use super::{Admitted, Exact, overshoot};
use crate::chance::Chance;

const MILLI: u64 = 1_000_000;
const START_NS: u64 = 3_600_000 * MILLI;
const COMMIT_NS: u64 = 2 * MILLI;

/// One request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival {
    /// Since the start.
    pub at_ms: u64,
    /// Where it arrives.
    pub region: u8,
    /// Whose counter it is charged to.
    pub user: u64,
}

/// Traffic under one limit.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The whole limit.
    pub limit: Limit,
    /// How many regions share it.
    pub regions: u8,
    /// In any order.
    pub arrivals: Vec<Arrival>,
    /// A region that exchanges no message with the others.
    pub cut_off: Option<u8>,
    /// The seed of lost and late messages, elections and clock offsets. `None`: there are none.
    pub faults: Option<u64>,
}

/// What came of a scenario.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measured {
    /// Requests that were admitted.
    pub admitted: u64,
    /// Requests that an exact limiter admits of the same traffic.
    pub exact: u64,
    /// Admitted requests beyond the limit.
    pub overshoot: u64,
    /// Requests that were refused while tokens were on their way.
    pub provisional: u64,
    /// Requests that were told not to come back for a second or more.
    pub long_denials: u64,
    /// Requests between regions.
    pub transfers: u64,
}

enum Event {
    Arrive(usize),
    Poll(usize),
    Commit(usize),
    Charge(usize, Box<Transfer>),
    Answer(usize, Box<Transfer>, Option<Reply>),
    Election(usize),
}

struct World<'a> {
    scenario: &'a Scenario,
    chance: Option<Chance>,
    regions: Vec<Region>,
    /// When each region is polled next.
    polls: Vec<Option<u64>>,
    events: BTreeMap<(u64, u64), Event>,
    scheduled: u64,
    now_ns: u64,
    admitted: BTreeMap<u64, Vec<Admitted>>,
    measured: Measured,
}

impl Scenario {
    /// Bursts of a few users in random regions, under a random limit and faults.
    #[must_use]
    pub fn random(seed: u64) -> Self {
        let mut chance = Chance::new(seed);
        let regions = *chance.pick(&[2, 3, 5]);
        let (n, seconds) = (*chance.pick(&[5, 7, 20, 100]), *chance.pick(&[1, 3, 10]));
        let algorithm = chance
            .pick(&[Algorithm::TokenBucket { burst: n }, Algorithm::FixedWindow(Window::Epoch)])
            .clone();
        let mut arrivals = Vec::new();
        for _ in 0..60 {
            let (start_ms, user) = (chance.below(20_000 * seconds), chance.below(2));
            let (length_ms, first) = (chance.within(1, 1_500), chance.below(regions));
            let spread = chance.within(1, regions);
            for _ in 0..chance.within(1, 2 * n) {
                let region = u8::try_from((first + chance.below(spread)) % regions).unwrap_or_default();
                arrivals.push(Arrival { at_ms: start_ms + chance.below(length_ms), region, user });
            }
        }
        let limit = Limit::new(algorithm, n, Nanos::from_secs(seconds)).expect("a valid limit");
        Self {
            limit,
            regions: u8::try_from(regions).unwrap_or(2),
            arrivals,
            cut_off: None,
            faults: Some(seed),
        }
    }

    /// Plays it to the end.
    ///
    /// # Panics
    /// If the limit does not divide among the regions.
    #[must_use]
    pub fn run(&self) -> Measured {
        let mut world = World::new(self);
        while let Some(((at_ns, _), event)) = world.events.pop_first() {
            world.now_ns = at_ns;
            let region = world.handle(event);
            world.settle(region);
        }
        let overshoot = world.admitted.values_mut().map(|admitted| overshoot(&self.limit, admitted)).sum();
        Measured { overshoot, exact: self.exact(), ..world.measured }
    }

    fn exact(&self) -> u64 {
        let mut arrivals = self.arrivals.clone();
        arrivals.sort_unstable();
        let mut limiters = BTreeMap::<u64, Exact>::new();
        let admits = |arrival: &Arrival| {
            let at_ns = START_NS + arrival.at_ms * MILLI;
            u64::from(
                limiters
                    .entry(arrival.user)
                    .or_default()
                    .admits(&self.limit, Admitted { at_ns, local_ns: at_ns, units: 1 }),
            )
        };
        arrivals.iter().map(admits).sum()
    }
}

impl<'a> World<'a> {
    fn new(scenario: &'a Scenario) -> Self {
        let mut chance = scenario.faults.map(Chance::new);
        let shares = RegionShare::new(0, scenario.regions).expect("two regions or more").all();
        let region = |share| {
            Region::new(&scenario.limit, share, chance.as_mut().map_or(0, |chance| chance.below(300 * MILLI)))
        };
        let regions: Vec<_> = shares.map(region).collect();
        let (polls, events, admitted) = (vec![None; regions.len()], BTreeMap::new(), BTreeMap::new());
        let mut world = Self {
            scenario,
            chance,
            regions,
            polls,
            events,
            scheduled: 0,
            now_ns: START_NS,
            admitted,
            measured: Measured::default(),
        };
        for (index, arrival) in scenario.arrivals.iter().enumerate() {
            world.schedule(arrival.at_ms * MILLI, Event::Arrive(index));
            if world.happens(3) {
                world.schedule((arrival.at_ms + 50) * MILLI, Event::Election(arrival.region.into()));
            }
        }
        world
    }

    /// Returns the region that it happened in.
    fn handle(&mut self, event: Event) -> usize {
        match event {
            Event::Arrive(index) => {
                let Arrival { region, user, .. } = self.scenario.arrivals[index];
                let (spec, check) = (
                    self.regions[usize::from(region)].spec.clone(),
                    acquire(Key { high: user, low: 0 }, Ask::exactly(1)),
                );
                self.regions[usize::from(region)].submit(self.now_ns, spec, check, &Ticket::Caller(index));
                region.into()
            }
            Event::Poll(region) => {
                self.polls[region] = None;
                region
            }
            Event::Commit(region) => {
                self.regions[region].commit();
                region
            }
            Event::Charge(from, transfer) => {
                let to = usize::from(transfer.region);
                self.regions[to].charge(self.now_ns, from, *transfer);
                to
            }
            Event::Answer(region, transfer, reply) => {
                self.regions[region].transferred(self.now_ns, &transfer, reply.as_ref());
                region
            }
            Event::Election(region) => {
                let committed = self.happens(500);
                self.regions[region].new_term(committed);
                region
            }
        }
    }

    /// Schedules what a region has to do next, and what it sends.
    fn settle(&mut self, index: usize) {
        match self.regions[index].poll(self.now_ns) {
            Next::Propose(_) => {
                let slow = if self.happens(20) { 200 * MILLI } else { 0 };
                self.schedule(COMMIT_NS + slow, Event::Commit(index));
            }
            Next::At(due) => {
                let due_ns = self.regions[index].world_ns(due);
                if self.polls[index].is_none_or(|poll_ns| due_ns < poll_ns) {
                    self.polls[index] = Some(due_ns);
                    self.schedule(due_ns - self.now_ns, Event::Poll(index));
                }
            }
            Next::Idle => {}
        }
        for transfer in self.regions[index].take_transfers() {
            self.measured.transfers += 1;
            match self.delay(index, transfer.region.into()) {
                Some(delay_ns) => self.schedule(delay_ns, Event::Charge(index, Box::new(transfer))),
                None => self.schedule(Transfer::TIMEOUT.0, Event::Answer(index, Box::new(transfer), None)),
            }
        }
        for (ticket, reply) in self.regions[index].take_replies() {
            match ticket {
                Ticket::Caller(arrival) => self.note(index, arrival, &reply),
                Ticket::Region(from, transfer) => match self.delay(index, from) {
                    Some(delay_ns) => self.schedule(delay_ns, Event::Answer(from, transfer, Some(reply))),
                    None => self.schedule(Transfer::TIMEOUT.0, Event::Answer(from, transfer, None)),
                },
            }
        }
    }

    fn note(&mut self, region: usize, arrival: usize, reply: &Reply) {
        let Reply::Acquired(acquired) = reply else { return };
        self.measured.provisional += u64::from(acquired.decisions[0].retry_after == Some(PROVISIONAL));
        let long = Some(RetryAfter::In(Nanos::from_secs(1)));
        self.measured.long_denials += u64::from(acquired.decisions[0].retry_after >= long);
        if acquired.admitted {
            self.measured.admitted += 1;
            let admitted = Admitted {
                at_ns: self.regions[region].world_ns(acquired.at),
                local_ns: acquired.at.0,
                units: 1,
            };
            self.admitted.entry(self.scenario.arrivals[arrival].user).or_default().push(admitted);
        }
    }

    /// How long a message takes. `None`: it is lost.
    fn delay(&mut self, from: usize, to: usize) -> Option<u64> {
        let is_cut = self.scenario.cut_off.is_some_and(|cut| [from, to].contains(&cut.into()));
        let round_trip_ms = [100, 60, 150][(from + to) % 3];
        let late_ms = if self.happens(100) { self.chance.as_mut()?.below(3_000) } else { 0 };
        (!is_cut && !self.happens(10)).then_some((round_trip_ms / 2 + late_ms) * MILLI)
    }

    fn happens(&mut self, per_mille: u64) -> bool {
        self.chance.as_mut().is_some_and(|chance| chance.per_mille(per_mille))
    }

    fn schedule(&mut self, after_ns: u64, event: Event) {
        self.scheduled += 1;
        self.events.insert((self.now_ns + after_ns, self.scheduled), event);
    }
}
