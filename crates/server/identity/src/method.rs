//! The supported signing methods for JSON Web Tokens.

use aws_lc_rs::hmac;
use aws_lc_rs::signature::{self, EcdsaSigningAlgorithm, RsaParameters, RsaSignatureEncoding};

use crate::Error;
use crate::pss::PssHash;

/// A signing method.
#[derive(Clone, Copy)]
pub(crate) struct SigningMethod {
    /// The name used in a token's `alg` header and in the `sign-method` option.
    pub(crate) name: &'static str,
    pub(crate) scheme: SigningScheme,
}

/// The kind of key that a signing method uses, with its algorithm.
#[derive(Clone, Copy)]
pub(crate) enum SigningScheme {
    /// The same secret signs and verifies.
    Secret(hmac::Algorithm),
    /// A private key signs, and its public key verifies.
    Pair(KeyPairAlgorithm),
}

/// An asymmetric signature algorithm.
#[derive(Clone, Copy)]
pub(crate) enum KeyPairAlgorithm {
    /// RSA. `pss` is the hash algorithm if the method uses PSS padding.
    Rsa {
        signing: &'static RsaSignatureEncoding,
        verification: &'static RsaParameters,
        pss: Option<PssHash>,
    },
    Ecdsa(&'static EcdsaSigningAlgorithm),
    Ed25519,
}

/// All signing methods of etcd's JWT library, except `none`, which etcd rejects.
const METHODS: [SigningMethod; 13] = [
    secret("HS256", hmac::HMAC_SHA256),
    secret("HS384", hmac::HMAC_SHA384),
    secret("HS512", hmac::HMAC_SHA512),
    rsa("RS256", &signature::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256, None),
    rsa("RS384", &signature::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384, None),
    rsa("RS512", &signature::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512, None),
    rsa(
        "PS256",
        &signature::RSA_PSS_SHA256,
        &signature::RSA_PSS_2048_8192_SHA256,
        Some(PssHash::Sha256),
    ),
    rsa(
        "PS384",
        &signature::RSA_PSS_SHA384,
        &signature::RSA_PSS_2048_8192_SHA384,
        Some(PssHash::Sha384),
    ),
    rsa(
        "PS512",
        &signature::RSA_PSS_SHA512,
        &signature::RSA_PSS_2048_8192_SHA512,
        Some(PssHash::Sha512),
    ),
    pair("ES256", KeyPairAlgorithm::Ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING)),
    pair("ES384", KeyPairAlgorithm::Ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING)),
    pair("ES512", KeyPairAlgorithm::Ecdsa(&signature::ECDSA_P521_SHA512_FIXED_SIGNING)),
    pair("EdDSA", KeyPairAlgorithm::Ed25519),
];

const fn secret(name: &'static str, algorithm: hmac::Algorithm) -> SigningMethod {
    SigningMethod { name, scheme: SigningScheme::Secret(algorithm) }
}

const fn rsa(
    name: &'static str,
    signing: &'static RsaSignatureEncoding,
    verification: &'static RsaParameters,
    pss: Option<PssHash>,
) -> SigningMethod {
    pair(name, KeyPairAlgorithm::Rsa { signing, verification, pss })
}

const fn pair(name: &'static str, algorithm: KeyPairAlgorithm) -> SigningMethod {
    SigningMethod { name, scheme: SigningScheme::Pair(algorithm) }
}

impl SigningMethod {
    /// Looks up a method by name. The error lists all valid names.
    pub(crate) fn from_name(name: &str) -> Result<Self, Error> {
        METHODS.into_iter().find(|method| method.name == name).ok_or_else(|| {
            let names = METHODS.map(|method| method.name).join(", ");
            Error::Options(format!(
                "sign-method is {}, and must be one of {names}",
                go::quote(name.as_bytes())
            ))
        })
    }
}
