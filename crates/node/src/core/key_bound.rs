//! Tells operators that new keys are refused at a bound on counters. Callers only see their rule's failure mode.

use std::time::Duration;

use leasehold_cluster::{Alarm, Cluster};
use leasehold_model::{BootTime, Nanos};
use leasehold_service::KeyLimitLog;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;

use crate::rules::RuleStore;

/// `leasehold health` fails for this long after a refusal.
const ALARM_DURATION: Nanos = Nanos::from_secs(30);
/// How often the alarm is renewed while refusals continue.
const RENEW_EVERY: Nanos = Nanos::from_secs(1);

/// Counts and logs refusals at the key limit, also those of sidecars' requests, and raises the alarm.
#[derive(Debug, Default)]
pub(crate) struct KeyBoundAlarm {
    cluster: Option<Cluster>,
    last: Mutex<Option<(BootTime, String)>>,
    refusals: Counter,
    log: KeyLimitLog,
}

impl KeyBoundAlarm {
    pub(crate) fn new(rule_store: &RuleStore, refusals: Counter) -> Self {
        let cluster = match rule_store {
            RuleStore::Files(_) => None,
            RuleStore::Cluster { cluster, .. } => Some(cluster.clone()),
        };
        Self { cluster, refusals, ..Self::default() }
    }

    pub(crate) fn refused(&self, domain: &str, now: BootTime) {
        self.refusals.inc();
        self.log.note(domain, now);
        let mut last = self.last.lock();
        if last.as_ref().is_some_and(|(at, _)| now.since(*at) < RENEW_EVERY) {
            return;
        }
        let text = format!(
            "domain {domain} has no room for new keys; raise counters.keys_per_domain_max or counters.keys_max"
        );
        if let Some(cluster) = &self.cluster {
            cluster.raise_alarm(Alarm::Keys, text.clone(), Duration::from_nanos(ALARM_DURATION.0));
        }
        *last = Some((now, text));
    }

    /// The reason that a standalone node is degraded, if any. A cluster node raises an alarm
    /// instead.
    pub(crate) fn degraded(&self, now: BootTime) -> Option<String> {
        let (at, text) = self.last.lock().clone()?;
        (self.cluster.is_none() && now.since(at) < ALARM_DURATION).then_some(text)
    }
}
