//! A randomized model of bootstrap with crashes, restarts, lost disks and lost messages.
//!
//! Invariant: at most one bootstrap record is ever stored by a majority of its members, provided that only a minority of
//! disks is lost. Once all nodes are up with their disks, all have the same record.
//!
//! A node replies `Forming` without a cluster, `Founding` with a bootstrap record, or `Formed` with a cluster
//! id.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_control::ClusterId;
use leasehold_wire::peer::{BootstrapRecord, BootstrapStateReply, BootstrapStateRequest};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::super::{SeedResponse, Step, answer_discovery, lists_as_initial_member, next_bootstrap_step};
use super::{bootstrap_record, discovery_request, seed_address};

type ChooseStep = fn(&BootstrapStateRequest, &BTreeMap<String, SeedResponse>) -> Step;

/// An initial member: its disk, and its process while it runs.
struct Node {
    /// Generated for each new disk.
    request: BootstrapStateRequest,
    stored: Option<BootstrapRecord>,
    /// `None` while the process is down.
    responses: Option<BTreeMap<String, SeedResponse>>,
}

struct World {
    nodes: Vec<Node>,
    /// Bootstrap records that their creator has sent and that have not arrived yet, with their destinations.
    offers: Vec<(usize, BootstrapRecord)>,
    disk_losses_left: usize,
    next_id: u64,
    bootstraps: u128,
    reached_majority: BTreeSet<ClusterId>,
    choose_step: ChooseStep,
    rng: SmallRng,
}

impl World {
    fn new(founders: usize, losses: usize, choose_step: ChooseStep, seed: u64) -> Self {
        let node = |index| Node {
            request: discovery_request(index, index as u64 + 1, founders),
            stored: None,
            responses: Some(BTreeMap::new()),
        };
        Self {
            nodes: (0..founders).map(node).collect(),
            offers: Vec::new(),
            disk_losses_left: losses,
            next_id: 100,
            bootstraps: 0,
            reached_majority: BTreeSet::new(),
            choose_step,
            rng: SmallRng::seed_from_u64(seed),
        }
    }

    fn random_node(&mut self) -> usize {
        self.rng.random_range(0..self.nodes.len())
    }

    fn random_event(&mut self) {
        let one = self.random_node();
        match self.rng.random_range(0..100) {
            0..50 => {
                let other = self.random_node();
                let lost = self.rng.random_ratio(1, 8);
                self.ask(one, other, lost);
            }
            50..75 => self.step(one),
            75..85 => self.deliver(),
            85..89 => self.nodes[one].responses = None,
            89..96 => self.start(one),
            _ => self.lose_disk(one),
        }
        self.record_majorities();
    }

    fn ask(&mut self, one: usize, other: usize, lost: bool) {
        let asker = self.nodes[one].request.clone();
        let answerer = &self.nodes[other];
        let responses = match &answerer.responses {
            Some(_) if !lost => SeedResponse::Reply(answer_discovery(
                &answerer.request,
                answerer.stored.as_ref(),
                None,
                &asker,
            )),
            _ => SeedResponse::Failed("unreachable".to_owned()),
        };
        if let Some(known) = &mut self.nodes[one].responses {
            known.insert(seed_address(other), responses);
        }
    }

