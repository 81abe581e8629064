//! The layouts under test. They differ in the table that contains the records:
//!
//! - A: the history contains all records. A second table maps revisions to keys.
//! - B: records are stored by revision. The head of a key contains its metadata only.
//! - C: like B, but the head also contains the value if it is small.
//! - D: a current record is stored once, in its head. A put moves its predecessor to the history.

use crate::engine::{Batch, Engine};

/// `(key, revision descending) → record` in A and D. B and C store superseded versions only,
/// without a value.
const HISTORY: u8 = 1;
/// `key → newest version` in B, C and D.
const HEAD: u8 = 2;
/// `revision → record` in B and C, `revision → key` in A and D.
const REVISION: u8 = 3;
/// The longest value that C stores in the head.
const INLINE_BYTES: usize = 1024;
/// After this number of steps over other versions, seeking the next key is cheaper.
const STEPS_MAX: u32 = 8;

/// The metadata of a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Meta {
    pub(crate) create: u64,
    pub(crate) modified: u64,
    pub(crate) version: u64,
    /// The revision of the version that this one supersedes, or 0.
    pub(crate) previous: u64,
}

pub(crate) fn encode(meta: Meta, key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(34 + key.len() + value.len());
    for word in [meta.create, meta.modified, meta.version, meta.previous] {
        bytes.extend_from_slice(&word.to_be_bytes());
    }
    let length = u16::try_from(key.len()).expect("the keys of this benchmark are short");
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.extend_from_slice(key);
    bytes.extend_from_slice(value);
    bytes
}

