//! What a door asks of whoever comes: a certificate, a key, or nothing.
//!
//! Invariant: where it asks, what isn't in the table of [`access`](crate::access) is refused, and so is whoever isn't known.
//! A key or a certificate is never repeated in an answer.

use std::sync::Arc;

use arc_swap::ArcSwap;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use leasehold_identity::{ApiKeys, Credentials, Door as Doorway, Shown};
use tonic::Code;

use crate::access::{Right, Roles, right};
use crate::caller::Caller;
use crate::http::Problem;

/// The API key of a caller that has no certificate. It goes before `Authorization`, which a proxy may have from its client.
const KEY: HeaderName = HeaderName::from_static("x-leasehold-key");
const BEARER: &[u8] = b"bearer ";

/// Keys that are known, replaced while they are in use.
pub type SharedKeys = Arc<ArcSwap<ApiKeys>>;

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Entrance {
    /// Speaks TLS with these, as this door. `None`: plaintext.
    pub tls: Option<(Credentials, Doorway)>,
    /// Keys that let in. `None`: there are none.
    pub keys: Option<SharedKeys>,
    /// Lets in who shows neither certificate nor key.
    pub anonymous: bool,
}

/// Why a request goes no further.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Turned {
    pub(super) status: StatusCode,
    pub(super) message: String,
}

impl Entrance {
    /// Plaintext, for everybody: doors of a machine's own, and where the configuration says so.
    #[must_use]
    pub fn open() -> Self {
        Self::default()
    }

    /// Whether anybody is asked for anything.
    pub(super) const fn asks(&self) -> bool {
        self.tls.is_some() || self.keys.is_some()
    }

    /// Whether a request may go on, and whose it is. `shown`: what its connection showed.
    pub(super) fn admit<B>(&self, request: &Request<B>, shown: &Shown) -> Result<Option<Caller>, Turned> {
        let right = right(request.method(), request.uri().path());
        if right == Right::Of(Roles::ANYONE) {
            return Ok(None);
        }
        let caller = self.caller(self.key(request), shown)?;
        match right {
            Right::Of(who) if who.meets(caller.roles()) => Ok(Some(caller)),
            Right::Of(who) => Err(Turned {
                status: StatusCode::FORBIDDEN,
                message: format!("{} is not authorized; this needs {who}", caller.who()),
            }),
            Right::OtherMethod => Err(Turned {
                status: StatusCode::METHOD_NOT_ALLOWED,
                message: "this method is not allowed here".to_owned(),
            }),
            Right::None => Err(Turned {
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

    fn caller(&self, key: Option<&[u8]>, shown: &Shown) -> Result<Caller, Turned> {
        if let Shown::Name(name) = shown {
            return Ok(Caller::Certified(Arc::clone(name)));
        }
        let unknown = |message: String| Turned { status: StatusCode::UNAUTHORIZED, message };
        if let Some(keys) = &self.keys
            && let Some(key) = key
        {
            let known = keys.load().find(key).map(Arc::clone);
            return known.map(Caller::Keyed).ok_or_else(|| unknown("the API key is not known".to_owned()));
        }
        if self.anonymous {
            return Ok(Caller::Anonymous);
        }
        let why = match shown {
            Shown::Other(why) => format!("{why}; "),
            Shown::Nothing | Shown::Name(_) => String::new(),
        };
        Err(unknown(format!("{why}{}", self.wanted())))
    }

    const fn wanted(&self) -> &'static str {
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

impl Turned {
    /// For a gRPC client.
    pub(super) fn code(&self) -> Code {
        match self.status {
            StatusCode::UNAUTHORIZED => Code::Unauthenticated,
            StatusCode::FORBIDDEN => Code::PermissionDenied,
            _ => Code::Unimplemented,
        }
    }

    /// For an HTTP client.
    pub(super) fn problem(self) -> Problem {
        let is_unknown = self.status == StatusCode::UNAUTHORIZED;
        let problem = Problem::new(self.status, self.message);
        if is_unknown {
            return problem.header(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        problem
    }
}
