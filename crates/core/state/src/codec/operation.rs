//! What a [`Command`] means, and the commands for meanings that etcd does not have.
//!
//! `Command` is etcd's message, and logs keep it. So these meanings use requests that no client can
//! send, and that change nothing in a program that does not know them:
//!
//! ```text
//!   a write of the v2 API    a range with an empty key
//!                              range_end      the encoded request
//!                              limit          the bytes that it stores; 0 if it removes
//!                              serializable   whether it comes from the log of etcd
//!   a change of limits       the key of a range with the sort target 'L'
//!   the next registry        the key of a range with the sort target 'R'
//!   a backup's identity      the key of a range with the sort target 'B', u64 BE
//!   finish, reopen, origin   a request that lists alarms, with 'F', 'O' or 'V' in the field ID
//!                              member_id      digest of the members u32 · major u16 · minor u16
//! ```

use mvcc::Crc32c;
use prost::Message;
use proto::autopilotpb::Registry;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, DowngradeVersionTestRequest,
    InternalAuthenticateRequest, LeaseCheckpointRequest, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, TxnRequest,
};
use proto::limits::LimitChange;
use proto::membershippb::{
    ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest,
};
use units::NodeId;

use super::users::{UserChange, UserQuery};
use crate::Command;
use crate::level::Version;

/// The sort target of a range that carries a change of limits.
const LIMITS_TARGET: i32 = b'L' as i32;

/// The sort target of a range that carries the registry.
const REGISTRY_TARGET: i32 = b'R' as i32;

/// The sort target of a range that carries the identity of a backup.
const BACKUP_TARGET: i32 = b'B' as i32;

const FINISH_ID: u64 = b'F' as u64;
const REOPEN_ID: u64 = b'O' as u64;
const ORIGIN_ID: u64 = b'V' as u64;

