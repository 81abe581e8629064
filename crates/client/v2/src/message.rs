//! The v2 client's HTTP requests and responses, independent of the endpoint, and their encoding.

use hyper::Method;
use hyper::body::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::error::Error;

/// The bytes that are percent-encoded in a form or query string.
const FORM_ESCAPES: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The bytes that are percent-encoded in a path.
const PATH_ESCAPES: &AsciiSet = &FORM_ESCAPES.remove(b'/').remove(b':').remove(b'@');

/// Normalizes a key as etcd does: the result starts with a slash, and has no empty, `.` or `..`
/// segments. A trailing slash is preserved.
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

/// An HTTP request that can be sent to any member.
pub(crate) struct RawRequest {
    pub(crate) method: Method,
    /// The percent-encoded path and query string.
    pub(crate) path: String,
    /// The content type and the content.
    pub(crate) body: Option<(&'static str, String)>,
    /// Whether the response waits for an event, in which case only connecting has a timeout.
    pub(crate) is_long_poll: bool,
    /// Whether the body contains a password, and must be hidden in traces.
    pub(crate) has_password: bool,
}

impl RawRequest {
    pub(crate) fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), body: None, is_long_poll: false, has_password: false }
    }

    /// Creates a request for a key.
    pub(crate) fn for_key(method: Method, key: &[u8], query: &EncodedForm) -> Self {
        let key = canonical_path(key);
        let separator = if query.0.is_empty() { "" } else { "?" };
        let path = format!("/v2/keys{}{separator}{}", percent_encode(&key, PATH_ESCAPES), query.0);
        Self::new(method, path)
    }

    /// Creates a request for the member, user or role called `name` in `collection`.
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

    /// Formats the request as a `curl` command line for `endpoint`, without passwords.
    pub(crate) fn as_curl(&self, endpoint: &str) -> String {
        let body = match &self.body {
            None => String::new(),
            Some(_) if self.has_password => " -d (hidden)".to_owned(),
            Some((_, content)) => format!(" -d {}", go::quote(content.as_bytes())),
        };
        format!("curl -X {} {}{}{body}", self.method, endpoint.trim_end_matches('/'), self.path)
    }
}

/// The URL-encoded fields of a query string or body.
#[derive(Default)]
pub(crate) struct EncodedForm(String);

impl EncodedForm {
    pub(crate) fn add(&mut self, name: &str, value: impl AsRef<[u8]>) {
        let separator = if self.0.is_empty() { "" } else { "&" };
        let value = percent_encode(value.as_ref(), FORM_ESCAPES).to_string().replace("%20", "+");
        self.0.extend([separator, name, "=", value.as_str()]);
    }
}

/// A fully read HTTP response from a member.
pub(crate) struct RawResponse {
    pub(crate) status: u16,
    /// The value of the `X-Etcd-Index` header, or 0 if it is absent.
    pub(crate) index: u64,
    pub(crate) body: Bytes,
}

impl RawResponse {
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.body).map_err(|_| Error::InvalidJson)
    }

    /// Fails unless the status is one of `expected`.
    pub(crate) fn expect_status(self, expected: &[u16]) -> Result<Self, Error> {
        if expected.contains(&self.status) {
            Ok(self)
        } else {
            Err(Error::UnexpectedStatus(self.status))
        }
    }

    /// Fails with the member's error message unless the status is 2xx.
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

/// Deserializes a list that may be `null`, which is how Go encodes a nil slice.
pub(crate) fn list<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Deserialize<'de>,
{
    Option::<Vec<T>>::deserialize(deserializer).map(Option::unwrap_or_default)
}
