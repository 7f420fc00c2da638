//! Runs a [`Scenario`] of regional shares, with one event queue for all regions and their control group.

use std::collections::BTreeMap;

use leasehold_control::refill::RENEW_INTERVAL;
use leasehold_lease::recall::PROVISIONAL;
use leasehold_limit::{RegionShare, RetryAfter, TokenRequest};
use leasehold_model::{Key, Nanos};
use leasehold_router::Next;
use leasehold_shard::{Reply, Transfer};

use super::control::ControlGroup;
use super::region::{Region, ReplyTo, acquire};
use super::{Admitted, Arrival, Measured, Outage, Scenario, overshoot};
use crate::rng::Rng;

pub(super) const MILLI: u64 = 1_000_000;
pub(super) const START_NS: u64 = 3_600_000 * MILLI;
const COMMIT_NS: u64 = 2 * MILLI;

enum Event {
    Arrive(usize),
    Poll(usize),
    Commit(usize),
    /// A transfer from this region reaches its destination.
    Charge(usize, Box<Transfer>),
    /// The reply to this region's transfer arrives. `None`: it timed out.
    Answer(usize, Box<Transfer>, Option<Reply>),
    Election(usize),
    /// A region renews its refill lease, and the control leader plans.
    Tick(usize),
}

pub(super) struct World<'a> {
    scenario: &'a Scenario,
    rng: Option<Rng>,
    regions: Vec<Region>,
    control: ControlGroup,
    /// The time of the last request.
    end_ns: u64,
    /// When each region is polled next.
    polls: Vec<Option<u64>>,
    events: BTreeMap<(u64, u64), Event>,
    scheduled: u64,
    now_ns: u64,
    admitted: BTreeMap<u64, Vec<Admitted>>,
    measured: Measured,
}

impl<'a> World<'a> {
    pub(super) fn new(scenario: &'a Scenario) -> Self {
        let fault_seed = scenario.faults;
        let mut rng = fault_seed.map(Rng::new);
        let shares = RegionShare::new(0, scenario.regions).expect("two regions or more").all();
        let region =
            |share| Region::new(&scenario.limit, share, rng.as_mut().map_or(0, |rng| rng.below(300 * MILLI)));
        let regions: Vec<_> = shares.map(region).collect();
        let (polls, events, admitted) = (vec![None; regions.len()], BTreeMap::new(), BTreeMap::new());
        let mut world = Self {
            scenario,
            rng,
            regions,
            control: ControlGroup::new(scenario.regions, START_NS),
            end_ns: START_NS
                + scenario.arrivals.iter().map(|arrival| arrival.at_ms * MILLI).max().unwrap_or(0),
            polls,
            events,
            scheduled: 0,
            now_ns: START_NS,
            admitted,
            measured: Measured::default(),
        };
        for (index, arrival) in scenario.arrivals.iter().enumerate() {
            world.schedule(arrival.at_ms * MILLI, Event::Arrive(index));
            if world.fault_occurs(3) {
                world.schedule((arrival.at_ms + 50) * MILLI, Event::Election(arrival.region.into()));
            }
        }
        for region in 0..world.regions.len() {
            world.schedule(region as u64 * 100 * MILLI, Event::Tick(region));
        }
        world
    }

    pub(super) fn run(mut self) -> Measured {
        while let Some(((at_ns, _), event)) = self.events.pop_first() {
            self.now_ns = at_ns;
            let region = self.handle(event);
            if !self.is_stopped(region) {
                self.drive(region);
            }
        }
        let limit = &self.scenario.limit;
        let overshoot = self.admitted.values_mut().map(|admitted| overshoot(limit, admitted)).sum();
        Measured { overshoot, ..self.measured }
    }

    /// Handles an event, and returns its region.
    fn handle(&mut self, event: Event) -> usize {
        match event {
            Event::Arrive(index) if self.is_stopped(self.scenario.arrivals[index].region.into()) => {
                self.scenario.arrivals[index].region.into()
            }
            Event::Arrive(index) => {
                let Arrival { region, user, .. } = self.scenario.arrivals[index];
                let (spec, check) = (
                    self.regions[usize::from(region)].spec.clone(),
                    acquire(Key { high: user, low: 0 }, TokenRequest::exactly(1)),
                );
                self.regions[usize::from(region)].submit(self.now_ns, spec, check, &ReplyTo::Caller(index));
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
                self.regions[to].charge_transfer(self.now_ns, from, *transfer);
                to
            }
            Event::Answer(region, transfer, reply) => {
                self.regions[region].finish_transfer(self.now_ns, &transfer, reply.as_ref());
                region
            }
            Event::Election(region) => {
                let committed = self.fault_occurs(500);
                self.regions[region].new_term(committed);
                region
            }
            Event::Tick(region) => {
                self.tick(region);
                region
            }
        }
    }

