//! A randomized model of bootstrap with crashes, restarts, lost disks and lost messages.
//!
//! Invariant: at most one bootstrap record is ever stored by a majority of its members, provided that only a minority of
//! disks is lost. Once all nodes are up with their disks, all have the same record.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_control::ClusterId;
use leasehold_wire::peer::{BootstrapRecord, BootstrapStateReply, BootstrapStateRequest};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::super::{SeedResponse, Step, answer, names, next};
use super::{bootstrap_record, request, seed};

type Judge = fn(&BootstrapStateRequest, &BTreeMap<String, SeedResponse>) -> Step;

/// An initial member: its disk, and its process while it runs.
struct Place {
    /// Generated for each new disk.
    request: BootstrapStateRequest,
    stored: Option<BootstrapRecord>,
    responses: Option<BTreeMap<String, SeedResponse>>,
}

struct World {
    places: Vec<Place>,
    /// Offers in flight, with their destinations.
    offers: Vec<(usize, BootstrapRecord)>,
    losses_left: usize,
    next_id: u64,
    bootstraps: u128,
    won: BTreeSet<ClusterId>,
    judge: Judge,
    rng: SmallRng,
}

impl World {
    fn new(founders: usize, losses: usize, judge: Judge, seed: u64) -> Self {
        let place = |place| Place {
            request: request(place, place as u64 + 1, founders),
            stored: None,
            responses: Some(BTreeMap::new()),
        };
        Self {
            places: (0..founders).map(place).collect(),
            offers: Vec::new(),
            losses_left: losses,
            next_id: 100,
            bootstraps: 0,
            won: BTreeSet::new(),
            judge,
            rng: SmallRng::seed_from_u64(seed),
        }
    }

    fn any(&mut self) -> usize {
        self.rng.random_range(0..self.places.len())
    }

    /// Applies one random event.
    fn happen(&mut self) {
        let one = self.any();
        match self.rng.random_range(0..100) {
            0..50 => {
                let other = self.any();
                let lost = self.rng.random_ratio(1, 8);
                self.ask(one, other, lost);
            }
            50..75 => self.step(one),
            75..85 => self.deliver(),
            85..89 => self.places[one].responses = None,
            89..96 => self.start(one),
            _ => self.lose(one),
        }
        self.count();
    }

    fn ask(&mut self, one: usize, other: usize, lost: bool) {
        let asker = self.places[one].request.clone();
        let answerer = &self.places[other];
        let responses = match &answerer.responses {
            Some(_) if !lost => {
                SeedResponse::Reply(answer(&answerer.request, answerer.stored.as_ref(), None, &asker))
            }
            _ => SeedResponse::Failed("unreachable".to_owned()),
        };
        if let Some(known) = &mut self.places[one].responses {
            known.insert(seed(other), responses);
        }
    }

    fn step(&mut self, one: usize) {
        let place = &self.places[one];
        let Some(responses) = place.responses.as_ref().filter(|_| place.stored.is_none()) else { return };
        match (self.judge)(&place.request, responses) {
            Step::Accept(bootstrap_record) => self.places[one].stored = Some(bootstrap_record),
            Step::Bootstrap(founders) => {
                self.bootstraps += 1;
                let bootstrap_record = bootstrap_record(self.bootstraps, founders);
                self.places[one].stored = Some(bootstrap_record.clone());
                let others = (0..self.places.len()).filter(|other| *other != one);
                self.offers.extend(others.map(|other| (other, bootstrap_record.clone())));
                if self.rng.random_ratio(1, 4) {
                    // The worst case: its stored record is lost while its offers are in flight.
                    self.lose(one);
                }
            }
            Step::Join { .. } | Step::Wait(_) => {}
        }
    }

    /// An offer arrives, however late.
    fn deliver(&mut self) {
        if self.offers.is_empty() {
            return;
        }
        let at = self.rng.random_range(0..self.offers.len());
        let (to, bootstrap_record) = self.offers.swap_remove(at);
        let place = &mut self.places[to];
        if place.responses.is_some() && place.stored.is_none() && names(&bootstrap_record, &place.request) {
            place.stored = Some(bootstrap_record);
        }
    }

