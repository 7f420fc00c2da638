//! gRPC statuses that carry machine-readable details (`grpc-status-details-bin`).

use std::time::Duration;

use leasehold_limit::rules::RuleError;
use leasehold_model::Nanos;
use prost::Message;
use prost_types::Any;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::proto::google::rpc;
use crate::proto::leasehold::v1;

const RULE_ERRORS: &str = "type.googleapis.com/leasehold.v1.RuleErrors";

/// A status with a retry delay.
#[must_use]
pub fn with_retry(code: Code, message: &str, retry_after: Nanos) -> Status {
    let details = ErrorDetails::with_retry_info(Some(Duration::from_nanos(retry_after.0)));
    Status::with_error_details(code, message, details)
}

/// `INVALID_ARGUMENT` that names the field.
#[must_use]
pub fn invalid(field: &str, description: &str) -> Status {
    let details = ErrorDetails::with_bad_request_violation(field, description);
    Status::with_error_details(Code::InvalidArgument, format!("{field}: {description}"), details)
}

/// `INVALID_ARGUMENT` that carries every mistake of a rule file.
#[must_use]
pub fn invalid_rules(errors: &[RuleError]) -> Status {
    let detail = v1::RuleErrors { errors: errors.iter().map(v1::RuleError::from).collect() };
    let message = format!("text: {} mistakes in the rules; the old rules stay in force", errors.len());
    let details = vec![Any { type_url: RULE_ERRORS.to_owned(), value: detail.encode_to_vec() }];
    let proto = rpc::Status { code: Code::InvalidArgument.into(), message: message.clone(), details };
    Status::with_details(Code::InvalidArgument, message, proto.encode_to_vec().into())
}

/// The status as a message, for embedding in a response.
#[must_use]
pub fn to_proto(status: &Status) -> rpc::Status {
    // Details that we wrote ourselves are the whole status already.
    rpc::Status::decode(status.details()).ok().filter(|proto| proto.code != 0).unwrap_or_else(|| {
        rpc::Status { code: status.code().into(), message: status.message().to_owned(), details: Vec::new() }
    })
}

/// When a refused call may be tried again, if its status says so.
#[must_use]
pub fn retry_after(status: &Status) -> Option<Nanos> {
    u64::try_from(status.get_details_retry_info()?.retry_delay?.as_nanos()).ok().map(Nanos)
}

/// The mistakes that a refused `PutRules` carries; empty when the status has none.
#[must_use]
pub fn rule_errors(status: &Status) -> Vec<v1::RuleError> {
    let Ok(proto) = rpc::Status::decode(status.details()) else {
        return Vec::new();
    };
    let detail = proto.details.iter().find(|detail| detail.type_url == RULE_ERRORS);
    let errors = detail.and_then(|detail| v1::RuleErrors::decode(detail.value.as_slice()).ok());
    errors.map(|errors| errors.errors).unwrap_or_default()
}

#[cfg(test)]
mod tests;
