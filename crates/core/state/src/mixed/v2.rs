//! Keeps the v2 store of a mixed cluster (one that etcd can join, so `mixed_version` is set) in
//! step with its etcd members. Clients write to that store through etcd 3.4 and 3.5.
//!
//! etcd's v2 store has its own index, which clients can observe: a `POST` uses it as the name of
//! the new key, and `prevIndex` is compared with it. The index also advances on changes to the
//! membership, member attributes and the cluster version. So a member of a mixed cluster tracks it
//! in a separate record, and passes it to each write as [`Request::imported_after`].
//!
//! The store's table then depends only on the nodes and on that index. It has no event history, so
//! it is identical on a member that replayed the log and on one that loaded a snapshot from etcd.

use alloc::vec::Vec;

use backend::{Backend, Fault, View};
use mvcc::Overlay;
use proto::V2_DEPTH_MAX;
use v2store::{Action, Node, Request, Store};

use crate::apply::context::ApplyContext;
use crate::codec::operation::CommandOp;
use crate::halt::Halt;
use crate::level::Version;
use crate::published::Published;
use crate::records::members::MemberChange;
use crate::tables::{CLUSTER, V2_INDEX, damaged, for_each_record};

/// From this version on, etcd has no v2 keys, and crashes on a request that writes them.
pub(super) const FIRST_WITHOUT_V2: Version = Version::etcd(6);

/// From this version on, etcd refuses to update a directory.
const FIRST_WITHOUT_DIRECTORY_UPDATES: Version = Version::etcd(5);

/// The largest v2 store with which an etcdd-only cluster can be made mixed. The store's JSON is
/// several times as large, and a snapshot message is limited to 64 MiB.
const REOPEN_BYTES_MAX: u64 = 8 << 20;

/// The client data in etcd's v2 store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct V2Content {
    /// The keys, directories, users and roles.
    pub nodes: Vec<Node>,
    /// etcd's v2 store index.
    pub index: u64,
}

impl V2Content {
    /// Writes the content to the engine of a mixed cluster with this cluster version. The engine
    /// must contain no v2 nodes, and must not be in use by a state machine.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does.
    pub fn write(&self, backend: &dyn Backend, version: Option<Version>) -> Result<(), Fault> {
        let mut tables = Overlay::new(backend.view());
        if version < Some(FIRST_WITHOUT_V2) {
            v2store::load(&mut tables, &self.nodes, self.index);
        }
        write_index(&mut tables, self.index);
        backend.write(tables.into_batch())
    }
}

impl Published {
    /// Returns the v2 data for an etcd member that takes over this state. It is empty in an
    /// etcdd-only cluster.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does.
    pub fn v2_content(&self) -> Result<V2Content, Fault> {
        if self.mixed_version.is_none() {
            return Ok(V2Content::default());
        }
        Ok(V2Content { nodes: self.v2()?.nodes()?, index: read_index(&**self.snapshot.view())? })
    }
}

/// Returns how far etcd's v2 index advances when etcd accepts a membership change.
#[must_use]
pub fn v2_index_increment(change: &MemberChange) -> u64 {
    // A removal is two writes: it deletes the member, and adds it to the removed members.
    if matches!(change, MemberChange::Remove { .. }) { 2 } else { 1 }
}

/// Returns whether etcd of this version refuses a request that etcdd's store would apply.
///
/// # Errors
///
/// Fails if the storage engine does.
pub fn is_refused_by_version(
    request: &Request,
    view: &dyn View,
    version: Option<Version>,
) -> Result<bool, Fault> {
    let rejects_directory =
        request.action() == Action::Update && version >= Some(FIRST_WITHOUT_DIRECTORY_UPDATES);
    let Some(path) = request.path().filter(|_| rejects_directory) else { return Ok(false) };
    Ok(Store::open(view)?.node(&path)?.is_some_and(|node| node.is_directory))
}

/// Returns the reason why the v2 data cannot be handed to etcd of this version, as a message for
/// the operator.
pub(super) fn reopen_blocker(
    view: &dyn View,
    version: Version,
) -> Result<Option<&'static str>, Fault> {
    let store = Store::open(view)?;
    let fits_json = |node: &Node| {
        let depth = node.key().split(|byte| *byte == b'/').skip(1).count();
        let is_text = |bytes: &[u8]| str::from_utf8(bytes).is_ok();
        depth <= V2_DEPTH_MAX && is_text(node.key()) && is_text(node.value())
    };
    Ok(if !store.has_data()? {
        None
    } else if version >= FIRST_WITHOUT_V2 {
        Some("the v2 API has keys, users or roles: delete them, or choose etcd 3.5")
    } else if store.summary().bytes > REOPEN_BYTES_MAX {
        Some("the v2 API has too much data for a snapshot of etcd: delete some")
    } else if !store.nodes()?.iter().all(fits_json) {
        Some("the v2 API has keys that are too deep or not UTF-8, or such values: delete them")
    } else {
        None
    })
}

