//! The calendar windows that this thread has looked up last. One check needs its window several times on each replica.
//!
//! Invariant: it changes no result, because every timestamp in a window finds the same bounds.

use std::cell::RefCell;

use leasehold_model::{Nanos, Stamp};

use super::Bounds;
use crate::{CalendarUnit, Zone};

/// Enough for every billing day of a zone. Calendars that share a slot displace each other.
const SLOTS: usize = 64;

thread_local! {
    static RECENT: RefCell<[Option<CachedWindow>; SLOTS]> = const { RefCell::new([const { None }; SLOTS]) };
}

struct CachedWindow {
    zone: Zone,
    unit: CalendarUnit,
    billing_day: Option<u8>,
    start: Stamp,
    length: Nanos,
}

/// The window that `at` lies in.
pub(in crate::algorithm) fn cached_bounds(
    unit: CalendarUnit,
    zone: &Zone,
    billing_day: Option<u8>,
    at: Stamp,
) -> Bounds {
    let compute = || match billing_day {
        Some(day) => super::billing_month(day, zone.tz(), at),
        None => super::bounds(unit, zone.tz(), at),
    };
    let look_up = |slot: &mut Option<CachedWindow>| {
        if let Some(cached) = slot
            && (cached.unit, cached.billing_day, &cached.zone) == (unit, billing_day, zone)
            && let Some(elapsed) =
                at.0.checked_sub(cached.start.0).filter(|&elapsed| elapsed < cached.length.0)
        {
            return Bounds { start: cached.start, until_end: Nanos(cached.length.0 - elapsed) };
        }
        let Bounds { start, until_end } = compute();
        let length = Nanos(at.since(start).0 + until_end.0);
        *slot = Some(CachedWindow { zone: zone.clone(), unit, billing_day, start, length });
        Bounds { start, until_end }
    };
    let index = zone.name().bytes().chain(billing_day).map(usize::from).sum::<usize>() + unit as usize;
    // The cache is gone while its thread ends.
    RECENT.try_with(|recent| look_up(&mut recent.borrow_mut()[index % SLOTS])).unwrap_or_else(|_| compute())
}
