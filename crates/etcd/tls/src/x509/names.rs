//! Parses the names in a certificate: the distinguished names of the subject and the issuer, and
//! the subject alternative names (SANs).

use std::net::IpAddr;

use super::error::CertificateSyntaxError::{self, Invalid};
use super::reader::{DerReader, SEQUENCE, SET, context_tag};

/// The `GeneralName` tags, which SANs and name constraints both use.
pub(super) const RFC822_NAME: u8 = context_tag(1);
pub(super) const DNS_NAME: u8 = context_tag(2);
pub(super) const URI: u8 = context_tag(6);
pub(super) const IP_ADDRESS: u8 = context_tag(7);

/// The OID of the common name attribute: 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
/// The OID of the organization attribute: 2.5.4.10.
const ORGANIZATION: &[u8] = &[0x55, 4, 10];

const UTF8_STRING: u8 = 0x0c;
const NUMERIC_STRING: u8 = 0x12;
const PRINTABLE_STRING: u8 = 0x13;
const T61_STRING: u8 = 0x14;
const IA5_STRING: u8 = 0x16;
const BMP_STRING: u8 = 0x1e;

/// The distinguished name of a subject or an issuer. Only the attributes that are compared or
/// displayed are extracted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct X509Name {
    /// The whole name in DER. Two names are equal if their DER is equal.
    pub(super) der: Vec<u8>,
    /// The last common name, or an empty string.
    pub(super) common_name: String,
    /// The first organization, or an empty string.
    pub(super) organization: String,
}

impl X509Name {
    pub(super) fn read(der: &[u8]) -> Result<Self, CertificateSyntaxError> {
        let mut name = Self { der: der.to_vec(), ..Self::default() };
        let mut rdns = DerReader::new(der).read_nested(SEQUENCE).ok_or(Invalid("RDNSequence"))?;
        while !rdns.is_empty() {
            let mut attributes = rdns.read_nested(SET).ok_or(Invalid("RDNSequence"))?;
            while !attributes.is_empty() {
                let invalid_attribute = CertificateSyntaxError::InvalidAttribute;
                let mut attribute =
                    attributes.read_nested(SEQUENCE).ok_or_else(|| invalid_attribute(""))?;
                let kind = attribute.read_oid().ok_or_else(|| invalid_attribute(" type"))?;
                let value = attribute.read_any().ok_or_else(|| invalid_attribute(" value"))?;
                let value = decode_string(value.tag, value.content);
                let value = value.map_err(CertificateSyntaxError::InvalidAttributeValue)?;
                if kind == COMMON_NAME {
                    name.common_name = value;
                } else if kind == ORGANIZATION && name.organization.is_empty() {
                    name.organization = value;
                }
            }
        }
        Ok(name)
    }
}

/// Decodes an attribute value of any ASN.1 string type, as Go's `parseASN1String` does.
fn decode_string(tag: u8, bytes: &[u8]) -> Result<String, &'static str> {
    let decode_if_all = |is_allowed: fn(&u8) -> bool, error| {
        let text = bytes.iter().all(is_allowed).then(|| String::from_utf8_lossy(bytes));
        text.map(String::from).ok_or(error)
    };
    match tag {
        UTF8_STRING => String::from_utf8(bytes.to_vec()).map_err(|_| "invalid UTF-8 string"),
        PRINTABLE_STRING => decode_if_all(is_printable, "invalid PrintableString"),
        NUMERIC_STRING => {
            decode_if_all(|byte| byte.is_ascii_digit() || *byte == b' ', "invalid NumericString")
        }
        IA5_STRING => decode_if_all(u8::is_ascii, "invalid IA5String"),
        // In practice, such strings are in Latin-1.
        T61_STRING => Ok(bytes.iter().map(|byte| char::from(*byte)).collect()),
        BMP_STRING => {
            // Some encoders end the string with a zero. Go drops it too.
            let bytes = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes);
            let units = bytes.chunks(2).map(|unit| match unit {
                [high, low] => Some(u16::from_be_bytes([*high, *low])),
                _ => None,
            });
            let units = units.collect::<Option<Vec<u16>>>().ok_or("invalid BMPString")?;
            let is_reserved = |unit: &u16| matches!(unit, 0xfdd0..=0xfdef | 0xfffe | 0xffff);
            let has_reserved = units.iter().any(is_reserved);
            // A BMPString has no surrogate pairs, so each unit must be a character.
            let text = units.iter().map(|unit| char::from_u32(u32::from(*unit)));
            text.collect::<Option<String>>().filter(|_| !has_reserved).ok_or("invalid BMPString")
        }
        _ => Err("unsupported string type"),
    }
}

