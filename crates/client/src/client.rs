//! The in-process client: gets rules and tokens from a node, and decides checks locally.
//!
//! Invariant: leased tokens are returned by [`Client::close`], or expire with their leases.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use leasehold_decide::{
    Active, CheckError, CheckOptions, Decider, Delegate, Engine, Host, Readiness, Reservation, Reserved,
    RetryWindow, RuleHistory, RuleUsage, Settlement, Usage, bounds, top_keys,
};
use leasehold_identity::Credentials;
use leasehold_limit::check::{Answer, Attribute, Descriptor, Request};
use leasehold_model::Nanos;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::authority::TIMEOUT_MAX;
use crate::handle::Handle;
use crate::stream::{Address, StreamConfig};
use crate::{
    AuthoritySettings, Clock, Counts, KeySamples, KnownRules, LeaseAuthority, NodeStream, SystemClock,
    Upstream,
};

/// Counters that one request may be charged to; more are refused as invalid, as a node would.
const DEMANDS_MAX: usize = 256;

/// Configuration of a [`Client`].
#[derive(Clone, Debug)]
pub struct Config {
    /// Nodes of one cluster, or one standalone node.
    pub addresses: Vec<Address>,
    /// This process's region. Nodes of other regions are used only while none of this one answers. With `None` any node
    /// is used, and limits with `scope: region` count in that node's region.
    pub region: Option<String>,
    /// The name shown to operators; at most 128 bytes.
    pub name: String,
    /// The edge certificate and trusted CAs for mTLS to `https://` addresses.
    pub credentials: Option<Credentials>,
    /// How long to wait for a node's rules before giving up.
    pub connect_max: Duration,
    /// Lease settings and timeouts.
    pub authority: AuthoritySettings,
}

impl Config {
    /// With the defaults, for nodes at these addresses.
    pub fn new(name: impl Into<String>, addresses: impl Into<Vec<Address>>) -> Self {
        Self {
            addresses: addresses.into(),
            region: None,
            name: name.into(),
            credentials: None,
            connect_max: Duration::from_secs(5),
            authority: AuthoritySettings::default(),
        }
    }
}

/// Why [`Client::connect`] failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The address list is empty.
    #[error("addresses: there is none; name at least one node")]
    NoAddress,
    /// No node sent its rules in time. Check the addresses, or wait longer.
    #[error("no node sent its rules within {} ms: {why}", within.as_millis())]
    NoRules {
        /// The timeout that elapsed.
        within: Duration,
        /// The error of the last connection attempt.
        why: Arc<str>,
    },
}

/// Checks requests against rate limits. Clones share their state.
#[derive(Debug)]
pub struct Client<U: Upstream = NodeStream> {
    inner: Arc<Inner<U>>,
}

#[derive(Debug)]
struct Inner<U: Upstream> {
    engine: Arc<Engine<LeaseAuthority<U>, ActiveRules>>,
    _follow_rules: AbortOnDropHandle<()>,
}

impl<U: Upstream> Clone for Client<U> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

impl Client {
    /// Connects to a node and waits for its rules. From then on the client answers checks even if no node is reachable.
    ///
    /// The connection's tasks run on the current runtime. A check that needs an owner waits while that runtime is not driven,
    /// and fails as overloaded once it has stopped.
    ///
    /// # Errors
    /// There is no address, or no rules arrived in time.
    pub async fn connect(config: Config) -> Result<Self, ConnectError> {
        let Config { addresses, region, name, credentials, connect_max, authority } = config;
        if addresses.is_empty() {
            return Err(ConnectError::NoAddress);
        }
        let stream = NodeStream::open(StreamConfig { addresses, region, name, credentials });
        let mut rules = stream.rules();
        let known = timeout(connect_max, rules.wait_for(Option::is_some)).await;
        if known.is_err() {
            let why = stream.away().map_or_else(|| "the node did not respond".into(), |away| away.why);
            return Err(ConnectError::NoRules { within: connect_max, why });
        }
        drop(known);
        Ok(Self::over(Arc::new(stream), rules, Arc::new(SystemClock), authority))
    }