/// The meaning of a command.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum CommandOp<'a> {
    /// Lists, raises or clears alarms.
    Alarm(&'a AlarmRequest),
    /// An encoded [`LimitChange`].
    ChangeLimits(&'a [u8]),
    /// Changes users or roles.
    ChangeUsers(UserChange<'a>),
    /// Stores the remaining times of leases.
    Checkpoint(&'a LeaseCheckpointRequest),
    /// Drops history.
    Compact(&'a CompactionRequest),
    /// Deletes keys.
    DeleteRange(&'a DeleteRangeRequest),
    /// Grants a lease.
    Grant(&'a LeaseGrantRequest),
    /// Gives a token to a user whose password was checked.
    LogIn(&'a InternalAuthenticateRequest),
    /// Writes a key.
    Put(&'a PutRequest),
    /// Reads keys.
    Range(&'a RangeRequest),
    /// Reads users or roles.
    ReadUsers(UserQuery<'a>),
    /// Records the identity of a backup.
    #[doc(hidden)]
    RecordBackup(u64),
    /// The version of etcd for which a closed cluster was open. Below the level that stores it, the
    /// command lists alarms.
    RememberOrigin(Version, &'a AlarmRequest),
    /// Ends a lease, and deletes its keys.
    Revoke(&'a LeaseRevokeRequest),
    /// Publishes a member's name and client URLs.
    SetAttributes(&'a ClusterMemberAttrSetRequest),
    /// Begins or ends a downgrade.
    SetDowngrade(&'a DowngradeInfoSetRequest),
    /// An encoded [`Registry`].
    SetRegistry(&'a [u8]),
    /// Sets the cluster's version and level.
    SetVersion(&'a ClusterVersionSetRequest),
    /// Has no effect. etcd's tests of downgrades use it.
    TestDowngrade(&'a DowngradeVersionTestRequest),
    /// A transition, and the members for which it was proposed.
    Transition(ClusterTransition, MembersDigest),
    /// Runs a transaction.
    Txn(&'a TxnRequest),
    /// The command has no field that this program knows.
    Unknown,
    /// Writes to the store of the v2 API.
    V2(V2Write<'a>),
}

/// A change between an open and a closed cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterTransition {
    /// The cluster is closed: only etcdd can be a member.
    Finish,
    /// The cluster is opened for etcd of this version.
    Reopen(Version),
}

/// A checksum of the ids of all members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct MembersDigest(u32);

/// A request of the v2 API that is not decoded yet.
#[derive(Clone, Copy)]
pub struct V2Write<'a>(&'a RangeRequest);

impl<'a> CommandOp<'a> {
    /// If a command has several fields, the first one in this function decides, on every member.
    #[inline]
    #[must_use]
    pub fn of(command: &'a Command) -> Self {
        match (&command.range, &command.put, &command.txn) {
            (None, Some(put), _) => Self::Put(put),
            (None, None, Some(txn)) => Self::Txn(txn),
            _ => Self::of_slow_path(command),
        }
    }

    fn of_slow_path(command: &'a Command) -> Self {
        let (range, alarm) = (command.range.as_ref(), command.alarm.as_ref());
        let special = range.and_then(Self::from_special_range);
        special
            .or(command.put.as_ref().map(Self::Put))
            .or(command.txn.as_ref().map(Self::Txn))
            .or(command.delete_range.as_ref().map(Self::DeleteRange))
            .or(range.map(Self::Range))
            .or(command.lease_revoke.as_ref().map(Self::Revoke))
            .or_else(|| Self::from_special_alarm(command.id, alarm?))
            .or(command.compaction.as_ref().map(Self::Compact))
            .or(command.lease_grant.as_ref().map(Self::Grant))
            .or(command.lease_checkpoint.as_ref().map(Self::Checkpoint))
            .or(alarm.map(Self::Alarm))
            .or(command.cluster_version_set.as_ref().map(Self::SetVersion))
            .or(command.downgrade_info_set.as_ref().map(Self::SetDowngrade))
            .or(command.authenticate.as_ref().map(Self::LogIn))
            .or_else(|| UserChange::of(command).map(Self::ChangeUsers))
            .or(command.downgrade_version_test.as_ref().map(Self::TestDowngrade))
            .or_else(|| UserQuery::of(command).map(Self::ReadUsers))
            .or(command.cluster_member_attr_set.as_ref().map(Self::SetAttributes))
            .unwrap_or(Self::Unknown)
    }

    fn from_special_range(range: &'a RangeRequest) -> Option<Self> {
        if range.key.is_empty() {
            return Some(Self::V2(V2Write(range)));
        }
        match range.sort_target {
            BACKUP_TARGET => {
                Some(Self::RecordBackup(u64::from_be_bytes(range.key[..].try_into().ok()?)))
            }
            LIMITS_TARGET => Some(Self::ChangeLimits(&range.key)),
            REGISTRY_TARGET => Some(Self::SetRegistry(&range.key)),
            _ => None,
        }
    }

    fn from_special_alarm(id: u64, request: &'a AlarmRequest) -> Option<Self> {
        let [digest @ .., major_high, major_low, minor_high, minor_low] =
            request.member_id.to_be_bytes();
        let major = u16::from_be_bytes([major_high, major_low]);
        let minor = u16::from_be_bytes([minor_high, minor_low]);
        let version = Version { major, minor, patch: 0 };
        let members = MembersDigest(u32::from_be_bytes(digest));
        match id {
            _ if request.action != i32::from(AlarmAction::Get) => None,
            FINISH_ID => Some(Self::Transition(ClusterTransition::Finish, members)),
            REOPEN_ID => Some(Self::Transition(ClusterTransition::Reopen(version), members)),
            ORIGIN_ID => Some(Self::RememberOrigin(version, request)),
            _ => None,
        }
    }
}

impl MembersDigest {
    /// The digest of these ids, which are in ascending order.
    #[must_use]
    pub fn of<'a>(ids: impl IntoIterator<Item = &'a NodeId>) -> Self {
        let mut crc = Crc32c::new();
        ids.into_iter().for_each(|id| crc.update(&id.0.to_be_bytes()));
        Self(crc.finish())
    }
}

impl V2Write<'_> {
    /// Returns `None` if the request removes.
    pub(crate) fn stored_bytes(self) -> Option<u64> {
        (self.0.limit != 0).then_some(self.0.limit.unsigned_abs())
    }

    pub(crate) fn is_imported(self) -> bool {
        self.0.serializable
    }

    pub(crate) fn bytes(self) -> usize {
        self.0.range_end.len()
    }

    /// Returns `None` if the request is malformed.
    pub(crate) fn decode(self) -> Option<v2store::Request> {
        v2store::Request::decode(self.0.range_end.clone()).ok()
    }
}

/// The command for a request of the v2 API.
#[must_use]
pub fn v2_command(request: &v2store::Request) -> Command {
    let range = RangeRequest {
        range_end: request.encode_to_vec().into(),
        limit: i64::try_from(request.stored_bytes().unwrap_or(0)).unwrap_or(i64::MAX),
        serializable: request.imported_after.is_some(),
        ..RangeRequest::default()
    };
    Command { range: Some(range), ..Command::default() }
}

/// The request of the v2 API in a command, if it has one.
#[must_use]
pub fn v2_request(command: &Command) -> Option<v2store::Request> {
    if let CommandOp::V2(write) = CommandOp::of(command) { write.decode() } else { None }
}

/// The command that stores a changed copy of the registry. Only members propose it, so it needs no
/// permission.
///
/// The refusal is [`Compacted`](crate::Refusal::Compacted) if another change has come first, and
/// [`NoSpace`](crate::Refusal::NoSpace) if the registry is too large.
#[must_use]
pub fn set_registry(mut changed: Registry) -> Command {
    changed.version = changed.version.saturating_add(1);
    let (key, sort_target) = (changed.encode_to_vec().into(), REGISTRY_TARGET);
    Command {
        range: Some(RangeRequest { key, sort_target, ..RangeRequest::default() }),
        ..Command::default()
    }
}

/// The command that records the identity of a backup. Only members propose it, so it needs no
/// permission.
#[doc(hidden)]
#[must_use]
pub fn record_backup(identity: u64) -> Command {
    let key = identity.to_be_bytes().to_vec().into();
    let range = RangeRequest { key, sort_target: BACKUP_TARGET, ..RangeRequest::default() };
    Command { range: Some(range), ..Command::default() }
}

/// The command that changes the [`Limits`](crate::Limits). It needs the role `root`.
///
/// It is refused with [`KeyNotFound`](crate::Refusal::KeyNotFound) if the limit to delete does not
/// exist, and with [`KeyLength`](crate::Refusal::KeyLength) if the change is not valid or there
/// would be too many limits.
#[must_use]
pub fn change_limits(change: &LimitChange) -> Command {
    let key = change.to_bytes().into();
    let range = RangeRequest { key, sort_target: LIMITS_TARGET, ..RangeRequest::default() };
    Command { range: Some(range), ..Command::default() }
}

/// The command for a transition of a cluster with these members.
pub(crate) fn transition_command(transition: ClusterTransition, members: MembersDigest) -> Command {
    match transition {
        ClusterTransition::Finish => alarm_command(FINISH_ID, members, Version::etcd(7)),
        ClusterTransition::Reopen(version) => alarm_command(REOPEN_ID, members, version),
    }
}

/// The transition that a command asks for, if it does.
#[must_use]
pub fn transition(command: &Command) -> Option<ClusterTransition> {
    let CommandOp::Transition(transition, _) = CommandOp::of(command) else { return None };
    Some(transition)
}

/// The command that stores the [origin](crate::Published::origin) of a cluster that was just
/// closed. It has no effect below [`Level::CORRECTED`](crate::Level::CORRECTED).
#[must_use]
pub fn remember_origin(version: Version) -> Command {
    alarm_command(ORIGIN_ID, MembersDigest::of([]), version)
}

fn alarm_command(id: u64, MembersDigest(digest): MembersDigest, version: Version) -> Command {
    let member_id =
        (u64::from(digest) << 32) | (u64::from(version.major) << 16) | u64::from(version.minor);
    let (action, alarm) = (AlarmAction::Get.into(), AlarmType::None.into());
    Command { id, alarm: Some(AlarmRequest { action, member_id, alarm }), ..Command::default() }
}
