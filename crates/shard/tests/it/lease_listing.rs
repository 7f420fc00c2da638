//! Lease listings and statistics.

use leasehold_lease::{
    EdgeId, FallbackSlotRequest, LIFETIME_DEFAULT, LeaseRequest, MilliRate, Usage, owner_lifetime,
};
use leasehold_shard::{LeaseStats, ListedLease};

use super::*;

fn grant_lease(bench: &mut Bench, after: Nanos, n: u64, want: u64, usage: Vec<Usage>) {
    let (edge, rate) = (EdgeId(7), MilliRate(1_000));
    let ask = LeaseRequest {
        edge,
        key: key(n),
        need: 0,
        want,
        rate,
        lifetime: LIFETIME_DEFAULT,
        usage,
        slot: FallbackSlotRequest::ANY,
    };
    bench.one(after, Command::Lease(LeaseCommand { id: None, limit: 0, ask }));
}

fn outstanding(listing: &[ListedLease]) -> Vec<u64> {
    listing.iter().map(ListedLease::outstanding).collect()
}

/// Counters 1, 2 and 3 with 10, 30 and 20 units out.
fn three() -> Bench {
    let mut bench = Bench::new([bucket(100)]);
    for (n, want) in [(1, 10), (2, 30), (3, 20)] {
        grant_lease(&mut bench, secs(0), n, want, Vec::new());
    }
    bench
}

#[test]
fn leases_are_listed_with_their_tenant_largest_first() {
    let bench = three();
    let listing = bench.shard.list_leases(None, START, 10);
    assert_eq!((outstanding(&listing.leases), listing.more), (vec![30, 20, 10], false));
    let lease = listing.leases[0];
    assert_eq!((lease.key, lease.tenant, lease.edge), (key(2), TenantId(1), EdgeId(7)));
    assert_eq!(lease.expires_in, owner_lifetime(LIFETIME_DEFAULT));
    let listing = bench.shard.list_leases(None, START, 2);
    assert_eq!((outstanding(&listing.leases), listing.more), (vec![30, 20], true));
    assert_eq!(bench.shard.list_leases(Some(TenantId(2)), START, 10).leases, []);
    assert_eq!(bench.shard.list_leases(Some(TenantId(1)), START, 10).leases.len(), 3);
}

#[test]
fn an_expired_lease_is_not_listed_even_before_cleanup() {
    let ended = START.after(owner_lifetime(LIFETIME_DEFAULT));
    assert_eq!(three().shard.list_leases(None, ended, 10).leases, []);
}

#[test]
fn lease_statistics_add_up_and_survive_a_restart() {
    let mut bench = three();
    let lease = bench.shard.leases().find(|lease| lease.key == key(2)).expect("it is there").id;
    grant_lease(&mut bench, secs(1), 2, 0, vec![Usage { lease, spent_total: 12, returned_total: 8 }]);
    bench.restart();
    let numbers = bench.shard.lease_stats();
    let LeaseStats { leases, out, grants, granted, spent, returned, lapsed, violations, excess_max, .. } =
        numbers;
    assert_eq!((leases, out, grants, granted), (3, 40, 3, 60));
    assert_eq!((spent, returned, lapsed, violations, excess_max), (12, 8, 0, 0, 0));
    bench.batch(owner_lifetime(LIFETIME_DEFAULT), []);
    let LeaseStats { leases, out, lapsed, grants, .. } = bench.shard.lease_stats();
    assert_eq!((leases, out, lapsed, grants), (0, 0, 40, 3));
    assert_eq!(numbers.plus(numbers).spent, 24);
    let passed = |excess_max| LeaseStats { excess_max, ..numbers };
    assert_eq!(passed(3).plus(passed(2)).excess_max, 3, "the deepest of all, not their sum");
}
