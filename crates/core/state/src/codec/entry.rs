//! A command as the content of a log entry, and the level that it needs.

use bytes::Bytes;
use prost::{DecodeError, Message};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, TxnRequest};

use super::operation::Operation;
use crate::Command;
use crate::level::{CommonVersion, Level};

/// One more than the number of nested protobuf groups that `prost` decodes.
const TOO_DEEP: usize = 101;

/// The first bytes of entries that need a level: groups of an unknown field, nested so deeply that
/// the first release fails to decode them. Go's protobuf library skips them.
const MARK: [u8; 2 * TOO_DEEP] = {
    const FIELD: u8 = 15 << 3;
    let (begin, end) = (FIELD | 3, FIELD | 4);
    let mut mark = [end; 2 * TOO_DEEP];
    let mut depth = 0;
    while depth < TOO_DEEP {
        mark[depth] = begin;
        depth += 1;
    }
    mark
};

/// The lowest level at which the command can be used.
#[must_use]
pub fn needed_by(command: &Command) -> Level {
    match Operation::of(command) {
        Operation::V2(_) => Level::V2,
        Operation::Put(put) if has_long_key(put) => Level(4),
        Operation::Txn(txn) if puts_long_key(txn) => Level(4),
        operation => known_from(operation),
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
pub(crate) fn known_from(operation: Operation<'_>) -> Level {
    match operation {
        Operation::TestDowngrade(_) => Level(1),
        Operation::ChangeUsers(_) | Operation::LogIn(_) => Level(2),
        Operation::SetDowngrade(_) => Level(3),
        Operation::V2(write) if !write.is_imported() => Level::V2,
        Operation::ChangeLimits(_) => Level::LIMITS,
        Operation::SetRegistry(_) => Level::REGISTRY,
        Operation::RecordBackup(_) => Level::BACKUPS,
        _ => Level::FIRST,
    }
}

/// The level to which the command raises the cluster; [the first](Level::FIRST) if it does not
/// raise it.
pub(crate) fn raised_by(command: &Command) -> Level {
    let common = command.cluster_version_set.as_ref().and_then(|set| CommonVersion::read(&set.ver));
    common.map_or(Level::FIRST, |common| common.level)
}

/// Encodes a command for a log entry.
#[must_use]
pub fn encode(command: &Command) -> Bytes {
    if needed_by(command).max(raised_by(command)) == Level::FIRST {
        return command.encode_to_vec().into();
    }
    let mut bytes = MARK.to_vec();
    command.encode(&mut bytes).expect("a vector grows");
    bytes.into()
}

/// Decodes the command in a log entry.
///
/// # Errors
///
/// The entry does not contain a command.
pub fn decode(mut entry: Bytes) -> Result<Command, DecodeError> {
    if is_marked(&entry) {
        entry = entry.slice(MARK.len()..);
    }
    Command::decode(entry)
}

/// Whether an entry says that it needs a level. No entry of etcd does.
pub(crate) fn is_marked(entry: &[u8]) -> bool {
    entry.starts_with(&MARK)
}
