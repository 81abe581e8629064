//! Classifies a [`Command`] as a [`CommandOp`], and encodes an [`OwnCommand`]. No other module
//! knows how such a command is stored.
//!
//! `Command` is etcd's protobuf message, and existing logs contain it, so it cannot get new fields.
//! etcdd's own commands are instead encoded as requests that no client can send, and that are
//! no-ops for etcd:
//!
//! ```text
//!   a v2 API write           a range with an empty key
//!                              range_end      the encoded request
//!                              limit          the bytes that it stores; 0 for a removal
//!                              serializable   whether it was imported from etcd's log
//!   a change of limits       the key of a range with the sort target 'L'
//!   a new registry           the key of a range with the sort target 'R'
//!   a backup's identity      the key of a range with the sort target 'B', u64 BE
//!   finish, reopen, origin   a request that lists alarms, with 'F', 'O' or 'V' in the ID field
//!                              member_id      members digest u32 · major u16 · minor u16
//! ```

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::marker::PhantomData;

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
#[cfg(doc)]
use crate::Refusal;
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

/// A command that only etcdd has. Convert it into a [`Command`] to propose it. Until the cluster
/// has reached the [`Level`](crate::Level) that introduced it, it is refused as
/// [`Unsupported`](Refusal::Unsupported).
#[derive(Clone)]
pub enum OwnCommand {
    /// Changes the [`Limits`](crate::Limits), and requires the `root` role. Its refusals are
    /// [`Refusal::LimitNotFound`] and [`Refusal::LimitOutOfBounds`].
    ChangeLimits(LimitChange),
    /// Adds the random identity of a backup to the [ledger](recovery::ledger).
    RecordBackup(u64),
    /// Stores the [origin](crate::Published::origin) of a cluster that has just become etcdd-only.
    RecordOrigin(Version),
    /// Replaces the [registry](crate::Published::registry) with a changed copy, which still has the
    /// version that was read. Its refusals are [`Refusal::RegistryChanged`] and
    /// [`Refusal::RegistryFull`].
    SetRegistry(Box<Registry>),
    /// Switches between a [mixed](crate::mixed) and an etcdd-only cluster. It is refused as
    /// unsupported if the members no longer match the digest, if a cluster that is to finish is
    /// already above the first level, or if one that is to be reopened
    /// [uses something that etcd lacks](crate::Published::obstacles_to_reopen).
    Transition(ClusterTransition, MembersDigest),
    /// Writes to the [v2 store](crate::v2).
    V2(v2store::Request),
}

