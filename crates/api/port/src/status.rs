//! Encodes a gRPC status as grpc-go does. Some clients read these headers without a gRPC library,
//! and depend on their exact form.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Response};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};
use tonic::Status;

/// The ASCII bytes that grpc-go escapes. tonic also escapes spaces, quotes and braces.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Builds the trailers-only response for a call that fails before its first message.
#[must_use]
pub fn status_response(status: Status) -> Response<Body> {
    let mut response = status.into_http();
    reencode_status(response.headers_mut());
    response
}

/// Re-encodes the `grpc-message` header that tonic wrote, using grpc-go's escaping. Like grpc-go,
/// adds the header even if the message is empty.
pub fn reencode_status(headers: &mut HeaderMap) {
    let encoded = headers.get(Status::GRPC_MESSAGE).map_or(&[][..], HeaderValue::as_bytes);
    let message: Vec<u8> = percent_decode(encoded).collect();
    let value = HeaderValue::try_from(percent_encode(&message, ESCAPED).to_string());
    headers
        .insert(Status::GRPC_MESSAGE, value.expect("a percent-encoded message is printable ASCII"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_percent_signs_and_unprintable_bytes_are_escaped() {
        for (message, encoded) in
            [("", ""), ("a \"b\" {c}", "a \"b\" {c}"), ("%20\né", "%2520%0A%C3%A9")]
        {
            let response = status_response(Status::unknown(message));
            assert_eq!(response.headers()["grpc-message"], encoded);
        }
    }
}
