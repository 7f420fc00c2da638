//! A cluster with a sidecar at each node, a standalone node with the same rules, and the calls that users make to them.

use std::sync::Arc;
use std::time::Duration;

use leasehold_client::{AuthoritySettings, LeaseAuthority};
use leasehold_control::FeatureLevels;
use leasehold_decide::{
    Active, Authority as _, BatchOrder, CallerLimit, CheckError, CheckOptions, Decider, Engine, Hits, Region,
    Reserved, ResetTarget, RuleHistory, RuleUsage, Usage,
};
use leasehold_lease::EdgeId;
use leasehold_limit::check::{Answer, Attribute, Descriptor, Request};
use leasehold_limit::rules::{Domain, RuleBook, StoredOverride, StoredOverrides, parse};
use leasehold_limit::{KeySecret, Limit, rule_key};
use leasehold_model::{RulesVersion, ShardId};
use leasehold_shard::{Bounds, Shard};
use parking_lot::Mutex;

use crate::cluster::{Cluster, SHARDS};
use crate::process::{Link, Rules, Standalone};
use crate::sidecar::{self, Listener};

const DEMANDS_MAX: usize = 64;

pub(crate) struct World {
    pub(crate) cluster: Arc<Cluster>,
    /// The sidecars by node, then the nodes.
    pub(crate) processes: Vec<Engine<LeaseAuthority<Link>, Rules>>,
    pub(crate) oracle: Engine<Standalone, Rules>,
    /// By node.
    pub(crate) listeners: Arc<[Listener]>,
    book: Mutex<Arc<RuleBook>>,
    secret: KeySecret,
}

