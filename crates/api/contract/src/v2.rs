//! The traits for the store behind etcd's v2 API. Requires the `v2` feature.
//!
//! ```text
//!   Store::log_in ──► Session ──► apply, get, watch, statistics
//! ```
//!
//! A [`Session`] serves one HTTP request. It checks the permissions for each call against the users
//! of both the v2 and v3 APIs. The users and roles of the v2 API are stored as JSON records under
//! [`Path::auth`].

use std::time::SystemTime;

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use proto::Reason;
use proto::etcdserverpb::Member;
use serde::{Deserialize, Deserializer, Serialize};
use tonic::Status;
pub use v2store::{
    Action, Code, Counters, ENABLED, Event, Listing, Method, Node, Path, ROLES, Rejection, Request,
    Scope, USERS,
};

use crate::caller::Caller;

/// The name of the administrator, and of the role that permits everything. That role has no stored
/// record.
pub const ROOT: &str = "root";

/// The role of clients without credentials.
pub const GUEST: &str = "guest";

/// The v2 store of one member.
#[async_trait]
pub trait Store: Send + Sync {
    /// Returns the cluster ID, Raft index and Raft term for the response headers.
    fn position(&self) -> Position;

    /// Authenticates the caller. A password takes precedence over the caller's token and
    /// certificate. Invalid v2 credentials yield a session with no roles.
    ///
    /// # Errors
    ///
    /// Returns [`Failure::Denied`] if v3 authentication rejects the caller.
    async fn log_in(
        &self,
        caller: &Caller,
        basic: Option<&Basic>,
    ) -> Result<Box<dyn Session>, Failure>;
}

/// Access to the store with the permissions of one caller.
#[async_trait]
pub trait Session: Send + Sync {
    /// Replicates a write, and waits until it is applied.
    async fn apply(&self, request: &Request, suffix: Suffix) -> Result<Event, Failure>;

    /// Reads a node. Also returns the store's current index.
    async fn get(&self, query: &Query) -> Result<(Listing, u64), Failure>;

    /// Watches a node, starting at `wait_index`, or at the next change if `wait_index` is 0. Also
    /// returns the store's current index. The stream ends with an error when the member stops.
    async fn watch(&self, query: &Query, wait_index: u64) -> Result<(Events, u64), Failure>;

    /// Returns statistics about the member, its cluster and its store.
    async fn statistics(&self) -> Result<Statistics, Failure>;

    /// Measures the round-trip time to each peer.
    async fn probe_peers(&self) -> Vec<Probes>;

    /// Returns an error if the caller may not manage users and roles. This lets a front end reject
    /// the caller before it parses the request.
    fn check_root(&self) -> Result<(), Failure>;

    /// Hashes a password for storage in a user record.
    async fn hash(&self, password: &str) -> Result<String, Failure>;

    /// Returns the [`Caller`] with which this session's membership changes are sent to the
    /// [`Cluster`](crate::Cluster) service.
    async fn administrator(&self) -> Result<Caller, Failure>;
}

/// The event stream of a watch. It ends after the first error.
pub type Events = BoxStream<'static, Result<Event, Failure>>;

/// Credentials from HTTP Basic authentication.
pub struct Basic {
    /// The user name.
    pub name: String,
    /// The password.
    pub password: Vec<u8>,
}

/// Whether the client wrote a key with a trailing slash. Both forms name the same node, but as in
/// etcd, the permission `/a/*` covers `/a/` and not `/a`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suffix {
    /// The key has no trailing slash.
    Name,
    /// The key has a trailing slash.
    Slash,
}

/// The target of a read or a watch.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Query {
    /// The path of the node.
    pub path: Path,
    /// Whether the client wrote the key with a trailing slash.
    pub suffix: Suffix,
    /// Whether the query is recursive.
    pub scope: Scope,
    /// Whether a read must see all writes that were completed before it.
    pub is_linearizable: bool,
}

impl Query {
    /// Creates a non-recursive query that reads the member's local state.
    #[must_use]
    pub fn new(path: Path) -> Self {
        Self { path, suffix: Suffix::Name, scope: Scope::Node, is_linearizable: false }
    }
}

/// The error for a failed v2 call.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// The caller lacks permission.
    #[error("Insufficient credentials")]
    Denied,
    /// The store rejected the request.
    #[error("{}", .0.cause)]
    Rejected(Rejection),
    /// The member failed to execute the request. A write may still have been applied.
    #[error("{}", .0.message())]
    Member(Status),
}

