//! A holder's share of a fallback reserve, its *allowance*, is never exceeded, and fills from empty.

use leasehold_limit::{CalendarUnit, Zone};

use super::*;

const KEY: Key = Key { high: 1, low: 2 };
/// The rule's number of shares. Only a slot whose index is below it has one.
const SHARES: u32 = 8;

fn bucket(burst: u64, n: u64, period: Nanos) -> Limit {
    Limit::new(Algorithm::TokenBucket { burst }, n, period).expect("numbers that make a limit")
}

fn secs(secs: u64) -> BootTime {
    BootTime(secs * 1_000_000_000)
}

fn holding_slot_3() -> Allowances {
    let keys_max = 2;
    let mut allowances = Allowances::new(keys_max);
    let (slot, requested_at, granted_at) = (3, secs(0), secs(0));
    allowances.handle_slot(slot, requested_at, granted_at);
    allowances
}

/// How many of `tries` single units are admitted at second `at`.
fn admitted(allowances: &mut Allowances, limit: &Limit, share: Share, tries: u64, at: u64) -> u64 {
    let mut once = || {
        allowances.acquire(KEY, limit, share, SHARES, 1, secs(at)).is_some_and(|decision| decision.allowed)
    };
    (0..tries).map(|_| u64::from(once())).sum()
}

#[test]
fn a_share_begins_empty_and_fills_at_its_own_rate() {
    // Eight holders share 800,000 ppm, so each has a tenth: one token a second, up to 10.
    let (limit, share) = (bucket(100, 10, Nanos::from_secs(1)), Share::each(800_000, 8));
    let mut allowances = holding_slot_3();
    assert_eq!(admitted(&mut allowances, &limit, share, 20, 0), 0);
    assert_eq!(admitted(&mut allowances, &limit, share, 20, 4), 4);
    assert_eq!(admitted(&mut allowances, &limit, share, 20, 100), 10);
    assert_eq!(admitted(&mut allowances, &limit, share, 20, 100), 0);
}

/// Spends a share of 10 for ten windows that last up to `window_secs`.
#[track_caller]
fn check_window_share(limit: &Limit, window_secs: u64) {
    let share = Share::each(800_000, 8);
    let mut allowances = holding_slot_3();
    let mut spent = Vec::new();
    for at in (0..600).map(|step| step * window_secs / 60) {
        allowances.handle_slot(3, secs(at), secs(at));
        spent.push(admitted(&mut allowances, limit, share, 3, at));
        let span = spent.iter().rev().take(60).sum::<u64>();
        assert!(span <= 10, "{span} within a window, at second {at}");
    }
    // Less than 100, because the share starts empty, and is counted in a sliding log that is a little longer than a window.
    assert!(spent.iter().sum::<u64>() >= 80, "{} under {limit:?}", spent.iter().sum::<u64>());
}

#[test]
fn a_windows_share_holds_in_every_span_as_long_as_a_window() {
    for algorithm in [Algorithm::FixedWindow(Window::Epoch), Algorithm::SlidingLog, Algorithm::SlidingCounter]
    {
        check_window_share(&Limit::new(algorithm, 100, Nanos::from_secs(60)).expect("a window"), 60);
    }
}

#[test]
fn a_calendar_windows_share_returns_after_its_longest_window() {
    for (zone, day_hours) in [("UTC", 24), ("Europe/Berlin", 25), ("Antarctica/Troll", 26)] {
        let units =
            [(CalendarUnit::Minute, 60), (CalendarUnit::Hour, 3_600), (CalendarUnit::Day, day_hours * 3_600)];
        for (unit, window_secs) in units {
            let window = Window::Calendar { unit, zone: Zone::new(zone).expect("a zone") };
            let limit = Limit::new(Algorithm::FixedWindow(window), 100, Nanos::ZERO).expect("a window");
            check_window_share(&limit, window_secs);
        }
    }
}

#[test]
fn only_a_live_slot_below_the_bound_has_a_share() {
    let (limit, share) = (bucket(100, 10, Nanos::from_secs(1)), Share::each(500_000, 8));
    let mut allowances = Allowances::new(1);
    assert_eq!(allowances.acquire(KEY, &limit, share, SHARES, 1, secs(9)), None);
    allowances.handle_slot(3, secs(0), secs(0));
    assert!(allowances.acquire(KEY, &limit, share, 4, 1, secs(9)).is_some());
    assert_eq!(allowances.acquire(KEY, &limit, share, 3, 1, secs(9)), None);
    assert_eq!(allowances.acquire(KEY, &limit, share, SHARES, 1, secs(3_600)), None, "its hour is over");
    allowances.handle_slot(3, secs(3_000), secs(3_000));
    assert!(allowances.acquire(KEY, &limit, share, SHARES, 1, secs(6_000)).is_some());
}