impl ApplyContext<'_> {
    /// Applies a v2 write that etcd proposed. As in etcd, it is not restricted by alarms, the quota
    /// or v3 authentication.
    pub(crate) fn write_v2_as_etcd(&mut self, mut request: Request) -> Result<(), Halt> {
        if self.mixed_version.is_none() {
            // A leader can propose the removal of expired nodes just before the cluster becomes
            // etcdd-only. Skipping it is safe, because the leader proposes it again.
            if request.stored_bytes().is_none() {
                return Ok(());
            }
            let reason = "it is a write of the v2 API, and this member is not in a mixed cluster";
            return Err(Halt::Incompatible { index: self.position.index, why: reason.into() });
        }
        if !is_refused_by_version(&request, self.batch.tables(), self.cluster_version)? {
            request.imported_after = Some(read_index(self.batch.tables())?);
            // The etcd member that received the request responds to the client.
            let _response = self.write_v2(&request)?;
        }
        Ok(())
    }

    /// Stores etcd's v2 index after a request, or one chunk of a request. The index advances by
    /// `event_count`, the number of events that the request produced.
    pub(crate) fn track_v2_write(&mut self, request: &Request, event_count: u64) {
        if let Some(before) = request.imported_after.filter(|_| self.mixed_version.is_some()) {
            write_index(self.batch.tables_mut(), before.saturating_add(event_count));
        }
    }

    /// Advances the v2 index for an accepted membership change.
    pub(crate) fn track_v2_member_change(&mut self, change: &MemberChange) -> Result<(), Fault> {
        self.raise_v2_index(v2_index_increment(change))
    }

    /// Advances the v2 index for an applied command, if etcd records that command's effect in its
    /// v2 store.
    pub(super) fn track_v2_command(&mut self, operation: CommandOp<'_>) -> Result<(), Fault> {
        if let CommandOp::SetAttributes(set) = operation {
            let is_member = self.members.current.contains_key(&units::NodeId(set.member_id));
            return self.raise_v2_index(u64::from(is_member));
        }
        if !matches!(operation, CommandOp::SetVersion(_)) || self.mixed_version.is_none() {
            return Ok(());
        }
        if self.cluster_version >= Some(FIRST_WITHOUT_V2) {
            self.clear_v2()?;
        }
        self.raise_v2_index(1)
    }

    /// Prepares the v2 store for a mixed cluster, and drops its event history. A member that
    /// loads a snapshot from etcd has no history, so it would differ from the others once the
    /// cluster is etcdd-only again.
    pub(super) fn prepare_v2_for_reopen(&mut self) -> Result<(), Fault> {
        if !Store::open(self.batch.tables())?.has_data()? {
            return self.clear_v2();
        }
        write_index(self.batch.tables_mut(), self.v2.index);
        v2store::forget_history(self.batch.tables_mut())?;
        self.v2 = Store::open(self.batch.tables())?.summary();
        Ok(())
    }

    /// Makes a new cluster a mixed cluster, and sets the v2 index to the number of changes that
    /// etcd's v2 store has had so far.
    pub(crate) fn bootstrap_as_mixed(&mut self, version: Version) -> Result<(), Fault> {
        debug_assert_eq!(
            (self.level.0, self.mixed_version),
            (0, None),
            "a newly bootstrapped cluster must be at level 0, and not yet mixed"
        );
        let record = alloc::format!("{version}").into_bytes();
        self.batch.tables_mut().put(CLUSTER, crate::tables::MIXED_VERSION, record);
        self.mixed_version = Some(version);
        self.drop_timeline();
        let members = self.members.current.values();
        let changes = members.map(|member| 1 + u64::from(!member.client_urls.is_empty()));
        self.raise_v2_index(changes.sum::<u64>() + u64::from(self.cluster_version.is_some()))
    }

    fn raise_v2_index(&mut self, changes: u64) -> Result<(), Fault> {
        if self.mixed_version.is_some() {
            // No node expires by time 0, so this request only stores the index.
            let mut request = Request::sync(0);
            request.imported_after = Some(read_index(self.batch.tables())?.saturating_add(changes));
            let _response = self.write_v2(&request)?;
        }
        Ok(())
    }

    /// Removes all records of a v2 store that has no data, or whose data etcd has dropped. The
    /// event history has at most [`v2store::EVENTS_MAX`] records.
    fn clear_v2(&mut self) -> Result<(), Fault> {
        let mut keys = Vec::new();
        for_each_record(self.batch.tables(), v2store::TABLE, &mut |key, _| {
            keys.push(key.to_vec());
            Ok(())
        })?;
        for key in keys {
            self.batch.tables_mut().delete(v2store::TABLE, key);
        }
        self.v2 = Store::open(self.batch.tables())?.summary();
        Ok(())
    }
}

fn read_index(view: &dyn View) -> Result<u64, Fault> {
    let Some(value) = view.get(CLUSTER, V2_INDEX)? else { return Ok(0) };
    let bytes = value[..].try_into().map_err(|_| damaged(CLUSTER, "the v2 index is malformed"))?;
    Ok(u64::from_be_bytes(bytes))
}

fn write_index(tables: &mut Overlay, index: u64) {
    tables.put(CLUSTER, V2_INDEX, index.to_be_bytes().to_vec());
}
