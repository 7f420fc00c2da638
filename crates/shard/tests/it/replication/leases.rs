//! Strict limits whose tokens sidecars spend from leases, while links break and heal.

use leasehold_lease::{
    EdgeId, FallbackSlotRequest, LIFETIME_DEFAULT, LeaseId, LeaseRequest, MilliRate, Usage, edge_lifetime,
};
use leasehold_shard::LeaseCommand;

use super::*;

struct Held {
    id: LeaseId,
    left: u64,
    spent: u64,
    until: Stamp,
}

/// The leases of one region's sidecar.
struct Sidecar {
    region: usize,
    leases: Vec<Held>,
    spent: u64,
}

impl Sidecar {
    const fn new(region: usize) -> Self {
        Self { region, leases: Vec::new(), spent: 0 }
    }

    fn spend(&mut self, peers: &mut Peers, mut tokens: u64) {
        for lease in self.leases.iter_mut().filter(|lease| peers.at < lease.until && lease.left > 0) {
            let taken = lease.left.min(tokens);
            (lease.left, lease.spent, tokens) = (lease.left - taken, lease.spent + taken, tokens - taken);
            self.spent += taken;
            peers.admitted.extend(Some((peers.at, taken)).filter(|_| taken > 0));
        }
    }

    /// Reports its usage, returns what it holds if `returns`, and asks for tokens.
    fn renew(&mut self, peers: &mut Peers, (need, want): (u64, u64), returns: bool) {
        let is_over = |lease: &Held| returns || lease.until <= peers.at || lease.left == 0;
        let usage = self.leases.iter().map(|lease| Usage {
            lease: lease.id,
            spent_total: lease.spent,
            returned_total: if is_over(lease) { lease.left } else { 0 },
        });
        let ask = LeaseRequest {
            edge: EdgeId(1),
            key: KEY,
            need,
            want,
            rate: MilliRate(1_000 * want),
            lifetime: LIFETIME_DEFAULT,
            usage: usage.collect(),
            slot: FallbackSlotRequest::NONE,
        };
        self.leases.retain(|lease| !is_over(lease));
        let commands = vec![Command::Lease(LeaseCommand { id: None, limit: 0, ask })];
        let batch = Batch { limits: vec![peers.spec(Operation::Check)], commands, ..Batch::default() };
        let replies = peers.commit(self.region, batch);
        let [Reply::Leased(leased)] = &replies[..] else { panic!("{replies:?}") };
        peers.admitted.extend(Some((peers.at, leased.sync)).filter(|_| leased.sync > 0));
        let until = peers.at.after(edge_lifetime(leased.lifetime));
        self.leases.extend(leased.lease.map(|id| Held { id, left: leased.granted, spent: 0, until }));
    }
}

/// Phases of up to 7 s, each with its own links and callers. Returns the peers, and the tokens that were spent from leases.
fn run(seed: u64) -> (Peers, u64) {
    let mut index = seeded_indices(seed);
    let (regions, seconds) = ([2, 3, 3, 4][index(4)], [YEAR, 60, 6, 2][index(4)]);
    let mut peers =
        Peers::new(regions, limit(algorithms(900)[index(4)].clone(), 900, seconds), Consistency::Strict);
    let mut sidecars: Vec<_> = (0..regions).map(Sidecar::new).collect();
    let mut is_cut = vec![false; regions * regions];
    let mut rollbacks = Vec::new();
    for _ in 0..5 {
        match (index(5), index(regions)) {
            (0, _) => is_cut.fill(false),
            (1, _) => is_cut[index(regions * regions)] ^= true,
            (2 | 3, region) => (0..regions).for_each(|other| {
                (is_cut[region * regions + other], is_cut[other * regions + region]) = (true, true);
            }),
            _ => {}
        }
        // The tokens that a region leases, spends at once, and asks its owner for; and the rounds between its lease requests.
        let habits: Vec<_> = (0..regions)
            .map(|_| {
                let want = [0, 40, 300, 900][index(4)];
                (want, [0, 2, 30, 900][index(4)], [0, 0, 25, 400][index(4)], [3, 10, 200][index(3)])
            })
            .collect();
        for _ in 0..index(140) {
            for (sidecar, &(want, spent, checked, pause)) in sidecars.iter_mut().zip(&habits) {
                if index(pause) == 0 {
                    sidecar.renew(&mut peers, (want.min(index(2) as u64), want), index(6) == 0);
                }
                if index(6) == 0 {
                    sidecar.spend(&mut peers, spent);
                    peers.check(sidecar.region, checked);
                } else if index(12) == 0 {
                    rollbacks
                        .extend(peers.check_in_vain(sidecar.region, checked).map(|it| (sidecar.region, it)));
                }
            }
            for (region, rollback) in rollbacks.extract_if(.., |_| index(10) == 0) {
                peers.commit(region, rollback);
            }
            peers.round(|from, to| !is_cut[from * regions + to]);
        }
    }
    (peers, sidecars.iter().map(|sidecar| sidecar.spent).sum())
}

#[test]
fn leases_and_rollbacks_keep_a_strict_limit_under_any_partition() {
    let mut with_leases = 0;
    for seed in 0..if is_nightly() { 20_000 } else { 400 } {
        let (peers, spent) = run(seed);
        assert!(peers.is_within_limit(), "seed {seed}: {:?} admitted {:?}", peers.limit, peers.admitted);
        with_leases += u64::from(spent > 100);
    }
    assert!(with_leases > 100, "only {with_leases} runs spent many leased tokens");
}

#[test]
fn a_lease_from_before_a_partition_counts_once_against_its_sides_part() {
    for (limit, spent) in yearly_limits(900).into_iter().flat_map(|limit| [(limit.clone(), 0), (limit, 200)])
    {
        let (mut peers, mut sidecar) = (Peers::new(3, limit, Consistency::Strict), Sidecar::new(0));
        while sidecar.leases.is_empty() {
            sidecar.renew(&mut peers, (0, 200), false);
            peers.round(|_, _| true);
        }
        peers.check(0, 1);
        peers.rounds(50, |_, _| false);
        sidecar.spend(&mut peers, spent);
        sidecar.renew(&mut peers, (0, 0), true);

        peers.use_up(0, |_, _| false);

        assert!((299..=300).contains(&peers.total()), "{} after {spent}: {:?}", peers.total(), peers.limit);
    }
}
