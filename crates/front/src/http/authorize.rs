//! `/v1/authorize`: a proxy asks whether a request may pass (nginx `auth_request`, Traefik ForwardAuth, Caddy
//! `forward_auth`, Envoy and Gateway API HTTP external authorization).
//!
//! The attributes are `path` (without the query), `method`, `host` (lower case, without port), `ip`
//! (the client's network) and the configured headers, with any bytes and of any length. Rule
//! matching normalises the path. 200 with an empty body lets the request pass, after any delay that
//! a shaper imposes; `x-leasehold-verdict` says `allowed`, `over_limit` or `unavailable` for
//! proxies that do not preserve the status. The body is never read, and no deadline is taken from
//! the headers: both are the client's. The client may see the answer, so it shows no shadow rules.
//!
//! Query parameters: `domain`, `cost` (default 1), `deny_status` (400 to 599; nginx needs 403) and
//! `timeout_ms` (how long the proxy waits). Only the proxy may set them, so they are read only at
//! exactly `/v1/authorize`. Below it, at `/v1/authorize/...`, the rest of the URL is the client's
//! own (Envoy's `path_prefix`) and the configuration alone decides.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{ConnectInfo, Query, Request, State};
use axum::response::{IntoResponse, Response};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HOST};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use leasehold_decide::headers;
use leasehold_limit::address::{client_network, host_name, network_text};
use leasehold_limit::check::{Answer, Attribute, Descriptor, Request as CheckRequest, RuleAnswer, Verdict};

use super::answer::{self, DecisionBody};
use super::config::{AuthorizeConfig, ForwardedBy};
use super::json::sanitize_for_error;
use super::problem::{NO_STORE, PROBLEM_JSON, Problem};
use super::routes::{ApiState, JsonApi, with_correlation_id};
use crate::access::caller::may_use_domain;
use crate::request::timeout;
use crate::{CheckError, Decider, bounds, is_unknown_domain};

const VERDICT: HeaderName = HeaderName::from_static("x-leasehold-verdict");
const UNKNOWN_DOMAIN: HeaderName = HeaderName::from_static("x-leasehold-unknown-domain");
const PREFIX: &str = "/v1/authorize";

/// The headers in which a proxy forwards the original request's method, target and host.
struct ForwardedHeaders {
    method: HeaderName,
    target: HeaderName,
    host: Option<HeaderName>,
}

static X_FORWARDED: ForwardedHeaders = ForwardedHeaders {
    method: HeaderName::from_static("x-forwarded-method"),
    target: HeaderName::from_static("x-forwarded-uri"),
    host: Some(HeaderName::from_static("x-forwarded-host")),
};
static X_ORIGINAL: ForwardedHeaders = ForwardedHeaders {
    method: HeaderName::from_static("x-original-method"),
    target: HeaderName::from_static("x-original-uri"),
    host: None,
};

/// Any method at `/v1/authorize`.
pub(super) async fn authorize<D: Decider>(State(api): ApiState<D>, request: Request) -> Response {
    let (parts, _) = request.into_parts();
    let work = async {
        let parameters = Parameters::from_query(&parts.uri, &api.config.authorize)?;
        // The client may have caused this error, so the proxy has to take it as a refusal.
        let original = Original::forwarded(&parts, api.config.authorize.forwarded_by)
            .map_err(|problem| problem.status(parameters.deny_status))?;
        decide(&api, &parts, &parameters, &original).await
    };
    with_correlation_id(&parts.headers, work).await
}

/// Any method below `/v1/authorize/`.
pub(super) async fn authorize_subpath<D: Decider>(State(api): ApiState<D>, request: Request) -> Response {
    let (parts, _) = request.into_parts();
    let work = async {
        let parameters = Parameters::from_config(&api.config.authorize);
        let path = parts.uri.path().strip_prefix(PREFIX).unwrap_or_default();
        let original = Original { path: path.as_bytes(), ..Original::own(&parts) };
        decide(&api, &parts, &parameters, &original).await
    };
    with_correlation_id(&parts.headers, work).await
}

/// The proxy's query parameters, with defaults from the configuration.
struct Parameters<'a> {
    domain: Option<Cow<'a, str>>,
    cost: u64,
    deny_status: Option<StatusCode>,
    timeout: Option<Duration>,
}

impl<'a> Parameters<'a> {
    fn from_config(config: &'a AuthorizeConfig) -> Self {
        Self {
            domain: config.domain.as_deref().map(Cow::Borrowed),
            cost: 1,
            deny_status: config.deny_status,
            timeout: config.timeout,
        }
    }

