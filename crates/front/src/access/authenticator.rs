//! Authenticates a request by client certificate or API key, and authorizes it against the [access table](crate::access).
//!
//! Invariant: when authentication is enabled, unknown callers and unlisted routes are refused. A response never echoes a
//! key or certificate.

use std::sync::Arc;

use arc_swap::ArcSwap;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use leasehold_identity::{ApiKeys, Credentials, ListenerKind, PeerCertificate};
use tonic::Code;

use crate::access::caller::Caller;
use crate::access::{Access, Roles, lookup};
use crate::http::Problem;

/// Carries an API key. It takes precedence over `Authorization`, which a proxy may have forwarded from its client.
const KEY: HeaderName = HeaderName::from_static("x-leasehold-key");
const BEARER: &[u8] = b"bearer ";

/// The valid API keys, which can be reloaded while in use.
pub type SharedKeys = Arc<ArcSwap<ApiKeys>>;

/// A listener's TLS and authentication settings.
#[derive(Clone, Debug, Default)]
pub struct Authenticator {
    /// The TLS credentials and the kind of listener. `None` means plaintext.
    pub tls: Option<(Credentials, ListenerKind)>,
    /// The accepted API keys, if any.
    pub keys: Option<SharedKeys>,
    /// Whether to accept callers with neither a certificate nor a key.
    pub anonymous: bool,
}

/// Why a request failed authentication or authorization.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
}

impl Authenticator {
    /// Plaintext without authentication, for local listeners and those configured that way.
    #[must_use]
    pub fn open() -> Self {
        Self::default()
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        self.tls.is_some() || self.keys.is_some()
    }

    /// Authenticates and authorizes a request. Returns `None` for a probe, which needs no caller.
    pub(crate) fn admit<B>(
        &self,
        request: &Request<B>,
        certificate: &PeerCertificate,
    ) -> Result<Option<Caller>, Rejection> {
        let access = lookup(request.method(), request.uri().path());
        if access == Access::Requires(Roles::ANYONE) {
            return Ok(None);
        }
        let caller = self.caller(self.key(request), certificate)?;
        match access {
            Access::Requires(roles) if roles.intersects(caller.roles()) => Ok(Some(caller)),
            Access::Requires(roles) => Err(Rejection {
                status: StatusCode::FORBIDDEN,
                message: format!("{} is not authorized; this needs {roles}", caller.display_name()),
            }),
            Access::MethodNotAllowed => Err(Rejection {
                status: StatusCode::METHOD_NOT_ALLOWED,
                message: "this method is not allowed here".to_owned(),
            }),
            Access::Unlisted => Err(Rejection {
                status: StatusCode::NOT_FOUND,
                message: "nothing is served here; GET / lists what is".to_owned(),
            }),
        }
    }

    /// The API key of a request. At `/v1/authorize`, `Authorization` may be an end user's, forwarded by the proxy, so it
    /// counts only if the request would be rejected without it.
    fn key<'a, B>(&self, request: &'a Request<B>) -> Option<&'a [u8]> {
        let headers = request.headers();
        let is_end_users = self.anonymous && request.uri().path().starts_with("/v1/authorize");
        headers.get(KEY).map(HeaderValue::as_bytes).or_else(|| bearer(headers).filter(|_| !is_end_users))
    }

    fn caller(&self, key: Option<&[u8]>, certificate: &PeerCertificate) -> Result<Caller, Rejection> {
        if let PeerCertificate::Name(name) = certificate {
            return Ok(Caller::Certified(Arc::clone(name)));
        }
        let unauthenticated = |message: String| Rejection { status: StatusCode::UNAUTHORIZED, message };
        if let Some(keys) = &self.keys
            && let Some(key) = key
        {
            let known = keys.load().find(key).map(Arc::clone);
            return known
                .map(Caller::Keyed)
                .ok_or_else(|| unauthenticated("the API key is not known".to_owned()));
        }
        if self.anonymous {
            return Ok(Caller::Anonymous);
        }
        let why = match certificate {
            // The certificate is from a trusted CA, but has no role in this cluster.
            PeerCertificate::Other(why) => format!("{why}; "),
            PeerCertificate::Nothing | PeerCertificate::Name(_) => String::new(),
        };
        Err(unauthenticated(format!("{why}{}", self.credentials_hint())))
    }

    const fn credentials_hint(&self) -> &'static str {
        match (&self.tls, &self.keys) {
            (Some(_), Some(_)) => {
                "present a client certificate of this cluster, or send an API key in x-leasehold-key or Authorization: Bearer"
            }
            (None, Some(_)) => "send an API key in x-leasehold-key or Authorization: Bearer",
            (_, None) => "present a client certificate of this cluster",
        }
    }
}

fn bearer(headers: &HeaderMap) -> Option<&[u8]> {
    let sent = headers.get(AUTHORIZATION)?.as_bytes();
    let (scheme, key) = sent.split_at_checked(BEARER.len())?;
    scheme.eq_ignore_ascii_case(BEARER).then_some(key)
}

impl Rejection {
    /// For a gRPC client.
    pub(crate) fn code(&self) -> Code {
        match self.status {
            StatusCode::UNAUTHORIZED => Code::Unauthenticated,
            StatusCode::FORBIDDEN => Code::PermissionDenied,
            _ => Code::Unimplemented,
        }
    }

    /// For an HTTP client.
    pub(crate) fn problem(self) -> Problem {
        let is_unauthenticated = self.status == StatusCode::UNAUTHORIZED;
        let problem = Problem::new(self.status, self.message);
        if is_unauthenticated {
            return problem.header(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        problem
    }
}
