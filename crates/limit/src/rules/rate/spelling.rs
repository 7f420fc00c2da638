//! Everyday spellings of rates and counts, rewritten to the plain form: `100 per minute`, `10r/s`, `1k/s`, `0.5/s`.
//!
//! Invariant: a spelling with two readings is never guessed. `100/M` and `1.000/hour` stay errors.

use leasehold_model::Nanos;

use super::{Period, Rate, RateError, parse_period};

/// Words for what is counted; a word comes before those it ends with.
const NOUNS: [&str; 8] = ["requests", "request", "tokens", "calls", "hits", "reqs", "req", "r"];

const ABBREVIATIONS: [(&str, &str); 5] =
    [("rps", "s"), ("qps", "s"), ("rpm", "min"), ("rph", "h"), ("rpd", "d")];

/// The plain name of a unit, and its other names.
const UNITS: [(&str, &[&str]); 7] = [
    ("s", &["secs", "second", "seconds"]),
    ("min", &["m", "mins", "minute", "minutes"]),
    ("h", &["hr", "hrs", "hour", "hours"]),
    ("d", &["day", "days"]),
    ("w", &["wk", "week", "weeks"]),
    ("month", &["mo", "months"]),
    ("year", &["y", "yr", "years"]),
];

/// Reads a rate that is not in the plain form. `None`: it is no known spelling either.
pub(super) fn rate(text: &str) -> Option<Result<Rate, RateError>> {
    let (amount, per) = split(text.trim())?;
    let (amount, lower) = (amount.trim(), amount.trim().to_ascii_lowercase());
    let noun = NOUNS.iter().find(|noun| lower.ends_with(**noun)).map_or(0, |noun| noun.len());
    let (n, divisor) = fraction(&amount[..amount.len() - noun])?;
    if per.trim_matches(|c: char| c.is_ascii_digit() || c.is_whitespace()) == "M" {
        return Some(Err(RateError::AmbiguousUnit));
    }
    let per = match (period(per)?, divisor) {
        (per, 1) => per,
        (per, _) => Period::Length(Nanos(per.length().0.checked_mul(divisor)?)),
    };
    Some(Ok(Rate { n, per }))
}

/// Reads a whole number with separators or a suffix: `1_000`, `1,000`, `1.5k`, `2M`.
pub(in crate::rules) fn count(text: &str) -> Option<u64> {
    fraction(text).filter(|(_, divisor)| *divisor == 1).map(|(n, _)| n)
}

/// Reads a length such as `15m` or `15 minutes`.
pub(in crate::rules) fn duration(text: &str) -> Option<Nanos> {
    period(text).filter(|_| !text.ends_with('M')).map(Period::length)
}

fn split(text: &str) -> Option<(&str, &str)> {
    let lower = text.to_ascii_lowercase();
    let at_word = |word: &str| lower.find(word).map(|at| (&text[..at], &text[at + word.len()..]));
    let abbreviated =
        |(word, unit): (&str, &'static str)| Some((&text[..lower.strip_suffix(word)?.len()], unit));
    ["/", " per ", " every "]
        .into_iter()
        .find_map(at_word)
        .or_else(|| ABBREVIATIONS.into_iter().find_map(abbreviated))
}

fn period(text: &str) -> Option<Period> {
    let lower = text.trim().to_ascii_lowercase();
    let (number, word) = lower.split_at(lower.find(|c: char| !c.is_ascii_digit())?);
    let word = word.trim();
    let unit = UNITS.iter().find(|(_, names)| names.contains(&word)).map_or(word, |(plain, _)| plain);
    parse_period(&format!("{number}{}", unit.replace(' ', ""))).ok()
}

/// A decimal number as a fraction in lowest terms.
fn fraction(text: &str) -> Option<(u64, u64)> {
    let text = text.trim();
    let (text, scale) = match (text.strip_suffix(['k', 'K']), text.strip_suffix('M')) {
        (Some(text), _) => (text, 1_000),
        (_, Some(text)) => (text, 1_000_000),
        (None, None) => (text, 1),
    };
    let (whole, decimals) = text.split_once('.').unwrap_or((text, ""));
    let groups: Vec<_> = whole.split(['_', ',', ' ']).collect();
    let leading = (1..=3).contains(&groups[0].len()) && !whole.starts_with('0');
    let grouped = groups.len() == 1 || leading && groups[1..].iter().all(|group| group.len() == 3);
    let digits = groups.concat() + decimals;
    // In much of the world, 1.000 is a thousand.
    if !grouped || leading && decimals.len() == 3 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let mut n = digits.parse::<u64>().ok()?.checked_mul(scale)?;
    let mut divisor = 10_u64.checked_pow(decimals.len().try_into().ok()?)?;
    for factor in [2, 5] {
        while n.is_multiple_of(factor) && divisor.is_multiple_of(factor) {
            (n, divisor) = (n / factor, divisor / factor);
        }
    }
    Some((n, divisor))
}
