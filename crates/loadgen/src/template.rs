//! Encodes a request once. Keys have a fixed number of digits, so each request is a copy with its digits patched in, and the
//! hot path does no formatting or encoding.

use anyhow::{Result, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use leasehold_wire::Message;
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::RateLimitDescriptor;
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::rate_limit_descriptor::Entry;
use leasehold_wire::proto::envoy::service::ratelimit::v3::RateLimitRequest;
use leasehold_wire::proto::leasehold::v1 as pb;
use serde_json::json;

use super::plan::{Plan, Protocol};

/// The placeholder for a key's digits. Neither JSON nor protobuf escapes it. Its last byte differs so that matches
/// cannot overlap after another placeholder, or after a protobuf length of 64, which is also `@`.
const PLACEHOLDER: &str = "@@@@@@@#";

/// An encoded request with placeholders.
#[derive(Clone, Debug)]
pub(super) struct Template {
    bytes: Vec<u8>,
    /// The check index and byte offset of each placeholder.
    placeholders: Vec<(usize, usize)>,
    batch: usize,
}

impl Template {
    /// Encodes the plan's request.
    ///
    /// # Errors
    /// When an attribute or the domain contains `@`.
    pub(super) fn new(plan: &Plan) -> Result<Self> {
        for (name, value) in &plan.attributes {
            ensure!(
                !format!("{name}{value}").contains('@'),
                "--attribute {name}: leave out @, it marks keys"
            );
        }
        ensure!(!plan.domain.contains('@'), "--domain: leave out @, it marks keys");
        let bytes = match plan.protocol {
            Protocol::Http => http_request(plan),
            Protocol::Grpc => framed(&check(plan)),
            Protocol::GrpcBatch => framed(&pb::CheckBatchRequest { checks: vec![check(plan); plan.batch] }),
            Protocol::Rls => framed(&rate_limit(plan)),
        };
        let marks = bytes
            .windows(PLACEHOLDER.len())
            .enumerate()
            .filter(|(_, window)| *window == PLACEHOLDER.as_bytes());
        let starts: Vec<usize> = marks.map(|(start, _)| start).collect();
        let per_check = starts.len() / plan.batch;
        let placeholders =
            starts.iter().enumerate().map(|(index, start)| (index / per_check, *start)).collect();
        Ok(Self { bytes, placeholders, batch: plan.batch })
    }

    /// Builds a request, calling `next_key` once per check.
    pub(super) fn fill(&self, mut next_key: impl FnMut() -> u64) -> Bytes {
        let mut request = BytesMut::from(self.bytes.as_slice());
        let mut placeholders = self.placeholders.iter().peekable();
        for check in 0..self.batch {
            let digits = digits(next_key());
            while let Some((_, start)) = placeholders.next_if(|(of, _)| *of == check) {
                request[*start..*start + PLACEHOLDER.len()].copy_from_slice(&digits);
            }
        }
        request.freeze()
    }
}

/// A key's eight decimal digits.
fn digits(mut key: u64) -> [u8; PLACEHOLDER.len()] {
    let mut digits = [b'0'; PLACEHOLDER.len()];
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + u8::try_from(key % 10).expect("a decimal digit");
        key /= 10;
    }
    digits
}

fn attributes_with_placeholders(plan: &Plan) -> impl Iterator<Item = (String, String)> {
    plan.attributes.iter().map(|(name, value)| (name.clone(), value.replace("{key}", PLACEHOLDER)))
}

fn http_request(plan: &Plan) -> Vec<u8> {
    let attributes: serde_json::Map<_, _> =
        attributes_with_placeholders(plan).map(|(name, value)| (name, value.into())).collect();
    let body = json!({ "domain": plan.domain, "attributes": attributes, "cost": plan.cost }).to_string();
    (super::http::head(&plan.authority, body.len()) + &body).into_bytes()
}

fn check(plan: &Plan) -> pb::CheckRequest {
    pb::CheckRequest {
        domain: plan.domain.clone(),
        attributes: attributes_with_placeholders(plan)
            .map(|(name, value)| pb::Attribute { name, value: value.into_bytes().into() })
            .collect(),
        cost: Some(u64::from(plan.cost)),
        request_id: String::new(),
    }
}

fn rate_limit(plan: &Plan) -> RateLimitRequest {
    let entries = attributes_with_placeholders(plan).map(|(key, value)| Entry { key, value }).collect();
    let descriptor = RateLimitDescriptor {
        entries,
        // On the request a zero means one; on a descriptor it is a peek.
        hits_addend: Some(u64::from(plan.cost)),
        ..RateLimitDescriptor::default()
    };
    RateLimitRequest {
        domain: plan.domain.clone(),
        descriptors: vec![descriptor; plan.batch],
        hits_addend: 0,
    }
}

/// Prefixes a message with gRPC's compression flag and length.
fn framed(message: &impl Message) -> Vec<u8> {
    let length =
        u32::try_from(message.encoded_len()).expect("a request of at most 1000 checks is below 4 GiB");
    let mut bytes = Vec::with_capacity(5 + message.encoded_len());
    bytes.put_u8(0);
    bytes.put_u32(length);
    message.encode(&mut bytes).expect("a vector grows as needed");
    bytes
}
