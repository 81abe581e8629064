//! Requests and their results. Their encodings are in log entries and in the table, so the numbers
//! of fields and variants must not change.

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
    /// Removes the nodes that have expired.
    Sync = 0,
    /// Sets, creates, updates or swaps a node, depending on the conditions of the request.
    Put = 1,
    /// Creates a node in a directory, and names it by its index.
    Post = 2,
    /// Deletes a node.
    Delete = 3,
}

/// A write, with the parameters of etcd's HTTP request. Times are nanoseconds since 1970.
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
    /// Whether a directory is created, or may be deleted.
    #[prost(bool, tag = "4")]
    pub is_directory: bool,
    /// The value that the file must have, unless this is empty.
    #[prost(bytes = "bytes", tag = "5")]
    pub prev_value: Bytes,
    /// The index of the file's last change, unless this is 0.
    #[prost(uint64, tag = "6")]
    pub prev_index: u64,
    /// Whether the node must exist, or must not exist.
    #[prost(bool, optional, tag = "7")]
    pub prev_exist: Option<bool>,
    /// When the node expires; 0 for never.
    #[prost(int64, tag = "8")]
    pub expiry_ns: i64,
    /// Whether a directory is deleted with its content.
    #[prost(bool, tag = "9")]
    pub is_recursive: bool,
    /// Whether only the expiry changes. Watches do not get the event.
    #[prost(bool, tag = "10")]
    pub is_refresh: bool,
    /// For [`Method::Sync`], the time up to which nodes expire.
    #[prost(int64, tag = "11")]
    pub time_ns: i64,
    /// For a request from the log of etcd, etcd's index before it. See [`load`](crate::load).
    #[prost(uint64, optional, tag = "12")]
    pub imported_after: Option<u64>,
}

impl Request {
    /// A request without value, conditions and expiry.
    #[must_use]
    pub fn new(method: Method, path: &Path) -> Self {
        Self { method: method.into(), path: path.0.clone(), ..Self::default() }
    }

    /// The request that removes the nodes that expire up to this time.
    #[must_use]
    pub fn sync(time_ns: i64) -> Self {
        Self { method: Method::Sync.into(), time_ns, ..Self::default() }
    }

    /// The path. A [sync](Self::sync) has none.
    #[must_use]
    pub fn path(&self) -> Option<Path> {
        Path::stored(&self.path)
    }

    /// What the request does if it succeeds.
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

    /// Whether the request would create a node whose path [is too long](Path::is_too_long).
    #[must_use]
    pub fn creates_too_long_path(&self) -> bool {
        matches!(self.action(), Action::Set | Action::Create)
            && self.target(0).is_some_and(|path| path.is_too_long())
    }

    /// The path of the node that the request changes, if the change gets this index.
    pub(crate) fn target(&self, index: u64) -> Option<Path> {
        let path = self.path()?;
        if self.method() != Method::Post {
            return Some(path);
        }
        Some(Path([&path.0[..], format!("/{index:020}").as_bytes()].concat().into()))
    }

    /// The length of the path and the value if the request stores them, and `None` if it removes.
    #[must_use]
    pub fn stored_bytes(&self) -> Option<usize> {
        let is_store = matches!(self.method(), Method::Put | Method::Post);
        is_store.then_some(self.path.len() + self.value.len())
    }
}

/// A file or a directory.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct Node {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) path: Bytes,
    /// The value. Directories have none, and neither has the node of a removal.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub value: Option<Bytes>,
    /// Whether it is a directory.
    #[prost(bool, tag = "3")]
    pub is_directory: bool,
    /// When it expires, in nanoseconds since 1970; 0 for never.
    #[prost(int64, tag = "4")]
    pub expiry_ns: i64,
    /// The index of its last change.
    #[prost(uint64, tag = "5")]
    pub modified: u64,
    /// The index of its creation.
    #[prost(uint64, tag = "6")]
    pub created: u64,
}

impl Node {
    /// A directory that was created at this index.
    #[must_use]
    pub fn directory(path: &Path, index: u64) -> Self {
        let path = path.0.clone();
        Self { path, is_directory: true, modified: index, created: index, ..Self::default() }
    }

    /// A file that was created at this index.
    #[must_use]
    pub fn file(path: &Path, value: Bytes, index: u64) -> Self {
        Self { value: Some(value), is_directory: false, ..Self::directory(path, index) }
    }

    /// The path as etcd stores it, with the name of its subtree.
    #[must_use]
    pub fn stored_path(&self) -> &[u8] {
        &self.path
    }

    /// The path within its subtree. It is empty for the root.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        relative(&self.path)
    }

    /// The seconds until the node expires, rounded up; `None` if it does not expire.
    #[must_use]
    pub fn ttl_s(&self, now_ns: i64) -> Option<i64> {
        let remaining_ns = self.expiry_ns.saturating_sub(now_ns);
        (self.expiry_ns > 0)
            .then_some(remaining_ns / SECOND_NS + i64::from(remaining_ns % SECOND_NS > 0))
    }
}

/// What has happened to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Action {
    /// It was created or replaced.
    Set = 0,
    /// It was created, and did not exist before.
    Create = 1,
    /// Its value and its expiry were changed.
    Update = 2,
    /// It was updated after a comparison.
    CompareAndSwap = 3,
    /// It was deleted.
    Delete = 4,
    /// It was deleted after a comparison.
    CompareAndDelete = 5,
    /// It has expired.
    Expire = 6,
}

impl Action {
    /// The name in etcd's answers.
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

/// One change. Its index is `node.modified`.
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

/// Why a request is rejected. The numbers are etcd's error codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
#[non_exhaustive]
pub enum Code {
    /// The node or a directory above it does not exist.
    KeyNotFound = 100,
    /// The file has another value or index.
    CompareFailed = 101,
    /// The node is a directory.
    NotAFile = 102,
    /// The path leads through a file.
    NotADirectory = 104,
    /// The node exists.
    KeyExists = 105,
    /// The root cannot be changed.
    RootReadOnly = 107,
    /// The directory has content.
    DirectoryNotEmpty = 108,
    /// The path is malformed or too long.
    InvalidField = 209,
    /// The listing is too large. etcd has this code for all failures of the server.
    Internal = 300,
    /// The history does not reach back to the index.
    HistoryCleared = 401,
}

/// The answer to a request that has failed, equal on every member.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct Rejection {
    #[prost(enumeration = "Code", tag = "1")]
    code: i32,
    /// etcd's `cause`: usually a path within its subtree.
    #[prost(string, tag = "2")]
    pub cause: String,
    /// The index of the store.
    #[prost(uint64, tag = "3")]
    pub index: u64,
}

impl Rejection {
    pub(crate) fn new(code: Code, cause: &[u8], index: u64) -> Self {
        Self { code: code.into(), cause: String::from_utf8_lossy(cause).into_owned(), index }
    }
}

/// How many writes of each kind have succeeded and failed.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Counters {
    /// By the number of the action.
    #[prost(uint64, repeated, tag = "1")]
    successes: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    failures: Vec<u64>,
}

impl Counters {
    /// The number of events with this action.
    #[must_use]
    pub fn succeeded(&self, action: Action) -> u64 {
        self.successes.get(action as usize).copied().unwrap_or(0)
    }

    /// The number of rejected requests for this action.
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
    let at = action as usize;
    counts.resize(counts.len().max(at + 1), 0);
    counts[at] += 1;
}