    /// Returns all leases, waits for the slots that are being released, and closes the connection. The result says whether
    /// that finished in time; leases and slots that were not returned expire. Later checks fail as overloaded.
    pub async fn close(&self, within: Duration) -> bool {
        let deadline = Instant::now() + within.min(TIMEOUT_MAX);
        let settled = timeout_at(deadline, self.inner.engine.finish_background_work());
        let (returned, settled) = tokio::join!(self.return_all(deadline), settled);
        self.active_rules().close();
        let left = deadline.saturating_duration_since(Instant::now());
        self.authority().upstream().close(left).await && returned && settled.is_ok()
    }
}

impl<U: Upstream> Client<U> {
    /// Builds a client from any upstream and source of rules. A process must use a single `clock`.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn over(
        upstream: Arc<U>,
        mut rules: watch::Receiver<Option<Arc<KnownRules>>>,
        clock: Arc<dyn Clock>,
        settings: AuthoritySettings,
    ) -> Self {
        let authority = Arc::new(LeaseAuthority::start(upstream, clock, settings));
        let active_rules = ActiveRules {
            history: RuleHistory::new(authority.upstream().retry_window()),
            samples: authority.upstream().asked_keys(),
            ..ActiveRules::default()
        };
        let engine = Arc::new(Engine::new(active_rules, authority, DEMANDS_MAX));
        let known = rules.borrow_and_update().clone();
        known.into_iter().for_each(|known| activate(&engine, &known));
        let follow_rules = AbortOnDropHandle::new(tokio::spawn(follow_rules(rules, Arc::clone(&engine))));
        Self { inner: Arc::new(Inner { engine, _follow_rules: follow_rules }) }
    }

    /// Charges `cost` tokens to every limit of `domain` that matches the attributes.
    ///
    /// Under a shaper, wait for [`shaper_turn`](crate::shaper_turn) before you act on an admission.
    ///
    /// # Errors
    /// The request is malformed, or the client is overloaded. Exceeding a limit is not an error.
    pub async fn check<V: AsRef<[u8]> + Sync>(
        &self,
        domain: &str,
        attributes: &[(&str, V)],
        cost: u64,
    ) -> Result<Answer, CheckError> {
        self.check_attributes(domain, borrowed(attributes), cost).await
    }

    /// Records `cost` units of usage under every matching limit, as debt if they do not fit.
    ///
    /// Under `caller_limit`, this applies the rule's default limit, which can drop usage above its burst. To send the
    /// customer's limit, name one rule, or retry safely, use [`Decider::check_with`]:
    ///
    /// ```
    /// # use leasehold_client::*;
    /// # async fn report(client: Client) -> Result<(), CheckError> {
    /// let attributes = vec![Attribute { name: "customer", value: b"acme" }];
    /// let descriptors = vec![Descriptor { attributes, cost: 300, limit_override: None }];
    /// let request = Request { domain: "llm", descriptors, request_id: Some(client.request_id("llm", "job-7")) };
    /// let limits = [CallerLimit::new("tokens", "50000/day", None)];
    /// let options = CheckOptions::default().recording(Usage::Report, Some("tokens")).with_limits(&limits);
    /// client.check_with(&request, options).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The request is malformed, or an owner is unreachable.
    pub async fn report<V: AsRef<[u8]> + Sync>(
        &self,
        domain: &str,
        attributes: &[(&str, V)],
        cost: u64,
    ) -> Result<Answer, CheckError> {
        let options = CheckOptions::default().recording(Usage::Report, None);
        self.inner.engine.check_with(&request(domain, borrowed(attributes), cost)?, options).await
    }

    /// Credits `cost` units back to every matching limit, down to zero usage.
    ///
    /// The notes on [`Self::report`] apply, with [`Usage::Refund`] and [`CheckOptions::may_reset`] in the options.
    ///
    /// # Errors
    /// The request is malformed, or an owner is unreachable.
    pub async fn refund<V: AsRef<[u8]> + Sync>(
        &self,
        domain: &str,
        attributes: &[(&str, V)],
        cost: u64,
    ) -> Result<Answer, CheckError> {
        // A refund is a partial reset, so it needs the right to reset counters.
        let options = CheckOptions::default().recording(Usage::Refund, None).may_reset(true);
        self.inner.engine.check_with(&request(domain, borrowed(attributes), cost)?, options).await
    }

    /// Charges an estimate, and takes a slot of each concurrency rule. See [`SlotGuard`](crate::SlotGuard).
    /// Dropping the future cancels the reservation. As [`Self::check`], it does not wait for a shaper's turn.
    ///
    /// # Errors
    /// The request is malformed, or the client is overloaded.
    pub async fn reserve<V: AsRef<[u8]> + Sync>(
        &self,
        domain: &str,
        attributes: &[(&str, V)],
        estimate: u64,
    ) -> Result<Reserved, CheckError> {
        self.inner
            .engine
            .reserve(&request(domain, borrowed(attributes), estimate)?, CheckOptions::default())
            .await
    }

    /// Replaces the estimate by `cost`, and releases the slots. Returns `false`, and charges nothing, if it was settled before,
    /// has expired, or never reached its owner.
    ///
    /// # Errors
    /// An owner is unreachable. It is safe to retry.
    pub async fn settle(&self, reservation: &Reservation, cost: u64) -> Result<bool, CheckError> {
        self.inner.engine.settle(reservation, Settlement::new(Some(cost), &[]), None).await
    }

    /// What the customer with these attributes has used of each rule. Tokens spent from leases show up to 2.5 s later.
    ///
    /// # Errors
    /// The request is malformed, or an owner is unreachable.
    pub async fn usage<V: AsRef<[u8]> + Sync>(
        &self,
        domain: &str,
        attributes: &[(&str, V)],
    ) -> Result<Vec<RuleUsage>, CheckError> {
        self.inner.engine.usage(&request(domain, borrowed(attributes), 0)?, CheckOptions::default()).await
    }

    pub(crate) async fn check_attributes(
        &self,
        domain: &str,
        attributes: Vec<Attribute<'_>>,
        cost: u64,
    ) -> Result<Answer, CheckError> {
        self.inner.engine.check(&request(domain, attributes, cost)?, None).await
    }

    /// Resolves the counter for these attributes once, for use on a hot path.
    ///
    /// # Errors
    /// The domain or an attribute is invalid.
    pub fn handle<V: AsRef<[u8]>>(
        &self,
        domain: &str,
        attributes: &[(&str, V)],
    ) -> Result<Handle<U>, CheckError> {
        Handle::new(self.clone(), domain, attributes)
    }

    /// Returns all leases and takes no new ones, so that owners decide every later check. The result says whether they
    /// confirmed the return by `deadline`.
    pub async fn return_all(&self, deadline: Instant) -> bool {
        self.authority().return_all(deadline).await
    }

    /// Statistics since the client was created.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.authority().counts()
    }

    pub(crate) fn authority(&self) -> &LeaseAuthority<U> {
        self.inner.engine.authority()
    }

    pub(crate) fn active_rules(&self) -> &ActiveRules {
        self.inner.engine.host()
    }
}

