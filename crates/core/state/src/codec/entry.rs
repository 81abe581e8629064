//! A command as the content of a log entry, and the level that it needs.

use bytes::Bytes;
use prost::{DecodeError, Message};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, TxnRequest};

use super::operation::CommandOp;
use crate::Command;
use crate::level::{CommonVersion, Level};

/// One more than the number of nested protobuf groups that `prost` decodes.
const MARKER_DEPTH: usize = 101;

/// The first bytes of entries that need a level: groups of an unknown field, nested so deeply that
/// the first release fails to decode them. Go's protobuf library skips them.
const LEVEL_MARKER: [u8; 2 * MARKER_DEPTH] = {
    const FIELD: u8 = 15 << 3;
    let (begin, end) = (FIELD | 3, FIELD | 4);
    let mut marker = [end; 2 * MARKER_DEPTH];
    let mut depth = 0;
    while depth < MARKER_DEPTH {
        marker[depth] = begin;
        depth += 1;
    }
    marker
};

/// The lowest level at which the command can be used.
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

/// The level below which members skip the command. Long keys are never skipped: no member proposes
/// one too early, and the log of a converted etcd can contain them at any level. The same holds
/// for the requests of the v2 API in such a log.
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

/// The level to which the command raises the cluster; [the first](Level::FIRST) if it does not
/// raise it.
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
    command.encode(&mut bytes).expect("a vector grows");
    bytes.into()
}

/// Decodes the command in a log entry.
///
/// # Errors
///
/// The entry does not contain a command.
pub fn decode(mut entry: Bytes) -> Result<Command, DecodeError> {
    if has_level_marker(&entry) {
        entry = entry.slice(LEVEL_MARKER.len()..);
    }
    Command::decode(entry)
}

/// Whether an entry says that it needs a level. No entry of etcd does.
pub(crate) fn has_level_marker(entry: &[u8]) -> bool {
    entry.starts_with(&LEVEL_MARKER)
}
