//! Which node a route tries next as its group's leader, and with what timeout.
//!
//! The first argument of `Route::pick` is the leader that the local replica follows. A node is *silent* if it misses the
//! route's own timeout.

use super::*;

const ALL: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn pick(route: &mut Route, now: Time) -> Option<u64> {
    route.pick(None, ALL, now).map(|node| node.0)
}

#[test]
fn the_replicas_leader_is_tried_first_and_then_the_last_one_that_answered() {
    let (mut route, now) = (Route::default(), Time(0));
    assert_eq!(pick(&mut route, now), Some(1));
    route.record_attempt(NodeId(2), Attempt::Answered { latency: None }, now);
    assert_eq!(pick(&mut route, now), Some(2));
    assert_eq!(route.pick(Some(NodeId(3)), ALL, now), Some(NodeId(3)));
}

#[test]
fn a_leader_whose_connection_broke_is_tried_again_once_it_is_reconnected() {
    let (mut route, now) = (Route::default(), Time(0));
    route.record_attempt(NodeId(1), Attempt::Unreachable, now);
    assert_eq!(pick(&mut route, now), Some(2));
    route.reconnected(NodeId(1));
    assert_eq!(pick(&mut route, now), Some(1));
}

#[test]
fn a_hint_is_followed_and_who_gave_it_is_passed_over_for_a_moment() {
    let (mut route, now) = (Route::default(), Time(0));
    route.record_attempt(NodeId(1), Attempt::Redirected { hint: Some(NodeId(3)) }, now);
    assert_eq!(pick(&mut route, now), Some(3));
    route.record_attempt(NodeId(3), Attempt::Redirected { hint: None }, now);
    assert_eq!(pick(&mut route, now), Some(2));
    route.record_attempt(NodeId(2), Attempt::Redirected { hint: Some(NodeId(1)) }, now);
    assert_eq!(pick(&mut route, now), None);
    assert_eq!(pick(&mut route, now + SKIP_FOLLOWER_FOR), Some(1));
}

#[test]
fn a_stuck_replicas_former_leader_is_not_tried_first_after_every_pause() {
    let (mut route, [former, leader, next]) = (Route::default(), ALL);
    assert_eq!(route.pick(Some(former), ALL, Time(0)), Some(former));
    route.record_attempt(former, Attempt::Redirected { hint: Some(leader) }, Time(0));
    assert_eq!(route.pick(Some(former), ALL, Time(0) + SKIP_FOLLOWER_FOR), Some(leader));
    assert_eq!(route.pick(Some(next), ALL, Time(0) + SKIP_FOLLOWER_FOR), Some(next));
}

#[test]
fn a_silent_node_is_passed_over_even_when_others_name_it() {
    let (mut route, now) = (Route::default(), Time(0));
    route.record_attempt(NodeId(3), Attempt::Answered { latency: None }, now);
    route.record_attempt(NodeId(3), Attempt::Silent, now);
    route.record_attempt(NodeId(1), Attempt::Redirected { hint: Some(NodeId(3)) }, now);
    assert_eq!(pick(&mut route, now), Some(2));
    assert_eq!(pick(&mut route, now + SKIP_SILENT_FOR), Some(3));
}

#[test]
fn a_timeout_doubles_once_for_concurrent_attempts_and_resets_on_an_answer() {
    let (mut route, mut now) = (Route::default(), Time(0));
    for expected in [400, 800, 1600, 1600] {
        assert_eq!(route.timeout(NodeId(1)), ms(expected));
        route.record_attempt(NodeId(1), Attempt::Silent, now);
        // Another ask that was under way.
        route.record_attempt(NodeId(1), Attempt::Silent, now);
        now = now + SKIP_SILENT_FOR;
        pick(&mut route, now);
    }
    assert_eq!(route.timeout(NodeId(2)), ms(400));
    route.record_attempt(NodeId(2), Attempt::Answered { latency: None }, now);
    assert_eq!(route.timeout(NodeId(1)), ms(400));
}

