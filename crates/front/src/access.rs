//! Authorization: one row for each gRPC method and HTTP route. A request without a row is refused.
//!
//! The table applies on listeners that authenticate. [`caller`] adds two checks that depend on the request's content: a
//! sidecar or API key is restricted to its domains, and only an admin may see attribute values.

pub(crate) mod authenticator;
pub(crate) mod caller;

use std::fmt;

use http::Method;
use leasehold_identity::Role;

/// A bit set of roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Roles(u8);

impl Roles {
    /// No authentication is required. Used for probes.
    pub(crate) const ANYONE: Self = Self(1);
    /// Callers with an API key, and anonymous callers if the configuration allows them.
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

    pub(crate) const fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

/// A list for error messages, such as `edge, admin`.
impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = Self::NAMED.iter().filter(|(role, _)| self.intersects(*role)).map(|(_, name)| *name);
        f.write_str(&named.collect::<Vec<_>>().join(", "))
    }
}

const ANYONE: Roles = Roles::ANYONE;
const AUTHENTICATED: Roles = Roles::CLIENT.and(Roles::EDGE).and(READING_ROLES);
/// Roles that may consume tokens.
const SPENDING_ROLES: Roles = Roles::CLIENT.and(Roles::EDGE).and(Roles::ADMIN);
/// Roles that may reset counters, which restores spent tokens.
pub(crate) const RESETTING_ROLES: Roles = Roles::EDGE.and(Roles::ADMIN);
const EDGES: Roles = Roles::EDGE;
/// Roles with read-only access. Includes nodes, because probes and diagnostics on a node's machine use its certificate.
const READING_ROLES: Roles = Roles::ADMIN.and(Roles::OBSERVER).and(Roles::NODE);
const ADMINS: Roles = Roles::ADMIN;

/// The roles that may call one route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    methods: Methods,
    path: &'static str,
    pub(crate) roles: Roles,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Methods {
    Any,
    /// Includes HEAD.
    Get,
    Post,
    Put,
    Delete,
}

const fn row(methods: Methods, path: &'static str, roles: Roles) -> Row {
    Row { methods, path, roles }
}

const fn any(path: &'static str, roles: Roles) -> Row {
    row(Methods::Any, path, roles)
}

const fn get(path: &'static str, roles: Roles) -> Row {
    row(Methods::Get, path, roles)
}

const fn post(path: &'static str, roles: Roles) -> Row {
    row(Methods::Post, path, roles)
}

/// A gRPC method.
const fn rpc(path: &'static str, roles: Roles) -> Row {
    row(Methods::Post, path, roles)
}

