//! The engine tables other than those of the keyspace, and the format of their keys and values.
//! `BE` means big-endian, and `·` concatenation. For continuations, see `apply/chunks.rs`.
//!
//! ```text
//!   meta             "applied"      → term u64 BE · index u64 BE; while a command is partly
//!                                     written: · changes u32 BE · its continuation
//!                    "conf-state"   → raftpb.ConfState
//!   leases           ID u64 BE      → leasepb.Lease, as in etcd's file
//!   lease-keys       ID u64 BE · key → empty; `mvcc` shortens long keys with a hash
//!   alarms           etcdserverpb.AlarmMember → empty, as in etcd's file
//!   cluster          "clusterVersion" → text, as in etcd's file
//!                    "downgrade"    → JSON, as in etcd's file
//!                    "open"         → in a mixed cluster, the version that is reported to etcd,
//!                                     as text; see also `out_of_service.rs`
//!                    "origin"       → the etcd version that the cluster migrated from, as text
//!                    "floor"        → term u64 BE · index u64 BE; see `Published::floor`
//!                    "v2Index"      → in a mixed cluster, the index of etcd's v2 store, u64 BE
//!                    "quota/" · prefix → proto::limits::PrefixQuota, with its usage
//!                    "user/" · name → proto::limits::UserLimit
//!                    "registry"     → proto::autopilotpb::Registry
//!                    "backups"      → recovery::ledger::BackupLedger
//!                    "timeline"     → the text form of recovery::Timeline
//!   members          ID, 16 hexadecimal digits → JSON, as in etcd's file
//!   members-removed  ID, 16 hexadecimal digits → "removed", as in etcd's file
//!   auth             "authEnabled" → one byte, "authRevision" → u64 BE, as in etcd's file
//!   authRoles        name → authpb.Role, as in etcd's file
//!   authUsers        name → authpb.User, as in etcd's file
//!   v2               see the `v2store` crate
//! ```

use alloc::format;
use alloc::vec::Vec;
use core::ops::Bound;

use backend::{Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;
use prost::Message;
use proto::raftpb;
use units::{ConfState, Index, LeaseId, NodeId, Position, Term};

pub(crate) const META: Table = Table { id: 0, name: "meta" };
pub(crate) const LEASES: Table = Table { id: 6, name: "leases" };
pub(crate) const LEASE_KEYS: Table = Table { id: 7, name: "lease-keys" };
pub(crate) const ALARMS: Table = Table { id: 8, name: "alarms" };
pub(crate) const CLUSTER: Table = Table { id: 9, name: "cluster" };
pub(crate) const MEMBERS: Table = Table { id: 10, name: "members" };
pub(crate) const MEMBERS_REMOVED: Table = Table { id: 11, name: "members-removed" };
pub(crate) const AUTH: Table = Table { id: 12, name: "auth" };
pub(crate) const AUTH_ROLES: Table = Table { id: 13, name: "authRoles" };
pub(crate) const AUTH_USERS: Table = Table { id: 14, name: "authUsers" };

/// The tables of this crate.
pub(crate) const STATE_TABLES: [Table; 11] = [
    META,
    LEASES,
    LEASE_KEYS,
    ALARMS,
    CLUSTER,
    MEMBERS,
    MEMBERS_REMOVED,
    AUTH,
    AUTH_ROLES,
    AUTH_USERS,
    v2store::TABLE,
];

/// The tables that the first release does not have.
pub(crate) const TABLES_AFTER_FIRST_RELEASE: [Table; 4] =
    [AUTH, AUTH_ROLES, AUTH_USERS, v2store::TABLE];

pub(crate) const APPLIED: &[u8] = b"applied";
pub(crate) const AUTH_REVISION: &[u8] = b"authRevision";
pub(crate) const BACKUPS: &[u8] = b"backups";
pub(crate) const CONF_STATE: &[u8] = b"conf-state";
pub(crate) const CLUSTER_VERSION: &[u8] = b"clusterVersion";
pub(crate) const DOWNGRADE: &[u8] = b"downgrade";
pub(crate) const MIXED_VERSION: &[u8] = b"open";
pub(crate) const ORIGIN: &[u8] = b"origin";
pub(crate) const FLOOR: &[u8] = b"floor";
pub(crate) const V2_INDEX: &[u8] = b"v2Index";
pub(crate) const QUOTA: &[u8] = b"quota/";
pub(crate) const REGISTRY: &[u8] = b"registry";
pub(crate) const TIMELINE: &[u8] = b"timeline";
pub(crate) const USER_LIMIT: &[u8] = b"user/";

/// Returns whether a record is the initial auth revision, from before any change to users or roles.
/// etcd stores that record, and etcdd does not. A member of a mixed cluster drops it, so that its
/// state is the same whether or not it has loaded a snapshot from etcd.
pub(crate) fn is_first_auth_revision(table: Table, key: &[u8], value: &[u8]) -> bool {
    table == AUTH && key == AUTH_REVISION && value == 1_u64.to_be_bytes()
}

/// Builds the data corruption error for a malformed record.
pub(crate) fn damaged(table: Table, problem: impl core::fmt::Display) -> Fault {
    Fault::Corrupt { file: format!("table {}", table.name), what: format!("{problem}") }
}

/// Called with the key and the value of each record.
pub(crate) type TableVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), Fault>;

/// Passes every record of a table to the visitor. The visitor's first error stops the scan.
pub(crate) fn for_each_record(
    view: &dyn View,
    table: Table,
    visit: TableVisitor<'_>,
) -> Result<(), Fault> {
    let mut fault = None;
    let unbounded = (Bound::Unbounded, Bound::Unbounded);
    view.scan(table, unbounded, Direction::Ascending, Projection::Records, &mut |key, value| {
        match visit(key, value) {
            Ok(()) => Step::Next,
            Err(error) => {
                fault = Some(error);
                Step::Stop
            }
        }
    })?;
    fault.map_or(Ok(()), Err)
}

