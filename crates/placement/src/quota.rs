//! Apportions an integer total by weight, with caps. Remainders go where they cause the fewest moves.

/// A zone or node that receives a quota.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim {
    /// Relative share.
    pub weight: u64,
    /// Its maximum quota.
    pub max: usize,
    /// Its current count. Rounding favours claims that already hold the extra unit.
    pub held: usize,
    /// Breaks the last ties.
    pub score: u64,
}

/// Divides `count` by weight, rounding each share up or down. Anything above a claim's `max` goes to the others. The
/// result sums to `min(count, Σ max)`.
pub(crate) fn apportion(count: usize, claims: &[Claim]) -> Vec<usize> {
    let mut quota = vec![0; claims.len()];
    let mut open: Vec<usize> =
        (0..claims.len()).filter(|&i| claims[i].weight > 0 && claims[i].max > 0).collect();
    let mut left = count;
    // Cap the claims whose share reaches their maximum, and divide the rest again.
    loop {
        let total: u128 = open.iter().map(|&i| u128::from(claims[i].weight)).sum();
        let (full, rest): (Vec<usize>, Vec<usize>) = open
            .iter()
            .partition(|&&i| left as u128 * u128::from(claims[i].weight) >= claims[i].max as u128 * total);
        if full.is_empty() {
            break;
        }
        for &i in &full {
            quota[i] = claims[i].max;
            left -= claims[i].max;
        }
        open = rest;
        if open.is_empty() {
            return quota;
        }
    }
    let total: u128 = open.iter().map(|&i| u128::from(claims[i].weight)).sum();
    if total == 0 {
        return quota;
    }
    let exact = |i: usize| left as u128 * u128::from(claims[i].weight);
    for &i in &open {
        quota[i] = usize::try_from(exact(i) / total).unwrap_or(claims[i].max).min(claims[i].max);
    }
    let mut remainder = left - open.iter().map(|&i| quota[i]).sum::<usize>();
    open.retain(|&i| quota[i] < claims[i].max);
    open.sort_by_key(|&i| {
        let keeps = claims[i].held > quota[i];
        std::cmp::Reverse((keeps && exact(i) % total > 0, exact(i) % total, claims[i].score))
    });
    for &i in open.iter().cycle().take(open.len() * 2) {
        if remainder == 0 {
            break;
        }
        if quota[i] < claims[i].max {
            quota[i] += 1;
            remainder -= 1;
        }
    }
    quota
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(count: usize, claims: &[(u64, usize, usize)], expected: &[usize]) {
        let claims: Vec<Claim> =
            claims.iter().map(|&(weight, max, held)| Claim { weight, max, held, score: 0 }).collect();
        assert_eq!(apportion(count, &claims), expected);
    }

    #[test]
    fn equal_weights_get_equal_quotas() {
        check(12, &[(1, 99, 0), (1, 99, 0), (1, 99, 0)], &[4, 4, 4]);
    }

    #[test]
    fn the_remainder_stays_with_its_current_holder() {
        check(7, &[(1, 99, 3), (1, 99, 4)], &[3, 4]);
        check(7, &[(1, 99, 4), (1, 99, 3)], &[4, 3]);
    }

    #[test]
    fn weights_count() {
        check(10, &[(3, 99, 0), (2, 99, 0), (0, 99, 5)], &[6, 4, 0]);
    }

    #[test]
    fn what_is_beyond_a_bound_goes_to_the_others() {
        check(12, &[(10, 5, 0), (1, 99, 0), (1, 99, 0)], &[5, 4, 3]);
    }

    #[test]
    fn no_more_is_shared_out_than_there_is_room() {
        check(12, &[(1, 2, 0), (1, 3, 0)], &[2, 3]);
    }
}
