//! Builds, splits and mutates inputs.

use fastrand::Rng;

/// Stands between the sections of an input. Unlike a length, it survives insertions.
const SEPARATOR: [u8; 3] = [0xfa, b'|', 0xfa];

/// An input with these sections.
pub fn join(sections: &[impl AsRef<[u8]>]) -> Vec<u8> {
    sections.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(&SEPARATOR[..])
}

/// Changes some bytes at one place.
pub fn mutate(random: &mut Rng, bytes: &mut Vec<u8>) {
    let start = random.usize(..=bytes.len());
    let end = bytes.len().min(start + pick(random, &[0, 1, 1, 1, 2, 4, 8, 32]));
    let old = &bytes[start..end];
    let new = match random.u8(..6) {
        0 => Vec::new(),
        1 => old.repeat(2),
        2 => vec![pick(random, &[0, 0x7f, 0x80, 0xff]); old.len().max(1)],
        3 => vec![pick(random, b"\n !\"#%&*,-./09:=?@[\\]{}")],
        _ => old.iter().map(|byte| byte ^ (1 << random.u8(..8))).collect(),
    };
    bytes.splice(start..end, new);
}

/// The sections of an input. There is at least one.
pub(crate) fn split(mut input: &[u8]) -> Vec<&[u8]> {
    let (mut sections, mut length) = (Vec::new(), 0);
    while length < input.len() {
        if input[length] == SEPARATOR[0] && input[length..].starts_with(&SEPARATOR) {
            sections.push(&input[..length]);
            (input, length) = (&input[length + SEPARATOR.len()..], 0);
        } else {
            length += 1;
        }
    }
    sections.push(input);
    sections
}

/// An input in chunks, as a network could deliver it.
pub(crate) fn chunks(input: &[u8]) -> Vec<&[u8]> {
    input.chunks(1 + input.len() % 23).collect()
}

pub(crate) fn pick<T: Clone>(random: &mut Rng, choices: &[T]) -> T {
    choices[random.usize(..choices.len())].clone()
}

/// One of the words between spaces.
pub(crate) fn pick_word(random: &mut Rng, words: &'static str) -> &'static str {
    pick(random, &words.split(' ').collect::<Vec<_>>())
}

/// Between one and `count_max` generated values.
pub(crate) fn several<T>(
    random: &mut Rng,
    count_max: usize,
    mut generate: impl FnMut(&mut Rng) -> T,
) -> Vec<T> {
    (0..random.usize(1..=count_max)).map(|_| generate(random)).collect()
}

/// A number that is usually small, and otherwise at the limit of a type.
pub(crate) fn number(random: &mut Rng) -> u64 {
    match random.u8(..8) {
        0 => pick(random, &[u32::MAX.into(), u64::MAX >> 1, 1 << 63, u64::MAX - 1, u64::MAX]),
        _ => random.u64(..4),
    }
}
