//! The layout of the v2 store's records in its storage engine table. Keys that exceed the engine's
//! length limit are shortened with a hash; see [`mvcc::Unfolded`].
//!
//! ```text
//!   "e" · expiry i64 BE · path   → empty
//!   "h" · index u64 BE           → Event
//!   "m"                          → StoreHeader
//!   "n" · path                   → Node, without its path
//! ```
//!
//! With this layout, a directory's descendants form one contiguous key range, sorted by name.

use alloc::format;
use alloc::vec::Vec;
use core::fmt::Display;
use core::ops::Bound;

use backend::{Bounds, Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;
use mvcc::Unfolded;
use prost::Message;

use crate::message::{Code, Counters, Node, Rejection};
use crate::path::{KEYS, Path};

/// The storage engine table that holds the v2 store.
pub const TABLE: Table = Table { id: 15, name: "v2" };

/// The maximum number of events in the history, as in etcd.
pub const EVENTS_MAX: u64 = 1000;

/// The index of an unused store. A new etcd store has the same index, because adding its first
/// member takes three writes.
const FIRST_INDEX: u64 = 3;

pub(crate) const EXPIRIES: &[u8] = b"e";
pub(crate) const HISTORY: &[u8] = b"h";
pub(crate) const HEADER: &[u8] = b"m";
pub(crate) const NODES: &[u8] = b"n";

/// The index and size of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The index of the last change.
    pub index: u64,
    /// The total size of the nodes. It excludes the history, so that a deletion frees space.
    pub bytes: u64,
    /// Whether the table has any records.
    pub is_used: bool,
}

/// An empty storage engine view, to use as the base of a purely in-memory store.
#[derive(Clone, Copy, Debug)]
pub struct NoRecords;

impl View for NoRecords {
    fn get(&self, _table: Table, _key: &[u8]) -> Result<Option<Bytes>, Fault> {
        Ok(None)
    }

    fn scan(
        &self,
        _table: Table,
        _bounds: Bounds<'_>,
        _direction: Direction,
        _projection: Projection,
        _visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        Ok(())
    }
}

/// The metadata record of the store.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct StoreHeader {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    /// The history holds only the events after this index.
    #[prost(uint64, tag = "2")]
    pub(crate) cleared_through: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) node_bytes: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) history_bytes: u64,
    #[prost(message, required, tag = "5")]
    pub(crate) counters: Counters,
    /// The path of a deleted directory whose descendants are still being removed; empty if there is
    /// none.
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) removing_directory: Bytes,
}

impl StoreHeader {
    pub(crate) fn unused() -> Self {
        Self { index: FIRST_INDEX, ..Self::default() }
    }

    pub(crate) fn read(view: &dyn View) -> Result<Self, Fault> {
        let record = view.get(TABLE, HEADER)?;
        record
            .map_or_else(|| Ok(Self::unused()), |bytes| Self::decode(bytes).map_err(corrupt_record))
    }

    pub(crate) fn summary(&self) -> Summary {
        Summary { index: self.index, bytes: self.node_bytes, is_used: *self != Self::unused() }
    }
}

/// The result of resolving a path.
pub(crate) enum PathLookup {
    Found(Node),
    /// The node does not exist. Holds the first missing path from the root down.
    Missing(Path),
    /// The ancestor at this path is a file.
    AncestorIsFile(Path),
}

impl PathLookup {
    /// Returns the node, or the rejection for a request that requires it to exist.
    pub(crate) fn into_node(self, index: u64) -> Result<Node, Rejection> {
        match self {
            Self::Found(node) => Ok(node),
            Self::Missing(path) => Err(Rejection::new(Code::KeyNotFound, path.relative(), index)),
            Self::AncestorIsFile(path) => {
                Err(Rejection::new(Code::NotADirectory, path.relative(), index))
            }
        }
    }
}

/// Looks up the node at `path`. If there is none, finds the ancestor at which the path stops
/// resolving.
pub(crate) fn locate(view: &dyn View, path: &Path) -> Result<PathLookup, Fault> {
    if let Some(node) = node(view, path)? {
        return Ok(PathLookup::Found(node));
    }
    for ancestor in path.ancestors() {
        match node(view, &ancestor)? {
            Some(node) if node.is_directory => {}
            Some(_) => return Ok(PathLookup::AncestorIsFile(ancestor)),
            None => return Ok(PathLookup::Missing(ancestor)),
        }
    }
    Ok(PathLookup::Missing(path.clone()))
}

