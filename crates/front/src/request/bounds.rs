//! Size limits of a message, shared by all APIs. The limits of a single check are in [`leasehold_decide::bounds`].
//!
//! At a bound the message is refused with an error that names the field; nothing is cut short or dropped silently.

pub use leasehold_decide::bounds::{
    ATTRIBUTE_NAME_BYTES_MAX, ATTRIBUTE_VALUE_BYTES_MAX, ATTRIBUTES_MAX, DESCRIPTORS_MAX, DOMAIN_BYTES_MAX,
    REQUEST_ID_BYTES_MAX, at_most, attributes, domain, invalid, nonempty_attributes, request_id,
};
pub use leasehold_limit::rules::FILE_BYTES_MAX as RULES_BYTES_MAX;

pub use crate::renamed::in_bounds::*;

/// Checks of one batch, so that one message can't hold a worker for long. More: refused as invalid.
pub const BATCH_MAX: usize = 1000;
/// Matched limits in the response to one batch, so that a small batch under many rules cannot cause a huge response.
/// Further items are not decided, and each gets an error.
pub const BATCH_RESPONSE_LIMITS_MAX: usize = 10_000;
/// The error for an item past [`BATCH_RESPONSE_LIMITS_MAX`].
pub(crate) const BATCH_FULL_MESSAGE: &str = "the answers before this one fill the batch's answer; nothing was charged, send this check in another batch";
/// Bytes of a body or message on the client listener. A larger one is refused before it is fully read.
pub const MESSAGE_BYTES_MAX: usize = 1024 * 1024;
/// Bytes of a body or message on the admin listener. Fits the largest rule file as escaped JSON.
pub const ADMIN_MESSAGE_BYTES_MAX: usize = 2 * RULES_BYTES_MAX + 64 * 1024;

/// Like [`domain`], where the domain may be that of an envoyproxy/ratelimit file, whose name can be longer.
pub(crate) fn native_or_ratelimit_domain(name: &str) -> Result<(), crate::CheckError> {
    if name.len() <= DOMAIN_BYTES_MAX {
        return domain(name);
    }
    at_most("domain", name.len(), leasehold_limit::rules::RATELIMIT_DOMAIN_BYTES_MAX, "bytes")
}

/// The former name of [`BATCH_RESPONSE_LIMITS_MAX`].
#[deprecated(note = "use `BATCH_RESPONSE_LIMITS_MAX`")]
pub const BATCH_LIMITS_TOLD_MAX: usize = BATCH_RESPONSE_LIMITS_MAX;
