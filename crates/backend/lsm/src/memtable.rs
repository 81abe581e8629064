//! Memtables: the changes that are gathered before they are written to files.
//!
//! A memtable is a skip list of keys, each with a chain of its versions. One thread inserts, and
//! nothing is removed, so readers need neither locks nor reference counts. The keys of a batch
//! usually ascend, and the search for each one starts at the previous one.

use std::hash::{BuildHasher, RandomState};
use std::iter::successors;
use std::ops::Bound;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use backend::Direction;
use home::hold;
use lsm_tree::{InternalValue, SeqNo, UserKey, UserValue, ValueType};

use crate::bounds::Within;

/// The number of possible table numbers.
const TABLES: usize = 1 << u8::BITS;
/// The levels of the list. Each has a quarter of the keys of the one below, so searches are short
/// with up to a million keys.
const LEVELS: usize = 10;
/// The node before the first key. A link to it means the end of the list.
const HEAD: u32 = 0;
/// The end of a chain of versions.
const NO_VERSION: u32 = u32::MAX;

/// A key and its new value; `None` deletes it.
pub(crate) type Change = (UserKey, Option<UserValue>);

/// Changes in the order of their keys.
///
/// # Invariants
///
/// - A node or version is complete before a link to it is stored.
pub(crate) struct Memtable {
    nodes: boxcar::Vec<Node>,
    versions: boxcar::Vec<Version>,
    writer: Mutex<Writer>,
    bytes: AtomicU64,
    /// The key ranges, by table number. They save the search for keys outside of them, which are
    /// common in tables that grow at one end.
    spans: Box<[Span]>,
}

/// A key in the list.
#[derive(Default)]
pub(crate) struct Node {
    pub(crate) key: UserKey,
    newest: AtomicU32,
    previous: AtomicU32,
    next: [AtomicU32; LEVELS],
}

/// A value of a key, or its deletion.
pub(crate) struct Version {
    pub(crate) seqno: SeqNo,
    pub(crate) value: Option<UserValue>,
    older: u32,
}

struct Writer {
    /// For each level, the last node up to the position of the previous insertion.
    path: [u32; LEVELS],
    /// Decides the levels of nodes. Clients cannot predict it, so they cannot make searches long.
    random: RandomState,
}

/// The lowest and the highest beginning of a table's keys.
struct Span {
    first: AtomicU64,
    last: AtomicU64,
}

impl Memtable {
    pub(crate) fn new() -> Self {
        let none = || Span { first: AtomicU64::new(u64::MAX), last: AtomicU64::new(0) };
        Self {
            nodes: [Node::default()].into_iter().collect(),
            versions: boxcar::Vec::new(),
            writer: Mutex::new(Writer { path: [HEAD; LEVELS], random: RandomState::new() }),
            bytes: AtomicU64::new(0),
            spans: std::iter::repeat_with(none).take(TABLES).collect(),
        }
    }

    /// Inserts the changes of a batch. The last change of a key counts.
    pub(crate) fn insert(&self, changes: Vec<Change>, seqno: SeqNo) {
        let (mut writer, mut bytes) = (hold(&self.writer), 0);
        for (key, value) in changes {
            bytes += size_of::<Version>() + value.as_deref().map_or(0, <[u8]>::len);
            let add = |older| index(self.versions.push(Version { seqno, value, older }));
            let after = self.approach(&mut writer.path, &key);
            if *after.key == *key {
                after.newest.store(add(link(&after.newest)), Ordering::Release);
                continue;
            }
            bytes += size_of::<Node>() + key.len();
            self.spans[usize::from(key[0])].include(beginning(&key));
            let (newest, previous) = (add(NO_VERSION).into(), writer.path[0].into());
            let new = index(self.nodes.push(Node { key, newest, previous, ..Node::default() }));
            let levels = 1 + writer.random.hash_one(new).trailing_zeros() as usize / 2;
            for (level, before) in writer.path.iter_mut().enumerate().take(levels) {
                let from = &self.node(*before).next[level];
                self.node(new).next[level].store(link(from), Ordering::Relaxed);
                from.store(new, Ordering::Release);
                *before = new;
            }
            after.previous.store(new, Ordering::Release);
        }
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the newest version of the key below the sequence number.
    pub(crate) fn get(&self, key: &[u8], seqno: SeqNo) -> Option<&Version> {
        let beginning = beginning(key);
        if !self.spans[usize::from(key[0])].meets(beginning, beginning) {
            return None;
        }
        let node = self.node(self.search(|other| other < key).1);
        if *node.key == *key { self.version(node, seqno) } else { None }
    }

    /// Whether the memtable may contain records within the bounds.
    pub(crate) fn meets(&self, within: &Within) -> bool {
        let (Bound::Included(low) | Bound::Excluded(low)) = within.low() else { return true };
        // The upper bound may belong to the next table.
        let high = match within.high() {
            Bound::Included(high) | Bound::Excluded(high) if high[0] == low[0] => beginning(high),
            _ => u64::MAX,
        };
        self.spans[usize::from(low[0])].meets(beginning(low), high)
    }

    /// The first key that a scan within the bounds reaches. It may lie beyond the far bound.
    pub(crate) fn start(&self, within: &Within) -> Option<&Node> {
        self.existing(match within.direction {
            Direction::Ascending => self.search(|key| within.is_below(key)).1,
            Direction::Descending => self.search(|key| !within.is_above(key)).0,
        })
    }

    /// The neighbour of a key.
    pub(crate) fn step(&self, node: &Node, direction: Direction) -> Option<&Node> {
        self.existing(link(match direction {
            Direction::Ascending => &node.next[0],
            Direction::Descending => &node.previous,
        }))
    }

    /// The newest version of a key below the sequence number.
    pub(crate) fn version(&self, node: &Node, seqno: SeqNo) -> Option<&Version> {
        let mut at = link(&node.newest);
        while at != NO_VERSION {
            let version = &self.versions[at as usize];
            if version.seqno < seqno {
                return Some(version);
            }
            at = version.older;
        }
        None
    }

    /// Returns the newest version of each key, to be written to a file. Views that need older
    /// versions hold the memtable itself.
    pub(crate) fn newest(&self) -> impl Iterator<Item = InternalValue> + '_ {
        let nodes = successors(Some(self.node(HEAD)), |node| self.step(node, Direction::Ascending));
        nodes.skip(1).map(|node| {
            let Version { seqno, value, .. } = &self.versions[link(&node.newest) as usize];
            let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
            let value = value.clone().unwrap_or_default();
            InternalValue::from_components(node.key.clone(), value, *seqno, kind)
        })
    }

