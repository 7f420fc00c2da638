//! Uses the client library with no other dependency, so it compiles only while the client re-exports the types it names.

use std::error::Error;
use std::time::Duration;

use leasehold_client::{
    Answer, Attribute, CheckError, Client, Config, Decider, Decision, Nanos, ResetTarget, RetryAfter,
    RuleAnswer, Verdict,
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Exercises a new node that serves the `rules.yaml` of this crate.
///
/// # Errors
/// The node cannot be reached, or rejects a call.
///
/// # Panics
/// An answer is wrong.
pub async fn run(node: &str) -> Result<(), Box<dyn Error>> {
    let config = Config { connect_max: TIMEOUT, ..Config::new("consumer", [node.parse()?]) };
    let client = Client::connect(config).await?;
    let user = [("user", "a")];
    assert!(client.check("shop", &user, 2).await?.is_allowed());

    let denied: Answer = client.check("shop", &user, 1).await?;
    assert_eq!(denied.verdict, Verdict::OverLimit);
    assert!(denied.retry_after() > Some(RetryAfter::In(Nanos::from_secs(3_600))));
    assert!(matches!(denied.binding().and_then(RuleAnswer::decision), Some(Decision { remaining: 0, .. })));
    assert!(matches!(client.check("", &user, 1).await, Err(CheckError::Invalid { .. })));

    let attributes = [Attribute { name: "user", value: b"a" }];
    assert_eq!(client.reset(ResetTarget { domain: "shop", attributes: &attributes, rule: None }).await?, 1);

    for _ in 0..3 {
        assert!(client.wait_until_allowed("shop", &[("queue", "mail")], 1, TIMEOUT).await?.is_allowed());
    }
    assert!(client.close(TIMEOUT).await);
    Ok(())
}
