//! Parses and formats URLs as Go's `net/url` package does, with the same error messages.
//!
//! Member and cluster IDs are hashes of URLs in Go's normalized form. Members agree on these IDs
//! only if they all parse and format URLs in the same way.

use std::net::{Ipv4Addr, Ipv6Addr};

use crate::BadUrl;

/// Returns the host and port of any URL. The result may be empty.
///
/// # Errors
///
/// Fails if Go would reject the URL, or if its percent-escapes do not decode to UTF-8.
pub fn host_of(url: &str) -> Result<String, BadUrl> {
    UrlComponents::parse(url).map(|components| components.host)
}

/// The components of a URL, with percent-escapes decoded.
#[derive(Debug)]
pub(super) struct UrlComponents {
    /// The scheme in lower case, or an empty string.
    pub(super) scheme: String,
    /// A host name or IP address, with the port if there is one. An IPv6 address is in brackets.
    pub(super) host: String,
    pub(super) path: String,
    /// The whole URL as Go formats it.
    pub(super) text: String,
}

/// A component of a URL. Each has its own percent-encoding rules.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UrlComponentKind {
    Fragment,
    Host,
    Path,
    User,
    /// The zone of an IPv6 address, as in `[fe80::1%25eth0]` (RFC 6874).
    Zone,
}

/// Why a URL cannot be parsed. The messages are Go's.
#[derive(Debug, thiserror::Error)]
enum UrlSyntaxError {
    #[error("net/url: invalid control character in URL")]
    ControlCharacter,
    #[error("first path segment in URL cannot contain colon")]
    ColonInFirstSegment,
    #[error("missing protocol scheme")]
    MissingScheme,
    #[error("invalid IP-literal")]
    InvalidIpLiteral,
    #[error("missing ']' in host")]
    MissingBracket,
    #[error("invalid host: ParseAddr({0:?}): unable to parse IP")]
    InvalidIp(String),
    #[error("invalid port {0:?} after host")]
    InvalidPort(String),
    #[error("net/url: invalid userinfo")]
    InvalidUser,
    #[error("invalid URL escape {0:?}")]
    InvalidEscape(String),
    #[error("invalid character {0:?} in host name")]
    InvalidHostCharacter(String),
    #[error("invalid UTF-8 in {0:?}")]
    InvalidUtf8(String),
}

impl UrlComponents {
    pub(super) fn parse(text: &str) -> Result<Self, BadUrl> {
        let (url, fragment) = text.split_once('#').unwrap_or((text, ""));
        let to_syntax_error = |url: &str| {
            let url = url.to_owned();
            |error: UrlSyntaxError| BadUrl::Syntax { url, why: error.to_string() }
        };
        let mut components = Self::parse_without_fragment(url).map_err(to_syntax_error(url))?;
        if !fragment.is_empty() {
            components.text.push('#');
            let fragment =
                normalize(fragment, UrlComponentKind::Fragment).map_err(to_syntax_error(text))?;
            components.text.push_str(&fragment);
        }
        Ok(components)
    }

    fn parse_without_fragment(url: &str) -> Result<Self, UrlSyntaxError> {
        if url.contains(|c: char| c.is_ascii_control()) {
            return Err(UrlSyntaxError::ControlCharacter);
        }
        let (scheme, rest) = split_scheme(url)?;
        let scheme = scheme.to_ascii_lowercase();
        let (rest, query) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
        if scheme.is_empty() && rest.split('/').next().is_some_and(|first| first.contains(':')) {
            return Err(UrlSyntaxError::ColonInFirstSegment);
        }
        let mut text = if scheme.is_empty() { String::new() } else { format!("{scheme}:") };
        let mut host = String::new();
        let mut path = rest;
        if let Some(rest) = rest.strip_prefix("//") {
            let authority;
            (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            let (user, address) = match authority.rsplit_once('@') {
                Some((user, address)) => (Some(user), address),
                None => (None, authority),
            };
            host = parse_host(&scheme, address)?;
            if !rest.is_empty() {
                text.push_str("//");
            }
            if let Some(user) = user {
                text.push_str(&normalize_userinfo(user)?);
                text.push('@');
            }
            text.push_str(&escape(&host, UrlComponentKind::Host));
        }
        // Go treats a path without a leading slash as opaque, and leaves it unchanged.
        let is_opaque = !scheme.is_empty() && !rest.starts_with('/');
        if is_opaque {
            text.push_str(path);
        } else {
            text.push_str(&normalize(path, UrlComponentKind::Path)?);
        }
        text.push_str(query);
        let path =
            if is_opaque { path.to_owned() } else { unescape(path, UrlComponentKind::Path)? };
        Ok(Self { scheme, host, path, text })
    }
}

/// Splits a URL into its scheme and the text after the colon. The scheme is empty if there is none.
fn split_scheme(url: &str) -> Result<(&str, &str), UrlSyntaxError> {
    for (offset, c) in url.char_indices() {
        match c {
            'a'..='z' | 'A'..='Z' => {}
            '0'..='9' | '+' | '-' | '.' if offset > 0 => {}
            ':' if offset == 0 => return Err(UrlSyntaxError::MissingScheme),
            ':' => return Ok((&url[..offset], &url[offset + 1..])),
            _ => break,
        }
    }
    Ok(("", url))
}

/// Parses `host[:port]`, and decodes its percent-escapes.
fn parse_host(scheme: &str, text: &str) -> Result<String, UrlSyntaxError> {
    match text.rfind('[') {
        None => {}
        Some(0) => return parse_ip_literal(&text[1..]),
        Some(_) => return Err(UrlSyntaxError::InvalidIpLiteral),
    }
    let is_strict = matches!(scheme, "http" | "https");
    let colon = if is_strict { text.find(':') } else { text.rfind(':') };
    check_port(&text[colon.unwrap_or(text.len())..])?;
    unescape(text, UrlComponentKind::Host)
}

/// Parses a bracketed IPv6 address and its port. The caller has removed the opening bracket.
fn parse_ip_literal(text: &str) -> Result<String, UrlSyntaxError> {
    let (address, port) = text.rsplit_once(']').ok_or(UrlSyntaxError::MissingBracket)?;
    check_port(port)?;
    let (address, zone) = address.split_at(address.find("%25").unwrap_or(address.len()));
    let address = unescape(address, UrlComponentKind::Host)?;
    let zone = unescape(zone, UrlComponentKind::Zone)?;
    if address.parse::<Ipv4Addr>().is_ok() && zone.is_empty() {
        return Err(UrlSyntaxError::InvalidIpLiteral);
    }
    // `zone` includes its leading percent sign, so a length of 1 means an empty zone.
    if address.parse::<Ipv6Addr>().is_err() || zone.len() == 1 {
        let host = format!("{address}{zone}");
        return Err(UrlSyntaxError::InvalidIp(host));
    }
    Ok(format!("[{address}{zone}]{port}"))
}

/// Checks the text after a host, which must be empty, or a colon and digits.
fn check_port(port: &str) -> Result<(), UrlSyntaxError> {
    let is_port = match port.strip_prefix(':') {
        Some(digits) => digits.bytes().all(|digit| digit.is_ascii_digit()),
        None => port.is_empty(),
    };
    if is_port { Ok(()) } else { Err(UrlSyntaxError::InvalidPort(port.to_owned())) }
}

/// Normalizes the `user[:password]` component as Go does.
fn normalize_userinfo(user: &str) -> Result<String, UrlSyntaxError> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(c);
    if !user.chars().all(is_valid) {
        return Err(UrlSyntaxError::InvalidUser);
    }
    let normalize = |text| {
        Ok::<_, UrlSyntaxError>(escape(
            &unescape(text, UrlComponentKind::User)?,
            UrlComponentKind::User,
        ))
    };
    match user.split_once(':') {
        Some((name, password)) => Ok(format!("{}:{}", normalize(name)?, normalize(password)?)),
        None => normalize(user),
    }
}