    fn tick(&mut self, region: usize) {
        if self.outages(region).next().is_none() && !self.fault_occurs(50) {
            let is_answered = !self.fault_occurs(200);
            self.control.renew_refill_lease(region, self.now_ns, is_answered);
        }
        if self.fault_occurs(3) {
            self.control.elect_new_leader(self.now_ns);
        }
        self.control.plan_refill_change(self.now_ns);
        self.regions[region].tick();
        // A share's normal refill rate is 100 %. Together, the regions must not refill faster than the whole limit.
        let percent: u64 = self.regions.iter().map(|region| region.refill_percent(self.now_ns)).sum();
        let excess = percent.saturating_sub(100 * u64::from(self.scenario.regions));
        self.measured.excess_refill = self.measured.excess_refill.max(excess);
        if self.now_ns < self.end_ns {
            self.schedule(RENEW_INTERVAL.0, Event::Tick(region));
        }
    }

    /// The outages that affect a region now.
    fn outages(&self, region: usize) -> impl Iterator<Item = &Outage> {
        let now_ms = (self.now_ns - START_NS) / MILLI;
        let affects = move |outage: &&Outage| {
            usize::from(outage.region) == region && outage.during_ms.contains(&now_ms)
        };
        self.scenario.outages.iter().filter(affects)
    }

    /// Whether the region's processes are down. In other outages they run, but are cut off.
    fn is_stopped(&self, region: usize) -> bool {
        self.outages(region).any(|outage| outage.is_stopped)
    }

    /// Schedules a region's next poll and its outgoing messages.
    fn drive(&mut self, index: usize) {
        let lease = self.control.refill_lease(index, self.now_ns, self.regions[index].stamp(self.now_ns));
        self.regions[index].set_refill(lease);
        match self.regions[index].poll(self.now_ns) {
            Next::Propose(_) => {
                let slow = if self.fault_occurs(20) { 200 * MILLI } else { 0 };
                self.schedule(COMMIT_NS + slow, Event::Commit(index));
            }
            Next::At(due) => {
                let due_ns = self.regions[index].simulated_ns(due);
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
        for (reply_to, reply) in self.regions[index].take_replies() {
            match reply_to {
                ReplyTo::Caller(arrival) => self.record_reply(index, arrival, &reply),
                ReplyTo::Region(from, transfer) => match self.delay(index, from) {
                    Some(delay_ns) => self.schedule(delay_ns, Event::Answer(from, transfer, Some(reply))),
                    None => self.schedule(Transfer::TIMEOUT.0, Event::Answer(from, transfer, None)),
                },
            }
        }
    }

    fn record_reply(&mut self, region: usize, arrival: usize, reply: &Reply) {
        let Reply::Acquired(acquired) = reply else { return };
        self.measured.provisional += u64::from(acquired.decisions[0].retry_after == Some(PROVISIONAL));
        let long = Some(RetryAfter::In(Nanos::from_secs(1)));
        self.measured.long_denials += u64::from(acquired.decisions[0].retry_after >= long);
        if acquired.admitted {
            self.measured.admitted += 1;
            let admitted = Admitted {
                at_ns: self.regions[region].simulated_ns(acquired.at),
                region_clock_ns: acquired.at.0,
                units: 1,
            };
            self.admitted.entry(self.scenario.arrivals[arrival].user).or_default().push(admitted);
        }
    }

    /// How long a message takes. `None`: it is lost.
    fn delay(&mut self, from: usize, to: usize) -> Option<u64> {
        let is_cut = self.outages(from).chain(self.outages(to)).next().is_some();
        let round_trip_ms = [100, 60, 150][(from + to) % 3];
        let late_ms = if self.fault_occurs(100) { self.rng.as_mut()?.below(3_000) } else { 0 };
        (!is_cut && !self.fault_occurs(10)).then_some((round_trip_ms / 2 + late_ms) * MILLI)
    }

    fn fault_occurs(&mut self, per_mille: u64) -> bool {
        self.rng.as_mut().is_some_and(|rng| rng.chance_per_mille(per_mille))
    }

    fn schedule(&mut self, after_ns: u64, event: Event) {
        self.scheduled += 1;
        self.events.insert((self.now_ns + after_ns, self.scheduled), event);
    }
}
