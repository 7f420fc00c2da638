//! The rate limit on incoming datagrams per source address: its burst, its rate, and a full table of sources.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::*;

const SECOND: u64 = 1_000_000_000;

fn v4(number: u32) -> IpAddr {
    IpAddr::V4(Ipv4Addr::from_bits(number))
}

fn taken(limiter: &mut SourceRateLimiter, source: IpAddr, now: u64, tries: u64) -> usize {
    (0..tries).filter(|_| limiter.take(source, now)).count()
}

#[test]
fn a_source_gets_its_burst_then_its_rate() {
    let mut limiter = SourceRateLimiter::new();
    assert_eq!(taken(&mut limiter, v4(1), 0, 5_000), 2_000);
    assert_eq!(taken(&mut limiter, v4(1), SECOND / 2, 5_000), 1_000);
    assert_eq!(taken(&mut limiter, v4(1), 100 * SECOND, 5_000), 2_000);
}

#[test]
fn one_source_does_not_cost_another() {
    let mut limiter = SourceRateLimiter::new();
    taken(&mut limiter, v4(1), 0, 5_000);
    assert_eq!(taken(&mut limiter, v4(2), 0, 10), 10);
}

#[test]
fn time_that_runs_backwards_gives_nothing() {
    let mut limiter = SourceRateLimiter::new();
    taken(&mut limiter, v4(1), SECOND, 5_000);
    assert!(!limiter.take(v4(1), 0));
    assert!(!limiter.take(v4(1), SECOND));
}

#[test]
fn addresses_of_one_ipv6_network_share_a_budget() {
    let mut limiter = SourceRateLimiter::new();
    let at = |host: u128| IpAddr::V6(Ipv6Addr::from_bits((0x2001 << 112) | host));
    assert_eq!(taken(&mut limiter, at(1), 0, 5_000), 2_000);
    assert!(!limiter.take(at(2), 0));
    assert!(limiter.take(at(1 << 64), 0));
    let mapped = IpAddr::V6(Ipv4Addr::LOCALHOST.to_ipv6_mapped());
    assert_eq!(source_key(mapped), IpAddr::V4(Ipv4Addr::LOCALHOST));
}

#[test]
fn a_full_table_shares_one_bucket_until_a_source_is_idle() {
    let mut limiter = SourceRateLimiter::new();
    let many = u32::try_from(SOURCES_MAX).unwrap();
    for source in 0..many {
        limiter.take(v4(source), 0);
    }
    let beyond = (many..many + 5_000).filter(|source| limiter.take(v4(*source), 0)).count();
    assert_eq!(beyond, 2_000);
    assert_eq!(limiter.sources.len(), SOURCES_MAX);
    assert!(limiter.take(v4(many), SECOND));
    assert_eq!(limiter.sources.len(), 1, "all others were at rest");
}
