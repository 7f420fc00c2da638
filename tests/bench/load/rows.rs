//! The rows of the benchmark: which server gets which load.

use crate::protocol::Protocol;
use crate::rules::{COMPARED, EXACT, FILE, FLOOD, FLOOD_EXACT, HOT, HOT_FILE, PLAN, RESIDENT, Rule, TAIL};

/// The default requests per second of the open-loop rows.
pub(crate) const OPEN_RATE: u32 = 3000;
pub(crate) const FLOOD_RATE: u32 = 50_000;

/// What is started for a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Server {
    /// Three nodes, which share the connections.
    Nodes,
    /// Three nodes that run the `--old` binary.
    OldNodes,
    /// A sidecar in front of three nodes.
    Sidecar,
    /// `leasehold ratelimit` in front of three nodes.
    Replica,
    Redis,
    /// envoyproxy/ratelimit and a Redis without persistence.
    Ratelimit,
    /// Three nodes, which share the connections.
    Gubernator,
    Throttlecrab,
    EmptyTonic,
    EmptyAxum,
}

/// One stream of requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) protocol: Protocol,
    pub(crate) rule: Rule,
    pub(crate) keys: u32,
    pub(crate) connections: u32,
    /// Requests in flight on one connection, at most.
    pub(crate) window: usize,
    /// Checks in one request.
    pub(crate) batch: usize,
    pub(crate) pace: Pace,
    /// Sent as `grpc-timeout`.
    pub(crate) timeout_ms: Option<u16>,
}

/// When requests are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// As soon as the window has room, for random keys.
    Closed,
    /// This many per second, for random keys. Latency counts from the scheduled time.
    Open(u32),
    /// As `Closed`, but every key once.
    Fill,
}

/// What is measured besides rate, latency and CPU.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scenario {
    Plain,
    /// This denied load runs beside the row's. Its log entries are counted.
    Flood(Load),
    /// Every key is made resident first. Afterwards this load looks for stalls during snapshots.
    Resident(Load),
    /// The nodes are restarted one after another.
    RollingRestart,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    /// `group/server`.
    pub(crate) name: &'static str,
    pub(crate) server: Server,
    pub(crate) load: Load,
    pub(crate) scenario: Scenario,
}

impl Row {
    pub(crate) fn is_selected_by(&self, name: &str) -> bool {
        self.name.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

pub(crate) fn all(open_rate: u32) -> Vec<Row> {
    use Server::{
        EmptyAxum, EmptyTonic, Gubernator, Nodes, OldNodes, Ratelimit, Redis, Replica, Sidecar, Throttlecrab,
    };
    let tail = Load {
        protocol: Protocol::Rls,
        rule: TAIL,
        keys: 100_000,
        connections: 4,
        window: 64,
        batch: 1,
        pace: Pace::Closed,
        timeout_ms: None,
    };
    let open = Load { pace: Pace::Open(open_rate), window: 128, ..tail };
    let hot = Load { rule: HOT, keys: 10, ..tail };
    let http = Load { protocol: Protocol::Http, connections: 16, window: 1, ..hot };
    let exact = Load { rule: EXACT, ..tail };
    let batch = Load { protocol: Protocol::Batch, window: 16, batch: 16, ..exact };
    let legal = Load { pace: Pace::Open(1000), ..open };
    let over = |protocol, load| Load { protocol, ..load };
    let row = |name, server, load| Row { name, server, load, scenario: Scenario::Plain };
    let flood = |name, server, rule| Row {
        scenario: Scenario::Flood(Load { rule, keys: 10, pace: Pace::Open(FLOOD_RATE), ..open }),
        ..row(name, server, legal)
    };
    let resident = |name, keys| Row {
        scenario: Scenario::Resident(open),
        ..row(name, Nodes, Load { rule: RESIDENT, keys, ..tail })
    };
    let mut rows = vec![
        row("tail/sidecar", Sidecar, tail),
        row("tail/nodes", Nodes, tail),
        row("tail/redis", Redis, over(Protocol::Redis, tail)),
        row("tail/tonic", EmptyTonic, tail),
        row("open/sidecar", Sidecar, open),
        row("open/nodes", Nodes, open),
        row("open/redis", Redis, over(Protocol::Redis, open)),
        row("hot/sidecar", Sidecar, hot),
        row("hot/nodes", Nodes, hot),
        row("hot/ratelimit-file", Nodes, Load { rule: HOT_FILE, ..hot }),
        row("hot/replica", Replica, Load { rule: HOT_FILE, ..hot }),
        row("hot/throttlecrab", Throttlecrab, over(Protocol::ThrottlecrabGrpc, hot)),
        row("hot/tonic", EmptyTonic, hot),
        row("http/sidecar", Sidecar, http),
        row("http/nodes", Nodes, http),
        row("http/throttlecrab", Throttlecrab, over(Protocol::ThrottlecrabHttp, http)),
        row("http/axum", EmptyAxum, http),
        row("exact/nodes", Nodes, exact),
        row("exact/old", OldNodes, exact),
        row("exact/batch", Nodes, batch),
        row("exact/redis", Redis, over(Protocol::Redis, exact)),
        flood("flood/sidecar", Sidecar, FLOOD),
        flood("flood/nodes", Nodes, FLOOD),
        flood("flood/exact-sidecar", Sidecar, FLOOD_EXACT),
        flood("flood/exact-nodes", Nodes, FLOOD_EXACT),
        Row { scenario: Scenario::RollingRestart, ..row("restart/sidecar", Sidecar, open) },
        resident("keys/100k", 100_000),
        resident("keys/1m", 1_000_000),
        resident("keys/10m", 10_000_000),
        row("commit/nodes", Nodes, Load { pace: Pace::Open(300), ..exact }),
        row("commit/old", OldNodes, Load { pace: Pace::Open(300), ..exact }),
        row("peers/replica", Replica, Load { rule: FILE, ..tail }),
        row("peers/ratelimit", Ratelimit, Load { rule: FILE, ..tail }),
        row("peers/gubernator", Gubernator, over(Protocol::Gubernator, tail)),
        row("peers/gubernator-plan", Gubernator, over(Protocol::Gubernator, Load { rule: PLAN, ..tail })),
    ];
    for (group, server, load) in [("rules", Nodes, tail), ("steady", Nodes, open), ("via", Sidecar, open)] {
        rows.extend(COMPARED.map(|rule| row(name(group, rule), server, Load { rule, ..load })));
    }
    rows
}

/// The row of one of the [`COMPARED`] rules.
pub(crate) fn name(group: &str, rule: Rule) -> &'static str {
    format!("{group}/{}", rule.domain).leak()
}
