//! Converts leases and top keys to and from protobuf.
//!
//! `violations` counts accounting errors, and `excess_max` is the most by which a counter exceeded its capacity. A top
//! key's `error` is the margin of its `requests`, and `unlisted_max` bounds the requests of any untracked key.

use leasehold_model::Key;
use leasehold_shard::LeaseStats;
use leasehold_wire::duration;
use leasehold_wire::proto::leasehold::v1;
use leasehold_wire::status;
use tonic::Status;

use super::super::check_status;
use crate::bounds;
use crate::leases::{LeaseStatus, LeasesStatus};
use crate::top_keys::{TopKey, TopKeysStatus};

/// Validates a domain filter. An empty one means all domains.
pub(super) fn domain(name: &str) -> Result<Option<&str>, Status> {
    if name.is_empty() {
        return Ok(None);
    }
    bounds::domain(name).map_err(|error| check_status(&error))?;
    Ok(Some(name))
}

/// Validates a result limit. 0 means `default`.
pub(super) fn limit(wanted: u32, default: u32, max: u32) -> Result<u32, Status> {
    match wanted {
        0 => Ok(default),
        limit if limit <= max => Ok(limit),
        _ => Err(status::invalid("limit", &format!("use 1 to {max}"))),
    }
}

pub(super) fn leases(status: LeasesStatus) -> v1::LeasesResponse {
    let LeasesStatus { leases, more, totals, shards_unanswered } = status;
    let leases = leases.into_iter().map(lease).collect();
    v1::LeasesResponse { leases, more, totals: Some(lease_totals(totals)), shards_unanswered }
}

fn lease_totals(stats: LeaseStats) -> v1::LeaseTotals {
    let LeaseStats { leases, entries: _, out, grants, granted, .. } = stats;
    let LeaseStats { spent, returned, lapsed, gates, violations, excess_max, .. } = stats;
    v1::LeaseTotals { leases, out, grants, granted, spent, returned, lapsed, gates, violations, excess_max }
}

fn lease(lease: LeaseStatus) -> v1::Lease {
    v1::Lease {
        key: lease.key.to_string(),
        domain: lease.domain.unwrap_or_default(),
        shard: lease.shard.0,
        edge: format!("{:032x}", lease.edge),
        edge_name: lease.edge_name.unwrap_or_default(),
        granted: lease.granted,
        spent: lease.spent,
        returned: lease.returned,
        expires_in: Some(duration::to_proto(lease.expires_in)),
    }
}

impl From<TopKeysStatus> for v1::TopKeysResponse {
    fn from(status: TopKeysStatus) -> Self {
        let TopKeysStatus { keys, window, sampled_one_in, nodes, nodes_unanswered } = status;
        let keys = keys.into_iter().map(top_key).collect();
        Self { keys, window: Some(duration::to_proto(window)), sampled_one_in, nodes, nodes_unanswered }
    }
}

/// Reads another node's response, and skips malformed entries.
impl From<v1::TopKeysResponse> for TopKeysStatus {
    fn from(response: v1::TopKeysResponse) -> Self {
        let v1::TopKeysResponse { keys, window, sampled_one_in, nodes, nodes_unanswered } = response;
        let window = window.and_then(|window| duration::from_proto(window).ok()).unwrap_or_default();
        let keys = keys.into_iter().filter_map(parse_top_key).collect();
        Self { keys, window, sampled_one_in, nodes, nodes_unanswered }
    }
}

fn parse_top_key(key: v1::TopKey) -> Option<TopKey> {
    let v1::TopKey { domain, rule, key, values, requests, error, refused, rule_requests, unlisted_max } = key;
    let key = Key::from_u128(u128::from_str_radix(&key, 16).ok()?);
    let values = values.into_iter().map(|pair| (pair.name, pair.value)).collect();
    Some(TopKey { domain, rule, key, values, requests, error, refused, rule_requests, unlisted_max })
}

fn top_key(key: TopKey) -> v1::TopKey {
    let TopKey { domain, rule, key, values, requests, error, refused, rule_requests, unlisted_max } = key;
    let values = values.into_iter().map(|(name, value)| v1::KeyValue { name, value });
    v1::TopKey {
        domain,
        rule,
        key: key.to_string(),
        values: values.collect(),
        requests,
        error,
        refused,
        rule_requests,
        unlisted_max,
    }
}
