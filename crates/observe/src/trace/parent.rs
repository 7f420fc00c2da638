//! Parses the W3C Trace Context `traceparent` header. Pure.

use leasehold_model::TraceContext;

/// Bytes of the fields that every version has.
const LENGTH: usize = 55;
/// The flag of a trace that is recorded.
const SAMPLED: u64 = 1;

/// A parsed `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parent {
    /// The caller's span.
    pub context: TraceContext,
    /// Whether the caller records it.
    pub sampled: bool,
}

impl Parent {
    /// Parses the header. Returns `None` if it is invalid, which callers treat as absent.
    ///
    /// Source: <https://www.w3.org/TR/trace-context/#traceparent-header>.
    #[must_use]
    pub fn read(header: &[u8]) -> Option<Self> {
        let (known, rest) = header.split_at_checked(LENGTH)?;
        let (version, known) = known.split_at(2);
        // Later versions may add fields after a dash. Version 255 is invalid.
        let ends = match version {
            b"00" => rest.is_empty(),
            b"ff" => false,
            _ => rest.first().is_none_or(|&next| next == b'-'),
        };
        let dashes = known[0] == b'-' && known[33] == b'-' && known[50] == b'-';
        if !ends || !dashes {
            return None;
        }
        hex(version)?;
        let trace = u128::from(hex(&known[1..17])?) << 64 | u128::from(hex(&known[17..33])?);
        let context = TraceContext::new(trace, hex(&known[34..50])?)?;
        Some(Self { context, sampled: hex(&known[51..])? & SAMPLED != 0 })
    }
}

/// At most 16 digits, lower case as the header has them.
fn hex(digits: &[u8]) -> Option<u64> {
    digits.iter().try_fold(0, |number: u64, digit| {
        let digit = match digit {
            b'0'..=b'9' => digit - b'0',
            b'a'..=b'f' => digit - b'a' + 10,
            _ => return None,
        };
        Some(number << 4 | u64::from(digit))
    })
}

#[cfg(test)]
mod tests;