/// Reads the node at `path`. The root directory of client keys always exists, although it has no
/// record.
pub(crate) fn node(view: &dyn View, path: &Path) -> Result<Option<Node>, Fault> {
    if path.0 == KEYS {
        return Ok(Some(Node::directory(path, 0)));
    }
    let Some(record) = Unfolded(view).get(TABLE, &node_key(&path.0))? else { return Ok(None) };
    Ok(Some(Node { path: path.0.clone(), ..Node::decode(record).map_err(corrupt_record)? }))
}

/// Decodes a node from a key and record returned by a scan.
pub(crate) fn scanned_node(key: &[u8], record: &[u8]) -> Result<Node, Fault> {
    let path = Bytes::copy_from_slice(&key[NODES.len()..]);
    Ok(Node { path, ..Node::decode(record).map_err(corrupt_record)? })
}

/// Returns whether any node exists under `path`.
pub(crate) fn has_children(view: &dyn View, path: &[u8]) -> Result<bool, Fault> {
    let prefix = children_prefix(path);
    let mut found = false;
    scan(view, &prefix, &prefix, &mut |_, _| {
        found = true;
        Ok(Step::Stop)
    })?;
    Ok(found)
}

/// Returns the expiry time and path of the first node to expire, scanning from the expiry key
/// `from`.
pub(crate) fn first_expiry(view: &dyn View, from: &[u8]) -> Result<Option<(i64, Path)>, Fault> {
    let mut first = None;
    scan(view, EXPIRIES, from, &mut |key, _| {
        let split = key[EXPIRIES.len()..].split_first_chunk::<8>();
        let (time, path) =
            split.ok_or_else(|| corrupt_record("the key of an expiry is too short"))?;
        first = Some((i64::from_be_bytes(*time), Path(Bytes::copy_from_slice(path))));
        Ok(Step::Stop)
    })?;
    Ok(first)
}

/// Called with the key and the value of each record.
type RecordCallback<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<Step, Fault>;

/// Visits the records with `prefix`, starting at the key `first`. The prefix must end with an ASCII
/// byte.
pub(crate) fn scan(
    view: &dyn View,
    prefix: &[u8],
    first: &[u8],
    visit: RecordCallback<'_>,
) -> Result<(), Fault> {
    let end = after_prefix(prefix);
    let mut fault = None;
    let bounds = (Bound::Included(first), Bound::Excluded(&end[..]));
    Unfolded(view).scan(
        TABLE,
        bounds,
        Direction::Ascending,
        Projection::Records,
        &mut |key, value| {
            visit(key, value).unwrap_or_else(|error| {
                fault = Some(error);
                Step::Stop
            })
        },
    )?;
    fault.map_or(Ok(()), Err)
}

/// Returns the first key after all keys with `prefix`, which must end with an ASCII byte.
pub(crate) fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    *end.last_mut().expect("a prefix must not be empty") += 1;
    end
}

pub(crate) fn node_key(path: &[u8]) -> Vec<u8> {
    [NODES, path].concat()
}

/// Returns the key prefix of all descendants of a directory.
pub(crate) fn children_prefix(path: &[u8]) -> Vec<u8> {
    [NODES, path, &b"/"[..]].concat()
}

pub(crate) fn expiry_key(node: &Node) -> Vec<u8> {
    [EXPIRIES, &node.expiry_ns.to_be_bytes()[..], &node.path[..]].concat()
}

pub(crate) fn history_key(index: u64) -> Vec<u8> {
    [HISTORY, &index.to_be_bytes()[..]].concat()
}

/// Returns the size that a node adds to [`Summary::bytes`]. A node with an expiry has two records.
/// `OVERHEAD` covers a record's index fields and the storage engine's overhead.
pub(crate) fn accounted_size(node: &Node) -> usize {
    const OVERHEAD: usize = 64;
    let records = 1 + usize::from(node.expiry_ns > 0);
    records * (OVERHEAD + node.path.len()) + node.value.as_ref().map_or(0, Bytes::len)
}

/// Builds the error for a malformed record.
pub(crate) fn corrupt_record(reason: impl Display) -> Fault {
    Fault::Corrupt { file: format!("table {}", TABLE.name), what: format!("{reason}") }
}
