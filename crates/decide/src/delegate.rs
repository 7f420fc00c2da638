//! The [`Decider`] of a node, sidecar or client, each of which wraps an [`Engine`](crate::Engine).

use std::time::Duration;

use leasehold_limit::check::{Answer, Request};
use leasehold_model::RequestId;

use crate::{
    CheckError, CheckOptions, Decider, Readiness, Reservation, Reserved, ResetTarget, RuleUsage, Settlement,
    SettlementAttempt,
};

/// Makes a type a [`Decider`] that passes every call on to another.
pub trait Delegate: Send + Sync + 'static {
    /// The one that decides.
    fn decider(&self) -> &impl Decider;

    /// Runs before each call on a domain's counters.
    ///
    /// # Errors
    /// The caller gets the error, and nothing is done.
    fn authorize(&self, domain: &str) -> Result<(), CheckError> {
        let _ = domain;
        Ok(())
    }
}

impl<T: Delegate> Decider for T {
    async fn check<'a>(
        &'a self,
        request: &'a Request<'a>,
        budget: Option<Duration>,
    ) -> Result<Answer, CheckError> {
        self.authorize(request.domain)?;
        self.decider().check(request, budget).await
    }

    async fn check_with<'a>(
        &'a self,
        request: &'a Request<'a>,
        options: CheckOptions<'a>,
    ) -> Result<Answer, CheckError> {
        self.authorize(request.domain)?;
        self.decider().check_with(request, options).await
    }

    async fn reserve<'a>(
        &'a self,
        request: &'a Request<'a>,
        options: CheckOptions<'a>,
    ) -> Result<Reserved, CheckError> {
        self.authorize(request.domain)?;
        self.decider().reserve(request, options).await
    }

    async fn settle<'a>(
        &'a self,
        reservation: &'a Reservation,
        settlement: Settlement<'a>,
        budget: Option<Duration>,
    ) -> Result<bool, CheckError> {
        self.authorize(reservation.domain())?;
        self.decider().settle(reservation, settlement, budget).await
    }

    fn spawn_settlement(&self, attempt: SettlementAttempt) {
        self.decider().spawn_settlement(attempt);
    }

    async fn renew<'a>(
        &'a self,
        reservation: &'a Reservation,
        budget: Option<Duration>,
    ) -> Result<bool, CheckError> {
        self.authorize(reservation.domain())?;
        self.decider().renew(reservation, budget).await
    }

    async fn usage<'a>(
        &'a self,
        request: &'a Request<'a>,
        options: CheckOptions<'a>,
    ) -> Result<Vec<RuleUsage>, CheckError> {
        self.authorize(request.domain)?;
        self.decider().usage(request, options).await
    }

    fn knows_domain(&self, domain: &str) -> bool {
        self.decider().knows_domain(domain)
    }

    async fn reset<'a>(&'a self, target: ResetTarget<'a>) -> Result<u32, CheckError> {
        self.authorize(target.domain)?;
        self.decider().reset(target).await
    }

    fn request_id(&self, domain: &str, text: &str) -> RequestId {
        self.decider().request_id(domain, text)
    }

    fn readiness(&self) -> Readiness {
        self.decider().readiness()
    }

    fn is_disconnected(&self) -> bool {
        self.decider().is_disconnected()
    }
}
