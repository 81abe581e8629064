//! Entry points for fuzzing this crate's parsers.

use axum::http::Method as Verb;

use crate::call::parse_basic;
use crate::form::{FormFields, is_form, percent_unescape};
use crate::keys::KeyRequest;

/// Returns the `value` field if `path` and the form in `text` are a valid key request for at least
/// one HTTP method.
pub fn value(path: &[u8], text: &[u8]) -> Option<Vec<u8>> {
    let key = percent_unescape(path).ok()?;
    let mut form = FormFields::default();
    form.add(text).ok()?;
    let verbs = [Verb::GET, Verb::PUT, Verb::POST, Verb::DELETE];
    let are_valid = verbs.map(|verb| KeyRequest::parse(&form, &verb, &key).is_ok());
    are_valid.contains(&true).then(|| form.value("value").to_vec())
}

/// Returns whether a header value parses as Basic credentials or as the form media type.
pub fn is_known_header(value: &[u8]) -> bool {
    parse_basic(value).is_some() || is_form(&String::from_utf8_lossy(value)).unwrap_or(false)
}
