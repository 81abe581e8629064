//! Translates errors that the gRPC library creates into the texts of etcd's library.
//!
//! Clients match on error texts. The gRPC library creates some errors itself: for a message that is
//! too large or cannot be decoded.

use tonic::{Code, Status};

/// tonic's text for a message above the limit, around two numbers.
const TOO_LARGE: [&str; 3] =
    ["Error, decoded message length too large: found ", " bytes, the limit is: ", " bytes"];

/// The beginning of prost's text for a message that cannot be decoded.
const DECODE_ERROR_PREFIX: &str = "failed to decode Protobuf message: ";

/// The status as etcd would give it.
#[must_use]
pub(crate) fn to_etcd_status(status: Status) -> Status {
    match status.code() {
        Code::OutOfRange => match parse_too_large(status.message()) {
            Some((found, limit)) => Status::resource_exhausted(format!(
                "grpc: received message larger than max ({found} vs. {limit})"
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
    let [found, limit, end] = TOO_LARGE;
    message.strip_prefix(found)?.strip_suffix(end)?.split_once(limit)
}

#[cfg(test)]
mod tests;
