//! Base64 fields and the error type for the console's JSON API.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use client::{Error, Reason};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use services::{Status, status};

/// The error of a console API call.
#[derive(Debug)]
pub(crate) struct ConsoleError(pub(crate) Status);

impl From<Status> for ConsoleError {
    fn from(status: Status) -> Self {
        Self(status)
    }
}

impl From<Error> for ConsoleError {
    fn from(error: Error) -> Self {
        Self(match error {
            Error::Refused { code, message, .. } => Status::new(code, message),
            Error::Compacted { .. } => status(Reason::Compacted),
            Error::Credentials { .. } => status(Reason::InvalidAuthToken),
            Error::Deadline { last: Some(last) } => {
                Status::unavailable(format!("no member has answered in time: {last}"))
            }
            Error::Deadline { last: None } => Status::unavailable("no member has answered in time"),
            error => Status::unavailable(error.to_string()),
        })
    }
}

/// Encodes `bytes` as Base64.
pub(crate) fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Deserializes a Base64 field.
pub(crate) fn decode<'de, D: Deserializer<'de>>(field: D) -> Result<Bytes, D::Error> {
    Ok(decode_optional(field)?.unwrap_or_default())
}

/// Deserializes a Base64 field that may be `null`.
pub(crate) fn decode_optional<'de, D: Deserializer<'de>>(
    field: D,
) -> Result<Option<Bytes>, D::Error> {
    let bytes = Option::<String>::deserialize(field)?.map(|text| STANDARD.decode(text));
    Ok(bytes.transpose().map_err(D::Error::custom)?.map(Bytes::from))
}
