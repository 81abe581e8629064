//! Verifies signatures of certificates and of handshakes, with the algorithms of the crypto
//! provider.

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{SignatureVerificationAlgorithm, alg_id};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};

use super::Certificate;
use super::error::CertificateSyntaxError::{self, Malformed};
use super::error::SignatureError;
use super::reader::{Element, NULL, OBJECT_IDENTIFIER, Reader, SEQUENCE, constructed};
use super::{keys, rsa};

/// Prefixes of identifiers of algorithms, with tag and length.
const ECDSA: &[u8] = &[0x06, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3];
const RSA: &[u8] = &[0x06, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1];
/// 1.2.840.10045.4.1.
const ECDSA_SHA1: &[u8] = &[0x06, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 1];
/// 1.3.14.3.2.29, another name of `sha1WithRSAEncryption`.
const RSA_SHA1_OF_ISO: &[u8] = &[0x06, 5, 0x2b, 0x0e, 3, 2, 0x1d];
/// The last byte of algorithms that begin with [`RSA`].
const RSA_MD5: u8 = 4;
const RSA_SHA1: u8 = 5;
const RSA_PSS: u8 = 10;

/// Signature schemes that TLS 1.3 excludes from handshakes (RFC 8446, section 4.2.3).
const ONLY_TLS12: [SignatureScheme; 3] = [
    SignatureScheme::RSA_PKCS1_SHA256,
    SignatureScheme::RSA_PKCS1_SHA384,
    SignatureScheme::RSA_PKCS1_SHA512,
];

/// A certificate's public key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublicKey {
    /// The whole key, with its algorithm.
    pub(super) der: Vec<u8>,
    /// The algorithm, with its parameters.
    algorithm: Vec<u8>,
    bytes: Vec<u8>,
}

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    Tls12,
    Tls13,
}

impl PublicKey {
    pub(super) fn read(der: Element<'_>) -> Result<Self, CertificateSyntaxError> {
        let mut fields = Reader::new(der.content);
        let algorithm = fields.content(SEQUENCE);
        let algorithm = algorithm.ok_or(Malformed("public key algorithm identifier"))?;
        let (id, parameters) = Reader::new(algorithm).algorithm()?;
        let bytes = fields.aligned_bits().ok_or(Malformed("subjectPublicKey"))?;
        keys::check(id, parameters, &bytes)?;
        Ok(Self { der: der.whole.to_vec(), algorithm: algorithm.to_vec(), bytes })
    }

    /// Whether the key is of a kind that can sign certificates and handshakes.
    pub(super) fn can_sign(&self) -> bool {
        let curves = [&alg_id::ECDSA_P256, &alg_id::ECDSA_P384, &alg_id::ECDSA_P521];
        let is_on_curve = curves.iter().any(|curve| self.algorithm == curve.as_ref());
        self.is_rsa() || is_on_curve || self.algorithm == alg_id::ED25519.as_ref()
    }

    /// The size of an RSA key in bits, or `None` for other keys.
    pub(super) fn rsa_bits(&self) -> Option<usize> {
        let modulus = Reader::new(&self.bytes).inside(SEQUENCE).and_then(|mut key| key.integer());
        let modulus = super::certificate::significant(modulus.filter(|_| self.is_rsa())?);
        Some(modulus.len() * 8 - modulus.first()?.leading_zeros() as usize)
    }

    fn is_rsa(&self) -> bool {
        self.algorithm == alg_id::RSA_ENCRYPTION.as_ref()
    }
}

/// The identifier at the beginning of an algorithm, without parameters.
fn identifier(algorithm: &[u8]) -> &[u8] {
    let id = Reader::new(algorithm).element(OBJECT_IDENTIFIER);
    id.map_or(&[], |id| id.whole)
}

/// The parameters of PSS (RFC 4055): the hash, the mask generation function, its hash, and the
/// length of the salt. A hash may have the parameter NULL or none, which means the same.
fn pss(algorithm: &[u8]) -> Option<[&[u8]; 4]> {
    let hash = |mut fields: Reader<'_>| -> Option<()> {
        let is_null = fields.any().is_none_or(|parameter| parameter.whole == NULL);
        (is_null && fields.is_empty()).then_some(())
    };
    let mut fields = Reader::new(algorithm);
    fields.element(OBJECT_IDENTIFIER)?;
    let mut fields = fields.inside(SEQUENCE)?;
    let mut outer = fields.inside(constructed(0))?.inside(SEQUENCE)?;
    let digest = outer.content(OBJECT_IDENTIFIER)?;
    hash(outer)?;
    let mut generator = fields.inside(constructed(1))?.inside(SEQUENCE)?;
    let name = generator.content(OBJECT_IDENTIFIER)?;
    let mut inner = generator.inside(SEQUENCE)?;
    let digest_of_generator = inner.content(OBJECT_IDENTIFIER)?;
    hash(inner)?;
    let salt = fields.inside(constructed(2))?.integer()?;
    fields.is_empty().then_some([digest, name, digest_of_generator, salt])
}

