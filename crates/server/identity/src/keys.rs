//! Loads the keys for JSON Web Tokens, and signs and verifies with them.

use aws_lc_rs::encoding::{AsDer, PublicKeyX509Der};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::PublicEncryptingKey;
use aws_lc_rs::signature::{
    ED25519, EcdsaKeyPair, Ed25519KeyPair, KeyPair, ParsedPublicKey, RsaKeyPair,
    RsaSignatureEncoding,
};
use x509_cert::Certificate;
use x509_cert::der::{Decode, Encode};
use x509_cert::spki::SubjectPublicKeyInfoRef;

use crate::Error;
use crate::method::{KeyPairAlgorithm, SigningMethod, SigningScheme};
use crate::pss::{self, PssHash};

/// A key file specified by the `priv-key` or `pub-key` option.
pub(crate) struct KeyFile<'a> {
    pub(crate) option: &'static str,
    pub(crate) path: &'a str,
    /// The file's contents, which are never empty.
    pub(crate) bytes: Vec<u8>,
}

/// The keys of a signing method.
pub(crate) enum JwtKey {
    /// An HMAC secret, which both signs and verifies.
    Secret(hmac::Key),
    /// An asymmetric key pair. Without a private key, tokens can only be verified.
    Pair {
        private: Option<JwtPrivateKey>,
        public: ParsedPublicKey,
        /// For RSA-PSS methods: the hash algorithm, and the public key in PKCS #1 format.
        pss: Option<(PssHash, Vec<u8>)>,
    },
}

pub(crate) enum JwtPrivateKey {
    Rsa(RsaKeyPair, &'static RsaSignatureEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl JwtKey {
    /// Parses the keys for `method`, and checks that the private and public keys match.
    pub(crate) fn load(
        method: SigningMethod,
        private: Option<KeyFile<'_>>,
        public: Option<KeyFile<'_>>,
    ) -> Result<Self, Error> {
        let missing_key_error =
            |files: &str| Error::MissingKey(format!("{} needs {files}", method.name));
        let algorithm = match method.scheme {
            SigningScheme::Pair(algorithm) => algorithm,
            // As in etcd, the secret is the whole file, including any trailing newline.
            SigningScheme::Secret(algorithm) => {
                let secret =
                    private.ok_or_else(|| missing_key_error("a secret in the file priv-key"))?;
                return Ok(Self::Secret(hmac::Key::new(algorithm, &secret.bytes)));
            }
        };
        let private = private
            .map(|file| {
                file.parse_pem(
                    "private",
                    method.name,
                    algorithm,
                    KeyPairAlgorithm::parse_private_key,
                )
            })
            .transpose()?;
        let public = public
            .map(|file| {
                file.parse_pem("public", method.name, algorithm, KeyPairAlgorithm::parse_public_key)
            })
            .transpose()?;
        let (private, public) = match (private, public) {
            (None, None) => return Err(missing_key_error("a key in the file priv-key or pub-key")),
            (None, Some(public)) => (None, public),
            (Some((_, derived)), Some(public)) if !is_same_key(&derived, &public) => {
                return Err(Error::KeyMismatch);
            }
            (Some((private, public)), _) => (Some(private), public),
        };
        let pss = match algorithm {
            KeyPairAlgorithm::Rsa { pss, .. } => pss.zip(to_pkcs1(&public)),
            KeyPairAlgorithm::Ecdsa(_) | KeyPairAlgorithm::Ed25519 => None,
        };
        Ok(Self::Pair { private, public, pss })
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        match self {
            Self::Secret(key) => Ok(hmac::sign(key, message).as_ref().to_vec()),
            Self::Pair { private: None, .. } => Err(Error::VerifyOnly),
            Self::Pair { private: Some(key), .. } => {
                key.sign(message).map_err(|Unspecified| Error::Signature)
            }
        }
    }

    /// Returns whether `signature` is this key's signature of `message`.
    pub(crate) fn is_valid_signature(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Secret(key) => hmac::verify(key, message, signature).is_ok(),
            // Try the parsed key first. It is faster, but for RSA-PSS it accepts only a salt as
            // long as the hash, which is what members use when they sign. Then fall back to
            // accepting any salt length.
            Self::Pair { public, pss, .. } => {
                let is_valid_with_any_salt = |(hash, key): &(PssHash, Vec<u8>)| {
                    pss::is_valid_signature(key, *hash, message, signature)
                };
                public.verify_sig(message, signature).is_ok()
                    || pss.as_ref().is_some_and(is_valid_with_any_salt)
            }
        }
    }
}

