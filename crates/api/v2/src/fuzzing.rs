//! The parsers of this crate, for fuzzing.

use axum::http::Method as Verb;

use crate::call::parse_basic;
use crate::form::{FormFields, is_form, percent_unescape};
use crate::keys::KeyRequest;

/// The field `value`, if a path and a form are a valid request for a key with some verb.
pub fn value(path: &[u8], text: &[u8]) -> Option<Vec<u8>> {
    let (key, mut form) = (percent_unescape(path).ok()?, FormFields::default());
    form.add(text).ok()?;
    let verbs = [Verb::GET, Verb::PUT, Verb::POST, Verb::DELETE];
    let are_valid = verbs.map(|verb| KeyRequest::parse(&form, &verb, &key).is_ok());
    are_valid.contains(&true).then(|| form.value("value").to_vec())
}

/// Whether a header contains credentials or the media type of forms.
pub fn is_known_header(value: &[u8]) -> bool {
    parse_basic(value).is_some() || is_form(&String::from_utf8_lossy(value)).unwrap_or(false)
}