/// Makes it a [`Decider`]: the full interface, with several descriptors, a request id and a timeout.
impl<U: Upstream> Delegate for Client<U> {
    fn decider(&self) -> &impl Decider {
        &*self.inner.engine
    }
}

fn borrowed<'a, V: AsRef<[u8]>>(attributes: &'a [(&str, V)]) -> Vec<Attribute<'a>> {
    attributes.iter().map(|(name, value)| Attribute { name, value: value.as_ref() }).collect()
}

/// A request with one descriptor, checked against the bounds.
pub(crate) fn request<'a>(
    domain: &'a str,
    attributes: Vec<Attribute<'a>>,
    cost: u64,
) -> Result<Request<'a>, CheckError> {
    bounds::domain(domain)?;
    bounds::attributes("attributes", &attributes)?;
    let descriptor = Descriptor { attributes, cost, limit_override: None };
    Ok(Request { domain, descriptors: vec![descriptor], request_id: None })
}

async fn follow_rules<U: Upstream>(
    mut rules: watch::Receiver<Option<Arc<KnownRules>>>,
    engine: Arc<Engine<LeaseAuthority<U>, ActiveRules>>,
) {
    while rules.changed().await.is_ok() {
        let known = rules.borrow_and_update().clone();
        let Some(known) = known else { continue };
        // It visits every rule and every leased key, which would hold up the application's tasks.
        leasehold_task::run_blocking(&engine, move |engine| activate(engine, &known)).await;
    }
}

