//! The [`Decider`] trait, which the APIs call, and the errors of a check.

use std::future::Future;
use std::time::Duration;

use leasehold_limit::check::{Answer, Attribute, Request};
use leasehold_model::{Nanos, RequestId};

use crate::{CheckOptions, bounds};

/// Decides requests.
pub trait Decider: Send + Sync + 'static {
    /// Decides one request within `budget` (what is left of the caller's deadline; `None` = the server's own bound).
    fn check<'a>(
        &'a self,
        request: &'a Request<'a>,
        budget: Option<Duration>,
    ) -> impl Future<Output = Result<Answer, CheckError>> + Send + 'a;

    /// As [`Self::check`], with the options of the API that the request arrived on. The default uses only their budget,
    /// and refuses reports and refunds.
    fn check_with<'a>(
        &'a self,
        request: &'a Request<'a>,
        options: CheckOptions<'a>,
    ) -> impl Future<Output = Result<Answer, CheckError>> + Send + 'a {
        async move {
            if !options.only_checks() {
                return Err(bounds::invalid("cost", "this server takes no reports or refunds; send a check"));
            }
            self.check(request, options.budget).await
        }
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

    /// Hashes a caller's idempotency key into an id that is scoped to its domain.
    fn request_id(&self, domain: &str, text: &str) -> RequestId;

    /// Whether the process is ready for traffic.
    fn readiness(&self) -> Readiness;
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
    #[error("request_id: it was used for a different request within the retry window; send a new one")]
    RequestIdReused,
    /// The server is overloaded. Retry after the given time.
    #[error("overloaded: {reason}")]
    Overloaded {
        /// What is full.
        reason: String,
        /// When to retry.
        retry_after: Nanos,
    },
}
