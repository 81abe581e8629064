//! Join tokens, with which a new machine joins a cluster, and helpers for secrets and serial
//! numbers.

use std::str::FromStr;

use aws_lc_rs::{digest, rand};
use urls::Url;

use crate::error::Error;

/// The number of random bytes in a secret. This is too many to brute-force, so a fast hash is
/// enough to protect a secret.
const SECRET_BYTES: usize = 16;

/// A token with which a machine joins a cluster. Its text form is
/// `SECRET.FINGERPRINT@HOST:PORT,HOST:PORT`.
pub struct JoinToken {
    /// The secret, which proves that an operator has invited the machine.
    pub secret: String,
    /// The [fingerprint](crate::CertificateAuthority::fingerprint) of the peer CA.
    pub ca_fingerprint: String,
    /// The peer URLs of some members.
    pub peers: Vec<Url>,
}

impl JoinToken {
    /// Returns the text form, which includes the secret.
    #[must_use]
    pub fn encode(&self) -> String {
        let addresses: Vec<String> = self.peers.iter().map(Url::address).collect();
        format!("{}.{}@{}", self.secret, self.ca_fingerprint, addresses.join(","))
    }
}

impl FromStr for JoinToken {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parse = || {
            let text = text.trim_start_matches('\u{feff}').trim().trim_matches(['"', '\'']);
            let (secret, rest) = text.split_once('.')?;
            let (ca_fingerprint, addresses) = rest.split_once('@')?;
            let is_hex_of_length = |text: &str, bytes: usize| {
                base16ct::mixed::decode_vec(text).is_ok_and(|it| it.len() == bytes)
            };
            let peers =
                addresses.split(',').map(|address| format!("https://{address}").parse().ok());
            let peers = peers.collect::<Option<_>>()?;
            (is_hex_of_length(secret, SECRET_BYTES)
                && is_hex_of_length(ca_fingerprint, digest::SHA256_OUTPUT_LEN))
            .then(|| Self { secret: secret.into(), ca_fingerprint: ca_fingerprint.into(), peers })
        };
        let reason = "the token is malformed or cut off; `etcdctl token create` prints a new one";
        parse().ok_or_else(|| Error(reason.to_owned()))
    }
}

/// Returns a new random secret in hex.
///
/// # Panics
///
/// Panics if the system's random number generator fails.
#[must_use]
pub fn new_secret() -> String {
    let mut bytes = [0; SECRET_BYTES];
    rand::fill(&mut bytes).expect("the system's random number generator must work");
    base16ct::lower::encode_string(&bytes)
}

/// Returns the SHA-256 of a secret or a key, in hex.
pub fn hash(bytes: impl AsRef<[u8]>) -> String {
    base16ct::lower::encode_string(digest::digest(&digest::SHA256, bytes.as_ref()).as_ref())
}

/// Builds a serial number from random hex digits. The number starts with `4`, so that it is
/// positive and has no leading zero.
#[must_use]
pub fn serial_of(digits: &str) -> String {
    format!("4{digits:.31}")
}

/// Returns the prefix that the serial numbers of a machine's peer and `root` certificates share,
/// given the hash of the machine's secret credential.
#[must_use]
pub fn serial_prefix(hash: &str) -> String {
    format!("4{hash:.23}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_round_trips_and_parse_errors_do_not_leak_the_secret() {
        let secret = &hash("secret")[..2 * SECRET_BYTES];
        let text = format!("{secret}.{}@a.example:2380,[::1]:1", hash("key"));
        for saved in [text.clone(), format!("\u{feff}{text}\r\n"), format!(" \"{text}\"\n")] {
            assert_eq!(saved.parse::<JoinToken>().unwrap().encode(), text);
        }
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2_000 {
            let mut damaged = text.clone();
            let index = random.usize(..text.len());
            damaged.replace_range(index..=index, &random.char(..'\u{200}').to_string());
            match damaged.parse::<JoinToken>() {
                Ok(token) => assert_eq!(token.secret.len(), secret.len()),
                Err(error) => assert!(!error.to_string().contains(&secret[..8])),
            }
        }
    }
}