fn activate<U: Upstream>(engine: &Engine<LeaseAuthority<U>, ActiveRules>, known: &KnownRules) {
    engine.host().activate(known);
    engine.authority().rules_changed_to(&known.book, known.region.as_ref());
}

/// The rule set that the client currently applies.
#[derive(Debug, Default)]
pub(crate) struct ActiveRules {
    history: RuleHistory<()>,
    /// Incremented for each new rule set, so that a [`Handle`] can tell when it is stale.
    generation: AtomicU64,
    /// Present if the upstream collects key samples.
    samples: Option<Arc<KeySamples>>,
    /// A closed client has no rules, or their failure modes would go on deciding.
    is_closed: AtomicBool,
    /// Whether a domain that these rules lack has been logged.
    warned_of_domain: AtomicBool,
}

impl ActiveRules {
    fn activate(&self, known: &KnownRules) {
        let active = Active { book: Arc::clone(&known.book), meters: (), region: known.region.clone() };
        self.history.activate(Arc::new(active));
        self.warned_of_domain.store(false, Ordering::Relaxed);
        self.generation.fetch_add(1, Ordering::Release);
    }

    fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.generation.fetch_add(1, Ordering::Release);
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// The sample buffer, if the current request is chosen for sampling.
    #[inline]
    pub(crate) fn sampler(&self) -> Option<&KeySamples> {
        self.samples.as_deref().filter(|_| top_keys::should_sample())
    }

    #[inline]
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }
}

impl Host for ActiveRules {
    type Meters = ();

    fn active(&self) -> Option<Arc<Active<()>>> {
        self.history.active().filter(|_| !self.is_closed())
    }

    fn replaced(&self) -> Vec<Arc<Active<()>>> {
        self.history.replaced()
    }

    fn retry_window(&self) -> RetryWindow {
        self.history.retry_window()
    }

    fn readiness(&self) -> Readiness {
        if self.active().is_some() {
            return Readiness::Ready;
        }
        let why = if self.is_closed() { "the client was closed" } else { "no node has sent its rules yet" };
        Readiness::NotReady(why.to_owned())
    }

    /// A client records no metrics here, or below for a request that matches no rule.
    fn decided(&self, (): &(), _: &Answer, _: Nanos) {}

    /// Warns of an unknown domain, and samples the request's keys for the node's list of top keys.
    fn asked(&self, active: &Active<()>, request: &Request<'_>, answer: &Answer) {
        if answer.matched().next().is_none()
            && !active.book.domains.contains_key(request.domain)
            && !self.warned_of_domain.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                domain = request.domain,
                "nothing is limited: the domain has no rules, or the client's certificate does not list it"
            );
        }
        if let Some(keys) = self.sampler() {
            let samples = top_keys::key_samples(active.region.as_ref(), request, answer);
            samples.into_iter().for_each(|key| keys.note(key));
        }
    }

    fn unmatched(&self, _: bool) {}

    /// Called when the domain has no room for another counter.
    fn full(&self, domain: &str) {
        tracing::debug!(domain, "the domain has reached its counter limit");
    }
}
