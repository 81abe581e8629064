//! Follows the v2 store through a log of etcd, and translates the requests that change it.
//!
//! The index of the store is not in the log, and also counts changes of members. So a copy of the
//! store in memory applies every entry, and each translated request names the index before it. The
//! result depends only on the entries up to the request, so all members get equal logs.

use std::path::Path;
use std::sync::Arc;

use backend::Backend;
use bytes::Bytes;
use mvcc::Overlay;
use prost::Message;
use state::{Command, MemberChange, Members, Published, Version};
use units::{Entry, EntryKind, NodeId};
use v2store::{Action, Code, Method, NoRecords, Node, Request, Store};

use crate::Error;

/// From this version on, etcd refuses to update a directory.
const FIXED_DIRECTORIES: Version = Version { major: 3, minor: 5, patch: 0 };

/// etcd creates a node without a TTL if its time of expiry is before the year 2000. A very long TTL
/// overflows to such a time.
const EARLIEST_EXPIRY_NS: i64 = 946_684_800_000_000_000;

/// A request of the v2 API. etcd 3.4 and 3.5 also publish names and versions with them.
#[derive(Clone, Message)]
pub(super) struct V2Request {
    #[prost(string, tag = "2")]
    pub(super) method: String,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) value: Bytes,
    #[prost(bool, tag = "5")]
    is_directory: bool,
    #[prost(bytes = "bytes", tag = "6")]
    prev_value: Bytes,
    #[prost(uint64, tag = "7")]
    prev_index: u64,
    #[prost(bool, optional, tag = "8")]
    prev_exist: Option<bool>,
    #[prost(int64, tag = "9")]
    expiry_ns: i64,
    #[prost(bool, tag = "12")]
    is_recursive: bool,
    #[prost(int64, tag = "15")]
    time_ns: i64,
    #[prost(bool, optional, tag = "17")]
    refresh: Option<bool>,
}

/// The v2 store in a `.snap` file.
#[derive(Default)]
pub(super) struct V2Store {
    /// The keys, users and roles.
    pub(super) nodes: Vec<Node>,
    pub(super) index: u64,
    /// The index of the last change of these nodes.
    pub(super) last_write: u64,
    /// The cluster's version.
    pub(super) version: Option<Version>,
}

/// The state of etcd after the entries so far. etcd keeps all of it in memory, too.
pub(super) struct V2Log {
    tables: Overlay,
    index: u64,
    version: Option<Version>,
    members: Arc<Members>,
    learners_max: usize,
}

impl V2Request {
    /// The request in an entry, if it has one. Commands have no field 2.
    pub(super) fn of(entry: &Entry) -> Option<Self> {
        let request =
            (entry.kind == EntryKind::Normal).then(|| Self::decode(entry.data.clone()))?;
        request.ok().filter(|request| !request.method.is_empty())
    }

    /// Whether the request may create a key, a directory, a user or a role.
    pub(super) fn may_create(&self) -> bool {
        let is_about_cluster = self.path == "/0/version"
            || attributes_of(&String::from_utf8_lossy(&self.path)).is_some();
        matches!(self.method.as_str(), "PUT" | "POST") && !is_about_cluster
    }

    /// The same request for the store; `None` for a read, and for a path of the cluster's own data.
    fn for_store(&self) -> Option<Request> {
        let method = match self.method.as_str() {
            "PUT" => Method::Put,
            "POST" => Method::Post,
            "DELETE" => Method::Delete,
            "SYNC" => return Some(Request::sync(self.time_ns)),
            _ => return None,
        };
        let mut request = Request::new(method, &v2store::Path::stored(&as_in_json(&self.path))?);
        request.value = as_in_json(&self.value);
        request.is_directory = self.is_directory;
        request.prev_value = as_in_json(&self.prev_value);
        request.prev_index = self.prev_index;
        request.prev_exist = self.prev_exist;
        let creates = matches!(request.action(), Action::Set | Action::Create);
        let is_permanent = self.expiry_ns == 0 || (creates && self.expiry_ns < EARLIEST_EXPIRY_NS);
        request.expiry_ns = if is_permanent { 0 } else { self.expiry_ns.max(1) };
        request.is_recursive = self.is_recursive;
        request.is_refresh = self.refresh == Some(true);
        Some(request)
    }
}

impl V2Store {
    /// Writes the store to an engine that has none.
    pub(super) fn write(&self, backend: &dyn Backend) -> Result<(), Error> {
        if !self.nodes.is_empty() {
            backend.write(self.tables().into_batch())?;
        }
        Ok(())
    }