#[test]
fn short_caller_timeouts_add_up_until_another_node_is_asked() {
    let (mut route, began) = (Route::default(), Time(0));
    let mut now = began;
    while now < began + TIMEOUT_MIN {
        assert_eq!(pick(&mut route, now), Some(1), "after {:?}", now.since(began));
        route.record_attempt(NodeId(1), Attempt::CallerTimedOut { sent_at: now }, now + ms(20));
        now = now + ms(21);
    }
    assert_eq!(pick(&mut route, now), Some(2));
}

#[test]
fn a_late_node_is_tried_again_if_another_names_it_or_none_is_left() {
    let (mut route, now) = (Route::default(), Time(0) + TIMEOUT_MIN);
    route.record_attempt(NodeId(1), Attempt::CallerTimedOut { sent_at: Time(0) }, now);
    assert_eq!(route.pick(None, [NodeId(1)], now), Some(NodeId(1)));
    assert_eq!(pick(&mut route, now), Some(2));

    route.record_attempt(NodeId(2), Attempt::Redirected { hint: Some(NodeId(1)) }, now);
    assert_eq!(pick(&mut route, now), Some(1));
}

#[test]
fn a_slow_node_that_sometimes_answers_in_time_is_not_skipped() {
    let (mut route, began) = (Route::default(), Time(0));
    for at in (0..2000).step_by(20) {
        let now = began + ms(at);
        let attempt = if at % 300 == 0 {
            Attempt::Answered { latency: None }
        } else {
            Attempt::CallerTimedOut { sent_at: now }
        };
        route.record_attempt(NodeId(1), attempt, now + ms(20));
        assert_eq!(pick(&mut route, now + ms(20)), Some(1));
    }
}

#[test]
fn a_leader_that_is_slow_with_every_answer_is_not_silent() {
    let (mut route, now) = (Route::default(), Time(0));
    for _ in 0..40 {
        route.record_attempt(NodeId(1), Attempt::Answered { latency: Some(ms(300)) }, now);
    }
    let timeout = route.timeout(NodeId(1));
    assert!(ms(1000) < timeout && timeout <= ms(1200), "{timeout:?}");
    // Whoever answers at once is waited for no longer than before.
    for _ in 0..40 {
        route.record_attempt(NodeId(1), Attempt::Answered { latency: Some(ms(3)) }, now);
    }
    assert_eq!(route.timeout(NodeId(1)), TIMEOUT_MIN);
    for _ in 0..40 {
        route.record_attempt(NodeId(1), Attempt::Answered { latency: Some(ms(3000)) }, now);
    }
    assert_eq!(route.timeout(NodeId(1)), TIMEOUT_MAX);
}

#[test]
fn a_distant_leader_is_taken_for_silent_only_once() {
    let mut route = Route::default();
    route.record_attempt(NodeId(1), Attempt::Answered { latency: Some(ms(240)) }, Time(0));
    assert_eq!(route.timeout(NodeId(1)), TIMEOUT_MIN);
    route.record_attempt(NodeId(1), Attempt::Silent, Time(0));
    route.record_attempt(NodeId(1), Attempt::Answered { latency: Some(ms(240)) }, Time(0));
    assert_eq!(route.timeout(NodeId(1)), ms(960));
}

#[test]
fn a_node_that_has_won_an_election_is_no_longer_passed_over() {
    let (mut route, now) = (Route::default(), Time(0));
    assert_eq!(pick(&mut route, now), Some(1));
    route.record_attempt(NodeId(1), Attempt::Redirected { hint: None }, now);
    assert_eq!(route.pick(Some(NodeId(1)), ALL, now), Some(NodeId(1)));
    route.record_attempt(NodeId(1), Attempt::Redirected { hint: None }, now);
    assert_eq!(route.pick(Some(NodeId(1)), ALL, now), Some(NodeId(2)));
}
