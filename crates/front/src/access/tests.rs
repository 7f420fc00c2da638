//! The access table is complete and grants the intended roles.

use std::fs;
use std::path::Path;

use super::*;

fn check(method: &str, path: &str, expected: Access) {
    assert_eq!(lookup(&method.parse().unwrap(), path), expected, "{method} {path}");
}

/// The path of every method in this project's `.proto` files.
fn rpcs() -> Vec<String> {
    let own = leasehold_wire::rpcs::paths();
    let others = [
        "/grpc.health.v1.Health/Check",
        "/grpc.health.v1.Health/Watch",
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
    ];
    own.into_iter().chain(others.map(str::to_owned)).collect()
}

/// Every pattern that the HTTP sources pass to `.route(`.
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
fn every_grpc_method_has_a_row() {
    let rpcs = rpcs();
    assert!(rpcs.len() > 20, "{rpcs:?}");
    for path in rpcs {
        assert!(matches!(lookup(&Method::POST, &path), Access::Requires(_)), "{path} has no row");
    }
}

#[test]
fn every_route_has_a_row() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/http");
    let routes = routes(&folder);
    assert!(routes.len() > 15, "{routes:?}");
    for route in routes {
        assert!(
            ACCESS_TABLE.iter().any(|row| row.path == route),
            "{route} has no row in the table of access.rs"
        );
    }
}

#[test]
fn every_row_matches_a_route_or_method() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/http");
    let served: Vec<_> = routes(&folder).into_iter().chain(rpcs()).collect();
    for row in ACCESS_TABLE {
        assert!(served.iter().any(|path| path == row.path), "nothing is served at {}", row.path);
    }
}

#[test]
fn a_path_without_a_row_is_refused() {
    check("GET", "/nothing", Access::Unlisted);
    check("GET", "/v1/rules/a/b", Access::Unlisted);
    check("GET", "/v1/rules/", Access::Unlisted);
    check("POST", "/leasehold.v1.Admin/Invented", Access::Unlisted);
    check("POST", "/v1/status", Access::MethodNotAllowed);
    check("PATCH", "/v1/rules/api", Access::MethodNotAllowed);
    check("GET", "/v1/rules%3Avalidate", Access::Unlisted);
    check("GET", "//metrics", Access::Unlisted);
}

#[test]
fn read_only_roles_cannot_change_anything() {
    check("GET", "/v1/rules/api", Access::Requires(READING_ROLES));
    check("HEAD", "/metrics", Access::Requires(READING_ROLES));
    check("PUT", "/v1/rules/api", Access::Requires(ADMINS));
    check("DELETE", "/v1/members/3", Access::Requires(ADMINS));
    check("POST", "/v1/shards/3/leader", Access::Requires(ADMINS));
    let observer = Roles::of(Role::Observer);
    for path in rpcs() {
        let Access::Requires(roles) = lookup(&Method::POST, &path) else { continue };
        let changes = ["Put", "Remove", "Move", "Set", "Forget", "Retire", "Reset", "Check"];
        let reads = path.contains("Health") || path.contains("Peek");
        if !reads && changes.iter().any(|word| path.rsplit('/').next().unwrap().starts_with(word)) {
            assert!(!roles.intersects(observer), "an observer may {path}");
        }
    }
}

#[test]
fn only_sidecars_may_lease() {
    check("POST", "/leasehold.v1.LeaseService/Lease", Access::Requires(EDGES));
    // Neither an operator may, nor a `CLIENT`: a caller with an API key, or an anonymous one.
    assert!(!EDGES.intersects(Roles::of(Role::Admin)) && !EDGES.intersects(Roles::CLIENT));
}

#[test]
fn any_path_below_authorize_matches_its_row() {
    check("DELETE", "/v1/authorize/a/b?c", Access::Requires(SPENDING_ROLES));
    check("GET", "/v1/authorize/", Access::Requires(SPENDING_ROLES));
    check("GET", "/v1/authorized", Access::Unlisted);
}