    fn tables(&self) -> Overlay {
        let mut tables = Overlay::new(Arc::new(NoRecords));
        v2store::load(&mut tables, &self.nodes, self.last_write);
        tables
    }
}

impl V2Log {
    /// Begins to follow a store.
    pub(super) fn new(store: &V2Store, members: Members, learners_max: usize) -> Self {
        let (tables, members) = (store.tables(), Arc::new(members));
        Self { tables, index: store.index, version: store.version, members, learners_max }
    }

    /// Whether the store has keys, directories, users or roles.
    pub(super) fn has_data(&self) -> Result<bool, Error> {
        Ok(Store::open(&self.tables)?.has_data()?)
    }

    /// Takes the next entry into account. Returns its command if it changes keys, users or roles of
    /// the v2 API. `state` can be any state of the machine.
    pub(super) fn follow(
        &mut self,
        entry: &Entry,
        state: &Published,
        log: &Path,
    ) -> Result<Option<Command>, Error> {
        let Some(mut request) = V2Request::of(entry).and_then(|request| request.for_store()) else {
            let changes = self.changes_of_cluster(entry, state);
            self.index += changes;
            return Ok(None);
        };
        if self.is_refused_by_version(&request)? {
            return Ok(None);
        }
        request.imported_after = Some(self.index);
        let written = v2store::apply(&mut self.tables, &request, usize::MAX)?;
        if let Err(rejection) = &written.answer
            && rejection.code() == Code::InvalidField
        {
            return Err(Error::DataDir(format!(
                "entry {} of the raft log in {} cannot be converted: in the v2 API, {}",
                entry.index,
                log.display(),
                rejection.cause
            )));
        }
        self.index += written.events;
        Ok((written.events > 0).then(|| state::v2::command(&request)))
    }

    fn is_refused_by_version(&self, request: &Request) -> Result<bool, Error> {
        let applies = request.action() == Action::Update && self.version >= Some(FIXED_DIRECTORIES);
        let Some(path) = request.path().filter(|_| applies) else { return Ok(false) };
        let node = Store::open(&self.tables)?.node(&path)?;
        Ok(node.is_some_and(|node| node.is_directory))
    }

    /// How often etcd changes its own part of the store for an entry.
    fn changes_of_cluster(&mut self, entry: &Entry, state: &Published) -> u64 {
        if let Some(change) = MemberChange::of_entry(entry) {
            let before = Arc::clone(&self.members);
            self.members = state::foresee(state, Arc::clone(&before), entry, self.learners_max);
            // Members are copied if the change is admitted, even if it leaves them equal.
            let is_admitted = !Arc::ptr_eq(&before, &self.members);
            // A removal deletes the member, and lists it among the removed ones.
            let changes = if matches!(change, MemberChange::Remove { .. }) { 2 } else { 1 };
            return if is_admitted { changes } else { 0 };
        }
        let (version, member) = published_by(entry);
        self.version = version.or(self.version);
        let is_member = member.is_some_and(|id| self.members.current.contains_key(&NodeId(id)));
        u64::from(version.is_some() || is_member)
    }
}

/// The cluster's version that an entry sets, and the member whose attributes it sets.
pub(super) fn published_by(entry: &Entry) -> (Option<Version>, Option<u64>) {
    if let Some(request) = V2Request::of(entry) {
        let text = str::from_utf8(&request.value).ok().filter(|_| request.path == "/0/version");
        let path = String::from_utf8_lossy(&request.path);
        let member = attributes_of(&path).and_then(|id| u64::from_str_radix(id, 16).ok());
        return (text.and_then(|text| text.parse().ok()), member);
    }
    // The translation of the entry reports a malformed command.
    let data = (entry.kind == EntryKind::Normal).then(|| entry.data.clone());
    let command = data.and_then(|data| state::decode(data).ok()).unwrap_or_default();
    let version = command.cluster_version_set.and_then(|set| set.ver.parse().ok());
    (version, command.cluster_member_attr_set.map(|set| set.member_id))
}

/// The hexadecimal id in the path of a member's attributes.
pub(super) fn attributes_of(path: &str) -> Option<&str> {
    path.strip_prefix("/0/members/")?.strip_suffix("/attributes")
}

/// Replaces each byte that is not UTF-8, as etcd does in its answers and in `.snap` files.
fn as_in_json(bytes: &[u8]) -> Bytes {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    text.into()
}

#[cfg(test)]
mod tests;