impl KeyFile<'_> {
    /// Parses the key in the first PEM block. As in etcd, the block's label is ignored.
    fn parse_pem<T>(
        &self,
        key_role: &str,
        method: &str,
        algorithm: KeyPairAlgorithm,
        parse: fn(KeyPairAlgorithm, &[u8]) -> Option<T>,
    ) -> Result<T, Error> {
        let Self { option, path, bytes } = self;
        let block = pem::parse(bytes).map_err(|_| {
            let text = "invalid key: Key must be a PEM encoded PKCS1 or PKCS8 key";
            Error::Key(format!("{text} ({option} {path})"))
        })?;
        parse(algorithm, block.contents()).ok_or_else(|| {
            let (kind, requirement) = match algorithm {
                KeyPairAlgorithm::Rsa { .. } => {
                    ("RSA", "an RSA key with 2048 to 8192 bits".to_owned())
                }
                KeyPairAlgorithm::Ecdsa(algorithm) => {
                    ("ECDSA", format!("an ECDSA key on the curve {:?}", algorithm.curve()))
                }
                KeyPairAlgorithm::Ed25519 => ("Ed25519", "an Ed25519 key".to_owned()),
            };
            Error::Key(format!(
                "key is not a valid {kind} {key_role} key ({option} {path}: {method} needs \
                 {requirement}, and the first PEM block has the label {})",
                go::quote(block.tag().as_bytes())
            ))
        })
    }
}

impl KeyPairAlgorithm {
    /// Parses a private key, and returns it with its public key. The format can be PKCS #8, or else
    /// PKCS #1 for RSA and SEC 1 for ECDSA.
    fn parse_private_key(self, der: &[u8]) -> Option<(JwtPrivateKey, ParsedPublicKey)> {
        let private = match self {
            Self::Rsa { signing: encoding, .. } => {
                let key = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der));
                JwtPrivateKey::Rsa(key.ok()?, encoding)
            }
            Self::Ecdsa(algorithm) => {
                JwtPrivateKey::Ecdsa(EcdsaKeyPair::from_private_key_der(algorithm, der).ok()?)
            }
            Self::Ed25519 => JwtPrivateKey::Ed25519(Ed25519KeyPair::from_pkcs8(der).ok()?),
        };
        let public = self.parse_public_key(private.public_key())?;
        Some((private, public))
    }

    /// Parses a public key. The input can be a PKIX public key, an X.509 certificate, or a PKCS #1
    /// key for RSA.
    fn parse_public_key(self, der: &[u8]) -> Option<ParsedPublicKey> {
        // Check the lengths first, because the certificate parser allocates each declared length
        // before it reads the element.
        let certificate =
            Certificate::from_der(if tls::has_valid_lengths(der) { der } else { &[] });
        let certificate_key = certificate
            .and_then(|parsed| parsed.tbs_certificate().subject_public_key_info().to_der());
        let der = certificate_key.as_deref().unwrap_or(der);
        match self {
            Self::Rsa { verification: parameters, .. } => {
                let key = ParsedPublicKey::new(parameters, der).ok()?;
                // `ParsedPublicKey` checks the key size only when it verifies. Parse the key as
                // `PublicEncryptingKey` too, to check the size now.
                PublicEncryptingKey::from_der(to_pkix(&key)?.as_ref()).ok()?;
                Some(key)
            }
            Self::Ecdsa(algorithm) => {
                ParsedPublicKey::new(algorithm.verification_algorithm(), der).ok()
            }
            Self::Ed25519 => ParsedPublicKey::new(&ED25519, der).ok(),
        }
    }
}

impl JwtPrivateKey {
    fn public_key(&self) -> &[u8] {
        match self {
            Self::Rsa(key, _) => key.public_key().as_ref(),
            Self::Ecdsa(key) => key.public_key().as_ref(),
            Self::Ed25519(key) => key.public_key().as_ref(),
        }
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Unspecified> {
        let random = SystemRandom::new();
        match self {
            Self::Rsa(key, encoding) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(*encoding, &random, message, &mut signature)?;
                Ok(signature)
            }
            Self::Ecdsa(key) => Ok(key.sign(&random, message)?.as_ref().to_vec()),
            Self::Ed25519(key) => Ok(key.try_sign(message)?.as_ref().to_vec()),
        }
    }
}

fn is_same_key(first: &ParsedPublicKey, second: &ParsedPublicKey) -> bool {
    match (to_pkix(first), to_pkix(second)) {
        (Some(first), Some(second)) => first.as_ref() == second.as_ref(),
        _ => false,
    }
}

/// Encodes a public key in PKIX format, which all key types support.
fn to_pkix(key: &ParsedPublicKey) -> Option<PublicKeyX509Der<'static>> {
    key.as_der().ok()
}

/// Encodes an RSA public key in PKCS #1 format, which has no algorithm identifier.
fn to_pkcs1(key: &ParsedPublicKey) -> Option<Vec<u8>> {
    let pkix = to_pkix(key)?;
    let info = SubjectPublicKeyInfoRef::from_der(pkix.as_ref()).ok()?;
    Some(info.subject_public_key.raw_bytes().to_vec())
}