    fn start(&mut self, one: usize) {
        self.places[one].responses.get_or_insert_with(BTreeMap::new);
    }

    fn lose(&mut self, one: usize) {
        // Losing a disk before there is a record tests nothing.
        if self.losses_left == 0 || self.bootstraps == 0 {
            return;
        }
        self.losses_left -= 1;
        self.next_id += 1;
        let request = request(one, self.next_id, self.places.len());
        self.places[one] = Place { request, stored: None, responses: None };
    }

    /// Notes which record is stored by a majority of its members.
    fn count(&mut self) {
        for bootstrap_record in self.places.iter().filter_map(|place| place.stored.as_ref()) {
            let stands = |place: &&Place| {
                place.stored.as_ref() == Some(bootstrap_record) && names(bootstrap_record, &place.request)
            };
            if self.places.iter().filter(stands).count() * 2 > bootstrap_record.founders.len() {
                self.won.insert(bootstrap_record.cluster.id);
            }
        }
    }

    /// Runs for a while without faults.
    fn settle(&mut self) {
        let count = self.places.len();
        for _ in 0..4 {
            for one in 0..count {
                self.start(one);
                (0..count).for_each(|other| self.ask(one, other, false));
                self.step(one);
                self.count();
            }
        }
    }
}

fn run(founders: usize, losses: usize, judge: Judge, seed: u64) -> World {
    let mut world = World::new(founders, losses, judge, seed);
    for _ in 0..150 {
        world.happen();
    }
    world
}

#[test]
fn two_bootstrap_records_never_both_reach_a_majority() {
    let mut lost = 0;
    for (founders, losses) in [(3, 0), (3, 1), (5, 2), (4, 1)] {
        for seed in 0..2_000 {
            let mut world = run(founders, losses, next, seed);
            world.settle();
            assert!(
                world.won.len() <= 1,
                "founders {founders}, losses {losses}, seed {seed}: {:?}",
                world.won
            );
            lost += usize::from(world.bootstraps > 1);
        }
    }
    assert!(lost > 100, "only {lost} runs had more than one founding: the model reaches too little");
}

#[test]
fn without_disk_loss_all_nodes_agree_on_one_record() {
    for founders in [1, 2, 3, 5] {
        for seed in 0..500 {
            let mut world = run(founders, 0, next, seed);
            world.settle();
            let stored: BTreeSet<Option<ClusterId>> =
                world.places.iter().map(|place| Some(place.stored.as_ref()?.cluster.id)).collect();
            assert_eq!(stored.len(), 1, "founders {founders}, seed {seed}: {stored:?}");
            assert!(!stored.contains(&None), "founders {founders}, seed {seed}: nobody founded");
            assert_eq!(world.won.len(), 1);
        }
    }
}

/// Like [`next`], with a planted bug: it waits only for a majority of the seeds.
fn hasty(me: &BootstrapStateRequest, responses: &BTreeMap<String, SeedResponse>) -> Step {
    let forming: Vec<&BootstrapStateRequest> = responses
        .values()
        .filter_map(|responses| match responses {
            SeedResponse::Reply(BootstrapStateReply::Forming(other)) => Some(other),
            SeedResponse::Reply(BootstrapStateReply::Formed(_) | BootstrapStateReply::Founding(_))
            | SeedResponse::Failed(_) => None,
        })
        .collect();
    match next(me, responses) {
        Step::Wait(_) if forming.len() * 2 > me.seeds.len() && me.seeds.first() == Some(&seed_of(me)) => {
            Step::Bootstrap(forming.into_iter().map(|other| other.record.clone()).collect())
        }
        step @ (Step::Wait(_) | Step::Accept(_) | Step::Join { .. } | Step::Bootstrap(_)) => step,
    }
}

fn seed_of(me: &BootstrapStateRequest) -> String {
    me.record.peer_address.to_string()
}

#[test]
fn the_model_catches_bootstrapping_before_all_seeds_reply() {
    let broken = (0..2_000).filter(|seed| run(3, 1, hasty, *seed).won.len() > 1).count();
    assert!(broken > 0, "the model can't tell a hasty founder from a careful one");
}