    fn step(&mut self, one: usize) {
        let node = &self.nodes[one];
        let Some(responses) = node.responses.as_ref().filter(|_| node.stored.is_none()) else { return };
        match (self.choose_step)(&node.request, responses) {
            Step::Accept(bootstrap_record) => self.nodes[one].stored = Some(bootstrap_record),
            Step::Bootstrap(founders) => {
                self.bootstraps += 1;
                let bootstrap_record = bootstrap_record(self.bootstraps, founders);
                self.nodes[one].stored = Some(bootstrap_record.clone());
                let others = (0..self.nodes.len()).filter(|other| *other != one);
                self.offers.extend(others.map(|other| (other, bootstrap_record.clone())));
                if self.rng.random_ratio(1, 4) {
                    // The worst case: its stored record is lost while its offers are in flight.
                    self.lose_disk(one);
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
        let node = &mut self.nodes[to];
        if node.responses.is_some()
            && node.stored.is_none()
            && lists_as_initial_member(&bootstrap_record, &node.request)
        {
            node.stored = Some(bootstrap_record);
        }
    }

    fn start(&mut self, one: usize) {
        self.nodes[one].responses.get_or_insert_with(BTreeMap::new);
    }

    fn lose_disk(&mut self, one: usize) {
        // Losing a disk before there is a record tests nothing.
        if self.disk_losses_left == 0 || self.bootstraps == 0 {
            return;
        }
        self.disk_losses_left -= 1;
        self.next_id += 1;
        let request = discovery_request(one, self.next_id, self.nodes.len());
        self.nodes[one] = Node { request, stored: None, responses: None };
    }

    /// Notes which record is stored by a majority of its members.
    fn record_majorities(&mut self) {
        for bootstrap_record in self.nodes.iter().filter_map(|node| node.stored.as_ref()) {
            let has_stored = |node: &&Node| {
                node.stored.as_ref() == Some(bootstrap_record)
                    && lists_as_initial_member(bootstrap_record, &node.request)
            };
            if self.nodes.iter().filter(has_stored).count() * 2 > bootstrap_record.founders.len() {
                self.reached_majority.insert(bootstrap_record.cluster.id);
            }
        }
    }

    fn run_without_faults(&mut self) {
        let count = self.nodes.len();
        for _ in 0..4 {
            for one in 0..count {
                self.start(one);
                (0..count).for_each(|other| self.ask(one, other, false));
                self.step(one);
                self.record_majorities();
            }
        }
    }
}

fn run(founders: usize, losses: usize, choose_step: ChooseStep, seed: u64) -> World {
    let mut world = World::new(founders, losses, choose_step, seed);
    for _ in 0..150 {
        world.random_event();
    }
    world
}

#[test]
fn two_bootstrap_records_never_both_reach_a_majority() {
    let mut lost = 0;
    for (founders, losses) in [(3, 0), (3, 1), (5, 2), (4, 1)] {
        for seed in 0..2_000 {
            let mut world = run(founders, losses, next_bootstrap_step, seed);
            world.run_without_faults();
            assert!(
                world.reached_majority.len() <= 1,
                "founders {founders}, losses {losses}, seed {seed}: {:?}",
                world.reached_majority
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
            let mut world = run(founders, 0, next_bootstrap_step, seed);
            world.run_without_faults();
            let stored: BTreeSet<Option<ClusterId>> =
                world.nodes.iter().map(|node| Some(node.stored.as_ref()?.cluster.id)).collect();
            assert_eq!(stored.len(), 1, "founders {founders}, seed {seed}: {stored:?}");
            assert!(!stored.contains(&None), "founders {founders}, seed {seed}: nobody founded");
            assert_eq!(world.reached_majority.len(), 1);
        }
    }
}

/// Like [`next_bootstrap_step`], with a planted bug: it waits only for a majority of the seeds.
fn next_without_all_seeds(me: &BootstrapStateRequest, responses: &BTreeMap<String, SeedResponse>) -> Step {
    let forming: Vec<&BootstrapStateRequest> = responses
        .values()
        .filter_map(|responses| match responses {
            SeedResponse::Reply(BootstrapStateReply::Forming(other)) => Some(other),
            SeedResponse::Reply(BootstrapStateReply::Formed(_) | BootstrapStateReply::Founding(_))
            | SeedResponse::Failed(_) => None,
        })
        .collect();
    match next_bootstrap_step(me, responses) {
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
    let broken =
        (0..2_000).filter(|seed| run(3, 1, next_without_all_seeds, *seed).reached_majority.len() > 1).count();
    assert!(broken > 0, "the model can't tell a hasty founder from a careful one");
}