    fn from_query(uri: &Uri, config: &'a AuthorizeConfig) -> Result<Self, Problem> {
        let mut parameters = Self::from_config(config);
        if uri.query().is_none() {
            return Ok(parameters);
        }
        let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(uri).map_err(|_| {
            Problem::field("query", "it can't be read; send name=value pairs, percent-encoded")
        })?;
        let mut seen = Vec::with_capacity(pairs.len().min(PARAMETER_NAMES.len()));
        for (name, value) in pairs {
            let Some(known) = PARAMETER_NAMES.iter().find(|known| **known == name) else {
                let fix = format!("it is not a parameter here; there are {}", PARAMETER_NAMES.join(", "));
                return Err(Problem::field(sanitize_for_error(&name), &fix));
            };
            if seen.contains(known) {
                return Err(Problem::field(*known, "it is there twice; send it once"));
            }
            seen.push(known);
            parameters.set(known, value)?;
        }
        Ok(parameters)
    }

    fn set(&mut self, name: &str, value: String) -> Result<(), Problem> {
        match name {
            "domain" => self.domain = Some(Cow::Owned(value)),
            "cost" => {
                let fix = "it is not a whole number from 0 to 18446744073709551615";
                self.cost = decimal(&value).ok_or_else(|| Problem::field("cost", fix))?;
            }
            "timeout_ms" => {
                let fix = "it is not a number of milliseconds from 1 up; send the proxy's timeout";
                let millis = decimal(&value).filter(|millis| *millis > 0);
                self.timeout =
                    Some(Duration::from_millis(millis.ok_or_else(|| Problem::field("timeout_ms", fix))?));
            }
            _ => {
                let status = decimal::<u16>(&value).filter(|status| (400..=599).contains(status));
                let status = status.and_then(|status| StatusCode::from_u16(status).ok());
                let fix = "it is not a status from 400 to 599; nginx takes 403";
                self.deny_status = Some(status.ok_or_else(|| Problem::field("deny_status", fix))?);
            }
        }
        Ok(())
    }
}

const PARAMETER_NAMES: [&str; 4] = ["domain", "cost", "deny_status", "timeout_ms"];

/// Digits alone: `str::parse` would also take a plus sign.
fn decimal<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten()
}

/// The request that a client sent to the proxy.
struct Original<'a> {
    method: Cow<'a, [u8]>,
    path: &'a [u8],
    host: Option<Vec<u8>>,
}

impl<'a> Original<'a> {
    /// This request itself.
    fn own(parts: &'a Parts) -> Self {
        let host = parts.headers.get(HOST).map(HeaderValue::as_bytes);
        let host = host.or_else(|| parts.uri.authority().map(|authority| authority.as_str().as_bytes()));
        Self {
            method: method_name(parts.method.as_str().as_bytes()),
            path: parts.uri.path().as_bytes(),
            host: host.and_then(host_name),
        }
    }

    /// Reads the forwarded headers, and takes any missing part from this request itself.
    fn forwarded(parts: &'a Parts, by: ForwardedBy) -> Result<Self, Problem> {
        let own = Self::own(parts);
        match ForwardedHeaders::of(&parts.headers, by)? {
            Some(names) => names.read(&parts.headers, own),
            None => Ok(own),
        }
    }
}

impl ForwardedHeaders {
    /// Selects the set of headers to trust.
    fn of(headers: &HeaderMap, by: ForwardedBy) -> Result<Option<&'static Self>, Problem> {
        let forwarded =
            |names: &Self| headers.contains_key(&names.target) || headers.contains_key(&names.method);
        match by {
            ForwardedBy::Own => Ok(None),
            ForwardedBy::XForwarded => Ok(Some(&X_FORWARDED)),
            ForwardedBy::XOriginal => Ok(Some(&X_ORIGINAL)),
            ForwardedBy::Either => match (forwarded(&X_FORWARDED), forwarded(&X_ORIGINAL)) {
                (true, true) => Err(Problem::field(
                    "X-Forwarded-Uri",
                    "it came beside X-Original-URI, and one of them may be the client's; have the proxy remove one, or \
                     configure which counts",
                )),
                (true, false) => Ok(Some(&X_FORWARDED)),
                (false, true) => Ok(Some(&X_ORIGINAL)),
                (false, false) => Ok(None),
            },
        }
    }

    fn read<'a>(&self, headers: &'a HeaderMap, own: Original<'a>) -> Result<Original<'a>, Problem> {
        let path = match single_header(headers, &self.target)? {
            Some(target) => path_of(target.as_bytes()).ok_or_else(|| {
                Problem::field(self.target.as_str(), "it is not a URI; send the path or the whole URI")
            })?,
            None => own.path,
        };
        let host = match &self.host {
            Some(name) => {
                single_header(headers, name)?.map(HeaderValue::as_bytes).and_then(host_name).or(own.host)
            }
            None => own.host,
        };
        let method =
            single_header(headers, &self.method)?.map_or(own.method, |sent| method_name(sent.as_bytes()));
        Ok(Original { method, path, host })
    }
}

/// Some proxies pass on `post`, which Flask and Django take for `POST`.
fn method_name(sent: &[u8]) -> Cow<'_, [u8]> {
    if sent.iter().any(u8::is_ascii_lowercase) { sent.to_ascii_uppercase().into() } else { sent.into() }
}

/// Rejects a repeated header: the proxy sets it once, so the other value came from the client.
fn single_header<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a HeaderValue>, Problem> {
    let mut values = headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (value, None) => Ok(value),
        (_, Some(_)) => {
            Err(Problem::field(name.as_str(), "it is there twice; have the proxy replace the client's"))
        }
    }
}