/// Checks that a certificate was signed with an authority's key.
pub(super) fn check(
    certificate: &Certificate,
    authority: &PublicKey,
    algorithms: WebPkiSupportedAlgorithms,
) -> Result<(), SignatureError> {
    let Certificate { signature_algorithm, signed, signature, .. } = certificate;
    let id = identifier(signature_algorithm);
    let insecure = match id.strip_prefix(RSA) {
        Some([RSA_MD5]) => Some("MD5-RSA"),
        Some([RSA_SHA1]) => Some("SHA1-RSA"),
        _ if id == RSA_SHA1_OF_ISO => Some("SHA1-RSA"),
        _ if id == ECDSA_SHA1 => Some("ECDSA-SHA1"),
        _ => None,
    };
    if let Some(name) = insecure {
        return Err(SignatureError::InsecureAlgorithm(name));
    }
    // Only for PSS are the parameters important: they select the hash. Go ignores all others.
    let is_free =
        id.starts_with(ECDSA) || id.strip_prefix(RSA).is_some_and(|number| number != [RSA_PSS]);
    let is_same = |known: &dyn SignatureVerificationAlgorithm| {
        let known = known.signature_alg_id();
        match pss(signature_algorithm) {
            _ if is_free => identifier(&known) == id,
            Some(parameters) if id == identifier(&known) => pss(&known) == Some(parameters),
            _ => known.as_ref() == *signature_algorithm,
        }
    };
    let mut same = algorithms.all.iter().filter(|known| is_same(**known)).peekable();
    if same.peek().is_none() {
        return Err(SignatureError::UnknownAlgorithm);
    }
    let fits = same.find(|known| known.public_key_alg_id().as_ref() == authority.algorithm);
    let Some(algorithm) = fits else {
        return Err(SignatureError::KeyTypeMismatch);
    };
    if verify(*algorithm, authority, signed, signature) {
        return Ok(());
    }
    Err(match id {
        _ if id.starts_with(RSA) => SignatureError::Rsa,
        _ if id.starts_with(ECDSA) => SignatureError::Ecdsa,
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
    if key.rsa_bits().is_some_and(rsa::is_unusual) {
        let scheme = rsa::Scheme::of(&algorithm.signature_alg_id());
        return scheme.is_some_and(|scheme| rsa::verify(&key.bytes, scheme, message, signature));
    }
    algorithm.verify_signature(&key.bytes, message, signature).is_ok()
}

/// The supported signature schemes of handshakes, the preferred one first. They are the same as
/// Go's, which does not have ML-DSA.
pub(crate) fn schemes(algorithms: WebPkiSupportedAlgorithms) -> Vec<SignatureScheme> {
    use SignatureScheme as Scheme;
    let mut schemes = algorithms.supported_schemes();
    let others = [Scheme::ML_DSA_44, Scheme::ML_DSA_65, Scheme::ML_DSA_87];
    schemes.retain(|scheme| !others.contains(scheme));
    schemes
}

/// Checks that the other side of a handshake has the private key of its certificate.
pub(crate) fn verify_handshake(
    algorithms: WebPkiSupportedAlgorithms,
    certificate: &Certificate,
    version: Version,
    message: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<(), Error> {
    let key = &certificate.key;
    let is_allowed = schemes(algorithms).contains(&signed.scheme)
        && (version == Version::Tls12 || !ONLY_TLS12.contains(&signed.scheme));
    let found = algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let found = found.filter(|_| is_allowed);
    let (_, candidates) = found.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    // With TLS 1.3 a scheme is for one curve only, which is that of the first candidate.
    let candidates = match version {
        Version::Tls12 => *candidates,
        Version::Tls13 => &candidates[..1],
    };
    let fits = candidates.iter().find(|known| known.public_key_alg_id().as_ref() == key.algorithm);
    match fits {
        Some(algorithm) if verify(*algorithm, key, message, signed.signature()) => Ok(()),
        _ => Err(CertificateError::BadSignature.into()),
    }
}
