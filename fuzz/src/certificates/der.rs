//! Writes and mutates DER. This module shares no code with the parser under test.

use fastrand::Rng;

use crate::input::{self, pick};

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const IDENTIFIER: u8 = 0x06;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;

/// The tags that occur in certificates, plus the first byte of a multi-byte tag.
const TAGS: &[u8] =
    b"\x01\x02\x03\x04\x05\x06\x0c\x13\x17\x18\x1e\x1f\x30\x31\x80\x81\x82\x86\x87\xa0\xa1\xa3";

pub(super) fn element(tag: u8, content: impl AsRef<[u8]>) -> Vec<u8> {
    let content = content.as_ref();
    let head: &[u8] = match (content.len() as u16).to_be_bytes() {
        [0, low @ ..=0x7f] => &[tag, low],
        [0, low] => &[tag, 0x81, low],
        [high, low] => &[tag, 0x82, high, low],
    };
    [head, content].concat()
}

pub(super) fn sequence(elements: &[Vec<u8>]) -> Vec<u8> {
    element(SEQUENCE, elements.concat())
}

/// Parses elements from the start of `bytes`. Returns their tags and contents, and the remaining
/// bytes.
pub(super) fn elements(mut bytes: &[u8]) -> (Vec<(u8, &[u8])>, &[u8]) {
    let mut found = Vec::new();
    loop {
        let (length, rest) = match bytes {
            [_, low @ ..=0x7f, rest @ ..] | [_, 0x81, low, rest @ ..] => ([0, *low], rest),
            [_, 0x82, high, low, rest @ ..] => ([*high, *low], rest),
            _ => break,
        };
        let Some((content, rest)) = rest.split_at_checked(u16::from_be_bytes(length).into()) else {
            break;
        };
        found.push((bytes[0], content));
        bytes = rest;
    }
    (found, bytes)
}

/// Mutates one element at any depth, while keeping the lengths of the enclosing elements correct.
pub(super) fn mutate(random: &mut Rng, bytes: &[u8]) -> Vec<u8> {
    let (found, rest) = elements(bytes);
    if found.is_empty() || !rest.is_empty() {
        return with_changed_bytes(random, bytes);
    }
    // Pick the longer of two random elements, because it offers more to mutate.
    let candidates = [(); 2].map(|()| random.usize(..found.len()));
    let chosen =
        candidates[usize::from(found[candidates[1]].1.len() > found[candidates[0]].1.len())];
    let mut written: Vec<_> = found.iter().map(|(tag, content)| element(*tag, content)).collect();
    let (tag, content) = found[chosen];
    let whole = &written[chosen];
    written[chosen] = match (random.u8(..40), content) {
        (0, _) => Vec::new(),
        (1, _) => whole.repeat(2),
        (2, _) => element(pick(random, TAGS), content),
        (3, _) => element(tag, []),
        (4, _) => [whole, &[pick(random, TAGS), random.u8(..2)][..]].concat(),
        (5, _) => with_changed_bytes(random, whole),
        (6..12, [_, bits @ ..]) if tag == BIT_STRING => element(tag, [&[1], bits].concat()),
        (_, [0, key @ ..]) if tag == BIT_STRING => {
            element(tag, [vec![0], mutate(random, key)].concat())
        }
        _ => element(tag, mutate(random, content)),
    };
    written.concat()
}

fn with_changed_bytes(random: &mut Rng, bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    input::mutate(random, &mut bytes);
    bytes
}
