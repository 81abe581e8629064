//! Requests and answers, independent of the endpoint, and their encodings.

use hyper::Method;
use hyper::body::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::error::Error;

/// The bytes that are escaped in a form or a query.
const FORM_ESCAPES: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The bytes that are escaped in a path.
const PATH_ESCAPES: &AsciiSet = &FORM_ESCAPES.remove(b'/').remove(b':').remove(b'@');

/// The path that etcd uses for a key: it starts with a slash, and has no empty, `.` or `..`
/// segments. A slash at the end stays.
#[must_use]
pub fn canonical_path(path: &[u8]) -> Vec<u8> {
    let mut segments: Vec<&[u8]> = Vec::new();
    for segment in path.split(|byte| *byte == b'/') {
        match segment {
            b"" | b"." => {}
            b".." => {
                segments.pop();
            }
            name => segments.push(name),
        }
    }
    let mut canonical = vec![b'/'];
    canonical.extend(segments.join(&b'/'));
    if path.ends_with(b"/") && !segments.is_empty() {
        canonical.push(b'/');
    }
    canonical
}

/// A request to any member.
pub(crate) struct RawRequest {
    pub(crate) method: Method,
    /// The escaped path with the query.
    pub(crate) path: String,
    /// The content type and the content.
    pub(crate) body: Option<(&'static str, String)>,
    /// Whether the answer waits for an event, so that only connecting has a timeout.
    pub(crate) is_long_poll: bool,
    /// Whether the body must not be shown.
    pub(crate) has_password: bool,
}

impl RawRequest {
    pub(crate) fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), body: None, is_long_poll: false, has_password: false }
    }

    /// A request about a key.
    pub(crate) fn for_key(method: Method, key: &[u8], query: &EncodedForm) -> Self {
        let key = canonical_path(key);
        let separator = if query.0.is_empty() { "" } else { "?" };
        let path = format!("/v2/keys{}{separator}{}", percent_encode(&key, PATH_ESCAPES), query.0);
        Self::new(method, path)
    }

    /// A request about the member, user or role with this name in a collection.
    pub(crate) fn for_item(method: Method, collection: &str, name: &str) -> Result<Self, Error> {
        if matches!(name, "" | "." | "..") || name.contains('/') {
            return Err(Error::Invalid(format!(
                "invalid name {name:?}: it must be one segment of a path"
            )));
        }
        Ok(Self::new(
            method,
            format!("{collection}/{}", percent_encode(name.as_bytes(), PATH_ESCAPES)),
        ))
    }

    pub(crate) fn with_form(self, form: EncodedForm) -> Self {
        Self { body: Some(("application/x-www-form-urlencoded", form.0)), ..self }
    }

    pub(crate) fn with_json(self, json: &serde_json::Value) -> Self {
        Self { body: Some(("application/json", json.to_string())), ..self }
    }

    /// A command line that sends this request to an endpoint, without passwords.
    pub(crate) fn as_curl(&self, endpoint: &str) -> String {
        let body = match &self.body {
            None => String::new(),
            Some(_) if self.has_password => " -d (hidden)".to_owned(),
            Some((_, content)) => format!(" -d {}", go::quote(content.as_bytes())),
        };
        format!("curl -X {} {}{}{body}", self.method, endpoint.trim_end_matches('/'), self.path)
    }
}

/// The encoded fields of a query or a body.
#[derive(Default)]
pub(crate) struct EncodedForm(String);

impl EncodedForm {
    pub(crate) fn add(&mut self, name: &str, value: impl AsRef<[u8]>) {
        let separator = if self.0.is_empty() { "" } else { "&" };
        let value = percent_encode(value.as_ref(), FORM_ESCAPES).to_string().replace("%20", "+");
        self.0.extend([separator, name, "=", value.as_str()]);
    }
}

/// The complete answer of a member.
pub(crate) struct RawResponse {
    pub(crate) status: u16,
    /// The header `X-Etcd-Index`, or 0.
    pub(crate) index: u64,
    pub(crate) body: Bytes,
}

impl RawResponse {
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.body).map_err(|_| Error::InvalidJson)
    }

    /// Fails unless the status is one of these.
    pub(crate) fn expect_status(self, expected: &[u16]) -> Result<Self, Error> {
        if expected.contains(&self.status) {
            Ok(self)
        } else {
            Err(Error::UnexpectedStatus(self.status))
        }
    }

    /// Fails with the member's message unless the status reports a success.
    pub(crate) fn expect_success(self) -> Result<Self, Error> {
        #[derive(Deserialize)]
        struct ErrorMessageJson {
            message: String,
        }
        if (200..300).contains(&self.status) {
            return Ok(self);
        }
        Err(match self.json::<ErrorMessageJson>() {
            Ok(rejection) => Error::Rejected(rejection.message),
            Err(_) => Error::UnexpectedStatus(self.status),
        })
    }
}

/// Reads a list, which Go writes as `null` if it is empty.
pub(crate) fn list<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Deserialize<'de>,
{
    Option::<Vec<T>>::deserialize(deserializer).map(Option::unwrap_or_default)
}
