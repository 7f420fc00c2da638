//! The [`Decider`] trait, which the APIs call, and the errors of a check.

use std::future::Future;
use std::sync::LazyLock;
use std::time::Duration;

use leasehold_limit::check::{Answer, Attribute, Request};
use leasehold_model::{Nanos, RequestId};
use tokio_util::task::TaskTracker;

use crate::{
    CheckOptions, Reservation, Reserved, RuleUsage, Settlement, SettlementAttempt, bounds, settlement_retry,
};

/// Decides requests.
pub trait Decider: Send + Sync + 'static {
    /// Decides one request within `budget` (what is left of the caller's deadline; `None` = the server's own bound).
    fn check<'a>(
        &'a self,
        request: &'a Request<'a>,
        budget: Option<Duration>,
    ) -> impl Future<Output = Result<Answer, CheckError>> + Send + 'a;

    /// As [`Self::check`], with the options of the API that the request arrived on. The default uses only their budget,
    /// and refuses reports of tokens already used, refunds, and limits that the caller sends.
    fn check_with<'a>(
        &'a self,
        request: &'a Request<'a>,
        options: CheckOptions<'a>,
    ) -> impl Future<Output = Result<Answer, CheckError>> + Send + 'a {
        async move {
            if options.reports_or_refunds() {
                return Err(bounds::invalid("cost", "this server takes no reports or refunds; send a check"));
            }
            if !options.caller_limits.is_empty() || options.step.is_some() {
                return Err(only_plain_checks_error());
            }
            self.check(request, options.budget_left()).await
        }
    }

    /// As [`Self::check_with`], but the cost is an estimate until it is settled, and concurrency rules give a slot.
    fn reserve<'a>(
        &'a self,
        request: &'a Request<'a>,
        options: CheckOptions<'a>,
    ) -> impl Future<Output = Result<Reserved, CheckError>> + Send + 'a {
        async move {
            if !options.reserves_only_slots {
                return Err(only_plain_checks_error());
            }
            Ok(Reserved { answer: self.check_with(request, options).await?, reservation: None })
        }
    }

    /// Replaces the estimate by the true cost, and releases the slots. Returns `false` if it was settled before or has expired.
    fn settle<'a>(
        &'a self,
        reservation: &'a Reservation,
        settlement: Settlement<'a>,
        budget: Option<Duration>,
    ) -> impl Future<Output = Result<bool, CheckError>> + Send + 'a {
        let _ = (reservation, settlement, budget);
        async { Err(only_plain_checks_error()) }
    }

    /// Spawns a task that settles a reservation on behalf of a destructor, and retries for up to 30 s. A client that
    /// closes waits for it.
    fn spawn_settlement(&self, attempt: SettlementAttempt) {
        static RUNNING: LazyLock<TaskTracker> = LazyLock::new(TaskTracker::new);
        settlement_retry::spawn(&RUNNING, attempt);
    }

    /// Restarts the expiry of a reservation's slots. Returns `false` if one is lost.
    fn renew<'a>(
        &'a self,
        reservation: &'a Reservation,
        budget: Option<Duration>,
    ) -> impl Future<Output = Result<bool, CheckError>> + Send + 'a {
        let _ = (reservation, budget);
        async { Err(only_plain_checks_error()) }
    }

    /// Reads every counter that is kept for the request's attributes. Conditions on other attributes are ignored.
    fn usage<'a>(
        &'a self,
        request: &'a Request<'a>,
        options: CheckOptions<'a>,
    ) -> impl Future<Output = Result<Vec<RuleUsage>, CheckError>> + Send + 'a {
        let _ = (request, options);
        async { Err(only_plain_checks_error()) }
    }

    /// Whether rules are loaded for the domain. Every request in an unknown domain is allowed.
    fn knows_domain(&self, domain: &str) -> bool {
        let _ = domain;
        true
    }

    /// Resets counters, and returns how many had any usage.
    fn reset<'a>(
        &'a self,
        target: ResetTarget<'a>,
    ) -> impl Future<Output = Result<u32, CheckError>> + Send + 'a;

    /// Hashes a caller's idempotency key into an id that is scoped to its domain. An empty key gives a new id each time.
    fn request_id(&self, domain: &str, text: &str) -> RequestId;

    /// Whether the process is ready for traffic.
    fn readiness(&self) -> Readiness;

    /// Whether it is a sidecar or client that reaches no node. It stays ready, and answers by the rules' failure modes.
    fn is_disconnected(&self) -> bool {
        false
    }
}

fn only_plain_checks_error() -> CheckError {
    CheckError::Forbidden("this server takes only plain checks".into())
}

/// The counters to reset.
#[derive(Clone, Copy, Debug)]
pub struct ResetTarget<'a> {
    /// The domain.
    pub domain: &'a str,
    /// Attributes as a check would carry them: every counter that such a check would be charged to is reset.
    pub attributes: &'a [Attribute<'a>],
    /// Only this rule's counter.
    pub rule: Option<&'a str>,
}

/// Whether a process is ready for traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// It is ready.
    Ready,
    /// It is starting, draining or broken. The text gives the reason.
    NotReady(String),
}

impl Readiness {
    /// The reason of a process that is shutting down.
    pub const DRAINING: &'static str = "draining";
    /// The reason of a process whose rules are pushed to it, as over xDS, and that has none yet.
    pub const AWAITING_RULES: &'static str = "waiting for valid rules from the control plane";

    /// Whether the process is shutting down, and so will not be ready again.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        matches!(self, Self::NotReady(reason) if reason == Self::DRAINING)
    }

    /// Adds the health of the counters' store. A fault there is named first, because it can be why the rest is waiting.
    #[must_use]
    pub fn with_health(self, health: Result<(), String>) -> Self {
        health.err().filter(|_| !self.is_draining()).map_or(self, Self::NotReady)
    }
}

/// A request that was not decided.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckError {
    /// The request is malformed.
    #[error("{field}: {message}")]
    Invalid {
        /// The field.
        field: String,
        /// What is wrong and what to send instead.
        message: String,
    },
    /// The caller is not authorized. The text says what it may do.
    #[error("{0}")]
    Forbidden(String),
    /// The request id belongs to a different request. Send a new id.
    #[error("request_id: it was used for a different request, or for an earlier reservation; send a new one")]
    RequestIdReused,
    /// The server is overloaded or not ready, or cannot reach an owner that the call needs. Retry after the given time.
    #[error("{reason}")]
    Overloaded {
        /// What is full or missing.
        reason: String,
        /// When to retry.
        retry_after: Nanos,
    },
}
