//! Protects against cross-site request forgery.
//!
//! Any web page can make its visitor's browser send requests to a private address. Browsers add `Origin` to all of them
//! except a plain `GET`. This check does not replace authentication.

use std::net::IpAddr;

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::header::{HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderValue, Method, StatusCode, Uri};

use super::problem::Problem;
use crate::access::caller::Caller;

/// Answers 403 to a request whose `Origin` is not this server.
///
/// With DNS rebinding, another site can appear to be the same origin. So under a host name other than `localhost`, methods
/// other than `GET` require TLS, where the browser has verified the name. A `GET` could omit the header anyway.
pub(crate) async fn refuse_cross_site(request: Request, next: Next) -> Response {
    match request.headers().get(ORIGIN) {
        Some(origin) if !is_same_origin(origin, &request) => {
            let detail = "a page of another site sent this; without TLS, open the status page by its address, not by a name";
            Problem::new(StatusCode::FORBIDDEN, detail).into_response()
        }
        Some(_) | None => next.run(request).await,
    }
}

fn is_same_origin(origin: &HeaderValue, request: &Request) -> bool {
    let Some(origin) = Uri::try_from(origin.as_bytes()).ok().and_then(|uri| uri.into_parts().authority)
    else {
        return false;
    };
    let host = match request.headers().get(HOST) {
        Some(host) => Authority::try_from(host.as_bytes()).ok(),
        None => request.uri().authority().cloned(),
    };
    let over_tls = matches!(request.extensions().get(), Some(Caller::Certified(_)));
    host.is_some_and(|host| host == origin)
        && (over_tls || request.method() == Method::GET || is_address_or_loopback(origin.host()))
}

fn is_address_or_loopback(host: &str) -> bool {
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    bare.parse::<IpAddr>().is_ok() || host.eq_ignore_ascii_case("localhost")
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    fn check(origin: &str, host: &str, expected: bool) {
        let request = Request::put("/v1/rules/api").header(HOST, host).body(Body::empty()).unwrap();
        assert_eq!(is_same_origin(&origin.parse().unwrap(), &request), expected, "{origin} at {host}");
    }

    #[test]
    fn only_this_server_under_an_address_or_loopback_name_is_its_own_origin() {
        check("http://127.0.0.1:7071", "127.0.0.1:7071", true);
        check("http://[::1]:7071", "[::1]:7071", true);
        check("http://localhost:7071", "localhost:7071", true);
        check("http://127.0.0.1:8080", "127.0.0.1:7071", false);
        check("https://evil.example", "127.0.0.1:7071", false);
        check("null", "127.0.0.1:7071", false);
        check("", "", false);
    }

    #[test]
    fn a_name_that_a_site_points_at_this_server_is_not_its_own_origin() {
        check("http://evil.example:7071", "evil.example:7071", false);
    }

    #[test]
    fn under_its_name_the_page_loads_its_scripts_and_over_tls_does_everything() {
        let (own, other) =
            ("https://limits-1:7602".parse().unwrap(), "https://evil.example".parse().unwrap());
        let admin = Caller::Certified(std::sync::Arc::new("leasehold://prod/admin/alice".parse().unwrap()));
        for request in [Request::get("/page/main.js"), Request::put("/v1/rules/api").extension(admin)] {
            let request = request.header(HOST, "limits-1:7602").body(Body::empty()).unwrap();
            assert!(is_same_origin(&own, &request) && !is_same_origin(&other, &request), "{request:?}");
        }
    }
}
