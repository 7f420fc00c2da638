//! When leader leases start and expire. A voter that accepts an append *promises* to refuse other candidates for one
//! lease, and so *upholds* the leader's. The leader counts on a tenth less, to allow for clock drift.

use super::*;

const LEASE: Nanos = Nanos::from_millis(300);
const START: Stamp = Stamp(10_000_000_000);

fn ms(millis: u64) -> Stamp {
    START.after(Nanos::from_millis(millis))
}

/// Whether node 1, the leader of term 5, has its lease after these (follower, term, sent ms) appends.
fn has_lease(accepted: &[(u64, u64, u64)], at: u64) -> bool {
    let leader_lease = LeaderLease::new(LEASE, Stamp::ZERO);
    accepted
        .iter()
        .for_each(|(follower, term, sent)| leader_lease.record_accepted_append(*follower, *term, ms(*sent)));
    leader_lease.has_lease(1, 5, &[BTreeSet::from([1, 2, 3])], ms(at))
}

#[test]
fn one_of_two_followers_upholds_a_lease_for_less_than_its_own_promise() {
    assert!(has_lease(&[(2, 5, 0)], 269));
    assert!(!has_lease(&[(2, 5, 0)], 270));
}

#[test]
fn nobody_upholds_a_lease_alone_in_a_group_of_three() {
    assert!(!has_lease(&[], 0));
}

#[test]
fn what_was_accepted_in_an_earlier_term_upholds_nothing() {
    assert!(!has_lease(&[(2, 4, 0), (3, 4, 0)], 1));
}

#[test]
fn what_was_sent_earlier_and_accepted_later_shortens_nothing() {
    assert!(has_lease(&[(2, 5, 100), (2, 5, 0)], 300));
}

#[test]
fn a_non_voter_does_not_uphold_the_lease() {
    assert!(!has_lease(&[(4, 5, 0), (5, 5, 0)], 1));
}

#[test]
fn a_voter_promises_a_lease_after_it_heard_a_leader() {
    let leader_lease = LeaderLease::new(LEASE, Stamp::ZERO);
    assert_eq!(leader_lease.refuses_votes_for(START, REFUSAL_AFTER_VOTE), Nanos::ZERO);
    leader_lease.record_leader_contact(START);
    assert_eq!(leader_lease.refuses_votes_for(ms(100), REFUSAL_AFTER_VOTE), Nanos::from_millis(200));
    assert_eq!(leader_lease.refuses_votes_for(ms(300), REFUSAL_AFTER_VOTE), Nanos::ZERO);
}

#[test]
fn a_restarted_voter_keeps_a_promise_that_it_may_have_made() {
    let no_votes_until = ms(300);
    let leader_lease = LeaderLease::new(LEASE, no_votes_until);
    assert_eq!(leader_lease.refuses_votes_for(ms(100), REFUSAL_AFTER_VOTE), Nanos::from_millis(200));
    assert_eq!(leader_lease.restart_delay(ms(301)), Nanos::ZERO);
}

#[test]
fn a_candidate_that_has_a_vote_gets_the_time_to_win() {
    let leader_lease = LeaderLease::new(LEASE, Stamp::ZERO);
    leader_lease.record_vote(START);
    assert_eq!(
        leader_lease.refuses_votes_for(ms(50), REFUSAL_AFTER_VOTE),
        Nanos(REFUSAL_AFTER_VOTE.0 - Nanos::from_millis(50).0)
    );
    assert_eq!(
        leader_lease.refuses_votes_for(START.after(REFUSAL_AFTER_VOTE), REFUSAL_AFTER_VOTE),
        Nanos::ZERO
    );
}

#[test]
fn a_lease_that_was_given_up_is_not_renewed_by_late_replies() {
    let (leader_lease, voters) = (LeaderLease::new(Nanos(100), Stamp::ZERO), [BTreeSet::from([1, 2, 3])]);
    leader_lease.resign(4);
    leader_lease.record_accepted_append(2, 4, Stamp(10));
    assert!(!leader_lease.has_lease(1, 4, &voters, Stamp(11)));
    leader_lease.record_accepted_append(2, 6, Stamp(10));
    assert!(leader_lease.has_lease(1, 6, &voters, Stamp(11)));
}
