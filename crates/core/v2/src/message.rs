//! The requests, nodes, events and errors of the store behind etcd's v2 API. They are encoded in
//! Raft log entries and in the storage engine, so field tags and variant numbers must not change.
//!
//! In this file, an index is the [v2 store's](crate), and not a Raft index.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use prost::{Enumeration, Message};

use crate::path::{Path, relative};

const SECOND_NS: i64 = 1_000_000_000;

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Method {
    /// Removes expired nodes, like etcd's `SYNC` request.
    Sync = 0,
    /// Sets, creates, updates or swaps a node, depending on the conditions of the request.
    Put = 1,
    /// Creates a node in a directory. The node's name is the index at which it is created.
    Post = 2,
    /// Deletes a node.
    Delete = 3,
}

/// A write request, with the parameters of etcd's HTTP API. Times are Unix times in nanoseconds.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct Request {
    #[prost(enumeration = "Method", tag = "1")]
    method: i32,
    #[prost(bytes = "bytes", tag = "2")]
    path: Bytes,
    /// The value of a file.
    #[prost(bytes = "bytes", tag = "3")]
    pub value: Bytes,
    /// Whether to create a directory, or to allow deleting one.
    #[prost(bool, tag = "4")]
    pub is_directory: bool,
    /// The value that the file must have. Empty means no condition.
    #[prost(bytes = "bytes", tag = "5")]
    pub prev_value: Bytes,
    /// The modification index that the file must have. 0 means no condition.
    #[prost(uint64, tag = "6")]
    pub prev_index: u64,
    /// Whether the node must exist, or must not exist.
    #[prost(bool, optional, tag = "7")]
    pub prev_exist: Option<bool>,
    /// When the node expires; 0 for never.
    #[prost(int64, tag = "8")]
    pub expiry_ns: i64,
    /// Whether to delete a directory together with its contents.
    #[prost(bool, tag = "9")]
    pub is_recursive: bool,
    /// Whether to change only the expiry. Watches do not receive the event.
    #[prost(bool, tag = "10")]
    pub is_refresh: bool,
    /// For [`Method::Sync`], the current time: nodes that expire at or before it are removed.
    #[prost(int64, tag = "11")]
    pub time_ns: i64,
    /// Set only for a request that is imported from etcd's Raft log: the index of etcd's store
    /// before the request. See [`load`](crate::load).
    #[prost(uint64, optional, tag = "12")]
    pub imported_after: Option<u64>,
}

impl Request {
    /// Creates a request with no value, conditions or expiry.
    #[must_use]
    pub fn new(method: Method, path: &Path) -> Self {
        Self { method: method.into(), path: path.0.clone(), ..Self::default() }
    }

    /// Creates a request that removes the nodes that expire at or before `time_ns`.
    #[must_use]
    pub fn sync(time_ns: i64) -> Self {
        Self { method: Method::Sync.into(), time_ns, ..Self::default() }
    }

    /// Returns the path, or `None` for a [sync](Self::sync).
    #[must_use]
    pub fn path(&self) -> Option<Path> {
        Path::stored(&self.path)
    }

    /// Returns the action that the request performs if it succeeds.
    #[must_use]
    pub fn action(&self) -> Action {
        let has_condition = self.prev_index != 0 || !self.prev_value.is_empty();
        match (self.method(), self.prev_exist) {
            (Method::Sync, _) => Action::Expire,
            (Method::Delete, _) if has_condition => Action::CompareAndDelete,
            (Method::Delete, _) => Action::Delete,
            (Method::Post, _) | (Method::Put, Some(false)) => Action::Create,
            (Method::Put, _) if has_condition => Action::CompareAndSwap,
            (Method::Put, Some(true)) => Action::Update,
            (Method::Put, None) => Action::Set,
        }
    }

    /// Returns whether the request would create a node whose path [is too long](Path::is_too_long).
    #[must_use]
    pub fn creates_too_long_path(&self) -> bool {
        matches!(self.action(), Action::Set | Action::Create)
            && self.target(0).is_some_and(|path| path.is_too_long())
    }

    /// Returns the path of the node that the request changes if it is applied at `index`.
    pub(crate) fn target(&self, index: u64) -> Option<Path> {
        let path = self.path()?;
        if self.method() != Method::Post {
            return Some(path);
        }
        Some(Path([&path.0[..], format!("/{index:020}").as_bytes()].concat().into()))
    }

    /// Returns the combined length of the path and value, or `None` if the request only removes
    /// nodes.
    #[must_use]
    pub fn stored_bytes(&self) -> Option<usize> {
        let stores_data = matches!(self.method(), Method::Put | Method::Post);
        stores_data.then_some(self.path.len() + self.value.len())
    }
}

/// A file or a directory.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct Node {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) path: Bytes,
    /// The file's value. It is `None` for a directory, and for the node in a removal event.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub value: Option<Bytes>,
    /// Whether the node is a directory.
    #[prost(bool, tag = "3")]
    pub is_directory: bool,
    /// The expiry as a Unix time in nanoseconds; 0 for never.
    #[prost(int64, tag = "4")]
    pub expiry_ns: i64,
    /// The index at which the node was last modified.
    #[prost(uint64, tag = "5")]
    pub modified: u64,
    /// The index at which the node was created.
    #[prost(uint64, tag = "6")]
    pub created: u64,
}