/// Normalizes a path or fragment as Go does. It is unchanged if it is already validly encoded.
fn normalize(text: &str, component: UrlComponentKind) -> Result<String, UrlSyntaxError> {
    let decoded = unescape(text, component)?;
    let is_valid = |byte| needs_no_escape(byte, component) || b"!$&'()*+,;=:@[]%".contains(&byte);
    Ok(if text.bytes().all(is_valid) { text.to_owned() } else { escape(&decoded, component) })
}

/// Decodes the percent-escapes in `text`.
fn unescape(text: &str, component: UrlComponentKind) -> Result<String, UrlSyntaxError> {
    let mut bytes = Vec::new();
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        if c == '%' {
            let invalid_escape = || {
                let escape: String = rest.chars().take(3).collect();
                UrlSyntaxError::InvalidEscape(escape)
            };
            let digits = rest.get(1..3).filter(|hex| hex.bytes().all(|d| d.is_ascii_hexdigit()));
            let byte = digits
                .and_then(|hex| u8::from_str_radix(hex, 16).ok())
                .ok_or_else(invalid_escape)?;
            let is_allowed = match component {
                UrlComponentKind::Host => byte >= 0x80 || byte == b'%',
                UrlComponentKind::Zone => {
                    byte == b'%' || byte == b' ' || needs_no_escape(byte, UrlComponentKind::Host)
                }
                UrlComponentKind::Fragment | UrlComponentKind::Path | UrlComponentKind::User => {
                    true
                }
            };
            if !is_allowed {
                return Err(invalid_escape());
            }
            bytes.push(byte);
            rest = &rest[3..];
            continue;
        }
        let is_host = matches!(component, UrlComponentKind::Host | UrlComponentKind::Zone);
        if is_host && c.is_ascii() && !needs_no_escape(c as u8, component) {
            return Err(UrlSyntaxError::InvalidHostCharacter(c.to_string()));
        }
        bytes.extend(c.encode_utf8(&mut [0; 4]).bytes());
        rest = &rest[c.len_utf8()..];
    }
    // Go accepts any bytes. Here, host names and paths must be valid UTF-8.
    String::from_utf8(bytes).map_err(|_| UrlSyntaxError::InvalidUtf8(text.to_owned()))
}

/// Percent-encodes the bytes that are not allowed in this component.
fn escape(text: &str, component: UrlComponentKind) -> String {
    let mut escaped = String::new();
    for byte in text.bytes() {
        if needs_no_escape(byte, component) {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(&format!("%{byte:02X}"));
        }
    }
    escaped
}

fn needs_no_escape(byte: u8, component: UrlComponentKind) -> bool {
    let punctuation: &[u8] = match component {
        UrlComponentKind::Fragment => b"!$&()*+,/:;=?@",
        UrlComponentKind::Host | UrlComponentKind::Zone => b"!\"$&'()*+,:;<=>[]",
        UrlComponentKind::Path => b"$&+,/:;=@",
        UrlComponentKind::User => b"$&+,;=",
    };
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) || punctuation.contains(&byte)
}
