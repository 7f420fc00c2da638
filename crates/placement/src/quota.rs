//! Apportions an integer total by weight, with caps. Remainders go where they cause the fewest moves.

/// A zone or node that receives a quota.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Recipient {
    /// Relative share.
    pub weight: u64,
    /// Its maximum quota.
    pub max: usize,
    /// Rounding favours recipients that already hold the extra unit.
    pub current_count: usize,
    pub tie_breaker: u64,
}

/// Divides `count` by weight, rounding each share up or down. Anything above a recipient's `max` goes to the others. The
/// result sums to `min(count, Σ max)`.
pub(crate) fn apportion(count: usize, recipients: &[Recipient]) -> Vec<usize> {
    let mut quota = vec![0; recipients.len()];
    let mut uncapped: Vec<usize> =
        (0..recipients.len()).filter(|&i| recipients[i].weight > 0 && recipients[i].max > 0).collect();
    let mut left = count;
    // Cap the recipients whose share reaches their maximum, and divide the rest again.
    loop {
        let total: u128 = uncapped.iter().map(|&i| u128::from(recipients[i].weight)).sum();
        let (full, rest): (Vec<usize>, Vec<usize>) = uncapped.iter().partition(|&&i| {
            left as u128 * u128::from(recipients[i].weight) >= recipients[i].max as u128 * total
        });
        if full.is_empty() {
            break;
        }
        for &i in &full {
            quota[i] = recipients[i].max;
            left -= recipients[i].max;
        }
        uncapped = rest;
        if uncapped.is_empty() {
            return quota;
        }
    }
    let total: u128 = uncapped.iter().map(|&i| u128::from(recipients[i].weight)).sum();
    if total == 0 {
        return quota;
    }
    let exact = |i: usize| left as u128 * u128::from(recipients[i].weight);
    for &i in &uncapped {
        quota[i] = usize::try_from(exact(i) / total).unwrap_or(recipients[i].max).min(recipients[i].max);
    }
    let mut remainder = left - uncapped.iter().map(|&i| quota[i]).sum::<usize>();
    uncapped.retain(|&i| quota[i] < recipients[i].max);
    uncapped.sort_by_key(|&i| {
        let keeps = recipients[i].current_count > quota[i];
        std::cmp::Reverse((keeps && exact(i) % total > 0, exact(i) % total, recipients[i].tie_breaker))
    });
    for &i in uncapped.iter().cycle().take(uncapped.len() * 2) {
        if remainder == 0 {
            break;
        }
        if quota[i] < recipients[i].max {
            quota[i] += 1;
            remainder -= 1;
        }
    }
    quota
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(count: usize, recipients: &[(u64, usize, usize)], expected: &[usize]) {
        let recipients: Vec<Recipient> = recipients
            .iter()
            .map(|&(weight, max, current_count)| Recipient { weight, max, current_count, tie_breaker: 0 })
            .collect();
        assert_eq!(apportion(count, &recipients), expected);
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