    /// The memory that the memtable takes, in bytes; 0 if it is empty.
    pub(crate) fn size(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    fn node(&self, at: u32) -> &Node {
        &self.nodes[at as usize]
    }

    fn existing(&self, at: u32) -> Option<&Node> {
        (at != HEAD).then(|| self.node(at))
    }

    /// Returns the last node whose key is passed, and the node after it.
    fn search(&self, passes: impl Fn(&[u8]) -> bool) -> (u32, u32) {
        (0..LEVELS).rev().fold((HEAD, HEAD), |between, level| self.walk(between, level, &passes))
    }

    /// Narrows the gap between a node that is passed and one that is not, on one level.
    fn walk(
        &self,
        (mut at, end): (u32, u32),
        level: usize,
        passes: impl Fn(&[u8]) -> bool,
    ) -> (u32, u32) {
        let mut next = link(&self.node(at).next[level]);
        while next != end
            && let Some(node) = self.existing(next).filter(|node| passes(&node.key))
        {
            (at, next) = (next, link(&node.next[level]));
        }
        (at, next)
    }

    /// Moves the path to the position before a key. Returns the node after that position.
    fn approach(&self, path: &mut [u32; LEVELS], key: &[u8]) -> &Node {
        let is_behind = |level: &usize| {
            let next = self.existing(link(&self.node(path[*level]).next[*level]));
            next.is_some_and(|next| *next.key < *key)
        };
        // If one level is at its position, all higher ones are.
        let (levels, start) = if *self.node(path[0]).key < *key {
            let levels = (0..LEVELS).take_while(is_behind).count();
            (levels, path[levels.saturating_sub(1)])
        } else {
            (LEVELS, HEAD)
        };
        let mut between = (start, HEAD);
        for level in (0..levels).rev() {
            between = self.walk(between, level, |other| other < key);
            path[level] = between.0;
        }
        self.node(link(&self.node(path[0]).next[0]))
    }
}

fn link(link: &AtomicU32) -> u32 {
    link.load(Ordering::Acquire)
}

fn index(at: usize) -> u32 {
    u32::try_from(at).expect("2^32 changes do not fit into memory")
}

impl Span {
    /// Relaxed ordering suffices: one thread writes, and a reader that may see the key has read a
    /// sequence number that is published later.
    fn include(&self, beginning: u64) {
        if !self.meets(beginning, beginning) {
            self.first.fetch_min(beginning, Ordering::Relaxed);
            self.last.fetch_max(beginning, Ordering::Relaxed);
        }
    }

    fn meets(&self, low: u64, high: u64) -> bool {
        self.first.load(Ordering::Relaxed) <= high && low <= self.last.load(Ordering::Relaxed)
    }
}

/// The first eight bytes of a key after its table's number. They sort like the keys, but several
/// keys may have the same beginning.
fn beginning(key: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    let rest = &key[1..];
    let length = rest.len().min(bytes.len());
    bytes[..length].copy_from_slice(&rest[..length]);
    u64::from_be_bytes(bytes)
}