/// The operation that a command performs, with a reference to its request.
#[derive(Clone, Copy)]
pub enum CommandOp<'a> {
    /// Lists, raises or clears alarms.
    Alarm(&'a AlarmRequest),
    /// Changes a prefix quota or a per-user rate limit.
    ChangeLimits(Encoded<'a, LimitChange>),
    /// Changes users or roles.
    ChangeUsers(UserChange<'a>),
    /// Stores the remaining TTLs of leases.
    Checkpoint(&'a LeaseCheckpointRequest),
    /// Compacts the history of the keyspace.
    Compact(&'a CompactionRequest),
    /// Deletes keys.
    DeleteRange(&'a DeleteRangeRequest),
    /// Grants a lease.
    Grant(&'a LeaseGrantRequest),
    /// Issues a token to a user whose password has been checked.
    LogIn(&'a InternalAuthenticateRequest),
    /// Writes a key.
    Put(&'a PutRequest),
    /// Reads keys.
    Range(&'a RangeRequest),
    /// Reads users or roles.
    ReadUsers(UserQuery<'a>),
    /// Records the identity of a backup.
    RecordBackup(u64),
    /// Records the etcd version that the cluster ran before it became etcdd-only. Below
    /// [`Level::CORRECTED`](crate::Level::CORRECTED), the command only lists alarms.
    RecordOrigin(Version, &'a AlarmRequest),
    /// Revokes a lease, and deletes its keys.
    Revoke(&'a LeaseRevokeRequest),
    /// Publishes a member's name and client URLs.
    SetAttributes(&'a ClusterMemberAttrSetRequest),
    /// Enables or cancels a downgrade.
    SetDowngrade(&'a DowngradeInfoSetRequest),
    /// Replaces the autopilot's registry.
    SetRegistry(Encoded<'a, Registry>),
    /// Sets the cluster version and the command level.
    SetVersion(&'a ClusterVersionSetRequest),
    /// Has no effect. etcd's downgrade tests use it.
    TestDowngrade(&'a DowngradeVersionTestRequest),
    /// Switches between a mixed and an etcdd-only cluster. The digest identifies the membership at
    /// the time of the proposal.
    Transition(ClusterTransition, MembersDigest),
    /// Runs a transaction.
    Txn(&'a TxnRequest),
    /// The command has no field that this release knows.
    Unknown,
    /// Writes to the v2 store.
    V2(V2Write<'a>),
}

/// A switch between a mixed cluster and an etcdd-only cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterTransition {
    /// Finishes the migration: from then on, only etcdd can be a member.
    Finish,
    /// Makes the cluster mixed, so that etcd of this version can be a member.
    Reopen(Version),
}

/// A checksum of all member IDs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct MembersDigest(u32);

/// The argument of an [`OwnCommand`], which has not been decoded yet.
pub struct Encoded<'a, T>(&'a [u8], PhantomData<T>);

/// A v2 API request that has not been decoded yet.
#[derive(Clone, Copy)]
pub struct V2Write<'a>(&'a RangeRequest);

impl<'a> CommandOp<'a> {
    /// Classifies a command. If several of its fields are set, a fixed order of precedence decides,
    /// so that all members agree.
    #[inline]
    #[must_use]
    pub fn of(command: &'a Command) -> Self {
        // Fast path for the most frequent commands. It must agree with the order in `of_slow_path`.
        match (&command.range, &command.put, &command.txn) {
            (None, Some(put), _) => Self::Put(put),
            (None, None, Some(txn)) => Self::Txn(txn),
            _ => Self::of_slow_path(command),
        }
    }

    fn of_slow_path(command: &'a Command) -> Self {
        let range = command.range.as_ref();
        let alarm = command.alarm.as_ref();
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

    /// Recognizes etcdd's commands that are encoded as a range.
    fn from_special_range(range: &'a RangeRequest) -> Option<Self> {
        if range.key.is_empty() {
            return Some(Self::V2(V2Write(range)));
        }
        match range.sort_target {
            BACKUP_TARGET => {
                Some(Self::RecordBackup(u64::from_be_bytes(range.key[..].try_into().ok()?)))
            }
            LIMITS_TARGET => Some(Self::ChangeLimits(Encoded(&range.key, PhantomData))),
            REGISTRY_TARGET => Some(Self::SetRegistry(Encoded(&range.key, PhantomData))),
            _ => None,
        }
    }

    /// Recognizes etcdd's commands that are encoded as an alarm request.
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
            ORIGIN_ID => Some(Self::RecordOrigin(version, request)),
            _ => None,
        }
    }
}

impl<T> Clone for Encoded<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Encoded<'_, T> {}

impl<'a, T> Encoded<'a, T> {
    /// Returns the argument in its protobuf encoding.
    pub(crate) fn bytes(self) -> &'a [u8] {
        self.0
    }
}

impl Encoded<'_, LimitChange> {
    /// Returns `None` if the change is malformed.
    pub(crate) fn decode(self) -> Option<LimitChange> {
        LimitChange::from_bytes(self.0)
    }
}

impl Encoded<'_, Registry> {
    /// Returns the registry with its next version, or `None` if it is malformed.
    #[must_use]
    pub fn decode(self) -> Option<Registry> {
        Registry::decode(self.0).ok()
    }
}

impl MembersDigest {
    /// Computes the digest of `ids`, which must be in ascending order.
    #[must_use]
    pub fn of<'a>(ids: impl IntoIterator<Item = &'a NodeId>) -> Self {
        let mut crc = Crc32c::new();
        ids.into_iter().for_each(|id| crc.update(&id.0.to_be_bytes()));
        Self(crc.finish())
    }
}

impl V2Write<'_> {
    /// Returns the number of bytes that the request stores, or `None` for a removal.
    pub(crate) fn stored_bytes(self) -> Option<u64> {
        (self.0.limit != 0).then_some(self.0.limit.unsigned_abs())
    }

    /// Returns whether the request was imported from etcd's log.
    pub(crate) fn is_imported(self) -> bool {
        self.0.serializable
    }

    /// Returns the size of the encoded request.
    pub(crate) fn encoded_len(self) -> usize {
        self.0.range_end.len()
    }

    /// Decodes the request. Returns `None` if it is malformed.
    pub(crate) fn decode(self) -> Option<v2store::Request> {
        v2store::Request::decode(self.0.range_end.clone()).ok()
    }
}

impl From<OwnCommand> for Command {
    fn from(command: OwnCommand) -> Self {
        match command {
            OwnCommand::ChangeLimits(change) => range_command(LIMITS_TARGET, change.to_bytes()),
            OwnCommand::RecordBackup(identity) => {
                range_command(BACKUP_TARGET, identity.to_be_bytes().to_vec())
            }
            OwnCommand::RecordOrigin(version) => {
                alarm_command(ORIGIN_ID, MembersDigest::of([]), version)
            }
            OwnCommand::SetRegistry(mut registry) => {
                registry.version = registry.version.saturating_add(1);
                range_command(REGISTRY_TARGET, registry.encode_to_vec())
            }
            OwnCommand::Transition(ClusterTransition::Finish, members) => {
                alarm_command(FINISH_ID, members, Version::etcd(7))
            }
            OwnCommand::Transition(ClusterTransition::Reopen(version), members) => {
                alarm_command(REOPEN_ID, members, version)
            }
            OwnCommand::V2(request) => {
                let range = RangeRequest {
                    range_end: request.encode_to_vec().into(),
                    limit: i64::try_from(request.stored_bytes().unwrap_or(0)).unwrap_or(i64::MAX),
                    serializable: request.imported_after.is_some(),
                    ..RangeRequest::default()
                };
                Self { range: Some(range), ..Self::default() }
            }
        }
    }
}

/// Returns the v2 API request in a command, if there is one.
#[must_use]
pub fn v2_request(command: &Command) -> Option<v2store::Request> {
    if let CommandOp::V2(write) = CommandOp::of(command) { write.decode() } else { None }
}

/// Returns the transition that a command requests, if any.
#[must_use]
pub fn transition(command: &Command) -> Option<ClusterTransition> {
    let CommandOp::Transition(transition, _) = CommandOp::of(command) else { return None };
    Some(transition)
}

fn range_command(sort_target: i32, key: Vec<u8>) -> Command {
    let range = RangeRequest { key: key.into(), sort_target, ..RangeRequest::default() };
    Command { range: Some(range), ..Command::default() }
}

fn alarm_command(id: u64, MembersDigest(digest): MembersDigest, version: Version) -> Command {
    let member_id =
        (u64::from(digest) << 32) | (u64::from(version.major) << 16) | u64::from(version.minor);
    let action = AlarmAction::Get.into();
    let alarm = AlarmType::None.into();
    Command { id, alarm: Some(AlarmRequest { action, member_id, alarm }), ..Command::default() }
}
