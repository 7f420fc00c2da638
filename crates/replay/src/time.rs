//! Timestamps as logs write them. A date whose day and month could be swapped needs `--time-format`.

use jiff::fmt::{rfc2822, strtime};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{SignedDuration, Timestamp, civil};
use leasehold_model::Stamp;

/// Unambiguous layouts besides ISO 8601 and RFC 2822. The first is nginx's and Apache's.
const LAYOUTS: [&str; 8] = [
    "%d/%b/%Y:%H:%M:%S%.f %z",
    "%d/%b/%Y:%H:%M:%S%.f",
    "%Y-%m-%d %H:%M:%S%.f %z",
    "%Y-%m-%d %H:%M:%S%.f %:z",
    "%d/%b/%Y %H:%M:%S%.f",
    "%Y/%m/%d %H:%M:%S%.f",
    "%d.%m.%Y %H:%M:%S%.f",
    "%b %d, %Y @ %H:%M:%S%.f",
];

/// Spreadsheets count days from here.
const SERIAL_EPOCH: civil::DateTime = civil::datetime(1899, 12, 30, 0, 0, 0, 0);

/// The years 2000 to 2099 as such days.
const SERIAL_DAYS: std::ops::Range<u64> = 36_526..73_051;

/// How timestamps are read.
#[derive(Clone, Debug)]
pub struct TimeFormat {
    /// A `strptime` layout that replaces detection, or `spreadsheet` or `unix` for numbers.
    pub layout: Option<String>,
    /// The zone of times without an offset.
    pub zone: TimeZone,
}

impl TimeFormat {
    /// Reads a timestamp. A number counts units of 10^`unit` ns; without a unit, its size tells which.
    fn parse(&self, text: &str, unit: Option<u32>) -> Result<Stamp, String> {
        let nanos = |time: Timestamp| u64::try_from(time.as_nanosecond()).ok();
        let parsed = match self.layout.as_deref() {
            Some("spreadsheet") => serial_date(text, &self.zone).and_then(nanos),
            Some("unix") => number(text, unit),
            Some(layout) => by_layout(layout, text, &self.zone).and_then(nanos),
            None => number(text, unit).or_else(|| self.detect(text).and_then(nanos)),
        };
        parsed.map(Stamp).ok_or_else(|| {
            format!("cannot read the time \"{text:.60}\"; give its layout, such as --time-format '%d/%m/%Y %H:%M:%S'")
        })
    }

    /// As [`Self::parse`]. Of a local time that occurs twice, as when summer time ends, it takes the one nearer to `previous`.
    pub(super) fn parse_after(
        &self,
        previous: Option<Stamp>,
        text: &str,
        unit: Option<u32>,
    ) -> Result<Stamp, String> {
        let first = self.parse(text, unit)?;
        let nearer = || {
            let local = self.zone.to_datetime(Timestamp::from_nanosecond(first.0.into()).ok()?);
            let AmbiguousOffset::Fold { after, .. } = self.zone.to_ambiguous_timestamp(local).offset() else {
                return None;
            };
            // A time that has its own offset ignores this zone.
            let second = Self { zone: TimeZone::fixed(after), ..self.clone() }.parse(text, unit).ok()?;
            (second.0.abs_diff(previous?.0) < first.0.abs_diff(previous?.0)).then_some(second)
        };
        Ok(nearer().unwrap_or(first))
    }

    fn detect(&self, text: &str) -> Option<Timestamp> {
        let utc = TimeZone::UTC;
        let (text, zone) = text.strip_suffix(" UTC").map_or((text, &self.zone), |text| (text, &utc));
        let iso =
            || text.parse().ok().or_else(|| zone.to_timestamp(text.parse::<civil::DateTime>().ok()?).ok());
        (text.as_bytes().get(4) == Some(&b'-'))
            .then(iso)
            .flatten()
            .or_else(|| LAYOUTS.iter().find_map(|layout| by_layout(layout, text, zone)))
            .or_else(|| rfc2822::parse(text).ok().map(|time| time.timestamp()))
    }
}

/// Whether a number could be a spreadsheet's serial date, or a date without separators such as `202603041000`.
pub(super) fn may_be_a_date(text: &str) -> bool {
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));
    let is_compact = || {
        matches!(whole.len(), 8 | 12 | 14)
            && whole.starts_with("20")
            && whole[..8].parse::<civil::Date>().is_ok()
    };
    fraction.bytes().all(|byte| byte.is_ascii_digit())
        && whole.parse::<u64>().is_ok_and(|days| SERIAL_DAYS.contains(&days) || is_compact())
}

/// Rounded to milliseconds, which is what spreadsheets keep.
fn serial_date(text: &str, zone: &TimeZone) -> Option<Timestamp> {
    const DIGITS: u32 = 12;
    let (days, one_day) = (i128::from(number(&text.replace(',', "."), Some(DIGITS))?), 10_i128.pow(DIGITS));
    let millis = i64::try_from((days * 86_400_000 + one_day / 2) / one_day).ok()?;
    zone.to_timestamp(SERIAL_EPOCH.checked_add(SignedDuration::from_millis(millis)).ok()?).ok()
}

fn by_layout(layout: &str, text: &str, zone: &TimeZone) -> Option<Timestamp> {
    let time = strtime::parse(layout, text).ok()?;
    time.to_timestamp().ok().or_else(|| zone.to_timestamp(time.to_datetime().ok()?).ok())
}

fn number(text: &str, unit: Option<u32>) -> Option<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let whole: u64 = whole.parse().ok()?;
    // 10^11 seconds is beyond the year 5000, and 10^11 milliseconds is in 1973.
    let unit = unit.unwrap_or(match whole.checked_ilog10() {
        None | Some(..=10) => 9,
        Some(11..=13) => 6,
        Some(14..=16) => 3,
        Some(_) => 0,
    });
    let mut scale = 10_u64.pow(unit);
    fraction.chars().try_fold(whole.checked_mul(scale)?, |nanos, digit| {
        scale /= 10;
        nanos.checked_add(u64::from(digit.to_digit(10)?) * scale)
    })
}

/// In UTC.
pub(super) fn to_rfc3339(at: Stamp) -> String {
    Timestamp::from_nanosecond(at.0.into()).expect("u64 nanoseconds end in the year 2554").to_string()
}
