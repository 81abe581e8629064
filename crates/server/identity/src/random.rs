//! Cryptographically secure random values, for salts and simple tokens.

use aws_lc_rs::rand;

const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
/// The length of a token prefix, as in etcd.
const PREFIX_LETTERS: usize = 16;
/// Random bytes at or above this limit are discarded. It is a multiple of the alphabet's size,
/// which avoids modulo bias.
const UNBIASED_LIMIT: u8 = 208;

/// Generates the random prefix of a simple token: 16 letters. The full token also contains the
/// index of the Raft log entry that created it.
#[must_use]
pub fn random_token_prefix() -> String {
    let mut prefix = String::with_capacity(PREFIX_LETTERS);
    while prefix.len() < PREFIX_LETTERS {
        let bytes = bytes::<PREFIX_LETTERS>().into_iter().filter(|byte| *byte < UNBIASED_LIMIT);
        let letters = bytes.map(|byte| char::from(LETTERS[usize::from(byte) % LETTERS.len()]));
        prefix.extend(letters.take(PREFIX_LETTERS - prefix.len()));
    }
    prefix
}

pub(crate) fn bytes<const LENGTH: usize>() -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    rand::fill(&mut bytes).expect("AWS-LC ends the process if it has no random numbers");
    bytes
}

#[cfg(test)]
mod tests {

    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn prefixes_are_random_letters() {
        let prefixes: BTreeSet<String> = (0..200).map(|_| random_token_prefix()).collect();
        assert_eq!(prefixes.len(), 200);
        assert!(prefixes.iter().all(|prefix| prefix.len() == 16));
        // The probability that any letter is missing from 3,200 random ones is below 10⁻²⁵.
        let letters: BTreeSet<u8> = prefixes.iter().flat_map(|prefix| prefix.bytes()).collect();
        assert_eq!(letters, LETTERS.iter().copied().collect());
    }
}
