//! A fake [`Decider`] and [`Admin`] that returns preset results and records its calls.
//!
//! By default its cluster operations fail as on a standalone node, with `AdminError::Alone`.

use std::sync::Arc;
use std::time::Duration;

use leasehold_limit::check::{Answer, DescriptorAnswer, Outcome, Request, RuleAnswer, Source, Verdict};
use leasehold_limit::rules::{self, RuleError};
use leasehold_limit::{Decision, KeySecret, RetryAfter};
use leasehold_model::{Nanos, RequestId, RulesVersion, ShardId, WallTime};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::cluster::{AuditEntry, ClusterStatus, NodeState};
use crate::events::EventsStatus;
use crate::leases::LeasesStatus;
use crate::overview::{Overview, ProcessRole, RegionsStatus};
use crate::top_keys::{TopKeysQuery, TopKeysStatus};
use crate::traffic::TrafficStatus;
use crate::{Admin, AdminError, CheckError, Decider, Readiness, ResetTarget, RulesStatus, Status};

/// Returns `answer` to every check, after an optional delay.
pub(crate) struct FakeProcess {
    pub(crate) answer: Result<Answer, CheckError>,
    pub(crate) delay: Duration,
    /// No check is answered until this is cancelled.
    pub(crate) held_until: Option<CancellationToken>,
    pub(crate) readiness: Mutex<Readiness>,
    pub(crate) rules_change_result: Result<RulesVersion, AdminError>,
    pub(crate) received_checks: Mutex<Vec<ReceivedCheck>>,
    pub(crate) cluster: Result<ClusterStatus, AdminError>,
    /// Whether top keys can show attribute values.
    pub(crate) keeps_key_values: bool,
    pub(crate) admin_calls: Mutex<Vec<String>>,
}

/// A check that the fake received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReceivedCheck {
    pub(crate) domain: String,
    pub(crate) costs: Vec<u64>,
    pub(crate) request_id: Option<RequestId>,
    pub(crate) budget: Option<Duration>,
}

impl FakeProcess {
    pub(crate) fn answering(answer: Result<Answer, CheckError>) -> Self {
        Self {
            answer,
            delay: Duration::ZERO,
            held_until: None,
            readiness: Mutex::new(Readiness::Ready),
            rules_change_result: Ok(RulesVersion(8)),
            received_checks: Mutex::default(),
            cluster: Err(AdminError::Alone),
            keeps_key_values: false,
            admin_calls: Mutex::default(),
        }
    }

    pub(crate) fn allowing() -> Self {
        Self::answering(Ok(one_rule_answer(Verdict::Allowed, allowed_outcome())))
    }
}

impl Decider for FakeProcess {
    async fn check<'a>(
        &'a self,
        request: &'a Request<'a>,
        budget: Option<Duration>,
    ) -> Result<Answer, CheckError> {
        self.received_checks.lock().push(ReceivedCheck {
            domain: request.domain.to_owned(),
            costs: request.descriptors.iter().map(|descriptor| descriptor.cost).collect(),
            request_id: request.request_id,
            budget,
        });
        if self.delay > Duration::ZERO {
            tokio::time::sleep(self.delay).await;
        }
        if let Some(release) = &self.held_until {
            release.cancelled().await;
        }
        self.answer.clone()
    }

    async fn reset<'a>(&'a self, target: ResetTarget<'a>) -> Result<u32, CheckError> {
        Ok(if target.rule.is_some() { 1 } else { 2 })
    }

    fn request_id(&self, domain: &str, text: &str) -> RequestId {
        let length = |text: &str| u64::try_from(text.len()).unwrap();
        RequestId { session: u128::from(length(domain)), seq: length(text) }
    }

    fn readiness(&self) -> Readiness {
        self.readiness.lock().clone()
    }
}

impl Admin for FakeProcess {
    fn rules_get(&self, domain: &str) -> Option<(String, RulesVersion)> {
        (domain == "api").then(|| ("domain: api".to_owned(), RulesVersion(7)))
    }

