//! Converts between commands and log entry payloads, and determines the command level that a
//! command needs.
//!
//! The first etcdd release knows nothing about command levels. So an entry that needs a higher
//! [`Level`] starts with a *level marker*, a prefix that the first release cannot decode. That
//! release then stops, instead of skipping the entry and diverging.

use bytes::Bytes;
use prost::{DecodeError, Message};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, TxnRequest};

use super::operation::CommandOp;
use crate::Command;
use crate::level::{CommonVersion, Level};

/// One more than the deepest nesting of protobuf groups that `prost` decodes.
const MARKER_DEPTH: usize = 101;

/// The prefix of entries that need a level. It consists of protobuf groups in an unknown field,
/// nested so deeply that the first release fails to decode them. Go's protobuf library skips them,
/// so etcd accepts the entry.
const LEVEL_MARKER: [u8; 2 * MARKER_DEPTH] = {
    const FIELD: u8 = 15 << 3;
    // Wire types 3 and 4 start and end a group.
    let begin = FIELD | 3;
    let end = FIELD | 4;
    let mut marker = [end; 2 * MARKER_DEPTH];
    let mut depth = 0;
    while depth < MARKER_DEPTH {
        marker[depth] = begin;
        depth += 1;
    }
    marker
};

/// Returns the lowest level at which the command may be proposed.
#[must_use]
pub fn required_level(command: &Command) -> Level {
    match CommandOp::of(command) {
        CommandOp::V2(_) => Level::V2,
        CommandOp::Put(put) if has_long_key(put) => Level(4),
        CommandOp::Txn(txn) if puts_long_key(txn) => Level(4),
        operation => introduced_at(operation),
    }
}

fn has_long_key(put: &PutRequest) -> bool {
    put.key.len() > mvcc::PLAIN_KEY_BYTES_MAX
}

fn puts_long_key(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|operation| match &operation.request {
        Some(Request::RequestPut(put)) => has_long_key(put),
        Some(Request::RequestTxn(txn)) => puts_long_key(txn),
        _ => false,
    })
}

/// Returns the level that introduced the command. Below that level, members skip the command.
///
/// Unlike [`required_level`], this returns the first level for a put with a long key, and for a v2
/// API request imported from etcd. etcdd never proposes those too early, but a log that was
/// converted from etcd can contain them at any level, and they must be applied.
#[inline]
pub(crate) fn introduced_at(operation: CommandOp<'_>) -> Level {
    match operation {
        CommandOp::TestDowngrade(_) => Level(1),
        CommandOp::ChangeUsers(_) | CommandOp::LogIn(_) => Level(2),
        CommandOp::SetDowngrade(_) => Level(3),
        CommandOp::V2(write) if !write.is_imported() => Level::V2,
        CommandOp::ChangeLimits(_) => Level::LIMITS,
        CommandOp::SetRegistry(_) => Level::REGISTRY,
        CommandOp::RecordBackup(_) => Level::BACKUPS,
        _ => Level::FIRST,
    }
}

/// Returns the level to which the command raises the cluster, or [`Level::FIRST`] if it does not
/// set one.
pub(crate) fn target_level(command: &Command) -> Level {
    let common = command.cluster_version_set.as_ref().and_then(|set| CommonVersion::read(&set.ver));
    common.map_or(Level::FIRST, |common| common.level)
}

/// Encodes a command for a log entry.
#[must_use]
pub fn encode(command: &Command) -> Bytes {
    if required_level(command).max(target_level(command)) == Level::FIRST {
        return command.encode_to_vec().into();
    }
    let mut bytes = LEVEL_MARKER.to_vec();
    command.encode(&mut bytes).expect("encoding into a Vec cannot run out of space");
    bytes.into()
}

/// Decodes the command in a log entry.
///
/// # Errors
///
/// Fails if the entry does not contain a valid command.
pub fn decode(mut entry: Bytes) -> Result<Command, DecodeError> {
    if has_level_marker(&entry) {
        entry = entry.slice(LEVEL_MARKER.len()..);
    }
    Command::decode(entry)
}

/// Returns whether an entry starts with the level marker. etcd's entries never do.
pub(crate) fn has_level_marker(entry: &[u8]) -> bool {
    entry.starts_with(&LEVEL_MARKER)
}
