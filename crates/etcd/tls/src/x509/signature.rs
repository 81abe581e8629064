//! Verifies certificate signatures and handshake signatures, using the crypto provider's
//! algorithms.

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{SignatureVerificationAlgorithm, alg_id};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};

use super::Certificate;
use super::error::CertificateSyntaxError::{self, Malformed};
use super::error::SignatureError;
use super::reader::{DerElement, DerReader, NULL, OBJECT_IDENTIFIER, SEQUENCE, constructed_tag};
use super::{keys, rsa};

/// The OID prefixes of the ECDSA and RSA signature algorithms, including the DER tag and length.
const ECDSA_OID_PREFIX: &[u8] = &[0x06, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3];
const RSA_OID_PREFIX: &[u8] = &[0x06, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1];
/// The OID of `ecdsa-with-SHA1`: 1.2.840.10045.4.1.
const ECDSA_SHA1: &[u8] = &[0x06, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 1];
/// An alternative OID for `sha1WithRSAEncryption`: 1.3.14.3.2.29.
const ISO_RSA_SHA1: &[u8] = &[0x06, 5, 0x2b, 0x0e, 3, 2, 0x1d];
/// The last byte of the OIDs that start with [`RSA_OID_PREFIX`].
const RSA_MD5: u8 = 4;
const RSA_SHA1: u8 = 5;
const RSA_PSS: u8 = 10;

/// Signature schemes that TLS 1.3 excludes from handshakes (RFC 8446, section 4.2.3).
const TLS12_ONLY_SCHEMES: [SignatureScheme; 3] = [
    SignatureScheme::RSA_PKCS1_SHA256,
    SignatureScheme::RSA_PKCS1_SHA384,
    SignatureScheme::RSA_PKCS1_SHA512,
];

/// A certificate's public key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublicKey {
    /// The DER-encoded `SubjectPublicKeyInfo`.
    pub(super) der: Vec<u8>,
    /// The key algorithm's OID and parameters.
    algorithm: Vec<u8>,
    bytes: Vec<u8>,
}

/// The TLS version of a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsVersion {
    Tls12,
    Tls13,
}

impl PublicKey {
    pub(super) fn read(der: DerElement<'_>) -> Result<Self, CertificateSyntaxError> {
        let mut fields = DerReader::new(der.content);
        let algorithm = fields.read_content(SEQUENCE);
        let algorithm = algorithm.ok_or(Malformed("public key algorithm identifier"))?;
        let (oid, parameters) = DerReader::new(algorithm).read_algorithm()?;
        let bytes = fields.read_aligned_bits().ok_or(Malformed("subjectPublicKey"))?;
        keys::check(oid, parameters, &bytes)?;
        Ok(Self { der: der.encoded.to_vec(), algorithm: algorithm.to_vec(), bytes })
    }

    /// Returns whether the key type is supported for certificate and handshake signatures.
    pub(super) fn can_sign(&self) -> bool {
        let curves = [&alg_id::ECDSA_P256, &alg_id::ECDSA_P384, &alg_id::ECDSA_P521];
        let is_supported_curve = curves.iter().any(|curve| self.algorithm == curve.as_ref());
        self.is_rsa() || is_supported_curve || self.algorithm == alg_id::ED25519.as_ref()
    }

    /// Returns the size of an RSA key in bits, or `None` for other keys.
    pub(super) fn rsa_bits(&self) -> Option<usize> {
        let modulus = DerReader::new(&self.bytes)
            .read_nested(SEQUENCE)
            .and_then(|mut key| key.read_integer());
        let modulus = super::certificate::strip_leading_zeros(modulus.filter(|_| self.is_rsa())?);
        Some(modulus.len() * 8 - modulus.first()?.leading_zeros() as usize)
    }

    fn is_rsa(&self) -> bool {
        self.algorithm == alg_id::RSA_ENCRYPTION.as_ref()
    }
}

/// Returns the encoded OID of an `AlgorithmIdentifier`, without the parameters.
fn algorithm_oid(algorithm: &[u8]) -> &[u8] {
    let oid = DerReader::new(algorithm).read_element(OBJECT_IDENTIFIER);
    oid.map_or(&[], |oid| oid.encoded)
}

/// Parses RSA-PSS parameters (RFC 4055) into the hash, the mask generation function (MGF), the
/// MGF's hash, and the salt length. A hash's own parameters may be NULL or absent, which are
/// equivalent.
fn pss_parameters(algorithm: &[u8]) -> Option<[&[u8]; 4]> {
    let check_hash_parameters = |mut fields: DerReader<'_>| -> Option<()> {
        let is_null = fields.read_any().is_none_or(|parameter| parameter.encoded == NULL);
        (is_null && fields.is_empty()).then_some(())
    };
    let mut fields = DerReader::new(algorithm);
    fields.read_element(OBJECT_IDENTIFIER)?;
    let mut fields = fields.read_nested(SEQUENCE)?;
    let mut hash_fields = fields.read_nested(constructed_tag(0))?.read_nested(SEQUENCE)?;
    let digest = hash_fields.read_content(OBJECT_IDENTIFIER)?;
    check_hash_parameters(hash_fields)?;
    let mut mgf = fields.read_nested(constructed_tag(1))?.read_nested(SEQUENCE)?;
    let mgf_oid = mgf.read_content(OBJECT_IDENTIFIER)?;
    let mut mgf_hash_fields = mgf.read_nested(SEQUENCE)?;
    let mgf_digest = mgf_hash_fields.read_content(OBJECT_IDENTIFIER)?;
    check_hash_parameters(mgf_hash_fields)?;
    let salt = fields.read_nested(constructed_tag(2))?.read_integer()?;
    fields.is_empty().then_some([digest, mgf_oid, mgf_digest, salt])
}

