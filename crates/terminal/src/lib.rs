//! Tables, numbers and untrusted text for a terminal. Nothing here prints.

mod table;
#[cfg(test)]
mod tests;

// `number` and `text` declare the columns of a `table`.
pub use table::{Column, number, table, text};

/// The assumed terminal width.
pub const COLUMNS: usize = 80;

/// Makes untrusted text safe to print. Each control or bidirectional formatting character, except newline and tab,
/// becomes one replacement character, which preserves alignment.
pub fn visible(text: &str) -> String {
    let is_bidi = |c| matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let is_control = |c: char| c.is_control() && !matches!(c, '\n' | '\t');
    text.chars().map(|c| if is_control(c) || is_bidi(c) { char::REPLACEMENT_CHARACTER } else { c }).collect()
}

/// Formats a count with thousands separators: `1,234,567`.
pub fn count(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a duration, rounding up: `12s`, `1m 30s`, `250ms`.
pub fn duration(nanos: u64) -> String {
    const MILLI: u64 = 1_000_000;
    const SECOND: u64 = 1_000_000_000;
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..MILLI => format!("{}us", nanos.div_ceil(1_000)),
        MILLI..SECOND => format!("{}ms", nanos.div_ceil(MILLI)),
        SECOND.. => long_duration(nanos.div_ceil(MILLI)),
    }
}

fn long_duration(millis: u64) -> String {
    let seconds = millis.div_ceil(1_000);
    match seconds {
        0..=60 => decimal(millis),
        61..3_600 => two_units(seconds, 60, "m", 1, "s"),
        3_600..86_400 => two_units(seconds, 3_600, "h", 60, "m"),
        86_400.. => two_units(seconds, 86_400, "d", 3_600, "h"),
    }
}

fn decimal(millis: u64) -> String {
    let (whole, rest) = (millis / 1_000, millis % 1_000);
    if rest == 0 {
        return format!("{whole}s");
    }
    format!("{}s", format!("{whole}.{rest:03}").trim_end_matches('0'))
}

fn two_units(seconds: u64, large: u64, large_name: &str, small: u64, small_name: &str) -> String {
    let seconds = seconds.div_ceil(small) * small;
    let (whole, rest) = (seconds / large, seconds % large / small);
    if rest == 0 { format!("{whole}{large_name}") } else { format!("{whole}{large_name} {rest}{small_name}") }
}
