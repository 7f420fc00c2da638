//! Max-min fair division of a scarce amount.

/// The max-min fair share of `left` for the demand `own`. Small demands are met in full, and the others split the rest
/// equally.
pub(crate) fn max_min(mut left: u128, own: u64, others: impl Iterator<Item = u64>) -> u64 {
    let mut wanted: Vec<u64> = others.chain([own]).collect();
    wanted.sort_unstable();
    for (place, &one) in wanted.iter().enumerate() {
        let even = left / u128::try_from(wanted.len() - place).expect("fewer than 2^128");
        let even = u64::try_from(even).unwrap_or(u64::MAX);
        if one >= own || one > even {
            return own.min(even);
        }
        left -= u128::from(one);
    }
    0
}
