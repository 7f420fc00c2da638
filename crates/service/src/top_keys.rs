//! Reports a process's hottest keys to the admin API.

use std::sync::Arc;

use leasehold_decide::TopKeys;
use leasehold_decide::top_keys::{HeavyKey, SAMPLED_ONE_IN};
use leasehold_front::AdminError;
use leasehold_front::top_keys::{TopKey, TopKeysQuery, TopKeysStatus};
use leasehold_model::BootTime;

/// The hottest keys that match `query`.
///
/// # Errors
/// The query wants attribute values, and they are not kept.
pub fn top_keys(
    tracker: &TopKeys,
    now: BootTime,
    query: TopKeysQuery<'_>,
) -> Result<TopKeysStatus, AdminError> {
    if query.show_values && !tracker.keeps_values() {
        let why = "values are not kept here, only hashes: set admin.show_key_values: true on a node and start it again";
        return Err(AdminError::Refused(why.to_owned()));
    }
    let keys_max = usize::try_from(query.most).unwrap_or(usize::MAX);
    let (keys, window) = tracker.read(now, query.domain, keys_max);
    let keys = keys.into_iter().map(|key| top_key(key, query.show_values)).collect();
    Ok(TopKeysStatus { keys, window, sampled_one_in: SAMPLED_ONE_IN, nodes: 1, nodes_unanswered: Vec::new() })
}

/// As [`top_keys`], on a blocking thread.
///
/// # Errors
/// As [`top_keys`].
pub async fn read_top_keys(
    tracker: &Arc<TopKeys>,
    now: BootTime,
    TopKeysQuery { domain, most, show_values, this_node }: TopKeysQuery<'_>,
) -> Result<TopKeysStatus, AdminError> {
    let domain = domain.map(str::to_owned);
    leasehold_task::run_blocking(tracker, move |tracker| {
        top_keys(tracker, now, TopKeysQuery { domain: domain.as_deref(), most, show_values, this_node })
    })
    .await
}

/// `error` bounds the overcount of `requests`, and `unlisted_max` the requests for any key of the rule that is not tracked.
fn top_key(heavy: HeavyKey, show_values: bool) -> TopKey {
    let HeavyKey { domain, rule, key, values, requests, error, refused, rule_requests, unlisted_max } = heavy;
    let values = values.iter().filter(|_| show_values);
    TopKey {
        domain: domain.to_string(),
        rule: rule.to_string(),
        key,
        values: values.map(|(name, value)| (name.to_string(), value.to_string())).collect(),
        requests,
        error: error.saturating_add(sampling_error(requests)),
        refused,
        rule_requests,
        unlisted_max,
    }
}

/// The 95 % margin of a count estimated from n sampled requests: a Poisson mean is below about n + 2√n + 2.
fn sampling_error(requests: u64) -> u64 {
    let one_in = u64::from(SAMPLED_ONE_IN);
    ((requests / one_in * 4).isqrt() + 3) * one_in
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_sampled_count_has_a_margin_that_shrinks_relative_to_it() {
        assert_eq!([64, 6_400, 640_000].map(super::sampling_error), [320, 1_472, 12_992]);
    }
}