pub(crate) fn encode_position(position: Position) -> Vec<u8> {
    [position.term.0.to_be_bytes(), position.index.0.to_be_bytes()].concat()
}

/// Reads the position of the last applied entry from an engine, without loading any other state.
///
/// # Errors
///
/// Fails if the storage engine does, or the record is malformed.
pub fn applied_position(view: &dyn View) -> Result<Position, Fault> {
    Ok(read_position(view)?.0)
}

/// Reads the position of the last applied entry, or the default if none was applied. If that entry
/// is only partly written, also returns its encoded progress (see `apply/chunks.rs`).
pub(crate) fn read_position(view: &dyn View) -> Result<(Position, Bytes), Fault> {
    let Some(bytes) = view.get(META, APPLIED)? else {
        return Ok((Position::default(), Bytes::new()));
    };
    let position = decode_position(&bytes);
    let position = position.ok_or_else(|| damaged(META, "the applied position is malformed"))?;
    Ok((position, bytes.slice(2 * size_of::<u64>()..)))
}

/// Reads the [log floor](crate::Published::floor).
pub(crate) fn read_floor(view: &dyn View) -> Result<Option<Position>, Fault> {
    let Some(bytes) = view.get(CLUSTER, FLOOR)? else { return Ok(None) };
    decode_position(&bytes).map(Some).ok_or_else(|| damaged(CLUSTER, "the floor is malformed"))
}

fn decode_position(bytes: &[u8]) -> Option<Position> {
    let [term, index, ..] = bytes.as_chunks::<8>().0 else { return None };
    let term = u64::from_be_bytes(*term);
    let index = u64::from_be_bytes(*index);
    Some(Position { term: Term(term), index: Index(index) })
}

pub(crate) fn encode_conf_state(state: &ConfState) -> Vec<u8> {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let state = raftpb::ConfState {
        voters: ids(&state.voters),
        learners: ids(&state.learners),
        voters_outgoing: ids(&state.voters_outgoing),
        learners_next: ids(&state.learners_next),
        auto_leave: Some(state.auto_leave),
    };
    state.encode_to_vec()
}

/// Reads the Raft configuration. It is empty if no member was ever added.
pub(crate) fn read_conf_state(view: &dyn View) -> Result<ConfState, Fault> {
    let Some(bytes) = view.get(META, CONF_STATE)? else {
        return Ok(ConfState::default());
    };
    let state = raftpb::ConfState::decode(bytes)
        .map_err(|_| damaged(META, "the raft configuration is malformed"))?;
    let nodes = |ids: Vec<u64>| ids.into_iter().map(NodeId).collect();
    Ok(ConfState {
        auto_leave: state.auto_leave(),
        voters: nodes(state.voters),
        learners: nodes(state.learners),
        voters_outgoing: nodes(state.voters_outgoing),
        learners_next: nodes(state.learners_next),
    })
}

/// Returns a lease's key in the `leases` table. Negative IDs sort after positive ones, but nothing
/// depends on their order.
pub(crate) fn lease_key(id: LeaseId) -> Bytes {
    Bytes::copy_from_slice(&id.0.to_be_bytes())
}

pub(crate) fn lease_exists(view: &dyn View, id: LeaseId) -> Result<bool, Fault> {
    Ok(view.get(LEASES, &lease_key(id))?.is_some())
}

/// Returns the `lease-keys` key that records that `key` is attached to a lease.
pub(crate) fn attachment_key(id: LeaseId, key: &[u8]) -> Vec<u8> {
    [&id.0.to_be_bytes()[..], key].concat()
}

/// Extracts the lease ID from a `lease-keys` key.
pub(crate) fn attachment_lease_id(key: &[u8]) -> LeaseId {
    let id = key.first_chunk().expect("every key in lease-keys starts with a lease ID");
    LeaseId(i64::from_be_bytes(*id))
}

/// Passes the keys that are attached to a lease to the visitor, in ascending order, starting at
/// `first`.
pub(crate) fn for_each_attached_key(
    view: &dyn View,
    id: LeaseId,
    first: &[u8],
    visit: &mut dyn FnMut(&[u8]) -> Step,
) -> Result<(), Fault> {
    let start = attachment_key(id, first);
    let end = attachments_end(id);
    let bounds =
        (Bound::Included(&start[..]), end.as_deref().map_or(Bound::Unbounded, Bound::Excluded));
    let view = mvcc::Unfolded(view);
    view.scan(LEASE_KEYS, bounds, Direction::Ascending, Projection::Keys, &mut |key, _| {
        visit(&key[size_of::<LeaseId>()..])
    })
}

/// Returns the exclusive upper bound of a lease's keys in `lease-keys`. Returns `None` for ID −1,
/// which is the highest as an unsigned number, so its keys extend to the end of the table.
pub(crate) fn attachments_end(id: LeaseId) -> Option<Vec<u8>> {
    id.0.cast_unsigned().checked_add(1).map(|next| next.to_be_bytes().to_vec())
}

/// Returns a member's key in the `members` and `members-removed` tables.
pub(crate) fn member_key(id: NodeId) -> Bytes {
    format!("{:016x}", id.0).into()
}

/// Parses a member ID from a key, with or without leading zeros.
pub(crate) fn read_member_key(key: &[u8]) -> Option<NodeId> {
    u64::from_str_radix(str::from_utf8(key).ok()?, 16).ok().map(NodeId)
}