    async fn rules_put<'a>(
        &'a self,
        _text: &'a str,
        _expected: Option<RulesVersion>,
        _actor: &'a str,
    ) -> Result<RulesVersion, AdminError> {
        self.rules_change_result.clone()
    }

    async fn rules_remove<'a>(
        &'a self,
        domain: &'a str,
        _expected: Option<RulesVersion>,
        actor: &'a str,
    ) -> Result<RulesVersion, AdminError> {
        self.admin_calls.lock().push(format!("{domain} removed by {actor}"));
        self.rules_change_result.clone()
    }

    fn rules_validate(&self, text: &str) -> Result<String, Vec<RuleError>> {
        if text.is_empty() { Err(vec![rule_error()]) } else { Ok("api".to_owned()) }
    }

    fn rules_status(&self) -> RulesStatus {
        RulesStatus {
            version: RulesVersion(7),
            source: "built in".to_owned(),
            domains: Vec::new(),
            errors: vec![rule_error()],
            reloads_accepted: 1,
            reloads_refused: 2,
        }
    }

    async fn status(&self) -> Status {
        Status {
            version: "1.0.0".to_owned(),
            readiness: self.readiness(),
            uptime: Nanos::from_secs(1),
            keys: 1,
            allowed: 2,
            over_limit: 3,
            unavailable: 4,
            state_hash: Some(255),
            degraded: None,
        }
    }

    async fn leases(&self, domain: Option<&str>, limit: u32) -> Result<LeasesStatus, AdminError> {
        self.admin_calls.lock().push(format!("{limit} leases of {domain:?}"));
        Ok(LeasesStatus { shards_unanswered: 2, ..LeasesStatus::default() })
    }

    async fn top_keys<'a>(&'a self, query: TopKeysQuery<'a>) -> Result<TopKeysStatus, AdminError> {
        self.admin_calls.lock().push(format!("{query:?}"));
        if query.show_values && !self.keeps_key_values {
            return Err(AdminError::Refused("values are not kept".to_owned()));
        }
        Ok(TopKeysStatus { sampled_one_in: 64, ..TopKeysStatus::default() })
    }

    async fn overview(&self) -> Overview {
        Overview {
            name: "a".to_owned(),
            role: ProcessRole::Node,
            now: WallTime(0),
            rules_version: RulesVersion(7),
            status: self.status().await,
            nodes: Vec::new(),
            last_leader_change: None,
        }
    }

    async fn traffic(&self, limit: u32, this_node: bool) -> TrafficStatus {
        self.admin_calls.lock().push(format!("traffic of {limit} rules, {this_node}"));
        TrafficStatus::default()
    }

    async fn regions(&self) -> Result<RegionsStatus, AdminError> {
        Err(AdminError::Alone)
    }

    fn events(&self, after: u64, limit: u32) -> EventsStatus {
        self.admin_calls.lock().push(format!("{limit} events after {after}"));
        EventsStatus::default()
    }

    /// The newest event's sequence number never changes.
    fn event_news(&self) -> watch::Receiver<u64> {
        watch::channel(0).1
    }

    fn metrics(&self) -> String {
        String::new()
    }

    async fn cluster(&self, _: bool) -> Result<ClusterStatus, AdminError> {
        self.cluster.clone()
    }

    fn audit(&self) -> Result<Vec<AuditEntry>, AdminError> {
        Err(AdminError::Alone)
    }

    async fn move_leader(&self, shard: ShardId, to: &str) -> Result<(), AdminError> {
        self.admin_calls.lock().push(format!("shard {} to {to}", shard.0));
        self.cluster.clone().map(drop)
    }

    async fn set_standing(&self, member: &str, standing: NodeState, actor: &str) -> Result<(), AdminError> {
        self.admin_calls.lock().push(format!("{member} {} by {actor}", standing.name()));
        self.cluster.clone().map(drop)
    }

    async fn forget(&self, member: &str, actor: &str) -> Result<(), AdminError> {
        self.admin_calls.lock().push(format!("{member} forgotten by {actor}"));
        self.cluster.clone().map(drop)
    }
}

/// An error in a rule file.
pub(crate) fn rule_error() -> RuleError {
    let (field, message, fix) = ("domain".into(), "it is missing".into(), "name it".into());
    RuleError { file: "rules".into(), line: 1, column: 1, field, message, fix }
}

/// An answer to one descriptor that rule `login` (10 a minute) matched.
pub(crate) fn one_rule_answer(verdict: Verdict, outcome: Outcome) -> Answer {
    let text = "domain: api\nlimits: [{ name: login, limit: 10/60s, algorithm: fixed_window, on_unavailable: deny }]\n";
    let mut domain = rules::parse("rules", text, &KeySecret::new([1; 16])).unwrap();
    let rule = domain.rules.remove(0);
    let limit = Arc::clone(&rule.limit);
    let matched = vec![RuleAnswer { rule, limit, outcome, source: Source::Owner }];
    let degraded = outcome == Outcome::Unavailable;
    Answer {
        verdict,
        descriptors: vec![DescriptorAnswer { matched }],
        degraded,
        rules_version: RulesVersion(7),
    }
}

/// An allowed decision with nine tokens remaining.
pub(crate) fn allowed_outcome() -> Outcome {
    Outcome::Decided(Decision {
        allowed: true,
        granted: 1,
        remaining: 9,
        retry_after: None,
        reset_after: Nanos::from_secs(42),
        next_unit_after: Nanos::ZERO,
        wait: None,
    })
}

/// A denied decision.
pub(crate) fn denied_outcome(retry_after: RetryAfter) -> Outcome {
    Outcome::Decided(Decision {
        allowed: false,
        granted: 0,
        remaining: 0,
        retry_after: Some(retry_after),
        reset_after: Nanos::from_secs(42),
        next_unit_after: Nanos::from_secs(3),
        wait: None,
    })
}
