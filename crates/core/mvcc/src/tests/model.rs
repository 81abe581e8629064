//! A reference model of the keyspace, which stores a complete map for every revision.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bytes::Bytes;
use prost::Message;
use proto::mvccpb::KeyValue;

use super::world::Op;

pub(super) type State = BTreeMap<Vec<u8>, KeyValue>;

#[derive(Clone)]
pub(super) struct Change {
    pub(super) main: i64,
    pub(super) sub: u32,
    pub(super) tombstone: bool,
    pub(super) kv: KeyValue,
}

#[derive(Clone)]
pub(super) struct Model {
    /// The live keys at each revision, starting at revision 0.
    pub(super) states: Vec<State>,
    /// All changes.
    pub(super) log: Vec<Change>,
    pub(super) compacted: i64,
}

impl Model {
    pub(super) fn new() -> Self {
        Self { states: alloc::vec![State::new(); 2], log: Vec::new(), compacted: -1 }
    }

    pub(super) fn revision(&self) -> i64 {
        i64::try_from(self.states.len()).expect("tests are short") - 1
    }

    pub(super) fn at(&self, revision: i64) -> &State {
        &self.states[usize::try_from(revision).expect("revisions are not negative here")]
    }

    pub(super) fn apply(&mut self, ops: &[Op]) {
        let main = self.revision() + 1;
        let mut state = self.at(main - 1).clone();
        let mut sub = 0;
        for op in ops {
            match op {
                Op::Put(key, value, lease) => {
                    let previous = state.get(key);
                    let kv = KeyValue {
                        key: Bytes::copy_from_slice(key),
                        create_revision: previous.map_or(main, |kv| kv.create_revision),
                        mod_revision: main,
                        version: previous.map_or(1, |kv| kv.version + 1),
                        value: Bytes::copy_from_slice(value),
                        lease: *lease,
                    };
                    state.insert(key.clone(), kv.clone());
                    self.log.push(Change { main, sub, tombstone: false, kv });
                    sub += 1;
                }
                Op::Delete(key, end) => {
                    let deleted: Vec<_> = state
                        .keys()
                        .filter(|candidate| is_in_range(candidate, key, end))
                        .cloned()
                        .collect();
                    for key in deleted {
                        state.remove(&key);
                        let kv = KeyValue { key: key.into(), ..KeyValue::default() };
                        self.log.push(Change { main, sub, tombstone: true, kv });
                        sub += 1;
                    }
                }
            }
        }
        if sub > 0 {
            self.states.push(state);
        }
    }

    /// Computes the hash by following etcd's rules literally. Where they depend on which versions
    /// are physically present, the model assumes that the compaction has finished.
    pub(super) fn hash(&self, revision: i64, compacted: i64, tombstone_kept: bool) -> u32 {
        let changes: Vec<&Change> =
            self.log.iter().filter(|change| change.main <= revision).collect();
        let retained = |last: i64| {
            let mut newest = BTreeMap::new();
            for change in changes.iter().filter(|change| change.main <= last) {
                newest.insert(&change.kv.key, (change.main, change.sub, change.tombstone));
            }
            let is_retained = |(main, _, tombstone): &&(i64, u32, bool)| {
                !tombstone || tombstone_kept && *main == revision
            };
            let retained = newest.values().filter(is_retained).map(|(main, sub, _)| (*main, *sub));
            retained.collect::<BTreeSet<(i64, u32)>>()
        };
        let mut keep = retained(revision);
        if keep.is_empty() {
            keep = retained(compacted);
        }
        let mut bytes = b"key".to_vec();
        for change in &changes {
            if change.main <= compacted && !keep.contains(&(change.main, change.sub)) {
                continue;
            }
            bytes.extend_from_slice(&change.main.to_be_bytes());
            bytes.push(b'_');
            bytes.extend_from_slice(&u64::from(change.sub).to_be_bytes());
            if change.tombstone {
                bytes.push(b't');
            }
            bytes.extend_from_slice(&change.kv.encode_to_vec());
        }
        crc32c(&bytes)
    }
}

pub(super) fn is_in_range(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        _ => start <= key && key < end,
    }
}

/// Computes CRC-32C one bit at a time.
pub(super) fn crc32c(bytes: &[u8]) -> u32 {
    let mut crc = !0u32;
    for byte in bytes {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = (crc >> 1) ^ if crc & 1 == 1 { 0x82f6_3b78 } else { 0 };
        }
    }
    !crc
}

/// A seeded generator of random numbers, keys and operations.
pub(super) struct TestRng(fastrand::Rng);

impl TestRng {
    pub(super) fn new(seed: u64) -> Self {
        Self(fastrand::Rng::with_seed(seed))
    }

    /// Returns a random number below `bound`.
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0.u64(..bound)
    }

    /// Returns a short key. The keys are often adjacent or prefixes of each other, and contain zero
    /// bytes.
    pub(super) fn key(&mut self) -> Vec<u8> {
        const LETTERS: [u8; 5] = [0, 1, b'a', b'b', 0xff];
        let length = 1 + self.below(4);
        (0..length).map(|_| LETTERS[usize::try_from(self.below(5)).expect("small")]).collect()
    }

    pub(super) fn range_end(&mut self) -> Vec<u8> {
        match self.below(4) {
            0 => Vec::new(),
            1 => alloc::vec![0],
            _ => self.key(),
        }
    }

    pub(super) fn ops(&mut self) -> Vec<Op> {
        let count = 1 + self.below(4);
        (0..count).map(|_| self.op()).collect()
    }

    fn op(&mut self) -> Op {
        if self.below(10) < 7 {
            let length = [0, 3, 40, 500, 1100][usize::try_from(self.below(5)).expect("small")];
            let byte = self.below(256).to_le_bytes()[0];
            let lease = [0, 0, 7, -3][usize::try_from(self.below(4)).expect("small")];
            return Op::Put(self.key(), alloc::vec![byte; length], lease);
        }
        let end = if self.below(3) > 0 { Vec::new() } else { self.range_end() };
        Op::Delete(self.key(), end)
    }
}
