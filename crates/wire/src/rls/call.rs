//! A `RateLimitRequest` as Envoy really sends it: header values go into protobuf strings whether they are UTF-8 or not.
//!
//! The generated decoder rejects such a message, and Envoy then fails open. This one keeps the bytes.

use bytes::Buf;
use leasehold_limit::check::Request;
use prost::{DecodeError, Message};

use super::{QuotaMode, RateLimitDescriptor, RateLimitOverride, RateLimitRequest, RlsRequestError};
use crate::proto::envoy::extensions::common::ratelimit::v3::rate_limit_descriptor::Entry;

/// One call of `ShouldRateLimit`.
#[derive(Clone, Debug)]
pub struct Call {
    message: RateLimitRequest,
    /// The values that are not UTF-8, by descriptor and entry.
    binary: Vec<(usize, usize, Vec<u8>)>,
    quota_mode: i32,
}

impl Call {
    /// Decodes a `RateLimitRequest` whose entries may hold any bytes.
    ///
    /// # Errors
    /// The protobuf encoding is malformed.
    pub fn decode(bytes: impl Buf) -> Result<Self, DecodeError> {
        let RawRequest { domain, descriptors, hits_addend, quota_mode } = RawRequest::decode(bytes)?;
        let mut binary = Vec::new();
        let descriptor = |(descriptor, raw)| {
            let RawDescriptor { entries, limit, hits_addend, is_negative_hits } = raw;
            let entry = |(entry, RawEntry { key, value })| Entry {
                key: text(key, drop),
                value: text(value, |bytes| binary.push((descriptor, entry, bytes))),
            };
            let entries = entries.into_iter().enumerate().map(entry).collect();
            RateLimitDescriptor { entries, limit, hits_addend, is_negative_hits }
        };
        let descriptors = descriptors.into_iter().enumerate().map(descriptor).collect();
        Ok(Self { message: RateLimitRequest { domain, descriptors, hits_addend }, binary, quota_mode })
    }

    /// The same call in another mode.
    #[must_use]
    pub fn with_quota_mode(self, mode: QuotaMode) -> Self {
        Self { quota_mode: mode as i32, ..self }
    }

    /// Its mode. `None` if the number that was sent is unknown.
    #[must_use]
    pub fn quota_mode(&self) -> Option<QuotaMode> {
        QuotaMode::from_number(self.quota_mode)
    }

    /// The message, with U+FFFD for bytes that are not UTF-8.
    #[must_use]
    pub const fn message(&self) -> &RateLimitRequest {
        &self.message
    }

    /// The request, with every value as it was sent. The caller reads `is_negative_hits` from [`Self::message`].
    ///
    /// A descriptor may have no entries: Envoy sends one when the end user omits a header with `skip_if_absent`.
    ///
    /// # Errors
    /// There is no descriptor, or an override is invalid.
    pub fn request(&self) -> Result<Request<'_>, RlsRequestError> {
        let mut request = super::borrowed_request(&self.message)?;
        for (descriptor, entry, value) in &self.binary {
            request.descriptors[*descriptor].attributes[*entry].value = value;
        }
        Ok(request)
    }
}

impl From<RateLimitRequest> for Call {
    fn from(message: RateLimitRequest) -> Self {
        Self { message, binary: Vec::new(), quota_mode: 0 }
    }
}

fn text(bytes: Vec<u8>, keep_invalid: impl FnOnce(Vec<u8>)) -> String {
    String::from_utf8(bytes).unwrap_or_else(|invalid| {
        let text = String::from_utf8_lossy(invalid.as_bytes()).into_owned();
        keep_invalid(invalid.into_bytes());
        text
    })
}

#[derive(Message)]
struct RawRequest {
    #[prost(string, tag = "1")]
    domain: String,
    #[prost(message, repeated, tag = "2")]
    descriptors: Vec<RawDescriptor>,
    #[prost(uint32, tag = "3")]
    hits_addend: u32,
    #[prost(int32, tag = "4")]
    quota_mode: i32,
}

#[derive(Message)]
struct RawDescriptor {
    #[prost(message, repeated, tag = "1")]
    entries: Vec<RawEntry>,
    #[prost(message, optional, tag = "2")]
    limit: Option<RateLimitOverride>,
    #[prost(message, optional, tag = "3")]
    hits_addend: Option<u64>,
    #[prost(bool, tag = "4")]
    is_negative_hits: bool,
}

#[derive(Message)]
struct RawEntry {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}
