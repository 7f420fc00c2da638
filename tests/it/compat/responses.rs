//! Recorded requests get the responses that the release gave. Fields may be added; times and prose may differ.

use std::collections::BTreeMap;

use http::Method;
use leasehold_tests::TestNode;
use leasehold_wire::Message;
use leasehold_wire::proto::envoy::service::ratelimit::v3 as rls;
use leasehold_wire::proto::leasehold::v1;
use serde_json::Value;

use super::{RELEASES, items, strings};
use crate::clients::channel;

#[tokio::test]
async fn http_responses_keep_their_status_headers_and_fields() {
    for release in RELEASES {
        let node = TestNode::start(&release.text("rules.yaml"));
        for exchange in items(&release.recorded()["http"]) {
            let (request, released) = (&exchange["request"], &exchange["response"]);
            let path = request["path"].as_str().unwrap();
            let reply = if request["body"].is_null() {
                let headers: BTreeMap<String, String> =
                    serde_json::from_value(request["headers"].clone()).unwrap();
                let headers: Vec<_> =
                    headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
                node.http().send(Method::GET, path, &headers, bytes::Bytes::new()).await
            } else {
                node.http().post(path, &request["body"]).await
            };
            assert_eq!(reply.status.as_u16(), released["status"], "{request}: {}", reply.text());
            for header in strings(&released["headers"]) {
                assert!(reply.headers.contains_key(&header), "{request}: no header {header}");
            }
            if released["body"].is_object() {
                assert_contains(&reply.json(), &released["body"], &request.to_string());
            }
        }
    }
}

fn assert_contains(current: &Value, released: &Value, path: &str) {
    let varies = ["_ms", "_ns", "_seconds", ".detail", ".title"].iter().any(|end| path.ends_with(end));
    if let Value::Object(fields) = released {
        for (name, value) in fields {
            let found = current.get(name).unwrap_or_else(|| panic!("{path}.{name} is missing"));
            assert_contains(found, value, &format!("{path}.{name}"));
        }
    } else if let Value::Array(values) = released {
        assert_eq!(current.as_array().map(Vec::len), Some(values.len()), "{path}");
        for (index, value) in values.iter().enumerate() {
            assert_contains(&current[index], value, &format!("{path}[{index}]"));
        }
    } else if varies {
        assert_eq!(std::mem::discriminant(current), std::mem::discriminant(released), "{path}");
    } else {
        assert_eq!(current, released, "{path}");
    }
}

fn decode<M: Message + Default>(bytes: &Value) -> M {
    let bytes: Vec<u8> = serde_json::from_value(bytes.clone()).expect("a list of bytes");
    M::decode(bytes.as_slice()).expect("a released message decodes")
}

#[tokio::test]
async fn grpc_responses_keep_their_values() {
    for release in RELEASES {
        let node = TestNode::start(&release.text("rules.yaml"));
        let mut client = v1::limiter_client::LimiterClient::new(channel(node.clients).await);
        let values = |response: v1::CheckResponse| {
            let rule = response.matched[0].clone();
            (
                response.verdict,
                rule.rule,
                rule.limit,
                rule.outcome,
                rule.remaining,
                rule.source,
                rule.retry.is_some(),
            )
        };
        for exchange in items(&release.recorded()["grpc"]) {
            let response = client.check(decode::<v1::CheckRequest>(&exchange["request"])).await.unwrap();
            assert_eq!(values(response.into_inner()), values(decode(&exchange["response"])));
        }
    }
}

#[tokio::test]
async fn rls_responses_keep_their_values() {
    for release in RELEASES {
        let node = TestNode::start(&release.text("rules.yaml"));
        let mut client =
            rls::rate_limit_service_client::RateLimitServiceClient::new(channel(node.clients).await);
        let values = |response: rls::RateLimitResponse| {
            let status = response.statuses[0].clone();
            (response.overall_code, status.code, status.current_limit, status.limit_remaining)
        };
        for exchange in items(&release.recorded()["rls"]) {
            let request: rls::RateLimitRequest = decode(&exchange["request"]);
            let response = client.should_rate_limit(request).await.unwrap();
            assert_eq!(values(response.into_inner()), values(decode(&exchange["response"])));
        }
    }
}
