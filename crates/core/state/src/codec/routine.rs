//! Recognizes the most frequent commands from their protobuf tags, without fully decoding them.

use prost::encoding::{WireType, decode_key, decode_varint};
use units::{Entry, EntryKind};

/// The wire type of a field that contains a message. It is in the low three bits of the field's
/// tag.
const LENGTH_DELIMITED: u8 = 2;

/// A command that changes only keys and leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RoutineWrite {
    /// Writes one key.
    Put,
    /// Deletes a range of keys.
    Delete,
    /// A transaction.
    Txn,
    /// Grants or revokes a lease.
    Lease,
}

impl RoutineWrite {
    /// Classifies an entry by its first byte, which is the tag of its first field. Fields are
    /// encoded in the order of their numbers, so the request comes before the header. Returns
    /// `None` for all other commands, including those with the prefix that marks a newer etcdd
    /// feature (see `codec/entry.rs`).
    #[inline]
    #[must_use]
    pub fn of(entry: &Entry) -> Option<Self> {
        let tag = entry.data.first().filter(|_| entry.kind == EntryKind::Normal)?;
        match (tag >> 3, tag & 7) {
            (4, LENGTH_DELIMITED) => Some(Self::Put),
            (5, LENGTH_DELIMITED) => Some(Self::Delete),
            (6, LENGTH_DELIMITED) => Some(Self::Txn),
            (8 | 9, LENGTH_DELIMITED) => Some(Self::Lease),
            _ => None,
        }
    }

    /// Returns whether the entry revokes a lease, deletes a range, or contains a nested
    /// transaction.
    #[inline]
    #[must_use]
    pub fn may_delete_many(entry: &Entry) -> bool {
        Self::of(entry).is_some_and(|kind| kind != Self::Put && deletes_many(&entry.data))
    }
}

fn deletes_many(command: &[u8]) -> bool {
    // Field 2 of a `DeleteRangeRequest` is `range_end`.
    let is_range = |delete: &[u8]| fields(delete).any(|(number, _)| number == 2);
    // In a command, field 5 is a delete, 6 a transaction, and 9 a lease revocation.
    match fields(command).next() {
        Some((5, delete)) => is_range(delete),
        Some((6, txn)) => {
            // Field 1 of a transaction holds the comparisons. In an operation, field 3 is a delete,
            // and 4 a nested transaction.
            let branches = fields(txn).filter(|(number, _)| *number != 1);
            let mut operations = branches.flat_map(|(_, operation)| fields(operation));
            operations.any(|(number, request)| number == 4 || number == 3 && is_range(request))
        }
        other => matches!(other, Some((9, _))),
    }
}

/// Iterates over the leading length-delimited fields of a message, with their numbers. Stops at the
/// first field of another wire type.
fn fields(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    core::iter::from_fn(move || {
        // Check for the end first, because a failed decode allocates an error.
        message.first()?;
        let (number, WireType::LengthDelimited) = decode_key(&mut message).ok()? else {
            return None;
        };
        let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
        Some((number, message.split_off(..length)?))
    })
}

#[cfg(test)]
mod tests {
    use units::{Index, Term};

    use super::*;
    use crate::{Command, encode};

    fn kind_of(kind: EntryKind, set_request: fn(&mut Command)) -> Option<RoutineWrite> {
        let mut command = Command::default();
        command.header.get_or_insert_default().id = 7;
        set_request(&mut command);
        RoutineWrite::of(&Entry { kind, term: Term(1), index: Index(1), data: encode(&command) })
    }

    #[test]
    fn range_deletes_are_detected_standalone_and_in_transactions() {
        use proto::etcdserverpb::{DeleteRangeRequest, RequestOp, request_op::Request};
        for (range_end, expected) in [("", false), ("b", true)] {
            let key = "a".into();
            let range_end = range_end.into();
            let delete = DeleteRangeRequest { key, range_end, prev_kv: true };
            let mut standalone = Command::default();
            let mut txn = Command::default();
            standalone.delete_range = Some(delete.clone());
            let request = Some(Request::RequestDeleteRange(delete));
            txn.txn.get_or_insert_default().failure.push(RequestOp { request });
            assert_eq!(
                [standalone, txn].map(|command| deletes_many(&encode(&command))),
                [expected; 2]
            );
        }
    }

    #[test]
    fn only_key_and_lease_writes_are_routine() {
        use RoutineWrite::{Delete, Lease, Put, Txn};
        let classify = |set_request| kind_of(EntryKind::Normal, set_request);
        assert_eq!(classify(|command| _ = command.put.get_or_insert_default()), Some(Put));
        assert_eq!(
            classify(|command| _ = command.delete_range.get_or_insert_default()),
            Some(Delete)
        );
        assert_eq!(classify(|command| _ = command.txn.get_or_insert_default()), Some(Txn));
        assert_eq!(
            classify(|command| _ = command.lease_grant.get_or_insert_default()),
            Some(Lease)
        );
        assert_eq!(
            classify(|command| _ = command.lease_revoke.get_or_insert_default()),
            Some(Lease)
        );
        assert_eq!(classify(|command| _ = command.compaction.get_or_insert_default()), None);
        assert_eq!(classify(|command| _ = command.alarm.get_or_insert_default()), None);
        assert_eq!(classify(|_| ()), None);
        assert_eq!(
            kind_of(EntryKind::ConfChange, |command| _ = command.put.get_or_insert_default()),
            None
        );
    }
}
