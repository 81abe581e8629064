//! Replays an etcd log against etcd's v2 store, and translates the requests that modify the store
//! into etcdd commands.
//!
//! The v2 store's index is not recorded in the log, and membership changes advance it too. So an
//! in-memory copy of the store applies every entry, and each translated request records the store's
//! index from just before it. The result depends only on the entries up to that request, so all
//! members end up with identical logs.

use std::path::Path;
use std::sync::Arc;

use backend::Backend;
use mvcc::Overlay;
use state::mixed::{V2Content, V2Request, is_refused_by_version, v2_index_increment};
use state::{Command, CommandOp, MemberChange, Members, Published, Version};
use units::{Entry, EntryKind, NodeId};
use v2store::{Code, NoRecords, Node, Store};

use crate::Error;

/// The v2 store, as read from a `.snap` file.
#[derive(Default)]
pub(super) struct SnapV2Store {
    /// The keys, users and roles.
    pub(super) nodes: Vec<Node>,
    /// The store's current index, which every change advances.
    pub(super) index: u64,
    /// The v2 index of the last write to `nodes`.
    pub(super) last_write: u64,
    /// The cluster version.
    pub(super) version: Option<Version>,
}

/// etcd's v2 store and membership after the entries replayed so far. Like etcd, this keeps all of
/// it in memory.
pub(super) struct V2Replay {
    tables: Overlay,
    index: u64,
    version: Option<Version>,
    members: Arc<Members>,
    learners_max: usize,
}

impl SnapV2Store {
    /// Writes the store to an engine that has no v2 data yet.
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

impl V2Replay {
    /// Starts a replay from this store and this membership.
    pub(super) fn new(store: &SnapV2Store, members: Members, learners_max: usize) -> Self {
        let tables = store.tables();
        let members = Arc::new(members);
        Self { tables, index: store.index, version: store.version, members, learners_max }
    }

    /// Returns the v2 API data, and etcd's v2 index.
    pub(super) fn content(&self) -> Result<V2Content, Error> {
        Ok(V2Content { nodes: Store::open(&self.tables)?.nodes()?, index: self.index })
    }

    /// Applies the next entry. Returns the translated command if the entry modifies v2 keys, users
    /// or roles. `state` is only used to validate membership changes.
    pub(super) fn apply_entry(
        &mut self,
        entry: &Entry,
        state: &Published,
        log: &Path,
    ) -> Result<Option<Command>, Error> {
        let Some(mut request) = V2Request::of(entry).and_then(|request| request.to_store_request())
        else {
            let changes = self.apply_cluster_change(entry, state);
            self.index += changes;
            return Ok(None);
        };
        if is_refused_by_version(&request, &self.tables, self.version)? {
            return Ok(None);
        }
        request.imported_after = Some(self.index);
        let written = v2store::apply(&mut self.tables, &request, usize::MAX)?;
        if let Err(rejection) = &written.result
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
        Ok((written.events > 0).then(|| state::OwnCommand::V2(request).into()))
    }

    /// Tracks an entry that changes the membership, the cluster version or a member's attributes.
    /// etcd keeps these in the v2 store too, so this returns how far the entry advances the v2
    /// index.
    fn apply_cluster_change(&mut self, entry: &Entry, state: &Published) -> u64 {
        if let Some(change) = MemberChange::of_entry(entry) {
            let before = Arc::clone(&self.members);
            self.members =
                state::predict_members(state, Arc::clone(&before), entry, self.learners_max);
            // An accepted change always allocates a new `Members`, even if the content is equal.
            let is_admitted = !Arc::ptr_eq(&before, &self.members);
            return if is_admitted { v2_index_increment(&change) } else { 0 };
        }
        let (version, member) = version_and_member_set_by(entry);
        self.version = version.or(self.version);
        let is_member = member.is_some_and(|id| self.members.current.contains_key(&NodeId(id)));
        u64::from(version.is_some() || is_member)
    }
}

/// Returns the cluster version that an entry sets, and the ID of the member whose attributes it
/// sets.
pub(super) fn version_and_member_set_by(entry: &Entry) -> (Option<Version>, Option<u64>) {
    if let Some(request) = V2Request::of(entry) {
        let text = str::from_utf8(&request.value).ok().filter(|_| request.path == "/0/version");
        let path = String::from_utf8_lossy(&request.path);
        let member = member_id_in_path(&path).and_then(|id| u64::from_str_radix(id, 16).ok());
        return (text.and_then(|text| text.parse().ok()), member);
    }
    // Ignore a malformed command here. It is reported when the entry is translated.
    let data = (entry.kind == EntryKind::Normal).then(|| entry.data.clone());
    let command = data.and_then(|data| state::decode(data).ok()).unwrap_or_default();
    match CommandOp::of(&command) {
        CommandOp::SetVersion(set) => (set.ver.parse().ok(), None),
        CommandOp::SetAttributes(set) => (None, Some(set.member_id)),
        _ => (None, None),
    }
}

/// Extracts the hexadecimal member ID from a path of the form `/0/members/ID/attributes`.
pub(super) fn member_id_in_path(path: &str) -> Option<&str> {
    path.strip_prefix("/0/members/")?.strip_suffix("/attributes")
}

#[cfg(test)]
mod tests;
