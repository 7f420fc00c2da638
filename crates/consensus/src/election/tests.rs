//! Pre-vote tallies and the election timer.
//!
//! A voter replies for how much longer a leader's lease binds it (`leader_for`), and whether the candidate's log is
//! `behind` its own. The verdict `LeaderHeard` carries the wait until a majority is free to vote.

use proptest::prelude::*;

use super::*;

const WOULD_VOTE: PreVoteReply = PreVoteReply { leader_for: Nanos::ZERO, behind: false };
const BEHIND: PreVoteReply = PreVoteReply { leader_for: Nanos::ZERO, behind: true };

const fn has_leader_for_ms(millis: u64) -> PreVoteReply {
    PreVoteReply { leader_for: Nanos::from_millis(millis), behind: false }
}

/// Checks the verdict for replica 1, whose own reply defaults to `WOULD_VOTE`.
fn check(voter_sets: &[&[u64]], replies: &[(u64, PreVoteReply)], expected: Verdict) {
    let sets: Vec<BTreeSet<u64>> = voter_sets.iter().map(|set| set.iter().copied().collect()).collect();
    let replies = std::iter::once((1, WOULD_VOTE)).chain(replies.iter().copied()).collect();
    assert_eq!(tally(&sets, &replies), expected);
}

#[test]
fn the_candidates_own_reply_counts() {
    // This replica alone may be upholding a leader's lease.
    check(
        &[&[1, 2, 3]],
        &[(1, has_leader_for_ms(120)), (2, WOULD_VOTE)],
        Verdict::LeaderHeard(Nanos::from_millis(120)),
    );
    check(&[&[1, 2, 3]], &[(1, has_leader_for_ms(120)), (2, WOULD_VOTE), (3, WOULD_VOTE)], Verdict::Elect);
}

#[test]
fn timings_that_can_not_work_are_refused() {
    let ms = Nanos::from_millis;
    let good = Timing::default();
    assert_eq!(good.check(), Ok(()));
    for bad in [
        Timing { heartbeat: ms(200), ..good },
        Timing { election_min: ms(299), ..good },
        Timing { election_max: ms(400), ..good },
    ] {
        assert!(bad.check().is_err(), "{bad:?}");
    }
}

#[test]
fn one_of_two_others_is_a_majority_with_oneself() {
    check(&[&[1, 2, 3]], &[(2, WOULD_VOTE)], Verdict::Elect);
}

#[test]
fn nobody_else_is_no_majority() {
    check(&[&[1, 2, 3]], &[], Verdict::NoMajority);
}

#[test]
fn a_lone_voter_agrees_with_itself() {
    check(&[&[1]], &[], Verdict::Elect);
}

#[test]
fn a_pre_vote_is_retried_when_a_majority_is_free_of_the_lease() {
    check(
        &[&[1, 2, 3]],
        &[(2, has_leader_for_ms(200)), (3, has_leader_for_ms(90))],
        Verdict::LeaderHeard(Nanos::from_millis(90)),
    );
}

#[test]
fn a_minority_that_hears_a_leader_does_not_count() {
    check(&[&[1, 2, 3]], &[(2, has_leader_for_ms(200)), (3, WOULD_VOTE)], Verdict::Elect);
}

#[test]
fn a_log_that_is_behind_a_majority_never_leads() {
    check(&[&[1, 2, 3]], &[(2, BEHIND), (3, BEHIND)], Verdict::Behind);
}

#[test]
fn a_log_that_is_behind_one_of_two_can_lead() {
    check(&[&[1, 2, 3]], &[(2, BEHIND), (3, WOULD_VOTE)], Verdict::Elect);
}

#[test]
fn both_sets_have_to_agree_during_a_change() {
    check(&[&[1, 2, 3], &[3, 4, 5]], &[(2, WOULD_VOTE), (3, WOULD_VOTE)], Verdict::NoMajority);
    check(&[&[1, 2, 3], &[3, 4, 5]], &[(2, WOULD_VOTE), (3, WOULD_VOTE), (4, WOULD_VOTE)], Verdict::Elect);
}

#[test]
fn the_timeout_is_within_bounds_and_shortest_for_the_preferred_replica() {
    let timing = Timing::default();
    for seed in 0..200 {
        let at = Stamp(1_000_000_000);
        let [preferred, other] = [true, false].map(|preferred| {
            let mut election = Election::new(timing, seed, preferred, Stamp::ZERO);
            election.record_leader_contact(at);
            election.due().unwrap().since(at)
        });
        assert!(timing.election_min <= preferred && preferred < other && other <= timing.election_max);
    }
}

#[test]
fn the_preferred_replica_campaigns_immediately_only_in_a_new_group() {
    let now = Stamp(5_000_000_000);
    let mut election = Election::new(Timing::default(), 3, false, now);
    assert!(election.due().unwrap() > now);
    election.prefer(true, now);
    assert_eq!(election.due(), Some(now));
    election.record_leader_contact(now);
    election.prefer(true, now);
    assert!(election.due().unwrap() > now);
}

#[test]
fn a_broken_connection_shortens_the_timeout() {
    for (preferred, most) in [(true, DISCONNECT_DELAY_PREFERRED), (false, DISCONNECT_DELAY_OTHERS.1)] {
        let mut election = Election::new(Timing::default(), 3, preferred, Stamp::ZERO);
        election.record_leader_contact(Stamp(5_000_000_000));
        election.leader_lost(Stamp(5_000_000_000));
        assert!(election.due().unwrap().since(Stamp(5_000_000_000)) <= most);
    }
}

#[test]
fn leader_contact_postpones_the_pre_vote() {
    let mut election = Election::new(Timing::default(), 3, false, Stamp::ZERO);
    let (lost, heard) = (Stamp(5_000_000_000), Stamp(5_000_000_001));
    election.leader_lost(lost);
    election.record_leader_contact(heard);
    assert!(!election.start_pre_vote(heard.after(Nanos::from_millis(299))));
    assert!(election.start_pre_vote(heard.after(Nanos::from_millis(600))));
}

#[test]
fn pre_votes_do_not_overlap() {
    let mut election = Election::new(Timing::default(), 3, true, Stamp::ZERO);
    assert!(election.start_pre_vote(Stamp::ZERO));
    assert!(!election.start_pre_vote(Stamp(u64::MAX)));
    assert_eq!(election.due(), None);
    election.finish_pre_vote(Stamp(9), Verdict::NoMajority);
    assert!(election.due().unwrap() > Stamp(9));
}

proptest! {
    #[test]
    fn a_candidate_gets_agreement_exactly_when_no_majority_has_a_longer_log(
        logs in proptest::collection::vec(0_u8..4, 3..6),
    ) {

        let voters: BTreeSet<u64> = (0..logs.len() as u64).collect();
        for mine in &logs {
            let replies: BTreeMap<u64, PreVoteReply> = logs.iter().enumerate()
                .map(|(node, log)| (node as u64, PreVoteReply { leader_for: Nanos::ZERO, behind: log > mine }))
                .collect();
            let ahead = logs.iter().filter(|log| *log > mine).count();
            let elects = tally(std::slice::from_ref(&voters), &replies) == Verdict::Elect;
            prop_assert_eq!(elects, logs.len() - ahead > logs.len() / 2);
        }
    }
}
