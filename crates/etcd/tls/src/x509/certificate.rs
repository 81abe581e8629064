//! Parses X.509 certificates from DER, with the same checks as Go's `crypto/x509`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use rustls::pki_types::UnixTime;
use x509_cert::der::Decode;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::name::RdnSequence;
use x509_cert::time::Time;

use super::constraints::NameConstraints;
use super::error::CertificateSyntaxError::{self, Invalid, Malformed};
use super::names::{SubjectAltNames, URI, X509Name};
use super::policies::PolicyExtensions;
use super::reader::{
    BOOLEAN, DerReader, INTEGER, OCTET_STRING, SEQUENCE, constructed_tag, context_tag,
};
use super::signature::PublicKey;

/// The OID prefix of the standard extensions (2.5.29). The following constants are the last byte of
/// each extension's OID.
const EXTENSION_OID_PREFIX: [u8; 2] = [0x55, 0x1d];
const SUBJECT_KEY_IDENTIFIER: u8 = 14;
const KEY_USAGE: u8 = 15;
const SUBJECT_ALTERNATIVE_NAMES: u8 = 17;
const BASIC_CONSTRAINTS: u8 = 19;
const NAME_CONSTRAINTS: u8 = 30;
const CRL_DISTRIBUTION_POINTS: u8 = 31;
const CERTIFICATE_POLICIES: u8 = 32;
const POLICY_MAPPINGS: u8 = 33;
const AUTHORITY_KEY_IDENTIFIER: u8 = 35;
const POLICY_CONSTRAINTS: u8 = 36;
const EXTENDED_KEY_USAGE: u8 = 37;
const INHIBIT_ANY_POLICY: u8 = 54;
/// The OID of the Authority Information Access extension: 1.3.6.1.5.5.7.1.1.
const AUTHORITY_INFO_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];

/// The `keyCertSign` bit in the first byte of the key usage extension.
const KEY_CERT_SIGN: u8 = 0x80 >> 5;

/// A certificate that is well-formed by the rules of Go's `ParseCertificate`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Certificate {
    /// The DER encoding of the whole certificate.
    pub(crate) der: Vec<u8>,
    /// The `TBSCertificate`: the bytes that the issuer signed.
    pub(super) tbs: Vec<u8>,
    /// The signature algorithm's OID and parameters.
    pub(super) signature_algorithm: Vec<u8>,
    pub(super) signature: Vec<u8>,
    pub(super) key: PublicKey,
    pub(super) issuer: X509Name,
    pub(super) subject: X509Name,
    pub(crate) not_before: UnixTime,
    pub(super) not_after: UnixTime,
    pub(super) extensions: Extensions,
    /// The X.509 version, from 1 to 3.
    pub(super) version: u64,
    serial: Vec<u8>,
}

/// The parsed extensions. Only X.509 v3 certificates have any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Extensions {
    /// The CA flag of the basic constraints, or `None` if that extension is absent.
    pub(super) is_ca: Option<bool>,
    /// The maximum number of intermediate CAs between this CA and the leaf certificate.
    pub(super) path_length_max: Option<u64>,
    /// Whether the key usage allows signing certificates, or `None` without a key usage.
    pub(super) can_sign_certificates: Option<bool>,
    /// The OIDs of the allowed extended key usages. If there are none, every usage is allowed.
    pub(super) extended_key_usages: Vec<Vec<u8>>,
    pub(super) sans: Option<SubjectAltNames>,
    pub(super) constraints: Option<NameConstraints>,
    pub(super) policies: PolicyExtensions,
    /// Whether there is a critical extension that is not supported.
    pub(super) has_unknown_critical: bool,
}

impl Certificate {
    /// Parses a DER-encoded certificate. Error messages match Go's where Go has the same error.
    pub(crate) fn parse(der: &[u8]) -> Result<Self, CertificateSyntaxError> {
        let mut input = DerReader::new(der);
        let mut outer = input.read_nested(SEQUENCE).ok_or(Malformed("certificate"))?;
        if !input.is_empty() {
            return Err(CertificateSyntaxError::TrailingData);
        }
        let tbs = outer.read_element(SEQUENCE).ok_or(Malformed("tbs certificate"))?;
        let mut fields = DerReader::new(tbs.content);
        let version = read_version(&mut fields)?;
        let serial = fields.read_integer().ok_or(Malformed("serial number"))?;
        if serial[0] >= 0x80 {
            return Err(CertificateSyntaxError::NegativeSerialNumber);
        }
        let algorithm = fields.read_content(SEQUENCE);
        let algorithm = algorithm.ok_or(Malformed("signature algorithm identifier"))?;
        let outer_algorithm =
            outer.read_content(SEQUENCE).ok_or(Malformed("algorithm identifier"))?;
        if algorithm != outer_algorithm {
            return Err(CertificateSyntaxError::AlgorithmMismatch);
        }
        DerReader::new(algorithm).read_algorithm()?;
        let issuer = fields.read_element(SEQUENCE).ok_or(Malformed("issuer"))?;
        let issuer = X509Name::read(issuer.encoded)?;
        let mut validity = fields.read_nested(SEQUENCE).ok_or(Malformed("validity"))?;
        let not_before = read_time(&mut validity)?;
        let not_after = read_time(&mut validity)?;
        let subject = fields.read_element(SEQUENCE).ok_or(Malformed("subject"))?;
        let subject = X509Name::read(subject.encoded)?;
        let key = PublicKey::read(fields.read_element(SEQUENCE).ok_or(Malformed("spki"))?)?;
        if version > 1 {
            fields.skip_optional(context_tag(1)).ok_or(Malformed("issuerUniqueID"))?;
            fields.skip_optional(context_tag(2)).ok_or(Malformed("subjectUniqueID"))?;
        }
        let extensions =
            if version == 3 { read_extensions(fields)? } else { Extensions::default() };
        let signature = outer.read_aligned_bits().ok_or(Malformed("signature"))?;
        Ok(Self {
            der: der.to_vec(),
            tbs: tbs.encoded.to_vec(),
            signature_algorithm: algorithm.to_vec(),
            signature,
            key,
            issuer,
            subject,
            not_before,
            not_after,
            extensions,
            version,
            serial: strip_leading_zeros(serial).to_vec(),
        })
    }