/// The path of a request target: a path with a query, a whole URI, or the `*` of OPTIONS. Proxies pass bytes that no URI
/// parser takes.
fn path_of(target: &[u8]) -> Option<&[u8]> {
    // nginx passes only the query of `http://host?query`.
    if target.starts_with(b"?") {
        return Some(b"/");
    }
    let target = target.split(|byte| matches!(byte, b'?' | b'#')).next()?;
    if target.starts_with(b"/") || target == b"*" {
        return Some(target);
    }
    let after_scheme = &target[target.windows(3).position(|bytes| bytes == b"://")? + 3..];
    Some(after_scheme.iter().position(|byte| *byte == b'/').map_or(b"/", |start| &after_scheme[start..]))
}

async fn decide<D: Decider>(
    api: &JsonApi<D>,
    parts: &Parts,
    parameters: &Parameters<'_>,
    original: &Original<'_>,
) -> Result<Response, Problem> {
    let config = &api.config.authorize;
    let missing = "no domain is named; send ?domain=NAME or configure one";
    let domain = parameters.domain.as_deref().ok_or_else(|| Problem::field("domain", missing))?;
    bounds::domain(domain)?;
    may_use_domain(&parts.extensions, domain)?;
    let ip = client(parts, config);
    let attributes = attributes(original, ip.as_deref(), &parts.headers, config);
    let descriptors = vec![Descriptor { attributes, cost: parameters.cost, limit_override: None }];
    let request = CheckRequest { domain, descriptors, request_id: None };
    // Ignore deadline headers: the proxy may have forwarded the client's, which could then force
    // the failure mode.
    match api.decider.check_with(&request, timeout::for_proxy(parameters.timeout)).await {
        Ok(answer) => {
            let unknown_domain = is_unknown_domain(&*api.decider, domain, &answer);
            let mut response = respond(api, parameters, &without_shadow_rules(answer));
            if unknown_domain {
                response.headers_mut().insert(UNKNOWN_DOMAIN, HeaderValue::from_static("true"));
            }
            Ok(response)
        }
        Err(error @ CheckError::Overloaded { .. }) => {
            let verdict = HeaderValue::from_static(Verdict::Unavailable.name());
            Err(Problem::from(error).header(VERDICT, verdict).status(parameters.deny_status))
        }
        Err(error) => Err(Problem::from(error).status(parameters.deny_status)),
    }
}

/// The client's network as text, if the peer is known.
fn client(parts: &Parts, config: &AuthorizeConfig) -> Option<String> {
    let ConnectInfo(peer) = parts.extensions.get::<ConnectInfo<SocketAddr>>()?;
    let lines = parts.headers.get_all(config.proxies.header()).iter().map(HeaderValue::as_bytes);
    Some(network_text(client_network(peer.ip(), lines, &config.proxies, config.v6_prefix)))
}

fn attributes<'a>(
    original: &'a Original<'_>,
    ip: Option<&'a str>,
    headers: &'a HeaderMap,
    config: &'a AuthorizeConfig,
) -> Vec<Attribute<'a>> {
    let mut attributes = Vec::with_capacity(4 + config.headers.len());
    attributes.push(Attribute { name: "path", value: original.path });
    attributes.push(Attribute { name: "method", value: &original.method });
    if let Some(host) = &original.host {
        attributes.push(Attribute { name: "host", value: host });
    }
    if let Some(ip) = ip {
        attributes.push(Attribute { name: "ip", value: ip.as_bytes() });
    }
    for (header, name) in &config.headers {
        if let Some(value) = headers.get(header) {
            attributes.push(Attribute { name, value: value.as_bytes() });
        }
    }
    attributes
}

fn without_shadow_rules(mut answer: Answer) -> Answer {
    for descriptor in &mut answer.descriptors {
        descriptor.matched.retain(|matched| !matched.rule.shadow);
    }
    let degraded = answer.matched().any(RuleAnswer::degraded);
    Answer { degraded, ..answer }
}

fn respond<D>(api: &JsonApi<D>, parameters: &Parameters<'_>, answer: &Answer) -> Response {
    let mut response = match answer.verdict {
        Verdict::Allowed => Response::new(Body::empty()),
        Verdict::OverLimit | Verdict::Unavailable => refuse(parameters, answer),
    };
    let headers = response.headers_mut();
    answer::insert_headers(answer, &api.config, headers);
    headers.insert(VERDICT, HeaderValue::from_static(answer.verdict.name()));
    headers.insert(CACHE_CONTROL, NO_STORE);
    response
}

fn refuse(parameters: &Parameters<'_>, answer: &Answer) -> Response {
    let status = parameters.deny_status.unwrap_or(headers::status(answer.verdict));
    let body = DecisionBody { status, ..DecisionBody::new(answer, parameters.cost == 0) };
    (status, [(CONTENT_TYPE, PROBLEM_JSON)], body.to_json()).into_response()
}
