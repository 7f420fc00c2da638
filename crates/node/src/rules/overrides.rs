//! Sets, lists, removes and expires the overrides that are stored with a domain's rules.

use std::sync::Arc;
use std::time::Duration;

use leasehold_cluster::Cluster;
use leasehold_control::FeatureLevels;
use leasehold_front::AdminError;
use leasehold_limit::rules::{Domain, RuleError, StoredOverride, StoredOverrides};
use leasehold_model::RulesVersion;
use leasehold_wire::proto::leasehold::v1::{ListedOverride, RemoveOverrideRequest, SetOverrideRequest};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::RuleStore;
use super::override_queue::OverrideQueue;
use super::rule_store::{control_state, rewrite_domain_text, run_blocking};
use crate::clock;

/// The pause after a failed attempt to remove expired overrides.
const EXPIRY_RETRY: Duration = Duration::from_secs(1);
/// Other nodes leave an expiry to the control group's leader for this long, because every attempt logs the domain's whole text.
const FOLLOWER_EXPIRY_DELAY_MS: u64 = 500;
/// The longest wait for an expiry, since the wall clock may be stepped meanwhile.
const EXPIRY_WAIT_MAX: Duration = Duration::from_secs(60);

impl RuleStore {
    pub(crate) async fn set_override(
        &self,
        request: SetOverrideRequest,
        actor: &str,
    ) -> Result<RulesVersion, AdminError> {
        let SetOverrideRequest { domain, rule, attributes, limit, burst, ttl_ms } = request;
        if ttl_ms == Some(0) {
            return Err(invalid((
                "ttl_ms",
                "it is 0; leave it out for an override that never expires".into(),
            )));
        }
        let mut new = StoredOverride::new(rule, attributes, limit);
        let agreed = match self {
            Self::Cluster { cluster, .. } if ttl_ms.is_some() => cluster.conclusive_wall_time().await,
            Self::Cluster { .. } | Self::Files(_) => None,
        };
        let now_ms = agreed.map_or_else(now_ms, |wall| wall.0 / 1_000_000);
        (new.burst, new.expires_at_ms) = (burst, ttl_ms.map(|ttl_ms| now_ms.saturating_add(ttl_ms)));
        let store = |overrides| self.edit_overrides(&domain, actor, addition(overrides));
        match self.in_force().require_domain(&domain) {
            Ok(known) => self.override_queue().store(&known, actor, new, store).await,
            // A node of a cluster may not have heard of the domain yet.
            Err(_) => store(vec![new]).await,
        }
    }

    pub(crate) async fn remove_override(
        &self,
        request: RemoveOverrideRequest,
        actor: &str,
    ) -> Result<RulesVersion, AdminError> {
        let target = StoredOverride::new(request.rule, request.attributes, String::new());
        self.override_queue().in_turn(self.edit_overrides(&request.domain, actor, removal(target))).await
    }

    fn override_queue(&self) -> &OverrideQueue {
        match self {
            Self::Cluster { rules, .. } => &rules.override_queue,
            Self::Files(files) => &files.override_queue,
        }
    }

    pub(crate) async fn overrides(&self, domain: &str) -> Result<Vec<ListedOverride>, AdminError> {
        let domain = self.in_force().require_domain(domain)?;
        run_blocking(move || {
            let listed = |one: &StoredOverride| {
                let StoredOverride { rule, attributes, limit, burst, expires_at_ms, .. } = one.clone();
                ListedOverride {
                    rule,
                    attributes,
                    limit,
                    burst,
                    expires_at_ms,
                    active: one.check(&domain).is_ok(),
                }
            };
            Ok(StoredOverrides::of(&domain.source).iter().map(listed).collect())
        })
        .await
    }