impl Node {
    /// Returns a directory created at `index`.
    #[must_use]
    pub fn directory(path: &Path, index: u64) -> Self {
        let path = path.0.clone();
        Self { path, is_directory: true, modified: index, created: index, ..Self::default() }
    }

    /// Returns a file created at `index`.
    #[must_use]
    pub fn file(path: &Path, value: Bytes, index: u64) -> Self {
        Self { value: Some(value), is_directory: false, ..Self::directory(path, index) }
    }

    /// Returns the path as etcd stores it, including the subtree prefix (`/1` or `/2`).
    #[must_use]
    pub fn stored_path(&self) -> &[u8] {
        &self.path
    }

    /// Returns the path without the subtree prefix. It is empty for the root.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        relative(&self.path)
    }

    /// Returns the remaining TTL in seconds, rounded up, or `None` if the node does not expire.
    #[must_use]
    pub fn ttl_s(&self, now_ns: i64) -> Option<i64> {
        let remaining_ns = self.expiry_ns.saturating_sub(now_ns);
        (self.expiry_ns > 0)
            .then_some(remaining_ns / SECOND_NS + i64::from(remaining_ns % SECOND_NS > 0))
    }
}

/// The kind of change that an event records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Action {
    /// The node was created or replaced.
    Set = 0,
    /// The node was created, and did not exist before.
    Create = 1,
    /// The node's value and expiry were updated.
    Update = 2,
    /// The node was updated after a successful comparison.
    CompareAndSwap = 3,
    /// The node was deleted.
    Delete = 4,
    /// The node was deleted after a successful comparison.
    CompareAndDelete = 5,
    /// The node expired.
    Expire = 6,
}

impl Action {
    /// Returns the action's name in etcd's responses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Create => "create",
            Self::Update => "update",
            Self::CompareAndSwap => "compareAndSwap",
            Self::Delete => "delete",
            Self::CompareAndDelete => "compareAndDelete",
            Self::Expire => "expire",
        }
    }
}

/// A change to one node. Its index is `node.modified`.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct Event {
    #[prost(enumeration = "Action", tag = "1")]
    pub(crate) action: i32,
    /// The node after the change.
    #[prost(message, required, tag = "2")]
    pub node: Node,
    /// The node before the change, if it existed.
    #[prost(message, optional, tag = "3")]
    pub previous: Option<Node>,
    /// Whether the change is a refresh, which watches skip.
    #[prost(bool, tag = "4")]
    pub is_refresh: bool,
}

/// The reason why a request is rejected. The values are etcd's v2 error codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
#[non_exhaustive]
pub enum Code {
    /// The node or one of its ancestors does not exist.
    KeyNotFound = 100,
    /// The file's value or index does not match the condition.
    CompareFailed = 101,
    /// The node is a directory.
    NotAFile = 102,
    /// An ancestor in the path is a file.
    NotADirectory = 104,
    /// The node already exists.
    KeyExists = 105,
    /// The root cannot be changed.
    RootReadOnly = 107,
    /// The directory is not empty.
    DirectoryNotEmpty = 108,
    /// The path is malformed or too long.
    InvalidField = 209,
    /// The listing is too large. etcd uses this code for all internal errors.
    Internal = 300,
    /// The requested index is older than the retained event history.
    HistoryCleared = 401,
}

/// The error for a rejected request. It is identical on every member.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct Rejection {
    #[prost(enumeration = "Code", tag = "1")]
    code: i32,
    /// etcd's `cause` field, usually a path without its subtree prefix.
    #[prost(string, tag = "2")]
    pub cause: String,
    /// The store's index at the time of the rejection.
    #[prost(uint64, tag = "3")]
    pub index: u64,
}

impl Rejection {
    pub(crate) fn new(code: Code, cause: &[u8], index: u64) -> Self {
        Self { code: code.into(), cause: String::from_utf8_lossy(cause).into_owned(), index }
    }
}

/// The number of successful and failed writes for each action.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Counters {
    /// Indexed by `Action`, as is `failures`.
    #[prost(uint64, repeated, tag = "1")]
    successes: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    failures: Vec<u64>,
}

impl Counters {
    /// Returns the number of events with this action.
    #[must_use]
    pub fn succeeded(&self, action: Action) -> u64 {
        self.successes.get(action as usize).copied().unwrap_or(0)
    }

    /// Returns the number of rejected requests with this action.
    #[must_use]
    pub fn failed(&self, action: Action) -> u64 {
        self.failures.get(action as usize).copied().unwrap_or(0)
    }

    pub(crate) fn count_success(&mut self, action: Action) {
        increment(&mut self.successes, action);
    }

    pub(crate) fn count_failure(&mut self, action: Action) {
        increment(&mut self.failures, action);
    }
}

fn increment(counts: &mut Vec<u64>, action: Action) {
    let slot = action as usize;
    counts.resize(counts.len().max(slot + 1), 0);
    counts[slot] += 1;
}