#[test]
fn a_renewed_slot_keeps_its_share_and_a_new_one_starts_empty() {
    let (limit, share) = (bucket(100, 10, Nanos::from_secs(1)), Share::each(800_000, 8));
    let mut allowances = holding_slot_3();
    allowances.handle_slot(3, secs(50), secs(50));
    assert_eq!(admitted(&mut allowances, &limit, share, 20, 50), 10);
    allowances.handle_slot(4, secs(60), secs(60));
    assert_eq!(admitted(&mut allowances, &limit, share, 20, 60), 0);
    allowances.handle_slot(3, secs(55), secs(60));
    assert_eq!(allowances.slot(secs(60)), Some(4), "an answer that was long under way");
}

#[test]
fn at_the_bound_only_allowances_that_are_full_make_room() {
    let (limit, share) = (bucket(100, 10, Nanos::from_secs(1)), Share::each(800_000, 8));
    let key = |low| Key { high: 0, low };
    let mut allowances = holding_slot_3();
    for low in 0..2 {
        assert!(allowances.acquire(key(low), &limit, share, SHARES, 1, secs(100)).is_some());
    }
    assert_eq!(allowances.acquire(key(2), &limit, share, SHARES, 1, secs(100)), None);
    assert!(allowances.acquire(key(2), &limit, share, SHARES, 1, secs(102)).is_some());
}

#[test]
fn a_full_table_has_room_as_soon_as_a_key_has_refilled() {
    let (limit, share) = (bucket(1_000, 1_000, Nanos::from_secs(1)), Share::each(800_000, 8));
    let mut allowances = holding_slot_3();
    let mut has_room = |low, after_ms: u64| {
        let now = BootTime(secs(100).0 + after_ms * 1_000_000);
        allowances.acquire(Key { high: 0, low }, &limit, share, SHARES, 1, now).is_some()
    };
    assert_eq!([0, 1, 2].map(|low| has_room(low, 0)), [true, true, false]);
    assert_eq!([9, 10].map(|after_ms| has_room(2, after_ms)), [false, true]);
}

#[test]
fn a_new_key_sweeps_only_a_few_others_and_a_stream_of_them_always_has_room() {
    let (limit, share) = (bucket(100, 10, Nanos::from_secs(1)), Share::each(800_000, 8));
    let mut allowances = Allowances::new(1_000);
    allowances.handle_slot(3, secs(0), secs(0));
    // 700 keys a second, each of which takes a second to refill.
    for number in 0..10_000_u64 {
        let (key, before) =
            (Key { high: number.wrapping_mul(0x9e37_79b9_7f4a_7c15), low: 0 }, allowances.keys.len());
        let now = BootTime(secs(100).0 + number * 1_000_000_000 / 700);
        assert!(allowances.acquire(key, &limit, share, SHARES, 1, now).is_some(), "{number}");
        assert!(allowances.keys.len() + SWEPT_PER_NEW_KEY > before);
    }
}

#[test]
fn a_share_does_not_fill_while_its_slot_request_is_in_flight() {
    let (limit, share) = (bucket(100, 10, Nanos::from_secs(1)), Share::each(800_000, 8));
    let mut allowances = Allowances::new(1);
    allowances.handle_slot(3, secs(0), secs(5));
    assert_eq!(admitted(&mut allowances, &limit, share, 20, 5), 0);
}

#[test]
fn a_share_that_was_used_before_fills_from_when_its_reserve_grew() {
    let (limit, share) = (bucket(100, 10, Nanos::from_secs(1)), Share::each(800_000, 8));
    let mut allowances = holding_slot_3();
    assert_eq!(admitted(&mut allowances, &limit, share, 1, 20), 1);
    let grown = ReserveShare { limit: &limit, share, edges: SHARES, reserved_since: secs(100) };
    assert_eq!(allowances.acquire_from(KEY, grown, 0, secs(103)).unwrap().remaining, 3);
}

#[test]
fn a_share_under_another_limit_fills_from_its_last_use() {
    let ([old, new], share) =
        ([100, 200].map(|burst| bucket(burst, 10, Nanos::from_secs(1))), Share::each(800_000, 8));
    let mut allowances = holding_slot_3();
    assert_eq!(admitted(&mut allowances, &old, share, 20, 20), 10);
    assert_eq!(admitted(&mut allowances, &new, share, 20, 25), 5);
}