    /// Removes overrides as they expire.
    pub(crate) async fn expire_overrides(self) {
        let mut changes = self.in_force().changes();
        loop {
            changes.mark_unchanged();
            let store = self.clone();
            let next = run_blocking(move || Ok(store.next_expiry())).await.ok().flatten();
            let wait = next.as_ref().map_or(EXPIRY_WAIT_MAX, |(at_ms, _)| {
                let due_ms = at_ms.saturating_add(self.expiry_delay_ms());
                self.agreed_time_ms()
                    .map_or(EXPIRY_RETRY, |now_ms| Duration::from_millis(due_ms.saturating_sub(now_ms)))
            });
            if let Some((_, domain)) = next.filter(|_| wait.is_zero()) {
                // Every edit drops what has expired.
                if let Err(error) = self.edit_overrides(&domain, "an expiry", Arc::new(|_, _| Ok(()))).await {
                    tracing::debug!(%error, %domain, "expired overrides are still in force");
                    sleep(EXPIRY_RETRY).await;
                }
                drop(timeout(EXPIRY_RETRY, changes.changed()).await);
            } else {
                drop(timeout(wait.min(EXPIRY_WAIT_MAX), changes.changed()).await);
            }
        }
    }

    /// The Unix time by most nodes' clocks, so that one wrong clock ends no override. `None` until they have been read.
    fn agreed_time_ms(&self) -> Option<u64> {
        match self {
            Self::Cluster { cluster, .. } => majority_time_ms(cluster),
            Self::Files(_) => Some(now_ms()),
        }
    }

    fn expiry_delay_ms(&self) -> u64 {
        match self {
            Self::Cluster { cluster, .. } if !cluster.leads_control_group() => FOLLOWER_EXPIRY_DELAY_MS,
            Self::Cluster { .. } | Self::Files(_) => 0,
        }
    }

    fn next_expiry(&self) -> Option<(u64, Arc<str>)> {
        let first = |domain: &Domain| {
            StoredOverrides::of(&domain.source).iter().filter_map(|one| one.expires_at_ms).min()
        };
        self.in_force()
            .active()?
            .book
            .domains
            .values()
            .filter_map(|domain| Some((first(domain)?, Arc::clone(&domain.name))))
            .min()
    }

    async fn edit_overrides(
        &self,
        domain: &str,
        actor: &str,
        edit: Arc<Edit>,
    ) -> Result<RulesVersion, AdminError> {
        let (in_force, name) = (Arc::clone(self.in_force()), domain.to_owned());
        let now_ms = self.agreed_time_ms().unwrap_or(0);
        let edit = move |source: Option<&str>| {
            let domain = in_force.require_domain(&name)?;
            let source =
                source.ok_or_else(|| AdminError::NotFound(format!("the domain {name:?} was removed")))?;
            let mut stored = StoredOverrides::of(source);
            stored.expire(now_ms);
            edit(&domain, &mut stored)?;
            stored.append_to(source).map_err(AdminError::Refused)
        };
        match self {
            Self::Files(files) => {
                let (files, domain) = (Arc::clone(files), domain.to_owned());
                run_blocking(move || files.edit_overrides(&domain, edit)).await
            }
            Self::Cluster { cluster, .. } if control_state(cluster)?.feature_level() < FeatureLevels::QUOTAS => Err(AdminError::Refused(
                "overrides need feature level 10; upgrade all nodes and sidecars, then run `leasehold feature-level raise`".into(),
            )),
            Self::Cluster { rules, cluster } => rewrite_domain_text(rules, cluster, domain, None, &format!("{actor} (overrides)"), Arc::new(edit)).await,
        }
    }
}

type Edit = dyn Fn(&Domain, &mut StoredOverrides) -> Result<(), AdminError> + Send + Sync;

fn addition(overrides: Vec<StoredOverride>) -> Arc<Edit> {
    Arc::new(move |domain, stored| {
        for new in &overrides {
            new.check(domain).map_err(invalid)?;
            stored.set(domain, new.clone());
        }
        Ok(())
    })
}

