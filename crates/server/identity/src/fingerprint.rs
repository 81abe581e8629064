//! Fingerprints that identify tokens in logs.

use aws_lc_rs::digest::{SHA256, digest};

/// The number of hash bytes in a fingerprint, as in etcd.
const FINGERPRINT_BYTES: usize = 6;

/// Returns a short hexadecimal hash that identifies `token` in logs without revealing it.
#[must_use]
pub fn fingerprint(token: &str) -> String {
    let hash = digest(&SHA256, token.as_bytes());
    base16ct::lower::encode_string(&hash.as_ref()[..FINGERPRINT_BYTES])
}

#[cfg(test)]
mod tests {
    use super::fingerprint;

    #[test]
    fn a_fingerprint_is_a_sha256_prefix() {
        assert_eq!(fingerprint("abc"), "ba7816bf8f01");
    }
}
