//! Recognizes the most frequent commands without decoding them.

use units::{Entry, EntryKind};

/// The low bits of the key of a field that contains a message.
const MESSAGE: u8 = 2;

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
    /// Reads the entry's first byte. Fields are encoded in the order of their numbers, so the
    /// header follows the request. Returns `None` for all other commands, and for an entry that
    /// begins with the mark of a level.
    #[inline]
    #[must_use]
    pub fn of(entry: &Entry) -> Option<Self> {
        let key = entry.data.first().filter(|_| entry.kind == EntryKind::Normal)?;
        match (key >> 3, key & 7) {
            (4, MESSAGE) => Some(Self::Put),
            (5, MESSAGE) => Some(Self::Delete),
            (6, MESSAGE) => Some(Self::Txn),
            (8 | 9, MESSAGE) => Some(Self::Lease),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use units::{Index, Term};

    use super::*;
    use crate::{Command, encode};

    fn kind_of(kind: EntryKind, set: fn(&mut Command)) -> Option<RoutineWrite> {
        let mut command = Command::default();
        command.header.get_or_insert_default().id = 7;
        set(&mut command);
        RoutineWrite::of(&Entry { kind, term: Term(1), index: Index(1), data: encode(&command) })
    }

    #[test]
    fn only_writes_of_keys_and_leases_are_routine() {
        use RoutineWrite::{Delete, Lease, Put, Txn};
        let of = |set| kind_of(EntryKind::Normal, set);
        assert_eq!(of(|it| _ = it.put.get_or_insert_default()), Some(Put));
        assert_eq!(of(|it| _ = it.delete_range.get_or_insert_default()), Some(Delete));
        assert_eq!(of(|it| _ = it.txn.get_or_insert_default()), Some(Txn));
        assert_eq!(of(|it| _ = it.lease_grant.get_or_insert_default()), Some(Lease));
        assert_eq!(of(|it| _ = it.lease_revoke.get_or_insert_default()), Some(Lease));
        assert_eq!(of(|it| _ = it.compaction.get_or_insert_default()), None);
        assert_eq!(of(|it| _ = it.alarm.get_or_insert_default()), None);
        assert_eq!(of(|_| ()), None);
        assert_eq!(kind_of(EntryKind::ConfChange, |it| _ = it.put.get_or_insert_default()), None);
    }
}