/// Returns whether a PrintableString may contain this byte. The standard excludes `*` and `&`, but
/// existing certificates use them.
fn is_printable(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"'()+,-./ :=?*&".contains(byte)
}

/// The subject alternative names (SANs) of a certificate, by type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SubjectAltNames {
    /// The DER-encoded value of the extension.
    pub(super) der: Vec<u8>,
    pub(super) hosts: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) emails: Vec<String>,
    pub(super) uris: Vec<String>,
}

impl SubjectAltNames {
    pub(super) fn read(der: &[u8]) -> Result<Self, CertificateSyntaxError> {
        let mut sans = Self { der: der.to_vec(), ..Self::default() };
        let names = DerReader::new(der).read_nested(SEQUENCE);
        let mut names = names.ok_or(Invalid("subject alternative names"))?;
        while !names.is_empty() {
            let name = names.read_any().ok_or(Invalid("subject alternative name"))?;
            let ascii_text = |kind| {
                let ascii_text = std::str::from_utf8(name.content)
                    .ok()
                    .filter(|ascii_text| ascii_text.is_ascii());
                let ascii_text = ascii_text.map(str::to_owned);
                ascii_text.ok_or(CertificateSyntaxError::MalformedSan(kind))
            };
            match name.tag {
                RFC822_NAME => sans.emails.push(ascii_text("rfc822Name")?),
                DNS_NAME => sans.hosts.push(ascii_text("dNSName")?),
                URI => {
                    let uri = ascii_text("uniformResourceIdentifier")?;
                    if !uri_host(&uri).is_some_and(|host| is_domain(&host, DomainContext::InName)) {
                        return Err(CertificateSyntaxError::InvalidSanUri(uri));
                    }
                    sans.uris.push(uri);
                }
                IP_ADDRESS => {
                    sans.addresses.push(parse_ip_address(name.content).ok_or(
                        CertificateSyntaxError::InvalidSanAddressLength(name.content.len()),
                    )?)
                }
                _ => {}
            }
        }
        Ok(sans)
    }

    /// Returns whether there is no name of a supported type.
    pub(super) fn is_empty(&self) -> bool {
        self.hosts.is_empty()
            && self.addresses.is_empty()
            && self.emails.is_empty()
            && self.uris.is_empty()
    }
}

pub(super) fn parse_ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let ipv4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Returns the host and port of a URI, which may be an empty string. Returns `None` if `uri` is not
/// a URI.
pub(super) fn uri_host(uri: &str) -> Option<String> {
    // The `urls` crate requires percent-escapes to decode to UTF-8, and Go does not. So replace
    // each non-ASCII escape with the escape of a control character. This does not change whether
    // the certificate is accepted, because both kinds of escape are invalid in the host and valid
    // in the rest of the URI.
    let uri = "89abcdefABCDEF"
        .chars()
        .fold(uri.to_owned(), |uri, digit| uri.replace(&format!("%{digit}"), "%1"));
    urls::host_of(&uri).ok()
}

/// Whether a domain appears in a name or in a name constraint. Only a constraint may start with a
/// dot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DomainContext {
    InName,
    InConstraint,
}

/// Returns whether `text` is a valid domain, by the lax rules of Go's `domainNameValid`.
pub(super) fn is_domain(text: &str, context: DomainContext) -> bool {
    let labels = match text.strip_prefix('.') {
        Some(labels) if context == DomainContext::InConstraint => labels,
        _ => text,
    };
    text.is_empty()
        || labels
            .split('.')
            .all(|label| !label.is_empty() && label.bytes().all(|byte| (33..=126).contains(&byte)))
}
