//! Checks whose commits outlast a short timeout.
//!
//! A late check that fails open has passed, so it is still charged. Otherwise a limit would never fill on a slow disk. Once
//! it is full, its refusals need no commit and arrive in time.

use std::time::Duration;

use leasehold_shard::LimitSpec;

/// A few commits in turn can take longer than this on a network disk.
const SHORT_TIMEOUT: Duration = Duration::from_millis(60);
/// How long after its deadline such a check is still carried out. A longer delay is an outage.
pub(crate) const GRACE: Duration = Duration::from_millis(200);

/// Whether a check with this much time left can be late although its owners are healthy.
#[must_use]
pub fn is_short(timeout: Duration) -> bool {
    timeout < SHORT_TIMEOUT
}

/// Whether a check under these limits is to be charged even if it misses `timeout`. A late reservation is not, because
/// nobody could settle it.
#[must_use]
pub fn is_charged(limits: &[LimitSpec], timeout: Duration) -> bool {
    is_short(timeout)
        && limits
            .iter()
            .all(|LimitSpec { limit, .. }| limit.fails_open() && !limit.operation().is_quota_operation())
}
