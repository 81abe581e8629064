//! Verifies RSA-PSS signatures with a salt of any length, as `golang-jwt` does.
//!
//! `aws-lc-rs` accepts only a salt as long as the hash. Go and OpenSSL sign with the longest
//! possible salt by default, so this module calls the underlying C library, AWS-LC, directly.
#![expect(unsafe_code, reason = "the library is written in C")]

use aws_lc_rs::digest;
use aws_lc_sys as aws_lc;

/// The salt length that makes AWS-LC recover the actual length from the signature.
const ANY_SALT_LENGTH: i32 = -2;

/// The hash algorithm of an RSA-PSS signing method.
#[derive(Clone, Copy)]
pub(crate) enum PssHash {
    Sha256,
    Sha384,
    Sha512,
}

/// Returns whether `signature` is a valid signature of `message` for `key`, a PKCS #1
/// `RSAPublicKey`.
pub(crate) fn is_valid_signature(
    key: &[u8],
    hash: PssHash,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let (algorithm, method): (_, unsafe extern "C" fn() -> *const aws_lc::EVP_MD) = match hash {
        PssHash::Sha256 => (&digest::SHA256, aws_lc::EVP_sha256),
        PssHash::Sha384 => (&digest::SHA384, aws_lc::EVP_sha384),
        PssHash::Sha512 => (&digest::SHA512, aws_lc::EVP_sha512),
    };
    let digest = digest::digest(algorithm, message);
    let digest = digest.as_ref();
    // SAFETY: each pointer is passed with the length of its slice, and the library only reads from
    // them. `method` returns static data. The parsed key is not null when it is used, belongs to
    // this function, and is freed once, after its last use.
    unsafe {
        let rsa = aws_lc::RSA_public_key_from_bytes(key.as_ptr(), key.len());
        if rsa.is_null() {
            return false;
        }
        let verified = aws_lc::RSA_verify_pss_mgf1(
            rsa,
            digest.as_ptr(),
            digest.len(),
            method(),
            method(),
            ANY_SALT_LENGTH,
            signature.as_ptr(),
            signature.len(),
        );
        aws_lc::RSA_free(rsa);
        verified == 1
    }
}
