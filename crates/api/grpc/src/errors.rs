//! Translates tonic's errors into the messages of grpc-go, which etcd uses.
//!
//! Clients match on error messages. tonic generates errors of its own when a message is too large
//! or cannot be decoded.

use tonic::{Code, Status};

/// tonic's error message for an oversized message, split around the size and the limit.
const TOO_LARGE_FRAGMENTS: [&str; 3] =
    ["Error, decoded message length too large: found ", " bytes, the limit is: ", " bytes"];

/// The start of prost's error message for a decoding failure.
const DECODE_ERROR_PREFIX: &str = "failed to decode Protobuf message: ";

/// Returns the status that etcd would send for the same error. Statuses that do not come from tonic
/// are unchanged.
#[must_use]
pub(crate) fn to_etcd_status(status: Status) -> Status {
    match status.code() {
        Code::OutOfRange => match parse_too_large(status.message()) {
            Some((size, limit)) => Status::resource_exhausted(format!(
                "grpc: received message larger than max ({size} vs. {limit})"
            )),
            None => status,
        },
        Code::Internal => match status.message().strip_prefix(DECODE_ERROR_PREFIX) {
            Some(cause) => Status::internal(format!("grpc: error unmarshalling request: {cause}")),
            None => status,
        },
        _ => status,
    }
}

fn parse_too_large(message: &str) -> Option<(&str, &str)> {
    let [before_size, before_limit, after_limit] = TOO_LARGE_FRAGMENTS;
    message.strip_prefix(before_size)?.strip_suffix(after_limit)?.split_once(before_limit)
}

#[cfg(test)]
mod tests;
