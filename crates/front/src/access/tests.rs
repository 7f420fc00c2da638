//! The table is whole, and says what it should.

use std::fs;
use std::path::Path;

use super::*;

fn check(method: &str, path: &str, expected: Right) {
    assert_eq!(right(&method.parse().unwrap(), path), expected, "{method} {path}");
}

/// Paths of every call that a `.proto` of ours describes.
fn rpcs() -> Vec<String> {
    let own = leasehold_wire::rpcs::paths();
    let others = [
        "/grpc.health.v1.Health/Check",
        "/grpc.health.v1.Health/Watch",
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    ];
    own.into_iter().chain(others.map(str::to_owned)).collect()
}

/// Every pattern that is handed to a router: the text after `.route(`, in all sources of the HTTP doors.
fn routes(folder: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(routes(&path));
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        for after in text.split(".route(").skip(1) {
            let literal = after.trim_start().strip_prefix('"').and_then(|rest| rest.split('"').next());
            found.push(literal.unwrap_or_else(|| panic!("a route without a literal in {path:?}")).to_owned());
        }
    }
    found
}

#[test]
fn every_call_that_is_described_has_a_row() {
    let rpcs = rpcs();
    assert!(rpcs.len() > 20, "{rpcs:?}");
    for path in rpcs {
        assert!(matches!(right(&Method::POST, &path), Right::Of(_)), "{path} has no row");
    }
}

#[test]
fn every_route_has_a_row() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/http");
    let routes = routes(&folder);
    assert!(routes.len() > 15, "{routes:?}");
    for route in routes {
        assert!(ROWS.iter().any(|row| row.path == route), "{route} has no row in the table of access.rs");
    }
}

#[test]
fn no_row_stands_for_nothing() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/http");
    let served: Vec<_> = routes(&folder).into_iter().chain(rpcs()).collect();
    for row in ROWS {
        assert!(served.iter().any(|path| path == row.path), "nothing is served at {}", row.path);
    }
}

#[test]
fn what_has_no_row_is_nobodys() {
    check("GET", "/nothing", Right::None);
    check("GET", "/v1/rules/a/b", Right::None);
    check("GET", "/v1/rules/", Right::None);
    check("POST", "/leasehold.v1.Admin/Invented", Right::None);
    check("POST", "/v1/status", Right::OtherMethod);
    check("PATCH", "/v1/rules/api", Right::OtherMethod);
    check("GET", "/v1/rules%3Avalidate", Right::None);
    check("GET", "//metrics", Right::None);
}

#[test]
fn who_only_looks_changes_nothing() {
    check("GET", "/v1/rules/api", Right::Of(READERS));
    check("HEAD", "/metrics", Right::Of(READERS));
    check("PUT", "/v1/rules/api", Right::Of(ADMINS));
    check("DELETE", "/v1/members/3", Right::Of(ADMINS));
    check("POST", "/v1/shards/3/leader", Right::Of(ADMINS));
    let observer = Roles::of(Role::Observer);
    for path in rpcs() {
        let Right::Of(who) = right(&Method::POST, &path) else { continue };
        let changes = ["Put", "Remove", "Move", "Set", "Forget", "Retire", "Reset", "Check"];
        let reads = path.contains("Health") || path.contains("Peek");
        if !reads && changes.iter().any(|word| path.rsplit('/').next().unwrap().starts_with(word)) {
            assert!(!who.meets(observer), "an observer may {path}");
        }
    }
}

#[test]
fn edges_have_the_leases_to_themselves() {
    check("POST", "/leasehold.v1.LeaseService/Lease", Right::Of(EDGES));
    assert!(!EDGES.meets(Roles::of(Role::Admin)) && !EDGES.meets(Roles::CLIENT));
}

#[test]
fn the_rest_of_an_authorized_url_is_the_clients_own() {
    check("DELETE", "/v1/authorize/a/b?c", Right::Of(SPENDERS));
    check("GET", "/v1/authorize/", Right::Of(SPENDERS));
    check("GET", "/v1/authorized", Right::None);
}
