//! Names for tokens in the log.

use aws_lc_rs::digest::{SHA256, digest};

/// The number of bytes of the hash in a fingerprint. etcd's value.
const FINGERPRINT_BYTES: usize = 6;

/// Hexadecimal digits that tell tokens apart in the log. They do not reveal the token.
#[must_use]
pub fn fingerprint(token: &str) -> String {
    let hash = digest(&SHA256, token.as_bytes());
    hash.as_ref()[..FINGERPRINT_BYTES].iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::fingerprint;

    #[test]
    fn a_fingerprint_is_a_sha256_prefix() {
        assert_eq!(fingerprint("abc"), "ba7816bf8f01");
    }
}