    /// Returns the subject's common name, which may be empty.
    pub(crate) fn common_name(&self) -> &str {
        &self.subject.common_name
    }

    /// Returns the last time at which the certificate is valid.
    pub(crate) fn not_after(&self) -> UnixTime {
        self.not_after
    }

    /// Returns the DNS SANs.
    pub(crate) fn hosts(&self) -> &[String] {
        self.extensions.sans.as_ref().map_or(&[], |names| &names.hosts)
    }

    /// Returns the IP SANs.
    pub(crate) fn addresses(&self) -> &[IpAddr] {
        self.extensions.sans.as_ref().map_or(&[], |names| &names.addresses)
    }

    /// Returns the serial number without leading zeros.
    pub(crate) fn serial(&self) -> &[u8] {
        &self.serial
    }

    /// Returns the DER-encoded subject name.
    pub(crate) fn subject_der(&self) -> &[u8] {
        &self.subject.der
    }

    /// Returns the DER-encoded `SubjectPublicKeyInfo`.
    pub(crate) fn spki_der(&self) -> &[u8] {
        &self.key.der
    }

    /// Returns the subject as text, such as `CN=client,O=example`, or the serial number if the
    /// subject is empty.
    pub(crate) fn display_name(&self) -> String {
        let name = RdnSequence::from_der(&self.subject.der).map(|name| name.to_string());
        name.ok()
            .filter(|name| !name.is_empty())
            .unwrap_or_else(|| format!("serial {}", base16ct::lower::encode_string(&self.serial)))
    }
}

/// Strips the leading zero bytes from a big-endian number, so that equal numbers have equal bytes.
pub(crate) fn strip_leading_zeros(number: &[u8]) -> &[u8] {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    &number[zeros..]
}

fn read_version(fields: &mut DerReader<'_>) -> Result<u64, CertificateSyntaxError> {
    const VERSION: u8 = constructed_tag(0);
    if !fields.peek_tag(VERSION) {
        return Ok(1);
    }
    let version = fields
        .read_nested(VERSION)
        .and_then(|mut field| field.read_small_integer().filter(|_| field.is_empty()));
    match version.ok_or(Malformed("version"))? {
        version @ 0..=2 => Ok(version + 1),
        _ => Err(Invalid("version")),
    }
}

fn read_time(fields: &mut DerReader<'_>) -> Result<UnixTime, CertificateSyntaxError> {
    let time = fields.read_any().and_then(|time| Time::from_der(time.encoded).ok());
    let time = time.ok_or(Malformed("or unsupported time"))?;
    Ok(UnixTime::since_unix_epoch(time.to_unix_duration()))
}

/// Parses the extensions from the remaining fields of the `TBSCertificate`.
fn read_extensions(mut fields: DerReader<'_>) -> Result<Extensions, CertificateSyntaxError> {
    let mut parsed = Extensions::default();
    if !fields.peek_tag(constructed_tag(3)) {
        return Ok(parsed);
    }
    let list =
        fields.read_nested(constructed_tag(3)).and_then(|mut list| list.read_nested(SEQUENCE));
    let mut list = list.ok_or(Malformed("extensions"))?;
    let mut seen = BTreeSet::new();
    while !list.is_empty() {
        let mut extension = list.read_nested(SEQUENCE).ok_or(Malformed("extension"))?;
        let id = extension.read_oid();
        let id = id.ok_or(Malformed("extension OID field"))?;
        let is_critical = extension.peek_tag(BOOLEAN)
            && extension.read_boolean().ok_or(Malformed("extension critical field"))?;
        let value = extension.read_content(OCTET_STRING);
        let value = value.ok_or(Malformed("extension value field"))?;
        if !seen.insert(id) {
            let id = ObjectIdentifier::from_bytes(id);
            let id = id.map_or_else(|_| "?".to_owned(), |id| id.to_string());
            return Err(CertificateSyntaxError::DuplicateExtension(id));
        }
        let is_supported = parsed.parse_extension(id, is_critical, value)?;
        parsed.has_unknown_critical |= is_critical && !is_supported;
    }
    Ok(parsed)
}

