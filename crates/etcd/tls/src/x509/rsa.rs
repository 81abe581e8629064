//! Support for RSA key sizes that etcd accepts and `aws-lc-rs` does not: keys of 1024 to 2047 bits,
//! and CA keys of more than 8192 bits.
//!
//! AWS-LC, the C library under `aws-lc-rs`, accepts these sizes, so this module calls it directly.
//! Each call parses the key from DER again: such keys are rare, and the unsafe code is simpler if
//! no C object is shared or stored. The lower limit is the same as in Go.
#![expect(unsafe_code, reason = "the library is written in C")]

use std::ops::RangeInclusive;
use std::ptr::NonNull;
use std::sync::Arc;

use aws_lc_sys as aws_lc;
use rustls::crypto::{KeyProvider, aws_lc_rs};
use rustls::pki_types::{AlgorithmIdentifier, PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use x509_cert::der::{AnyRef, Encode, Tag};

use super::reader::{DerReader, OCTET_STRING, SEQUENCE};

/// The smallest supported key size, in bits.
const BITS_MIN: usize = 1024;
/// The key sizes that `aws-lc-rs` supports.
const AWS_LC_RS_BITS: RangeInclusive<usize> = 2048..=8192;
/// The length of the longest digest, in bytes.
const DIGEST_BYTES_MAX: usize = 64;
/// The special PSS salt length that tells AWS-LC to use the digest length.
const PSS_SALT_LENGTH_DIGEST: i32 = -1;

/// Returns whether this module must verify the signatures of keys of this size, because `aws-lc-rs`
/// does not support them.
pub(super) fn needs_custom_verifier(bits: usize) -> bool {
    bits >= BITS_MIN && !AWS_LC_RS_BITS.contains(&bits)
}

/// Returns whether private keys of this size must be loaded by this module.
fn is_small_size(bits: usize) -> bool {
    (BITS_MIN..*AWS_LC_RS_BITS.start()).contains(&bits)
}

/// An RSA signature scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RsaScheme {
    padding: Padding,
    hash: HashAlgorithm,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Padding {
    Pkcs1,
    Pss,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HashAlgorithm {
    Sha256,
    Sha384,
    Sha512,
}

/// The signing schemes with their TLS identifiers, in order of preference. PSS with SHA-512 is
/// omitted, because it does not fit into 1024 bits.
const SCHEMES: [(SignatureScheme, RsaScheme); 5] = {
    use HashAlgorithm::{Sha256, Sha384, Sha512};
    use Padding::{Pkcs1, Pss};
    [
        (SignatureScheme::RSA_PSS_SHA256, RsaScheme { padding: Pss, hash: Sha256 }),
        (SignatureScheme::RSA_PSS_SHA384, RsaScheme { padding: Pss, hash: Sha384 }),
        (SignatureScheme::RSA_PKCS1_SHA256, RsaScheme { padding: Pkcs1, hash: Sha256 }),
        (SignatureScheme::RSA_PKCS1_SHA384, RsaScheme { padding: Pkcs1, hash: Sha384 }),
        (SignatureScheme::RSA_PKCS1_SHA512, RsaScheme { padding: Pkcs1, hash: Sha512 }),
    ]
};

impl RsaScheme {
    /// Returns the scheme for a signature algorithm, or `None` if the algorithm is not RSA.
    pub(super) fn from_algorithm(algorithm: &AlgorithmIdentifier) -> Option<Self> {
        let (padding, hash) = match *algorithm {
            alg_id::RSA_PKCS1_SHA256 => (Padding::Pkcs1, HashAlgorithm::Sha256),
            alg_id::RSA_PKCS1_SHA384 => (Padding::Pkcs1, HashAlgorithm::Sha384),
            alg_id::RSA_PKCS1_SHA512 => (Padding::Pkcs1, HashAlgorithm::Sha512),
            alg_id::RSA_PSS_SHA256 => (Padding::Pss, HashAlgorithm::Sha256),
            alg_id::RSA_PSS_SHA384 => (Padding::Pss, HashAlgorithm::Sha384),
            alg_id::RSA_PSS_SHA512 => (Padding::Pss, HashAlgorithm::Sha512),
            _ => return None,
        };
        Some(Self { padding, hash })
    }
}

impl HashAlgorithm {
    fn digest(self, message: &[u8]) -> ([u8; DIGEST_BYTES_MAX], usize) {
        let mut digest = [0; DIGEST_BYTES_MAX];
        let data = message.as_ptr();
        let length = message.len();
        let out = digest.as_mut_ptr();
        // SAFETY: `data` has `length` bytes, and each function writes at most `DIGEST_BYTES_MAX`
        // bytes to `out`, which has as many.
        unsafe {
            match self {
                Self::Sha256 => aws_lc::SHA256(data, length, out),
                Self::Sha384 => aws_lc::SHA384(data, length, out),
                Self::Sha512 => aws_lc::SHA512(data, length, out),
            }
        };
        (digest, self.digest_len())
    }

    fn digest_len(self) -> usize {
        match self {
            Self::Sha256 => 32,
            Self::Sha384 => 48,
            Self::Sha512 => 64,
        }
    }

    /// Returns AWS-LC's numeric ID for this hash, which the PKCS #1 functions take.
    fn nid(self) -> i32 {
        match self {
            Self::Sha256 => aws_lc::NID_sha256,
            Self::Sha384 => aws_lc::NID_sha384,
            Self::Sha512 => aws_lc::NID_sha512,
        }
    }

    /// Returns AWS-LC's descriptor for this hash, which the PSS functions take.
    fn evp_md(self) -> *const aws_lc::EVP_MD {
        // SAFETY: the functions have no preconditions, and return pointers to static data.
        unsafe {
            match self {
                Self::Sha256 => aws_lc::EVP_sha256(),
                Self::Sha384 => aws_lc::EVP_sha384(),
                Self::Sha512 => aws_lc::EVP_sha512(),
            }
        }
    }
}

/// An owned AWS-LC `RSA` object, which is freed on drop.
struct RsaKey(NonNull<aws_lc::RSA>);

impl RsaKey {
    /// Parses an `RSAPublicKey` (PKCS #1).
    fn parse_public(der: &[u8]) -> Option<Self> {
        // SAFETY: the pointer and the length come from one slice. The result is null, or owned by
        // the caller.
        let key = unsafe { aws_lc::RSA_public_key_from_bytes(der.as_ptr(), der.len()) };
        NonNull::new(key).map(Self)
    }

    /// Parses an `RSAPrivateKey` (PKCS #1). AWS-LC checks that the key's components are consistent.
    fn parse_private(der: &[u8]) -> Option<Self> {
        // SAFETY: the pointer and the length come from one slice. The result is null, or owned by
        // the caller.
        let key = unsafe { aws_lc::RSA_private_key_from_bytes(der.as_ptr(), der.len()) };
        NonNull::new(key).map(Self)
    }

    /// Returns the size of the modulus in bits. Signatures have the same size.
    fn bits(&self) -> usize {
        // SAFETY: the key is valid for as long as `self` is.
        unsafe { aws_lc::RSA_bits(self.0.as_ptr()) as usize }
    }
}

impl Drop for RsaKey {
    fn drop(&mut self) {
        // SAFETY: the key belongs to `self`, and is not used afterwards.
        unsafe { aws_lc::RSA_free(self.0.as_ptr()) }
    }
}

/// Verifies a signature with an `RSAPublicKey`.
pub(super) fn verify(key: &[u8], scheme: RsaScheme, message: &[u8], signature: &[u8]) -> bool {
    let Some(key) = RsaKey::parse_public(key) else { return false };
    let (digest, length) = scheme.hash.digest(message);
    let digest = digest.as_ptr();
    let rsa = key.0.as_ptr();
    let data = signature.as_ptr();
    let signature_len = signature.len();
    // SAFETY: the key is valid until the end of this function, `digest` has `length` bytes and
    // `data` has `signature_len` bytes. Neither function writes to them.
    let verified = unsafe {
        match scheme.padding {
            Padding::Pkcs1 => {
                aws_lc::RSA_verify(scheme.hash.nid(), digest, length, data, signature_len, rsa)
            }
            Padding::Pss => {
                let hash = scheme.hash.evp_md();
                let salt = PSS_SALT_LENGTH_DIGEST;
                aws_lc::RSA_verify_pss_mgf1(
                    rsa,
                    digest,
                    length,
                    hash,
                    hash,
                    salt,
                    data,
                    signature_len,
                )
            }
        }
    };
    verified == 1
}

/// Signs a message with an `RSAPrivateKey`.
fn sign(key: &[u8], scheme: RsaScheme, message: &[u8]) -> Option<Vec<u8>> {
    let key = RsaKey::parse_private(key)?;
    let (digest, length) = scheme.hash.digest(message);
    let digest = digest.as_ptr();
    let rsa = key.0.as_ptr();
    let mut signature = vec![0; key.bits().div_ceil(8)];
    let out = signature.as_mut_ptr();
    let capacity = signature.len();
    // SAFETY: the key is valid until the end of this function, and `digest` has `length` bytes.
    // `out` has `capacity` bytes, which is the size of the modulus, and exactly what both functions
    // write.
    let signed = unsafe {
        match scheme.padding {
            Padding::Pkcs1 => {
                let mut written = 0;
                let hash = scheme.hash.nid();
                aws_lc::RSA_sign(hash, digest, length, out, &raw mut written, rsa)
            }
            Padding::Pss => {
                let mut written = 0;
                let hash = scheme.hash.evp_md();
                let written = &raw mut written;
                let salt = PSS_SALT_LENGTH_DIGEST;
                aws_lc::RSA_sign_pss_mgf1(
                    rsa, written, out, capacity, digest, length, hash, hash, salt,
                )
            }
        }
    };
    (signed == 1).then_some(signature)
}

/// A `rustls` key provider that loads small RSA keys itself, and delegates all other keys to the
/// default provider.
#[derive(Debug)]
pub(crate) struct SmallRsaKeyProvider;

impl KeyProvider for SmallRsaKeyProvider {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        match SmallRsaKey::parse(&der) {
            Some(key) => Ok(Arc::new(key)),
            None => aws_lc_rs::default_provider().key_provider.load_private_key(der),
        }
    }
}

/// A private RSA key that is too small for `aws-lc-rs`.
#[derive(Clone)]
struct SmallRsaKey {
    der: Arc<[u8]>,
    public: SubjectPublicKeyInfoDer<'static>,
}

impl SmallRsaKey {
    /// Parses a private key. Returns `None` unless it is an RSA key of 1024 to 2047 bits.
    fn parse(der: &PrivateKeyDer<'_>) -> Option<Self> {
        let der = match der {
            PrivateKeyDer::Pkcs1(key) => key.secret_pkcs1_der(),
            PrivateKeyDer::Pkcs8(key) => {
                let mut fields = DerReader::new(key.secret_pkcs8_der()).read_nested(SEQUENCE)?;
                fields.read_integer()?;
                let algorithm = fields.read_content(SEQUENCE)?;
                if algorithm != alg_id::RSA_ENCRYPTION.as_ref() {
                    return None;
                }
                fields.read_content(OCTET_STRING)?
            }
            _ => return None,
        };
        if !is_small_size(RsaKey::parse_private(der)?.bits()) {
            return None;
        }
        // The fields are the version, the modulus and the public exponent.
        let mut fields = DerReader::new(der).read_nested(SEQUENCE)?;
        fields.read_any()?;
        let public = [fields.read_any()?.encoded, fields.read_any()?.encoded].concat();
        let public = AnyRef::new(Tag::Sequence, &public).and_then(|key| key.to_der()).ok()?;
        let public = public_key_to_spki(&alg_id::RSA_ENCRYPTION, public);
        Some(Self { der: der.into(), public })
    }
}

impl std::fmt::Debug for SmallRsaKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SmallKey").finish_non_exhaustive()
    }
}

impl SigningKey for SmallRsaKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let (tls_scheme, scheme) =
            SCHEMES.iter().find(|(tls_scheme, _)| offered.contains(tls_scheme))?;
        Some(Box::new(SmallRsaSigner {
            key: self.clone(),
            tls_scheme: *tls_scheme,
            scheme: *scheme,
        }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.public.clone())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

#[derive(Debug)]
struct SmallRsaSigner {
    key: SmallRsaKey,
    tls_scheme: SignatureScheme,
    scheme: RsaScheme,
}

impl Signer for SmallRsaSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = sign(&self.key.der, self.scheme, message);
        signature.ok_or_else(|| Error::General("the RSA key cannot sign".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.tls_scheme
    }
}