impl From<Rejection> for Failure {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        match Reason::of(status.message()) {
            Reason::AuthFailed
            | Reason::AuthOldRevision
            | Reason::InvalidAuthToken
            | Reason::PermissionDenied
            | Reason::UserEmpty
            | Reason::UserNotFound => Self::Denied,
            _ => Self::Member(status),
        }
    }
}

/// A member's cluster ID, and the last Raft entry that it has applied.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Position {
    /// The cluster ID.
    pub cluster_id: u64,
    /// The index of the last applied entry.
    pub raft_index: u64,
    /// The term of the last applied entry.
    pub raft_term: u64,
}

/// Statistics about a member, its cluster and its v2 store.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Statistics {
    /// The member ID.
    pub id: u64,
    /// The member's name.
    pub name: String,
    /// When the member started.
    pub started: Option<SystemTime>,
    /// The leader's ID, if it is known.
    pub leader: Option<u64>,
    /// When this member learned of the most recent leader.
    pub elected: Option<SystemTime>,
    /// All members, sorted by ID.
    pub members: Vec<Member>,
    /// The IDs of removed members.
    pub removed: Vec<u64>,
    /// The cluster-wide write counters.
    pub writes: Counters,
    /// The number of successful reads on this member.
    pub gets_succeeded: u64,
    /// The number of failed reads on this member.
    pub gets_failed: u64,
    /// The number of open watches on this member.
    pub watchers: i64,
}

/// Round-trip time statistics for one peer, over all probes so far.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Probes {
    /// The peer's member ID.
    pub id: u64,
    /// The number of probes that got a response.
    pub successes: u64,
    /// The number of probes that got no response in time.
    pub failures: u64,
    /// The latest round-trip time.
    pub current_ms: f64,
    /// The mean round-trip time.
    pub average_ms: f64,
    /// The standard deviation of the round-trip time.
    pub deviation_ms: f64,
    /// The shortest round-trip time.
    pub minimum_ms: f64,
    /// The longest round-trip time.
    pub maximum_ms: f64,
}

/// A list of strings in a record. It is optional, because etcd's responses distinguish a missing
/// list from an empty one.
pub type Names = Option<Vec<String>>;

/// A stored user record, or a request to change one.
#[derive(Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct User {
    /// The user name.
    pub user: String,
    /// The password hash in a stored record, or the plaintext password in a request.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "String::is_empty")]
    pub password: String,
    /// The names of the user's roles.
    pub roles: Names,
    /// The roles that a request grants.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub grant: Vec<String>,
    /// The roles that a request revokes.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub revoke: Vec<String>,
}

impl User {
    /// Returns the path of a user's record.
    #[must_use]
    pub fn path(name: &str) -> Path {
        Path::auth(format!("{USERS}/{name}").as_bytes())
    }

    /// Returns whether `roles` contains the role `name`.
    #[must_use]
    pub fn has_role(&self, name: &str) -> bool {
        self.roles.iter().flatten().any(|role| role == name)
    }

    /// Returns this record with the root role added, if the user is [`ROOT`]. That user always has
    /// the role.
    #[must_use]
    pub fn completed(mut self) -> Self {
        if self.user == ROOT && !self.has_role(ROOT) {
            self.roles.get_or_insert_default().push(ROOT.to_owned());
        }
        self
    }
}

/// A stored role record, or a request to change one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Role {
    /// The role name.
    pub role: String,
    /// The role's permissions.
    #[serde(deserialize_with = "or_default")]
    pub permissions: Permissions,
    /// The permissions that a request grants.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grant: Option<Permissions>,
    /// The permissions that a request revokes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revoke: Option<Permissions>,
}

impl Role {
    /// Returns the path of a role's record.
    #[must_use]
    pub fn path(name: &str) -> Path {
        Path::auth(format!("{ROLES}/{name}").as_bytes())
    }
}

/// The permissions of a role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Permissions {
    /// The permissions for keys.
    #[serde(deserialize_with = "or_default")]
    pub kv: Patterns,
}

/// The key patterns that a role may access. A pattern is a key, or a prefix followed by `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Patterns {
    /// The patterns for keys that may be read and watched.
    pub read: Names,
    /// The patterns for keys that may be written.
    pub write: Names,
}

/// Deserializes `null` as the default value, because Go accepts `null` for any type.
fn or_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Option::<T>::deserialize(deserializer).map(Option::unwrap_or_default)
}