/// An edit is made again if the reply to it is lost, and must not then remove the override beneath. It is also made again if it saw
/// an outdated text, and then removes the override that is new to it.
fn removal(target: StoredOverride) -> Arc<Edit> {
    let last_run = Mutex::new(None::<(StoredOverrides, StoredOverride)>);
    Arc::new(move |domain, stored| {
        let (mut last_run, newest) = (last_run.lock(), stored.newest(domain, &target));
        let is_repeated = |(seen, _): &(StoredOverrides, _)| {
            newest.is_none_or(|newest| seen.iter().any(|one| one == newest))
        };
        let found = last_run.take().filter(is_repeated).map(|(_, found)| found).or_else(|| newest.cloned());
        let missing =
            || AdminError::NotFound("no override was set for this rule and these attributes".into());
        let (_, found) = last_run.insert((stored.clone(), found.ok_or_else(missing)?));
        stored.remove(found);
        Ok(())
    })
}

pub(super) fn now_ms() -> u64 {
    clock::wall().0 / 1_000_000
}

pub(super) fn majority_time_ms(cluster: &Cluster) -> Option<u64> {
    Some(cluster.majority_wall_time()?.0 / 1_000_000)
}

fn invalid((field, message): (&str, String)) -> AdminError {
    AdminError::Invalid(vec![RuleError {
        file: String::new(),
        line: 0,
        column: 0,
        field: field.into(),
        message,
        fix: String::new(),
    }])
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use futures_util::future::join_all;
    use leasehold_limit::KeySecret;
    use leasehold_limit::rules::parse;

    use super::*;
    use crate::rules::{FileRules, Source};

    #[tokio::test]
    async fn overrides_that_wait_share_one_change_of_a_standalone_nodes_rules() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("rules.yaml");
        std::fs::write(&path, "{ domain: d, limits: [{ name: a, per: [user], limit: 1/s }] }").unwrap();
        let metrics = Arc::new(crate::metrics::Metrics::new());
        let files = FileRules::load(Source::File(path), KeySecret::new([0; 16]), metrics, None).unwrap();
        let store = RuleStore::Files(Arc::new(files));
        let request = |user: u64| SetOverrideRequest {
            domain: "d".into(),
            rule: "a".into(),
            attributes: [("user".into(), user.to_string())].into(),
            limit: "9/s".into(),
            ..Default::default()
        };
        let mut calls: Vec<_> =
            (0..32).map(|user| Box::pin(store.set_override(request(user), "test"))).collect();

        let start_all = async { Ok(calls.iter_mut().all(|call| call.now_or_never().is_none())) };
        assert!(store.override_queue().in_turn(start_all).await.unwrap());

        assert!(join_all(calls).await.into_iter().all(|version| version.unwrap() == RulesVersion(2)));
        assert_eq!(store.overrides("d").await.unwrap().len(), 32);
    }

    #[test]
    fn a_removal_that_is_made_again_leaves_the_override_beneath() {
        let rules = "{ domain: api, limits: [{ name: r, per: [user], limit: 1/s }] }";
        let domain = parse("rules", rules, &KeySecret::new([0; 16])).unwrap();
        let mut stored =
            StoredOverrides::of("\n#leasehold:overrides:1\n# r 9/s - - user=a\n# r blocked - 5 user=a\n");
        let plan = stored.iter().next().unwrap().clone();
        let remove = removal(plan.clone());
        let other = StoredOverride::new("r".into(), [("user".into(), "b".into())].into(), "2/s".into());

        remove(&domain, &mut stored).unwrap();
        stored.set(&domain, other.clone());
        remove(&domain, &mut stored).unwrap();

        assert_eq!(stored.iter().collect::<Vec<_>>(), [&plan, &other]);
    }

    #[test]
    fn a_removal_that_first_saw_an_outdated_text_removes_the_newest_override() {
        let rules = "{ domain: api, limits: [{ name: r, per: [user], limit: 1/s }] }";
        let domain = parse("rules", rules, &KeySecret::new([0; 16])).unwrap();
        let outdated = "\n#leasehold:overrides:1\n# r 9/s - - user=a\n";
        let mut stored = StoredOverrides::of(&format!("{outdated}# r blocked - 5 user=a\n"));
        let remove = removal(stored.iter().next().unwrap().clone());

        remove(&domain, &mut StoredOverrides::of(outdated)).unwrap();
        remove(&domain, &mut stored).unwrap();

        assert_eq!(stored, StoredOverrides::of(outdated));
    }
}
