//! The reported age of entries.

use bytes::Bytes;

use super::*;

fn id(term: u64, index: u64) -> EntryId {
    EntryId { term, node: term, index }
}

fn record(arrivals: &ArrivalTimes, term: u64, indexes: std::ops::RangeInclusive<u64>, now: u64) {
    let entries: Vec<Entry> =
        indexes.map(|index| Entry { id: id(term, index), data: Bytes::new() }).collect();
    arrivals.record(&entries, Stamp(now));
}

/// Checks the entry's age at time 100.
fn check(arrivals: &ArrivalTimes, term: u64, index: u64, expected: Option<u64>) {
    assert_eq!(arrivals.take(id(term, index), Stamp(100)), expected.map(Nanos), "{index} of term {term}");
}

#[test]
fn age_counts_from_arrival() {
    let arrivals = ArrivalTimes::default();
    record(&arrivals, 1, 5..=6, 30);
    record(&arrivals, 1, 7..=7, 40);
    check(&arrivals, 1, 5, Some(70));
    check(&arrivals, 1, 7, Some(60));
}

#[test]
fn a_truncated_entrys_arrival_time_is_discarded() {
    let arrivals = ArrivalTimes::default();
    record(&arrivals, 1, 5..=9, 30);
    record(&arrivals, 2, 6..=6, 40);
    check(&arrivals, 1, 5, Some(70));
    check(&arrivals, 2, 6, Some(60));
    check(&arrivals, 1, 7, None);
    record(&arrivals, 2, 7..=7, 50);
    check(&arrivals, 3, 7, None);
}

#[test]
fn replayed_and_snapshotted_entries_have_no_arrival_time() {
    let arrivals = ArrivalTimes::default();
    check(&arrivals, 1, 5, None);
    record(&arrivals, 1, 8..=9, 30);
    check(&arrivals, 1, 7, None);
    check(&arrivals, 1, 20, None);
    check(&arrivals, 1, 9, None);
}

#[test]
fn the_oldest_arrival_times_are_evicted() {
    let arrivals = ArrivalTimes::default();
    let last = u64::try_from(ARRIVALS_MAX).unwrap() + 1;
    record(&arrivals, 1, 1..=last, 30);
    check(&arrivals, 1, 1, None);
    check(&arrivals, 1, 2, Some(70));
    check(&arrivals, 1, last, Some(70));
}
