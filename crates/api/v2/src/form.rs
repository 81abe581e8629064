//! Parses form fields from a request's body and query string, following the rules of Go's
//! `net/http`.

use std::collections::BTreeMap;

use bytes::Bytes;
use percent_encoding::percent_decode;

use crate::call::BodyError;

/// The fields that the v2 API uses. Other fields are validated and then discarded.
const KNOWN_FIELDS: [&str; 14] = [
    "dir",
    "noValueOnSuccess",
    "prevExist",
    "prevIndex",
    "prevValue",
    "quorum",
    "recursive",
    "refresh",
    "sorted",
    "stream",
    "ttl",
    "value",
    "wait",
    "waitIndex",
];

/// Why a query string or a form cannot be parsed. The messages are Go's.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FormError {
    #[error("invalid semicolon separator in query")]
    Semicolon,
    #[error("mime: {0}")]
    MediaType(&'static str),
    #[error("invalid URL escape {}", go::quote(.0))]
    Escape(Vec<u8>),
    #[error(transparent)]
    Body(#[from] BodyError),
}

/// The first value of each field.
#[derive(Debug, Default)]
pub(crate) struct FormFields(BTreeMap<&'static str, Bytes>);

impl FormFields {
    /// Adds the fields of a query string or body. Earlier values take precedence. Error messages
    /// match Go's.
    pub(crate) fn add(&mut self, text: &[u8]) -> Result<(), FormError> {
        for pair in text.split(|byte| *byte == b'&') {
            if pair.contains(&b';') {
                return Err(FormError::Semicolon);
            }
            let plus_decoded: Vec<u8> =
                pair.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
            let mut name_and_value = plus_decoded.splitn(2, |byte| *byte == b'=');
            let name = percent_unescape(name_and_value.next().unwrap_or_default())?;
            let value = percent_unescape(name_and_value.next().unwrap_or_default())?;
            if let Some(name) = KNOWN_FIELDS.into_iter().find(|known| known.as_bytes() == name) {
                self.0.entry(name).or_insert_with(|| value.into());
            }
        }
        Ok(())
    }

    /// Returns the value of a field, if it is present.
    pub(crate) fn get(&self, name: &str) -> Option<&Bytes> {
        self.0.get(name)
    }

    /// Returns the value of a field, or an empty value if it is absent.
    pub(crate) fn value(&self, name: &str) -> Bytes {
        self.get(name).cloned().unwrap_or_default()
    }
}

/// Returns whether `media_type` is that of a URL-encoded form. Error messages match Go's.
pub(crate) fn is_form(media_type: &str) -> Result<bool, FormError> {
    let is_token = |c: char| c.is_ascii_graphic() && !"()<>@,;:\\\"/[]?=".contains(c);
    let rest = media_type.trim_start_matches(is_token);
    let reason = match rest.strip_prefix('/') {
        _ if rest.is_empty() => return Ok(false),
        _ if rest == media_type => "no media type",
        None => "expected slash after first token",
        Some(subtype) if !subtype.starts_with(is_token) => "expected token after slash",
        Some(subtype) if !subtype.chars().all(is_token) => "unexpected content after media subtype",
        Some(_) => return Ok(media_type == "application/x-www-form-urlencoded"),
    };
    Err(FormError::MediaType(reason))
}

/// Decodes percent escapes, and rejects malformed ones with Go's error message.
pub(crate) fn percent_unescape(text: &[u8]) -> Result<Vec<u8>, FormError> {
    for at in (0..text.len()).filter(|at| text[*at] == b'%') {
        let escape = &text[at..text.len().min(at + 3)];
        if escape.len() < 3 || !escape[1..].iter().all(u8::is_ascii_hexdigit) {
            return Err(FormError::Escape(escape.to_vec()));
        }
    }
    Ok(percent_decode(text).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_value_of_a_field_wins() {
        let mut form = FormFields::default();
        form.add(b"other=1&value=a+%2B=%ff&&value=b&dir").unwrap();
        form.add(b"value=c&ttl=1").unwrap();
        assert_eq!(form.value("value"), &b"a +=\xff"[..]);
        assert_eq!((form.get("dir"), form.get("other")), (Some(&Bytes::new()), None));
        assert_eq!(form.value("ttl"), "1");
    }

    #[test]
    fn malformed_forms_get_go_error_messages() {
        let error =
            |text: &str| FormFields::default().add(text.as_bytes()).unwrap_err().to_string();
        assert_eq!(error("other=%zzz"), "invalid URL escape \"%zz\"");
        assert_eq!(error("value=1%"), "invalid URL escape \"%\"");
        assert_eq!(error("a=1;b=2"), "invalid semicolon separator in query");
        assert_eq!(is_form("a/").unwrap_err().to_string(), "mime: expected token after slash");
        assert!(!is_form("").unwrap() && !is_form("text/plain").unwrap());
    }
}
