//! The v2 store of an open cluster. Clients write to it through etcd 3.4 and 3.5.
//!
//! etcd's index names the keys of a `POST`, and decides `prevIndex`. It also counts changes of
//! members, their names and the cluster's version. So an open member follows it in a record of its
//! own, and applies each write as an [imported request](Request::imported_after).
//!
//! The table of the store then depends only on the nodes and on that index. It has no history, so
//! it is equal on a member that has replayed the log and on one that has loaded a snapshot of etcd.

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

/// From this version on, etcd has no keys of the v2 API, and stops at a request that writes them.
pub(super) const FIRST_WITHOUT_V2: Version = Version::etcd(6);

/// From this version on, etcd refuses to update a directory.
const FIRST_WITHOUT_DIRECTORY_UPDATES: Version = Version::etcd(5);

/// The largest store with which a cluster is opened. Its JSON is several times as large, and the
/// message of a snapshot has at most 64 MiB.
const REOPEN_BYTES_MAX: u64 = 8 << 20;

/// What the clients of the v2 API have in a store of etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct V2Content {
    /// The keys, directories, users and roles.
    pub nodes: Vec<Node>,
    /// etcd's index of the store.
    pub index: u64,
}

impl V2Content {
    /// Writes the content to the engine of an open state with this cluster version. The engine must
    /// have no nodes, and no open machine.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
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
    /// The v2 store for an etcd that continues this state. It is empty in a closed cluster.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn v2_content(&self) -> Result<V2Content, Fault> {
        if self.open_version.is_none() {
            return Ok(V2Content::default());
        }
        Ok(V2Content { nodes: self.v2()?.nodes()?, index: read_index(&**self.snapshot.view())? })
    }
}

/// How often etcd changes its v2 store for a change of members that it admits.
#[must_use]
pub fn v2_index_increment(change: &MemberChange) -> u64 {
    // A removal deletes the member, and lists it among the removed ones.
    if matches!(change, MemberChange::Remove { .. }) { 2 } else { 1 }
}

/// Whether etcd of this version refuses a request that the store would apply.
///
/// # Errors
///
/// A fault of the engine.
pub fn is_refused_by_version(
    request: &Request,
    view: &dyn View,
    version: Option<Version>,
) -> Result<bool, Fault> {
    let applies =
        request.action() == Action::Update && version >= Some(FIRST_WITHOUT_DIRECTORY_UPDATES);
    let Some(path) = request.path().filter(|_| applies) else { return Ok(false) };
    Ok(Store::open(view)?.node(&path)?.is_some_and(|node| node.is_directory))
}

/// Why etcd of this version cannot get the data of a store, as a sentence for the operator.
pub(super) fn reopen_obstacle(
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
    /// Applies a write from the log of etcd. As in etcd, alarms, the quota and the users of the v3
    /// API do not restrict it.
    pub(crate) fn write_v2_as_etcd(&mut self, mut request: Request) -> Result<(), Halt> {
        if self.open_version.is_none() {
            // A leader can propose an expiry just before the cluster is closed, and repeats it.
            if request.stored_bytes().is_none() {
                return Ok(());
            }
            let why = "it is a write of the v2 API, and this member is not in an open cluster";
            return Err(Halt::Incompatible { index: self.position.index, why: why.into() });
        }
        if !is_refused_by_version(&request, self.group.tables(), self.cluster_version)? {
            request.imported_after = Some(read_index(self.group.tables())?);
            // The member of etcd that has received the request answers it.
            let _response = self.write_v2(&request)?;
        }
        Ok(())
    }

    /// Stores etcd's index after a request, or a piece of one, that has made so many events.
    pub(crate) fn track_v2_write(&mut self, request: &Request, events: u64) {
        if let Some(before) = request.imported_after.filter(|_| self.open_version.is_some()) {
            write_index(self.group.tables_mut(), before.saturating_add(events));
        }
    }

    /// Counts a change of members that is admitted.
    pub(crate) fn track_v2_member_change(&mut self, change: &MemberChange) -> Result<(), Fault> {
        self.raise_v2_index(v2_index_increment(change))
    }

    /// Counts a command that is applied, if etcd stores its effect in the v2 store.
    pub(super) fn track_v2_command(&mut self, operation: CommandOp<'_>) -> Result<(), Fault> {
        if let CommandOp::SetAttributes(set) = operation {
            let is_member = self.members.current.contains_key(&units::NodeId(set.member_id));
            return self.raise_v2_index(u64::from(is_member));
        }
        if !matches!(operation, CommandOp::SetVersion(_)) || self.open_version.is_none() {
            return Ok(());
        }
        if self.cluster_version >= Some(FIRST_WITHOUT_V2) {
            self.clear_v2()?;
        }
        self.raise_v2_index(1)
    }

    /// Prepares the store of a cluster that is opened. A member that loads a snapshot of etcd has
    /// no history, and would differ from the others when the cluster is closed again.
    pub(super) fn prepare_v2_for_reopen(&mut self) -> Result<(), Fault> {
        if !Store::open(self.group.tables())?.has_data()? {
            return self.clear_v2();
        }
        write_index(self.group.tables_mut(), self.v2.index);
        v2store::forget_history(self.group.tables_mut())?;
        self.v2 = Store::open(self.group.tables())?.summary();
        Ok(())
    }

    /// Opens a new cluster, and counts the changes that etcd's v2 store has had so far.
    pub(crate) fn bootstrap_as_mixed(&mut self, version: Version) -> Result<(), Fault> {
        debug_assert_eq!(
            (self.level.0, self.open_version),
            (0, None),
            "the cluster must be undecided"
        );
        let record = alloc::format!("{version}").into_bytes();
        self.group.tables_mut().put(CLUSTER, crate::tables::OPEN, record);
        self.open_version = Some(version);
        self.drop_timeline();
        let members = self.members.current.values();
        let changes = members.map(|member| 1 + u64::from(!member.client_urls.is_empty()));
        self.raise_v2_index(changes.sum::<u64>() + u64::from(self.cluster_version.is_some()))
    }

    fn raise_v2_index(&mut self, changes: u64) -> Result<(), Fault> {
        if self.open_version.is_some() {
            // No node expires up to the time 0, so this request only stores the index.
            let mut request = Request::sync(0);
            request.imported_after = Some(read_index(self.group.tables())?.saturating_add(changes));
            let _response = self.write_v2(&request)?;
        }
        Ok(())
    }

    /// Removes all records of a store that has no data, or whose data etcd has dropped. The history
    /// has at most [`v2store::EVENTS_MAX`] records.
    fn clear_v2(&mut self) -> Result<(), Fault> {
        let mut keys = Vec::new();
        for_each_record(self.group.tables(), v2store::TABLE, &mut |key, _| {
            keys.push(key.to_vec());
            Ok(())
        })?;
        for key in keys {
            self.group.tables_mut().delete(v2store::TABLE, key);
        }
        self.v2 = Store::open(self.group.tables())?.summary();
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