/// Searched in order, so the most frequent calls come first.
const ACCESS_TABLE: &[Row] = &[
    rpc("/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit", SPENDING_ROLES),
    rpc("/leasehold.v1.Limiter/Check", SPENDING_ROLES),
    rpc("/leasehold.v1.Limiter/CheckBatch", SPENDING_ROLES),
    post("/v1/check", SPENDING_ROLES),
    any("/v1/authorize", SPENDING_ROLES),
    any("/v1/authorize/{*rest}", SPENDING_ROLES),
    any("/v1/authorize/", SPENDING_ROLES),
    // The HTTP check of envoyproxy/ratelimit.
    any("/json", SPENDING_ROLES),
    post("/v1/reserve", SPENDING_ROLES),
    post("/v1/settle", SPENDING_ROLES),
    post("/v1/renew", SPENDING_ROLES),
    rpc("/leasehold.v1.Quotas/Check", SPENDING_ROLES),
    rpc("/leasehold.v1.Quotas/Reserve", SPENDING_ROLES),
    rpc("/leasehold.v1.Quotas/Settle", SPENDING_ROLES),
    rpc("/leasehold.v1.Quotas/Renew", SPENDING_ROLES),
    rpc("/leasehold.v1.Quotas/Report", SPENDING_ROLES),
    rpc("/leasehold.v1.Quotas/Refund", SPENDING_ROLES),
    rpc("/leasehold.v1.Quotas/GetUsage", AUTHENTICATED),
    post("/v1/usage", AUTHENTICATED),
    rpc("/leasehold.v1.Limiter/Report", SPENDING_ROLES),
    post("/v1/report", SPENDING_ROLES),
    rpc("/leasehold.v1.Limiter/Refund", SPENDING_ROLES),
    post("/v1/refund", SPENDING_ROLES),
    rpc("/leasehold.v1.Limiter/Peek", AUTHENTICATED),
    post("/v1/peek", AUTHENTICATED),
    rpc("/leasehold.v1.Limiter/Reset", RESETTING_ROLES),
    post("/v1/reset", RESETTING_ROLES),
    rpc("/leasehold.v1.LeaseService/Lease", EDGES),
    get("/", AUTHENTICATED),
    get("/livez", ANYONE),
    get("/readyz", ANYONE),
    get("/healthcheck", ANYONE),
    rpc("/grpc.health.v1.Health/Check", ANYONE),
    rpc("/grpc.health.v1.Health/Watch", AUTHENTICATED),
    rpc("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", AUTHENTICATED),
    rpc("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", AUTHENTICATED),
    get("/page/{file}", READING_ROLES),
    get("/metrics", READING_ROLES),
    get("/v1/admin", READING_ROLES),
    get("/v1/overview", READING_ROLES),
    // The status page's stream of updates.
    get("/v1/live", READING_ROLES),
    get("/v1/events", READING_ROLES),
    get("/v1/events/stream", READING_ROLES),
    get("/v1/traffic", READING_ROLES),
    get("/v1/regions", READING_ROLES),
    get("/v1/status", READING_ROLES),
    get("/v1/rules", READING_ROLES),
    get("/v1/rules/{domain}", READING_ROLES),
    row(Methods::Put, "/v1/rules/{domain}", ADMINS),
    row(Methods::Delete, "/v1/rules/{domain}", ADMINS),
    post("/v1/rules:validate", READING_ROLES),
    post("/v1/overrides/set", ADMINS),
    post("/v1/overrides/remove", ADMINS),
    post("/v1/overrides/list", ADMINS),
    rpc("/leasehold.v1.Overrides/SetOverride", ADMINS),
    rpc("/leasehold.v1.Overrides/RemoveOverride", ADMINS),
    rpc("/leasehold.v1.Overrides/ListOverrides", ADMINS),
    get("/v1/leases", READING_ROLES),
    get("/v1/keys/top", READING_ROLES),
    get("/v1/cluster", READING_ROLES),
    get("/v1/audit", READING_ROLES),
    get("/v1/requests/{id}", READING_ROLES),
    post("/v1/shards/{shard}/leader", ADMINS),
    post("/v1/members/{member}", ADMINS),
    row(Methods::Delete, "/v1/members/{member}", ADMINS),
    rpc("/leasehold.v1.Admin/GetRules", READING_ROLES),
    rpc("/leasehold.v1.Admin/PutRules", ADMINS),
    rpc("/leasehold.v1.Admin/ValidateRules", READING_ROLES),
    rpc("/leasehold.v1.Admin/RulesStatus", READING_ROLES),
    rpc("/leasehold.v1.Admin/RemoveRules", ADMINS),
    rpc("/leasehold.v1.Admin/Status", READING_ROLES),
    rpc("/leasehold.v1.Admin/Leases", READING_ROLES),
    rpc("/leasehold.v1.Admin/TopKeys", READING_ROLES),
    rpc("/leasehold.v1.Admin/Cluster", READING_ROLES),
    rpc("/leasehold.v1.Admin/Audit", READING_ROLES),
    rpc("/leasehold.v1.Admin/MoveLeader", ADMINS),
    rpc("/leasehold.v1.Admin/SetStanding", ADMINS),
    rpc("/leasehold.v1.Admin/ForceDead", ADMINS),
    rpc("/leasehold.v1.Admin/Forget", ADMINS),
    rpc("/leasehold.v1.Admin/RetireRegion", ADMINS),
    rpc("/leasehold.v1.Admin/RaiseFeatureLevel", ADMINS),
    rpc("/leasehold.v1.Admin/SaveSnapshot", ADMINS),
];

/// The result of [`lookup`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// The caller needs one of these roles.
    Requires(Roles),
    /// The path has rows for other methods.
    MethodNotAllowed,
    /// The path has no row.
    Unlisted,
}

pub(crate) fn lookup(method: &Method, path: &str) -> Access {
    let mut lookup = Access::Unlisted;
    for row in ACCESS_TABLE {
        if !matches(row.path, path) {
            continue;
        }
        if row.methods.contains(method) {
            return Access::Requires(row.roles);
        }
        lookup = Access::MethodNotAllowed;
    }
    lookup
}

impl Methods {
    fn contains(self, method: &Method) -> bool {
        match self {
            Self::Any => true,
            Self::Get => method == Method::GET || method == Method::HEAD,
            Self::Post => method == Method::POST,
            Self::Put => method == Method::PUT,
            Self::Delete => method == Method::DELETE,
        }
    }
}

/// In a pattern, `{name}` matches one path segment, and `{*name}` matches one or more remaining segments.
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
