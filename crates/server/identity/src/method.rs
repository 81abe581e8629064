//! The methods by which tokens can be signed.

use aws_lc_rs::hmac;
use aws_lc_rs::signature::{self, EcdsaSigningAlgorithm, RsaParameters, RsaSignatureEncoding};

use crate::Error;
use crate::pss::Hash;

/// A signing method.
#[derive(Clone, Copy)]
pub(crate) struct Method {
    /// The name in tokens and in the option `sign-method`.
    pub(crate) name: &'static str,
    pub(crate) scheme: Scheme,
}

#[derive(Clone, Copy)]
pub(crate) enum Scheme {
    /// The same secret signs and verifies.
    Secret(hmac::Algorithm),
    /// A private key signs, and its public key verifies.
    Pair(Algorithm),
}

/// An algorithm with key pairs.
#[derive(Clone, Copy)]
pub(crate) enum Algorithm {
    /// `pss` is the hash of a method with the padding PSS.
    Rsa {
        signs: &'static RsaSignatureEncoding,
        verifies: &'static RsaParameters,
        pss: Option<Hash>,
    },
    Ecdsa(&'static EcdsaSigningAlgorithm),
    Ed25519,
}

/// All methods of etcd, except `none`, which etcd refuses for tokens.
const METHODS: [Method; 13] = [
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
        Some(Hash::Sha256),
    ),
    rsa(
        "PS384",
        &signature::RSA_PSS_SHA384,
        &signature::RSA_PSS_2048_8192_SHA384,
        Some(Hash::Sha384),
    ),
    rsa(
        "PS512",
        &signature::RSA_PSS_SHA512,
        &signature::RSA_PSS_2048_8192_SHA512,
        Some(Hash::Sha512),
    ),
    pair("ES256", Algorithm::Ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING)),
    pair("ES384", Algorithm::Ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING)),
    pair("ES512", Algorithm::Ecdsa(&signature::ECDSA_P521_SHA512_FIXED_SIGNING)),
    pair("EdDSA", Algorithm::Ed25519),
];

const fn secret(name: &'static str, algorithm: hmac::Algorithm) -> Method {
    Method { name, scheme: Scheme::Secret(algorithm) }
}

const fn rsa(
    name: &'static str,
    signs: &'static RsaSignatureEncoding,
    verifies: &'static RsaParameters,
    pss: Option<Hash>,
) -> Method {
    pair(name, Algorithm::Rsa { signs, verifies, pss })
}

const fn pair(name: &'static str, algorithm: Algorithm) -> Method {
    Method { name, scheme: Scheme::Pair(algorithm) }
}

impl Method {
    /// The method with this name. The error lists the names of all methods.
    pub(crate) fn named(name: &str) -> Result<Self, Error> {
        METHODS.into_iter().find(|method| method.name == name).ok_or_else(|| {
            let names = METHODS.map(|method| method.name).join(", ");
            Error::Options(format!(
                "sign-method is {}, and must be one of {names}",
                go::quote(name.as_bytes())
            ))
        })
    }
}
