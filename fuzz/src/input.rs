//! Builds, splits and mutates fuzz inputs. An input consists of sections, divided by a separator.

use fastrand::Rng;

/// The separator between the sections of an input. Unlike a length prefix, it stays valid when a
/// mutation inserts bytes.
const SEPARATOR: [u8; 3] = [0xfa, b'|', 0xfa];

/// Joins sections into one input.
pub fn join(sections: &[impl AsRef<[u8]>]) -> Vec<u8> {
    sections.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(&SEPARATOR[..])
}

/// Mutates a few bytes at one random position.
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

/// Splits an input into its sections. There is always at least one.
pub(crate) fn split(mut input: &[u8]) -> Vec<&[u8]> {
    let mut sections = Vec::new();
    let mut length = 0;
    while length < input.len() {
        if input[length] == SEPARATOR[0] && input[length..].starts_with(&SEPARATOR) {
            sections.push(&input[..length]);
            input = &input[length + SEPARATOR.len()..];
            length = 0;
        } else {
            length += 1;
        }
    }
    sections.push(input);
    sections
}

/// Splits an input into small chunks, as a network might deliver it.
pub(crate) fn chunks(input: &[u8]) -> Vec<&[u8]> {
    input.chunks(1 + input.len() % 23).collect()
}

pub(crate) fn pick<T: Clone>(random: &mut Rng, choices: &[T]) -> T {
    choices[random.usize(..choices.len())].clone()
}

/// Picks a random word from a space-separated list.
pub(crate) fn pick_word(random: &mut Rng, words: &'static str) -> &'static str {
    pick(random, &words.split(' ').collect::<Vec<_>>())
}

/// Generates between one and `count_max` values.
pub(crate) fn several<T>(
    random: &mut Rng,
    count_max: usize,
    mut generate: impl FnMut(&mut Rng) -> T,
) -> Vec<T> {
    (0..random.usize(1..=count_max)).map(|_| generate(random)).collect()
}

/// Generates a number that is usually small, and otherwise at the boundary of an integer type.
pub(crate) fn number(random: &mut Rng) -> u64 {
    match random.u8(..8) {
        0 => pick(random, &[u32::MAX.into(), u64::MAX >> 1, 1 << 63, u64::MAX - 1, u64::MAX]),
        _ => random.u64(..4),
    }
}