pub(crate) fn word(bytes: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

pub(crate) fn meta(bytes: &[u8]) -> Meta {
    Meta {
        create: word(bytes, 0),
        modified: word(bytes, 8),
        version: word(bytes, 16),
        previous: word(bytes, 24),
    }
}

pub(crate) fn key_of(record: &[u8]) -> &[u8] {
    let length = usize::from(u16::from_be_bytes([record[32], record[33]]));
    &record[34..34 + length]
}

/// Whether a head contains the value.
fn has_value(head: &[u8]) -> bool {
    head.len() > 34 + key_of(head).len()
}

/// A key of the history. A zero byte ends the user's key and preserves the order, because the keys
/// of this benchmark do not contain it.
fn history_key(key: &[u8], revision: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(key.len() + 9);
    bytes.extend_from_slice(key);
    bytes.push(0);
    bytes.extend_from_slice(&(!revision).to_be_bytes());
    bytes
}

fn split_history(bytes: &[u8]) -> (&[u8], u64) {
    let (key, revision) = bytes.split_at(bytes.len() - 8);
    (&key[..key.len() - 1], !word(revision, 0))
}

/// Receives the records of a read, in order.
pub(crate) type Records<'a> = &'a mut dyn FnMut(&[u8]);

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Layout {
    A,
    B,
    C,
    D,
}

impl Layout {
    pub(crate) fn named(name: &str) -> Self {
        match name {
            "a" => Self::A,
            "b" => Self::B,
            "c" => Self::C,
            "d" => Self::D,
            _ => panic!("unknown layout {name}: choose a, b, c or d"),
        }
    }

    /// The newest version, which a put needs. It may lack its value.
    fn newest(self, engine: &dyn Engine, key: &[u8]) -> Option<Vec<u8>> {
        if self == Self::A { self.get(engine, key) } else { engine.get(HEAD, key) }
    }

    pub(crate) fn put(
        self,
        engine: &dyn Engine,
        batch: &mut Batch,
        (revision, key, value): (u64, &[u8], &[u8]),
    ) {
        let newest = self.newest(engine, key);
        let former = newest.as_deref().map(meta);
        let meta = Meta {
            create: former.map_or(revision, |meta| meta.create),
            modified: revision,
            version: former.map_or(1, |meta| meta.version + 1),
            previous: former.map_or(0, |meta| meta.modified),
        };
        let record = encode(meta, key, value);
        let at = revision.to_be_bytes().to_vec();
        if self == Self::A {
            batch.put(HISTORY, history_key(key, revision), record);
            batch.put(REVISION, at, key.to_vec());
            return;
        }
        if let Some(former) = former {
            let moved = newest.filter(|_| self == Self::D).unwrap_or_default();
            batch.put(HISTORY, history_key(key, former.modified), moved);
        }
        if self == Self::D {
            batch.put(HEAD, key.to_vec(), record);
            batch.put(REVISION, at, key.to_vec());
            return;
        }
        let inline = self == Self::C && value.len() <= INLINE_BYTES;
        let head = if inline { record.clone() } else { encode(meta, key, &[]) };
        batch.put(HEAD, key.to_vec(), head);
        batch.put(REVISION, at, record);
    }

    pub(crate) fn get(self, engine: &dyn Engine, key: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::A => {
                let mut found = None;
                engine.scan(HISTORY, &history_key(key, u64::MAX), &mut |at, record| {
                    found = (split_history(at).0 == key).then(|| record.to_vec());
                    false
                });
                found
            }
            Self::B | Self::C | Self::D => {
                let head = engine.get(HEAD, key)?;
                if has_value(&head) {
                    return Some(head);
                }
                engine.get(REVISION, &meta(&head).modified.to_be_bytes())
            }
        }
    }

    /// Reads up to `limit` records at `revision`, beginning with the key `from`.
    pub(crate) fn range(
        self,
        engine: &dyn Engine,
        (from, limit, revision): (&[u8], usize, u64),
        visit: Records<'_>,
    ) {
        if self == Self::A {
            return range_of_history(engine, (from, limit, revision), visit);
        }
        let mut left = limit;
        engine.scan(HEAD, from, &mut |key, head| {
            let newest = meta(head).modified;
            let record = if newest > revision {
                let mut at = None;
                engine.scan(HISTORY, &history_key(key, revision), &mut |found, record| {
                    let (owner, revision) = split_history(found);
                    at = (owner == key).then(|| (revision, record.to_vec()));
                    false
                });
                at.and_then(|(at, record)| {
                    if self == Self::D {
                        Some(record)
                    } else {
                        engine.get(REVISION, &at.to_be_bytes())
                    }
                })
            } else if has_value(head) {
                visit(head);
                left -= 1;
                return left > 0;
            } else {
                engine.get(REVISION, &newest.to_be_bytes())
            };
            if let Some(record) = record {
                visit(&record);
                left -= 1;
            }
            left > 0
        });
    }

    /// Reads up to `limit` records in the order of revisions, beginning with `revision`. Watchers
    /// and hashes read in this way.
    pub(crate) fn since(
        self,
        engine: &dyn Engine,
        (revision, limit): (u64, usize),
        visit: Records<'_>,
    ) {
        let mut left = limit;
        engine.scan(REVISION, &revision.to_be_bytes(), &mut |at, record| {
            if matches!(self, Self::A | Self::D) {
                let old = engine.get(HISTORY, &history_key(record, word(at, 0)));
                visit(&old.or_else(|| engine.get(HEAD, record)).expect("a revision has a record"));
            } else {
                visit(record);
            }
            left -= 1;
            left > 0
        });
    }

    /// Deletes the versions that the revisions `from..=to` have superseded.
    pub(crate) fn compact(self, engine: &dyn Engine, batch: &mut Batch, (from, to): (u64, u64)) {
        let limit = usize::try_from(to - from + 1).expect("a step contains few revisions");
        self.since(engine, (from, limit), &mut |record| {
            let previous = meta(record).previous;
            if previous > 0 {
                batch.delete(HISTORY, history_key(key_of(record), previous));
                batch.delete(REVISION, previous.to_be_bytes().to_vec());
            }
        });
    }
}

/// Reads a range in layout A. Skips the versions that are newer than `revision`, and those that are
/// superseded at that revision.
fn range_of_history(
    engine: &dyn Engine,
    (from, limit, revision): (&[u8], usize, u64),
    visit: Records<'_>,
) {
    let mut left = limit;
    let mut start = from.to_vec();
    let mut done: Option<Vec<u8>> = None;
    loop {
        let (mut steps, mut seek) = (0, false);
        let first = std::mem::take(&mut start);
        engine.scan(HISTORY, &first, &mut |at, record| {
            let (key, modified) = split_history(at);
            if done.as_deref() == Some(key) || modified > revision {
                steps += 1;
                if steps > STEPS_MAX {
                    start = if done.as_deref() == Some(key) {
                        history_key(key, 0)
                    } else {
                        history_key(key, revision)
                    };
                    seek = true;
                }
                return !seek;
            }
            steps = 0;
            visit(record);
            done = Some(key.to_vec());
            left -= 1;
            left > 0
        });
        if !seek {
            return;
        }
    }
}
