//! Validates the public keys in certificates, as Go's `parsePublicKey` does.
//!
//! A malformed key makes its certificate malformed, even if no chain uses the key.

use std::ptr;

use aws_lc_sys as aws_lc;

use super::error::CertificateSyntaxError::{self, Invalid};
use super::reader::{DerReader, NULL, SEQUENCE};

/// The OIDs of the key algorithms that Go parses in certificates.
const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1];
const DSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x38, 4, 1];
const ECDSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];
const ED25519: &[u8] = &[0x2b, 0x65, 0x70];

/// The OIDs of the elliptic curves.
const P224: &[u8] = &[0x2b, 0x81, 4, 0, 33];
const P256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
const P384: &[u8] = &[0x2b, 0x81, 4, 0, 34];
const P521: &[u8] = &[0x2b, 0x81, 4, 0, 35];

/// The first byte of an elliptic curve point in uncompressed form.
const UNCOMPRESSED: u8 = 4;

/// Checks that `key` is well-formed for the algorithm `oid`. Keys with an unknown algorithm pass.
pub(super) fn check(
    oid: &[u8],
    parameters: &[u8],
    key: &[u8],
) -> Result<(), CertificateSyntaxError> {
    match oid {
        RSA if parameters != NULL => Err(CertificateSyntaxError::MissingRsaParameters),
        RSA => rsa_exponent(key).map(drop).ok_or(Invalid("RSA public key")),
        DSA => check_dsa(parameters, key).ok_or(Invalid("DSA public key")),
        ECDSA => check_ec_point(parameters, key),
        ED25519 if !parameters.is_empty() || key.len() != 32 => Err(Invalid("Ed25519 public key")),
        _ => Ok(()),
    }
}

/// Returns whether this RSA key's exponent is small enough for Go to verify signatures with it.
/// AWS-LC would accept exponents that are up to two bits longer.
pub(super) fn has_usable_exponent(key: &[u8]) -> bool {
    rsa_exponent(key).is_some_and(|exponent| exponent.len() <= size_of::<i32>())
}

/// Returns the exponent of an RSA public key in two's complement, or `None` if the key is
/// malformed.
fn rsa_exponent(key: &[u8]) -> Option<&[u8]> {
    let mut fields = DerReader::new(key).read_nested(SEQUENCE)?;
    read_positive_integer(&mut fields)?;
    read_positive_integer(&mut fields).filter(|exponent| exponent.len() <= size_of::<i64>())
}

fn check_dsa(parameters: &[u8], key: &[u8]) -> Option<()> {
    read_positive_integer(&mut DerReader::new(key))?;
    let mut numbers = DerReader::new(parameters).read_nested(SEQUENCE)?;
    (0..3).try_for_each(|_| read_positive_integer(&mut numbers).map(drop))
}

fn read_positive_integer<'a>(fields: &mut DerReader<'a>) -> Option<&'a [u8]> {
    fields.read_integer().filter(|number| number[0] < 0x80 && *number != [0])
}

#[expect(unsafe_code, reason = "`aws-lc-rs` does not have the curve P-224")]
fn check_ec_point(parameters: &[u8], key: &[u8]) -> Result<(), CertificateSyntaxError> {
    let group = match DerReader::new(parameters).read_oid() {
        Some(P224) => aws_lc::EC_group_p224,
        Some(P256) => aws_lc::EC_group_p256,
        Some(P384) => aws_lc::EC_group_p384,
        Some(P521) => aws_lc::EC_group_p521,
        Some(_) => return Err(CertificateSyntaxError::UnsupportedCurve),
        None => return Err(Invalid("ECDSA parameters")),
    };
    // SAFETY: the group is static, and `data` points to `length` readable bytes. The point is used
    // only if it is not null, and is freed once. AWS-LC accepts a null context, and freeing a null
    // point.
    let is_on_curve = unsafe {
        let point = aws_lc::EC_POINT_new(group());
        let data = key.as_ptr();
        let length = key.len();
        let is_decoded = !point.is_null()
            && aws_lc::EC_POINT_oct2point(group(), point, data, length, ptr::null_mut()) == 1;
        aws_lc::EC_POINT_free(point);
        is_decoded
    };
    if is_on_curve && key.starts_with(&[UNCOMPRESSED]) {
        Ok(())
    } else {
        Err(Invalid("ECDSA public key"))
    }
}
