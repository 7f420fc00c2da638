//! The generated messages, clients and servers, one module for each protobuf package.

#![allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::allow_attributes_without_reason,
    clippy::disallowed_methods,
    clippy::wildcard_enum_match_arm,
    reason = "generated code"
)]

mod generated {
    include!("../generated/proto.rs");
}

pub use generated::{envoy, google};

pub mod leasehold {
    pub use super::generated::leasehold::{peer, storage};

    pub mod v1 {
        pub use super::super::generated::leasehold::v1::*;
        pub use crate::attribute::Attribute;
    }
}

/// The descriptors of every `.proto` of this crate and of what they import, encoded: what gRPC reflection serves.
pub const DESCRIPTORS: &[u8] = include_bytes!("../generated/descriptors.bin");
