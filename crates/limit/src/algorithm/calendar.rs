//! Where calendar windows begin and end in a time zone.
//!
//! Invariant: windows cover all time without gap or overlap, and any timestamp in a window finds the same bounds. Minutes
//! and hours follow the current UTC offset, so a repeated hour is two windows. Days and longer begin at the first midnight
//! of their date, even if clocks later step back over it. Date arithmetic is left to jiff.

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use leasehold_model::{Nanos, Stamp};

use super::window::Bounds;
use crate::{CalendarUnit, Zone};
pub(super) use cache::cached_bounds;

mod cache;
#[cfg(test)]
mod tests;

const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// The most that a zone sets its clocks back. A test checks it against the compiled-in database.
const STEP_BACK_SECS_MAX: u64 = 3 * 3_600;

impl CalendarUnit {
    /// No present or future window of this unit lasts longer in `zone`.
    #[must_use]
    pub fn longest(self, zone: &Zone) -> Nanos {
        let step_back_secs = if zone.name() == "UTC" { 0 } else { STEP_BACK_SECS_MAX };
        let of_days = |days: u64| days * 86_400 + step_back_secs;
        Nanos::from_secs(match self {
            // A step of the clock can only shorten these.
            Self::Minute => 60,
            Self::Hour => 3_600,
            Self::Day => of_days(1),
            Self::Week => of_days(7),
            Self::Month => of_days(31),
            Self::Year => of_days(366),
        })
    }
}

/// The calendar window that `at` lies in.
fn bounds(unit: CalendarUnit, zone: &TimeZone, at: Stamp) -> Bounds {
    let second = second_of(at);
    let window = match unit {
        CalendarUnit::Minute => clock_window(zone, second, 60),
        CalendarUnit::Hour => clock_window(zone, second, 3_600),
        CalendarUnit::Day | CalendarUnit::Week | CalendarUnit::Month | CalendarUnit::Year => {
            date_window(zone, second, |date| first_date(unit, date), |first| next_date(unit, first))
        }
    };
    bounds_at(at, window)
}

/// The month that `at` lies in, when months begin on `day`, or on their last day if they are shorter.
fn billing_month(day: u8, zone: &TimeZone, at: Stamp) -> Bounds {
    let renewal = |date: Date, months_later: i64| {
        let first = date.first_of_month().saturating_add(months_later.months());
        first.saturating_add((i64::from(day) - 1).days()).min(first.last_of_month())
    };
    let latest = |date| renewal(date, if date < renewal(date, 0) { -1 } else { 0 });
    bounds_at(at, date_window(zone, second_of(at), latest, |first| renewal(first, 1)))
}

fn second_of(at: Stamp) -> i64 {
    i64::try_from(at.0 / NANOS_PER_SECOND).expect("2^64 ns are fewer than 2^63 s")
}

fn bounds_at(at: Stamp, (start, end): (i64, i64)) -> Bounds {
    // Clamp a window that began before the epoch. No timestamp is earlier.
    let start = u64::try_from(start).unwrap_or(0) * NANOS_PER_SECOND;
    let whole = u64::try_from(end - second_of(at)).expect("a window ends after every second in it");
    Bounds { start: Stamp(start), until_end: Nanos(whole * NANOS_PER_SECOND - at.0 % NANOS_PER_SECOND) }
}

/// Seconds at which the minute or hour of `second` begins and ends by the zone's own clock.
fn clock_window(zone: &TimeZone, second: i64, size: i64) -> (i64, i64) {
    let offset = offset_at(zone, second);
    let start = (second + offset).div_euclid(size) * size - offset;
    let end = start + size;
    // A step of the clock by less than a whole window (Pyongyang 2018) ends one early and begins another late.
    let in_step = |other: i64| (offset_at(zone, other) - offset).rem_euclid(size) == 0;
    let start =
        if in_step(start) { start } else { last_offset_change(zone, second).unwrap_or(start).max(start) };
    let end = if in_step(end - 1) { end } else { next_offset_change(zone, second).unwrap_or(end).min(end) };
    (start, end)
}

/// Seconds at which the day, week, month or year of `second` begins and ends.
fn date_window(
    zone: &TimeZone,
    second: i64,
    first_of: impl Fn(Date) -> Date,
    next: impl Fn(Date) -> Date,
) -> (i64, i64) {
    let local = zone.to_offset(timestamp(second)).to_datetime(timestamp(second)).date();
    let first = first_of(local);
    let after = next(first);
    let (start, end) = (midnight(zone, first), midnight(zone, after));
    // Where a step of the clock crosses midnight the date runs ahead of, or back behind, the boundary that counts.
    if second >= end {
        (end, midnight(zone, next(after)))
    } else if second < start {
        (midnight(zone, first_of(first.saturating_sub(1.day()))), start)
    } else {
        (start, end)
    }
}

fn first_date(unit: CalendarUnit, date: Date) -> Date {
    match unit {
        CalendarUnit::Minute | CalendarUnit::Hour | CalendarUnit::Day => date,
        CalendarUnit::Week => date.saturating_sub(i64::from(date.weekday().to_monday_zero_offset()).days()),
        CalendarUnit::Month => date.first_of_month(),
        CalendarUnit::Year => date.first_of_year(),
    }
}

fn next_date(unit: CalendarUnit, first: Date) -> Date {
    // Adding a span of months or years takes several times as long.
    let last = match unit {
        CalendarUnit::Minute | CalendarUnit::Hour | CalendarUnit::Day => first,
        CalendarUnit::Week => first.saturating_add(6.days()),
        CalendarUnit::Month => first.last_of_month(),
        CalendarUnit::Year => first.last_of_year(),
    };
    last.tomorrow().unwrap_or(Date::MAX)
}

/// The second at which a date begins: its first midnight, or where clocks skip that, the step.
fn midnight(zone: &TimeZone, date: Date) -> i64 {
    zone.to_timestamp(date.at(0, 0, 0, 0))
        .expect("dates until 2556 are far inside what jiff can tell")
        .as_second()
}

fn offset_at(zone: &TimeZone, second: i64) -> i64 {
    i64::from(zone.to_offset(timestamp(second)).seconds())
}

/// The latest change of offset that `second` has seen.
fn last_offset_change(zone: &TimeZone, second: i64) -> Option<i64> {
    zone.preceding(timestamp(second + 1)).next().map(|step| step.timestamp().as_second())
}

/// The first change of offset after `second`.
fn next_offset_change(zone: &TimeZone, second: i64) -> Option<i64> {
    zone.following(timestamp(second)).next().map(|step| step.timestamp().as_second())
}

fn timestamp(second: i64) -> Timestamp {
    Timestamp::from_second(second).expect("stamps end in 2554, jiff's range in 9999")
}
