//! A program written against the client library of release 0.1.0. It must keep compiling unchanged, so it builds structs
//! field by field and matches enums without a wildcard.

use std::error::Error;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::routing::get;
use leasehold_client::layer::{Attributes, RateLimitLayer};
use leasehold_client::{AtOnce, AuthoritySettings, Client, Config, ConnectError};
use leasehold_decide::{CheckError, Decider, Readiness, ResetTarget};
use leasehold_limit::check::{Answer, Attribute, Descriptor, Outcome, Request, RuleAnswer, Source, Verdict};
use leasehold_limit::rules::OnUnavailable;
use leasehold_limit::{Decision, RetryAfter};

pub(crate) async fn run(node: &str) -> Result<(), Box<dyn Error>> {
    match Client::connect(Config::new("released", [])).await {
        Err(ConnectError::NoAddress) => {}
        Ok(_) | Err(ConnectError::NoRules { within: _, why: _ }) => panic!("an address is required"),
    }
    let config = Config {
        addresses: vec![node.parse()?],
        region: None,
        name: "released".to_owned(),
        credentials: None,
        connect_max: Duration::from_secs(60),
        authority: AuthoritySettings { patience: Duration::from_secs(20), wallet: Default::default() },
    };
    let client = Client::connect(config).await?;
    assert_eq!(client.readiness(), Readiness::Ready);

    assert_eq!(summary(client.check("shop", &[("token", "a")], 6).await), (200, 4));
    assert_eq!(summary(client.check("shop", &[("token", "a")], 6).await), (429, 4));

    let attributes = [Attribute { name: "token", value: b"a" }];
    assert_eq!(client.reset(ResetTarget { domain: "shop", attributes: &attributes, rule: None }).await?, 1);
    for (cost, expected) in [(3, (200, 7)), (3, (200, 7)), (2, (422, 0))] {
        let request = Request {
            domain: "shop",
            descriptors: vec![Descriptor { attributes: attributes.to_vec(), cost, limit_override: None }],
            request_id: Some(client.request_id("shop", "order-1")),
        };
        assert_eq!(summary(Decider::check(&client, &request, None).await), expected);
    }

    let handle = client.handle("shop", &[("leased", "a")])?;
    assert!(handle.is_allowed(1).await?);
    if let AtOnce::Denied { retry_after } = handle.spend(1) {
        panic!("denied for {retry_after}");
    }
    assert!(client.counts().decisions() > 0);

    let counted_by = |request: &http::Request<Body>| {
        Some(
            Attributes::new()
                .with("plan", "free")
                .with_header("token", request.headers(), "x-key")
                .at_cost(2),
        )
    };
    let layer = RateLimitLayer::new(client.clone(), "shop", counted_by);
    let _app: Router = Router::new().route("/", get(|| async { "hello" })).layer(layer);

    assert!(client.close(Duration::from_secs(20)).await);
    Ok(())
}

/// The HTTP status that a service would send, and the remaining tokens.
fn summary(result: Result<Answer, CheckError>) -> (u16, u64) {
    let Answer { verdict, descriptors, degraded: _, rules_version: _ } = match result {
        Ok(answer) => answer,
        Err(CheckError::Invalid { field: _, message: _ }) => return (400, 0),
        Err(CheckError::Forbidden(_)) => return (403, 0),
        Err(CheckError::RequestIdReused) => return (422, 0),
        Err(CheckError::Overloaded { reason: _, retry_after: _ }) => return (503, 0),
    };
    let RuleAnswer { rule, limit: _, outcome, source } = &descriptors[0].matched[0];
    let (OnUnavailable::Allow | OnUnavailable::Deny | OnUnavailable::Local) = rule.on_unavailable;
    let (Source::Owner | Source::Lease | Source::DenyCache | Source::Fallback) = source;
    let remaining = match *outcome {
        Outcome::Decided(Decision {
            allowed: _,
            granted: _,
            remaining,
            retry_after: None | Some(RetryAfter::In(_) | RetryAfter::Never),
            reset_after: _,
            next_unit_after: _,
            wait: _,
        }) => remaining,
        Outcome::Unavailable | Outcome::Unidentified => 0,
    };
    match verdict {
        Verdict::Allowed => (200, remaining),
        Verdict::OverLimit => (429, remaining),
        Verdict::Unavailable => (503, remaining),
    }
}
