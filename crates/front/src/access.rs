//! Who may ask what: one row for each call and each route of every door. What has no row is refused.
//!
//! The rows hold where a door knows who is there. Rights beyond them are of single requests: an edge or a key is bound to
//! its domains, and values of keys are shown to an admin alone.

use std::fmt;

use http::Method;
use leasehold_identity::Role;

/// Kinds of callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Roles(u8);

impl Roles {
    /// Nobody in particular is asked for: probes.
    pub(crate) const ANYONE: Self = Self(1);
    /// Holders of an API key, and unknown callers where the configuration lets them in.
    pub(crate) const CLIENT: Self = Self(2);
    const NODE: Self = Self(4);
    const EDGE: Self = Self(8);
    const ADMIN: Self = Self(16);
    const OBSERVER: Self = Self(32);
    const NAMED: [(Self, &'static str); 5] = [
        (Self::CLIENT, "an API key"),
        (Self::NODE, "node"),
        (Self::EDGE, "edge"),
        (Self::ADMIN, "admin"),
        (Self::OBSERVER, "observer"),
    ];

    const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) const fn of(role: Role) -> Self {
        match role {
            Role::Node => Self::NODE,
            Role::Edge => Self::EDGE,
            Role::Admin => Self::ADMIN,
            Role::Observer => Self::OBSERVER,
        }
    }

    pub(crate) const fn meets(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

/// For a sentence: `edge, admin`.
impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = Self::NAMED.iter().filter(|(role, _)| self.meets(*role)).map(|(_, name)| *name);
        f.write_str(&named.collect::<Vec<_>>().join(", "))
    }
}

const ANYONE: Roles = Roles::ANYONE;
/// Everybody who is known.
const KNOWN: Roles = Roles::CLIENT.and(Roles::EDGE).and(READERS);
/// Who takes units.
const SPENDERS: Roles = Roles::CLIENT.and(Roles::EDGE).and(Roles::ADMIN);
/// Who makes counters fresh: that gives back what was spent.
pub(crate) const RESETTERS: Roles = Roles::EDGE.and(Roles::ADMIN);
const EDGES: Roles = Roles::EDGE;
/// Who looks. A node's own certificate is what its machine has, for probes and for finding faults.
const READERS: Roles = Roles::ADMIN.and(Roles::OBSERVER).and(Roles::NODE);
const ADMINS: Roles = Roles::ADMIN;

/// One right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    methods: Methods,
    path: &'static str,
    pub(crate) who: Roles,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Methods {
    Any,
    /// And HEAD.
    Get,
    Post,
    Put,
    Delete,
}

const fn row(methods: Methods, path: &'static str, who: Roles) -> Row {
    Row { methods, path, who }
}

const fn any(path: &'static str, who: Roles) -> Row {
    row(Methods::Any, path, who)
}

const fn get(path: &'static str, who: Roles) -> Row {
    row(Methods::Get, path, who)
}

const fn post(path: &'static str, who: Roles) -> Row {
    row(Methods::Post, path, who)
}

/// A gRPC method.
const fn rpc(path: &'static str, who: Roles) -> Row {
    row(Methods::Post, path, who)
}