/// One request to the domain `api`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Call {
    pub(crate) user: Option<String>,
    pub(crate) path: Option<&'static str>,
    pub(crate) cost: u64,
    /// The user and cost of a second descriptor.
    pub(crate) second: Option<(&'static str, u64)>,
    /// The user of a third descriptor, of cost 1.
    pub(crate) third: Option<&'static str>,
    pub(crate) hits: &'static [Hits],
    pub(crate) slots_only: bool,
    pub(crate) id: Option<u64>,
    pub(crate) usage: Option<(Usage, Option<&'static str>)>,
    pub(crate) limit: Option<Limit>,
    pub(crate) second_limit: Option<Limit>,
    pub(crate) limits: Vec<CallerLimit<'static>>,
    pub(crate) timeout: Option<Duration>,
    /// It cannot wait for a shaper's turn by itself.
    pub(crate) is_proxy: bool,
}

impl World {
    /// `seed` decides where keys are.
    pub(crate) fn new(regions: usize, seed: u64, rules: &str) -> Self {
        Self::at_level(FeatureLevels::SUPPORTED.max, regions, seed, rules)
    }

    pub(crate) fn at_level(level: u32, regions: usize, seed: u64, text: &str) -> Self {
        Self::start(level, regions, seed, text, |node| vec![node])
    }

    /// One region, whose sidecars have every node's address. They fail over, and open direct streams.
    pub(crate) fn with_all_addresses(seed: u64, rules: &str) -> Self {
        Self::start(FeatureLevels::SUPPORTED.max, 1, seed, rules, |_| vec![0, 1, 2])
    }

    fn start(level: u32, regions: usize, seed: u64, text: &str, addresses: fn(usize) -> Vec<usize>) -> Self {
        let ((cluster, routers), book) = (Cluster::start(regions, level), Mutex::default());
        let rules = |region| Rules {
            rng: Mutex::new(oorandom::Rand64::new(cluster.new_id())),
            history: RuleHistory::default(),
            refused_keys: Mutex::default(),
            region,
            clock: Arc::clone(&cluster.clock),
        };
        let secret = KeySecret::new(u128::from(seed).to_le_bytes());
        let listeners = routers.iter().map(|router| Listener::start(router, &secret)).collect();
        let mut processes = Vec::new();
        for is_sidecar in [true, false] {
            for (node, router) in routers.iter().enumerate() {
                let name = router.host().region();
                let region = Region::new(&name, SHARDS, cluster.control.map().at_home(&name));
                let (edge, seed) = (EdgeId(cluster.new_id()), cluster.new_id() | u128::from(seed));
                let link = Link {
                    router: router.clone(),
                    edge,
                    stream: is_sidecar.then(|| sidecar::connect(&listeners, &addresses(node), seed)),
                    pending_leases: Arc::default(),
                };
                let authority = LeaseAuthority::start(
                    Arc::new(link),
                    cluster.clock.clone(),
                    AuthoritySettings::default(),
                );
                processes.push(Engine::new(
                    rules(Region::with_shares(region, cluster.control.share_map())),
                    Arc::new(authority),
                    DEMANDS_MAX,
                ));
            }
        }
        let standalone = Standalone {
            shard: Mutex::new(Shard::standalone(Bounds::default())),
            clock: Arc::clone(&cluster.clock),
        };
        let oracle = Engine::new(rules(None), Arc::new(standalone), DEMANDS_MAX);
        let world = Self { cluster, processes, oracle, listeners, book, secret };
        world.set_rules(text);
        world
    }

    pub(crate) fn set_rules(&self, text: &str) {
        let domain = parse("rules", text, &self.secret).unwrap_or_else(|errors| panic!("{text}: {errors:?}"));
        let mut book = self.book.lock();
        let next = RuleBook::new(RulesVersion(book.version.0 + 1), vec![("rules".into(), domain)])
            .expect("one domain");
        let mut next = RuleBook { since: self.cluster.clock.stamp(), ..next };
        next.follow(&book);
        *book = Arc::new(next);
        for host in self.processes.iter().map(Engine::host).chain([self.oracle.host()]) {
            let region = host.region.clone();
            host.history.activate(Arc::new(Active { book: Arc::clone(&book), meters: (), region }));
        }
        for (listener, process) in self.listeners.iter().zip(&self.processes) {
            listener.service.set_rules(RuleBook::clone(&book), process.host().region.clone());
        }
        for process in &self.processes {
            process.authority().rules_changed_to(&book, process.host().region.as_ref());
        }
    }

    pub(crate) fn domain(&self) -> Domain {
        self.book.lock().domains["api"].clone()
    }

    /// Overrides the first rule for a user, as a node does.
    pub(crate) fn set_override(&self, user: &str, limit: &str) {
        self.set_override_for(user, limit, None);
    }

    /// The same, with the seconds until it expires. Nothing here removes it then.
    pub(crate) fn set_override_for(&self, user: &str, limit: &str, ttl: Option<u64>) {
        let domain = self.domain();
        let mut stored = StoredOverrides::of(&domain.source);
        let mut new = StoredOverride::new("r0".into(), [("user".into(), user.into())].into(), limit.into());
        new.expires_at_ms = ttl.map(|ttl| self.cluster.clock.stamp().0 / 1_000_000 + ttl * 1_000);
        stored.set(&domain, new);
        self.set_rules(&stored.append_to(&domain.source).expect("few overrides"));
    }

    pub(crate) async fn send(&self, process: usize, call: &Call) -> Answer {
        call.send(&self.processes[process]).await.expect("an answer")
    }

    /// The shard of a user's counter under the first rule, in a cluster without regions.
    pub(crate) fn shard(&self, user: &str) -> ShardId {
        self.processes[0].authority().shard(rule_key(
            &self.secret,
            "api",
            "r0",
            [Some(user.as_bytes())].into_iter(),
        ))
    }

    /// What the first rule has left for a user at each process, two seconds from now.
    pub(crate) async fn remaining(&self, user: &str) -> Vec<u64> {
        pause(2_000).await;
        let mut remaining = Vec::new();
        for process in 0..self.processes.len() {
            remaining.extend(
                self.send(process, &Call::check(user, 0)).await.matched().next().map(|rule| rule.remaining()),
            );
        }
        remaining.dedup();
        remaining
    }
}

impl Call {
    pub(crate) fn check(user: &str, cost: u64) -> Self {
        Self { user: Some(user.into()), cost, timeout: Some(Duration::from_secs(3)), ..Self::default() }
    }

    /// With Envoy's default timeout.
    pub(crate) fn hurried(self) -> Self {
        Self { timeout: Some(Duration::from_millis(20)), ..self }
    }

    pub(crate) fn recording(self, usage: Usage) -> Self {
        Self { usage: Some((usage, None)), ..self }
    }

    fn request(&self, to: &impl Decider) -> Request<'_> {
        let mut descriptors = vec![Descriptor {
            attributes: self.attributes(),
            cost: self.cost,
            limit_override: self.limit.clone(),
        }];
        let further = self.second.map(|(user, cost)| (user, cost, self.second_limit.clone()));
        let further = further.into_iter().chain(self.third.map(|user| (user, 1, None)));
        descriptors.extend(further.map(|(user, cost, limit_override)| Descriptor {
            attributes: vec![Attribute { name: "user", value: user.as_bytes() }],
            cost,
            limit_override,
        }));
        Request {
            domain: "api",
            descriptors,
            request_id: self.id.map(|id| to.request_id("api", &id.to_string())),
        }
    }

    fn options(&self) -> CheckOptions<'_> {
        let options = CheckOptions::within(self.timeout)
            .may_reset(true)
            .with_hits(self.hits)
            .with_limits(&self.limits)
            .slots_only(self.slots_only);
        self.timeout.filter(|_| self.is_proxy).map_or(options, |timeout| options.for_proxy(timeout))
    }

    pub(crate) async fn reserve(&self, to: &impl Decider) -> Result<Reserved, CheckError> {
        to.reserve(&self.request(to), self.options()).await
    }

    pub(crate) async fn usage(&self, to: &impl Decider) -> Vec<RuleUsage> {
        to.usage(&self.request(to), self.options()).await.expect("the usage")
    }

    /// What each rule has used and has left, and whether it is locked.
    pub(crate) async fn used(&self, to: &impl Decider) -> Vec<(u64, u64, bool)> {
        let usage = self.usage(to).await;
        usage.iter().map(|rule| (rule.used, rule.remaining, rule.locked_for.0 > 0)).collect()
    }

    pub(crate) async fn send(&self, to: &impl Decider) -> Result<Answer, CheckError> {
        let (request, options) = (self.request(to), self.options());
        to.check_with(&request, self.usage.map_or(options, |(usage, rule)| options.recording(usage, rule)))
            .await
    }

    pub(crate) async fn send_in(&self, order: &BatchOrder, to: &impl Decider) -> Result<Answer, CheckError> {
        to.check_with(&self.request(to), self.options().in_order(order)).await
    }

    pub(crate) async fn reset(&self, to: &impl Decider) -> u32 {
        to.reset(ResetTarget { domain: "api", attributes: &self.attributes(), rule: None })
            .await
            .expect("a reset")
    }

    fn attributes(&self) -> Vec<Attribute<'_>> {
        let given = [("user", self.user.as_deref()), ("path", self.path)];
        given
            .into_iter()
            .filter_map(|(name, value)| Some(Attribute { name, value: value?.as_bytes() }))
            .collect()
    }
}

/// A rule file with one rule per user for each of these lists of fields.
pub(crate) fn rules(fields: &[&str]) -> String {
    let rules = fields
        .iter()
        .enumerate()
        .map(|(index, fields)| format!("  - {{ name: r{index}, per: [user], {fields} }}\n"));
    format!("domain: api\nlimits:\n{}", rules.collect::<String>())
}

pub(crate) async fn pause(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}
