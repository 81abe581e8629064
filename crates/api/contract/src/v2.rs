//! The contract for the store of etcd's v2 API. It needs the feature `v2`.
//!
//! ```text
//!   Store::log_in ──► Session ──► apply, get, watch, statistics
//! ```
//!
//! A [`Session`] serves one HTTP request. It checks each call against the users of both APIs.
//! Users and roles of the v2 API are JSON records below [`Path::auth`].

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

/// The name of the administrator, and of the role that permits everything. That role has no record.
pub const ROOT: &str = "root";

/// The role of clients without credentials.
pub const GUEST: &str = "guest";

/// The store of one member.
#[async_trait]
pub trait Store: Send + Sync {
    /// The values for the headers of an answer.
    fn position(&self) -> Position;

    /// Finds out who the caller is. A password takes precedence over the caller's token and
    /// certificate. Wrong credentials of the v2 API give a session without roles.
    ///
    /// # Errors
    ///
    /// [`Failure::Denied`] if the authentication of the v3 API excludes the caller.
    async fn log_in(
        &self,
        caller: &Caller,
        basic: Option<&Basic>,
    ) -> Result<Box<dyn Session>, Failure>;
}

/// The store as one caller can use it.
#[async_trait]
pub trait Session: Send + Sync {
    /// Replicates a write, and waits until it is applied.
    async fn apply(&self, request: &Request, suffix: Suffix) -> Result<Event, Failure>;

    /// Reads a node. Also returns the index of the store.
    async fn get(&self, query: &Query) -> Result<(Listing, u64), Failure>;

    /// Watches a node from `wait_index` on, or from the next change if that is 0. Also returns the
    /// index of the store. The events end with an error when the member stops.
    async fn watch(&self, query: &Query, wait_index: u64) -> Result<(Events, u64), Failure>;

    /// Describes the member, its cluster and its store.
    async fn statistics(&self) -> Result<Statistics, Failure>;

    /// Measures the round trip to each other member.
    async fn probe_peers(&self) -> Vec<Probes>;

    /// Refuses a caller that cannot manage users and roles, so that a front end can refuse it
    /// before it examines the request.
    fn check_root(&self) -> Result<(), Failure>;

    /// The hash of a password, for the record of a user.
    async fn hash(&self, password: &str) -> Result<String, Failure>;

    /// The caller with which [`Cluster`](crate::Cluster) changes members for this session.
    async fn administrator(&self) -> Result<Caller, Failure>;
}

/// The events of a watch. They end after the first error.
pub type Events = BoxStream<'static, Result<Event, Failure>>;

/// The credentials of HTTP's Basic authentication.
pub struct Basic {
    /// The name of a user.
    pub name: String,
    /// Its password.
    pub password: Vec<u8>,
}

/// How the client has ended a key. Both forms name the same node. As in etcd, the permission `/a/*`
/// covers `/a/`, but not `/a`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suffix {
    /// With a name.
    Name,
    /// With a slash.
    Slash,
}

/// What a read or a watch covers.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Query {
    /// The node.
    pub path: Path,
    /// How the client has ended the key.
    pub suffix: Suffix,
    /// Whether it covers all nodes below.
    pub scope: Scope,
    /// Whether a read must see all writes that were completed before it.
    pub is_linearizable: bool,
}

impl Query {
    /// A query for one node in the member's own state.
    #[must_use]
    pub fn new(path: Path) -> Self {
        Self { path, suffix: Suffix::Name, scope: Scope::Node, is_linearizable: false }
    }
}

/// Why a call has failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// The caller has no permission.
    #[error("Insufficient credentials")]
    Denied,
    /// The store has rejected the request.
    #[error("{}", .0.cause)]
    Rejected(Rejection),
    /// The member has failed. A write may have been applied.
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

/// The cluster of a member, and the last entry that it has applied.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Position {
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The index of the entry.
    pub raft_index: u64,
    /// The term of the entry.
    pub raft_term: u64,
}

/// A member, its cluster and its store.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Statistics {
    /// The id of the member.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// When it has started.
    pub started: Option<SystemTime>,
    /// The id of the leader, if it is known.
    pub leader: Option<u64>,
    /// When the newest leader became known.
    pub elected: Option<SystemTime>,
    /// All members, sorted by id.
    pub members: Vec<Member>,
    /// The ids of removed members.
    pub removed: Vec<u64>,
    /// The writes of the cluster.
    pub writes: Counters,
    /// The reads of this member that have succeeded.
    pub gets_succeeded: u64,
    /// The reads of this member that were rejected.
    pub gets_failed: u64,
    /// The open watches of this member.
    pub watchers: i64,
}

/// The results of all measurements of the round trip to one member.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Probes {
    /// The id of the member.
    pub id: u64,
    /// How often it has answered.
    pub successes: u64,
    /// How often it has not answered in time.
    pub failures: u64,
    /// The last round trip.
    pub current_ms: f64,
    /// The mean.
    pub average_ms: f64,
    /// The standard deviation.
    pub deviation_ms: f64,
    /// The shortest round trip.
    pub minimum_ms: f64,
    /// The longest round trip.
    pub maximum_ms: f64,
}

/// A list in a record. etcd's answers distinguish a missing list from an empty one.
pub type Names = Option<Vec<String>>;

/// The record of a user, and the request that changes it.
#[derive(Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct User {
    /// The name.
    pub user: String,
    /// In a record, the hash of the password. In a request, the password.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "String::is_empty")]
    pub password: String,
    /// The names of its roles.
    pub roles: Names,
    /// The roles that a request adds.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub grant: Vec<String>,
    /// The roles that a request removes.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub revoke: Vec<String>,
}

impl User {
    /// The path of a user's record.
    #[must_use]
    pub fn path(name: &str) -> Path {
        Path::auth(format!("{USERS}/{name}").as_bytes())
    }

    /// Whether its list has this role.
    #[must_use]
    pub fn has_role(&self, name: &str) -> bool {
        self.roles.iter().flatten().any(|role| role == name)
    }

    /// The same user with the role that its name implies: [`ROOT`] cannot lose its role.
    #[must_use]
    pub fn completed(mut self) -> Self {
        if self.user == ROOT && !self.has_role(ROOT) {
            self.roles.get_or_insert_default().push(ROOT.to_owned());
        }
        self
    }
}

/// The record of a role, and the request that changes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Role {
    /// The name.
    pub role: String,
    /// What the role permits.
    #[serde(deserialize_with = "or_default")]
    pub permissions: Permissions,
    /// The permissions that a request adds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grant: Option<Permissions>,
    /// The permissions that a request removes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revoke: Option<Permissions>,
}

impl Role {
    /// The path of a role's record.
    #[must_use]
    pub fn path(name: &str) -> Path {
        Path::auth(format!("{ROLES}/{name}").as_bytes())
    }
}

/// What a role permits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Permissions {
    /// The permissions for keys.
    #[serde(deserialize_with = "or_default")]
    pub kv: Patterns,
}

/// Keys, and prefixes of keys that end with `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Patterns {
    /// Those that can be read and watched.
    pub read: Names,
    /// Those that can be changed.
    pub write: Names,
}

/// Go accepts `null` for a value of any type.
fn or_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Option::<T>::deserialize(deserializer).map(Option::unwrap_or_default)
}