impl Extensions {
    /// Parses one extension into `self`. Returns whether the extension is fully supported.
    fn parse_extension(
        &mut self,
        id: &[u8],
        is_critical: bool,
        value: &[u8],
    ) -> Result<bool, CertificateSyntaxError> {
        let reject_if_critical = |extension_name| match is_critical {
            true => Err(CertificateSyntaxError::MarkedCritical(extension_name)),
            false => Ok(()),
        };
        let read_sequence = |extension_name| {
            DerReader::new(value).read_nested(SEQUENCE).ok_or(Invalid(extension_name))
        };
        if id == AUTHORITY_INFO_ACCESS {
            reject_if_critical("authority info access")?;
            check_each(value, check_access_description).ok_or(Invalid("authority info access"))?;
            return Ok(true);
        }
        let Some([number]) = id.strip_prefix(&EXTENSION_OID_PREFIX) else { return Ok(false) };
        match *number {
            KEY_USAGE => {
                let bits = DerReader::new(value).read_bit_string().ok_or(Invalid("key usage"))?.0;
                // As in Go's `CheckSignatureFrom`, a key usage with no bits set is ignored.
                let has_any_bit = bits.iter().any(|byte| *byte != 0);
                let can_sign = bits.first().is_some_and(|byte| byte & KEY_CERT_SIGN != 0);
                self.can_sign_certificates = has_any_bit.then_some(can_sign);
            }
            BASIC_CONSTRAINTS => {
                self.read_basic_constraints(read_sequence("basic constraints")?)?
            }
            SUBJECT_ALTERNATIVE_NAMES => {
                let names = SubjectAltNames::read(value)?;
                // As in Go, the extension counts as unsupported if all its names are of unsupported
                // types.
                let is_supported = !names.is_empty();
                self.sans = Some(names);
                return Ok(is_supported);
            }
            NAME_CONSTRAINTS => {
                let (constraints, is_supported) = NameConstraints::read(value)?;
                self.constraints = Some(constraints);
                return Ok(is_supported);
            }
            EXTENDED_KEY_USAGE => {
                let mut purposes = read_sequence("extended key usages")?;
                while !purposes.is_empty() {
                    let purpose = purposes.read_oid();
                    let purpose = purpose.ok_or(Invalid("extended key usages"))?;
                    self.extended_key_usages.push(purpose.to_vec());
                }
            }
            CERTIFICATE_POLICIES => self.policies.read_policies(value)?,
            POLICY_MAPPINGS => self.policies.read_mappings(value)?,
            POLICY_CONSTRAINTS => self.policies.read_constraints(value)?,
            INHIBIT_ANY_POLICY => self.policies.read_inhibit_any_policy(value)?,
            SUBJECT_KEY_IDENTIFIER => {
                reject_if_critical("subject key identifier")?;
                let id = DerReader::new(value).read_content(OCTET_STRING);
                id.ok_or(Invalid("subject key identifier"))?;
            }
            AUTHORITY_KEY_IDENTIFIER => {
                reject_if_critical("authority key identifier")?;
                let id = read_sequence("authority key identifier")?.skip_optional(context_tag(0));
                id.ok_or(Invalid("authority key identifier"))?;
            }
            CRL_DISTRIBUTION_POINTS => {
                check_each(value, check_distribution_point)
                    .ok_or(Invalid("CRL distribution points"))?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn read_basic_constraints(
        &mut self,
        mut fields: DerReader<'_>,
    ) -> Result<(), CertificateSyntaxError> {
        const INVALID: CertificateSyntaxError = Invalid("basic constraints");
        self.is_ca = Some(fields.peek_tag(BOOLEAN) && fields.read_boolean().ok_or(INVALID)?);
        if fields.peek_tag(INTEGER) {
            self.path_length_max = Some(fields.read_small_integer().ok_or(INVALID)?);
        }
        Ok(())
    }
}

/// Runs `check` on each item in a SEQUENCE of SEQUENCEs. The values are never used, but Go rejects
/// malformed ones.
fn check_each(value: &[u8], check: fn(DerReader<'_>) -> Option<()>) -> Option<()> {
    let mut list = DerReader::new(value).read_nested(SEQUENCE)?;
    while !list.is_empty() {
        check(list.read_nested(SEQUENCE)?)?;
    }
    Some(())
}

/// Checks the syntax of one entry in the Authority Information Access extension.
fn check_access_description(mut fields: DerReader<'_>) -> Option<()> {
    fields.read_oid()?;
    fields.skip_optional(URI)
}

/// Checks the syntax of one CRL distribution point.
fn check_distribution_point(mut fields: DerReader<'_>) -> Option<()> {
    if fields.peek_tag(constructed_tag(0)) {
        let mut names = fields.read_nested(constructed_tag(0))?.read_nested(constructed_tag(0))?;
        while names.peek_tag(URI) {
            names.read_any()?;
        }
    }
    Some(())
}