/// The table. What is asked most often comes first.
const ROWS: &[Row] = &[
    rpc("/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit", SPENDERS),
    rpc("/leasehold.v1.Limiter/Check", SPENDERS),
    rpc("/leasehold.v1.Limiter/CheckBatch", SPENDERS),
    post("/v1/check", SPENDERS),
    any("/v1/authorize", SPENDERS),
    any("/v1/authorize/{*rest}", SPENDERS),
    any("/v1/authorize/", SPENDERS),
    any("/json", SPENDERS),
    rpc("/leasehold.v1.Limiter/Report", SPENDERS),
    post("/v1/report", SPENDERS),
    rpc("/leasehold.v1.Limiter/Refund", SPENDERS),
    post("/v1/refund", SPENDERS),
    rpc("/leasehold.v1.Limiter/Peek", KNOWN),
    post("/v1/peek", KNOWN),
    rpc("/leasehold.v1.Limiter/Reset", RESETTERS),
    post("/v1/reset", RESETTERS),
    rpc("/leasehold.v1.LeaseService/Lease", EDGES),
    get("/", KNOWN),
    get("/livez", ANYONE),
    get("/readyz", ANYONE),
    get("/healthcheck", ANYONE),
    rpc("/grpc.health.v1.Health/Check", ANYONE),
    rpc("/grpc.health.v1.Health/Watch", KNOWN),
    rpc("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", KNOWN),
    get("/page/{file}", READERS),
    get("/metrics", READERS),
    get("/v1/admin", READERS),
    get("/v1/overview", READERS),
    get("/v1/live", READERS),
    get("/v1/events", READERS),
    get("/v1/events/stream", READERS),
    get("/v1/traffic", READERS),
    get("/v1/regions", READERS),
    get("/v1/status", READERS),
    get("/v1/rules", READERS),
    get("/v1/rules/{domain}", READERS),
    row(Methods::Put, "/v1/rules/{domain}", ADMINS),
    row(Methods::Delete, "/v1/rules/{domain}", ADMINS),
    post("/v1/rules:validate", READERS),
    get("/v1/leases", READERS),
    get("/v1/keys/top", READERS),
    get("/v1/cluster", READERS),
    get("/v1/audit", READERS),
    get("/v1/requests/{id}", READERS),
    post("/v1/shards/{shard}/leader", ADMINS),
    post("/v1/members/{member}", ADMINS),
    row(Methods::Delete, "/v1/members/{member}", ADMINS),
    rpc("/leasehold.v1.Admin/GetRules", READERS),
    rpc("/leasehold.v1.Admin/PutRules", ADMINS),
    rpc("/leasehold.v1.Admin/ValidateRules", READERS),
    rpc("/leasehold.v1.Admin/RulesStatus", READERS),
    rpc("/leasehold.v1.Admin/RemoveRules", ADMINS),
    rpc("/leasehold.v1.Admin/Status", READERS),
    rpc("/leasehold.v1.Admin/Leases", READERS),
    rpc("/leasehold.v1.Admin/TopKeys", READERS),
    rpc("/leasehold.v1.Admin/Cluster", READERS),
    rpc("/leasehold.v1.Admin/Audit", READERS),
    rpc("/leasehold.v1.Admin/MoveLeader", ADMINS),
    rpc("/leasehold.v1.Admin/SetStanding", ADMINS),
    rpc("/leasehold.v1.Admin/ForceDead", ADMINS),
    rpc("/leasehold.v1.Admin/Forget", ADMINS),
    rpc("/leasehold.v1.Admin/RetireRegion", ADMINS),
    rpc("/leasehold.v1.Admin/RaiseFeatureLevel", ADMINS),
    rpc("/leasehold.v1.Admin/SaveSnapshot", ADMINS),
];

/// What the table says of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Right {
    /// These may.
    Of(Roles),
    /// The path has rows for other methods.
    OtherMethod,
    /// It has none.
    None,
}

/// Looks a request up.
pub(crate) fn right(method: &Method, path: &str) -> Right {
    let mut right = Right::None;
    for row in ROWS {
        if !matches(row.path, path) {
            continue;
        }
        if row.methods.have(method) {
            return Right::Of(row.who);
        }
        right = Right::OtherMethod;
    }
    right
}

impl Methods {
    fn have(self, method: &Method) -> bool {
        match self {
            Self::Any => true,
            Self::Get => method == Method::GET || method == Method::HEAD,
            Self::Post => method == Method::POST,
            Self::Put => method == Method::PUT,
            Self::Delete => method == Method::DELETE,
        }
    }
}

/// Whether a path is one of a pattern: `{name}` stands for one part, `{*name}` for all that are left, one at least.
fn matches(pattern: &str, path: &str) -> bool {
    if !pattern.contains('{') {
        return pattern == path;
    }
    let mut parts = path.split('/');
    for expected in pattern.split('/') {
        if expected.starts_with("{*") {
            return parts.next().is_some();
        }
        match parts.next() {
            Some(part) if expected == part => {}
            Some(part) if expected.starts_with('{') && !part.is_empty() => {}
            Some(_) | None => return false,
        }
    }
    parts.next().is_none()
}

#[cfg(test)]
mod tests;