/// Checks that `certificate` was signed with the issuer's key.
pub(super) fn check(
    certificate: &Certificate,
    issuer_key: &PublicKey,
    algorithms: WebPkiSupportedAlgorithms,
) -> Result<(), SignatureError> {
    let Certificate { signature_algorithm, tbs: signed_bytes, signature, .. } = certificate;
    let oid = algorithm_oid(signature_algorithm);
    let insecure_name = match oid.strip_prefix(RSA_OID_PREFIX) {
        Some([RSA_MD5]) => Some("MD5-RSA"),
        Some([RSA_SHA1]) => Some("SHA1-RSA"),
        _ if oid == ISO_RSA_SHA1 => Some("SHA1-RSA"),
        _ if oid == ECDSA_SHA1 => Some("ECDSA-SHA1"),
        _ => None,
    };
    if let Some(name) = insecure_name {
        return Err(SignatureError::InsecureAlgorithm(name));
    }
    // The parameters matter only for PSS, where they select the hash. Go ignores them for other
    // algorithms.
    let ignores_parameters = oid.starts_with(ECDSA_OID_PREFIX)
        || oid.strip_prefix(RSA_OID_PREFIX).is_some_and(|number| number != [RSA_PSS]);
    let is_same_algorithm = |supported: &dyn SignatureVerificationAlgorithm| {
        let supported = supported.signature_alg_id();
        match pss_parameters(signature_algorithm) {
            _ if ignores_parameters => algorithm_oid(&supported) == oid,
            Some(parameters) if oid == algorithm_oid(&supported) => {
                pss_parameters(&supported) == Some(parameters)
            }
            _ => supported.as_ref() == *signature_algorithm,
        }
    };
    let mut candidates =
        algorithms.all.iter().filter(|supported| is_same_algorithm(**supported)).peekable();
    if candidates.peek().is_none() {
        return Err(SignatureError::UnknownAlgorithm);
    }
    let matching =
        candidates.find(|supported| supported.public_key_alg_id().as_ref() == issuer_key.algorithm);
    let Some(algorithm) = matching else {
        return Err(SignatureError::KeyTypeMismatch);
    };
    if verify(*algorithm, issuer_key, signed_bytes, signature) {
        return Ok(());
    }
    Err(match oid {
        _ if oid.starts_with(RSA_OID_PREFIX) => SignatureError::Rsa,
        _ if oid.starts_with(ECDSA_OID_PREFIX) => SignatureError::Ecdsa,
        _ => SignatureError::Ed25519,
    })
}

fn verify(
    algorithm: &dyn SignatureVerificationAlgorithm,
    key: &PublicKey,
    message: &[u8],
    signature: &[u8],
) -> bool {
    if key.is_rsa() && !keys::has_usable_exponent(&key.bytes) {
        return false;
    }
    if key.rsa_bits().is_some_and(rsa::needs_custom_verifier) {
        let scheme = rsa::RsaScheme::from_algorithm(&algorithm.signature_alg_id());
        return scheme.is_some_and(|scheme| rsa::verify(&key.bytes, scheme, message, signature));
    }
    algorithm.verify_signature(&key.bytes, message, signature).is_ok()
}

/// Returns the supported handshake signature schemes, in order of preference. ML-DSA is removed to
/// match Go.
pub(crate) fn schemes(algorithms: WebPkiSupportedAlgorithms) -> Vec<SignatureScheme> {
    use SignatureScheme as Scheme;
    let mut schemes = algorithms.supported_schemes();
    let ml_dsa = [Scheme::ML_DSA_44, Scheme::ML_DSA_65, Scheme::ML_DSA_87];
    schemes.retain(|scheme| !ml_dsa.contains(scheme));
    schemes
}

/// Verifies a handshake signature, which proves that the remote side has its certificate's private
/// key.
pub(crate) fn verify_handshake(
    algorithms: WebPkiSupportedAlgorithms,
    certificate: &Certificate,
    version: TlsVersion,
    message: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<(), Error> {
    let key = &certificate.key;
    let is_allowed = schemes(algorithms).contains(&signed.scheme)
        && (version == TlsVersion::Tls12 || !TLS12_ONLY_SCHEMES.contains(&signed.scheme));
    let mapping = algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let mapping = mapping.filter(|_| is_allowed);
    let (_, candidates) =
        mapping.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    // In TLS 1.3, each ECDSA scheme is tied to one curve. `rustls` lists the algorithm for that
    // curve first.
    let candidates = match version {
        TlsVersion::Tls12 => *candidates,
        TlsVersion::Tls13 => &candidates[..1],
    };
    let matching =
        candidates.iter().find(|supported| supported.public_key_alg_id().as_ref() == key.algorithm);
    match matching {
        Some(algorithm) if verify(*algorithm, key, message, signed.signature()) => Ok(()),
        _ => Err(CertificateError::BadSignature.into()),
    }
}
