//! Building blocks for state machines that use a [`BasicContext`](crate::BasicContext): the command
//! encoding, the applied position with its voters, and snapshots of small states.

use alloc::boxed::Box;
use alloc::vec::{self, Vec};

use backend::{Fault, Records, Table};
use bytes::{Buf, Bytes};
use node::{Marker, Verdict, decode_change, encode_change};
use units::{
    ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, Index, NodeId, Position, Term,
};

use crate::contract::{Snapshot, Verdicts};

/// A command in a log entry: an eight-byte request ID, followed by the data.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Command {
    /// The request ID to pass to [`BasicContext::answer`](crate::BasicContext::answer).
    pub request: u64,
    /// The bytes that were proposed.
    pub data: Bytes,
}

impl Command {
    /// Encodes a command as the data of a log entry.
    #[must_use]
    pub fn encode(request: u64, data: &[u8]) -> Bytes {
        [&request.to_be_bytes()[..], data].concat().into()
    }

    fn decode(mut data: Bytes) -> Option<Self> {
        let request = data.try_get_u64().ok()?;
        Some(Self { request, data })
    }
}

/// The position of a machine's last applied entry, and the voters at that position. The machine
/// stores it with its data. The default is the position before the first entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedPosition {
    position: Position,
    /// Sorted, without duplicates.
    voters: Vec<NodeId>,
}

impl AppliedPosition {
    /// Returns the index of the last applied entry.
    #[must_use]
    pub fn index(&self) -> Index {
        self.position.index
    }

    /// Returns this position and its voters as a [`Marker`], which is Raft's snapshot metadata.
    #[must_use]
    pub fn marker(&self) -> Marker {
        let conf_state = ConfState { voters: self.voters.clone(), ..ConfState::default() };
        Marker { position: self.position, conf_state }
    }

    /// Advances to the next entry, and returns its command if it has one.
    ///
    /// For a configuration change, records in `verdicts` whether it is accepted. It is accepted
    /// only if it adds exactly one new voter, as the bootstrap entries from [`bootstrap_entries`]
    /// do.
    ///
    /// # Panics
    ///
    /// Panics if the entry does not directly follow this position.
    pub fn advance(&mut self, entry: &Entry, verdicts: &mut Verdicts) -> Option<Command> {
        assert_eq!(entry.index, self.position.index.next(), "entries must be applied without gaps");
        self.position = Position { term: entry.term, index: entry.index };
        if entry.kind == EntryKind::Normal {
            return Command::decode(entry.data.clone());
        }
        let mut verdict = Verdict::Rejected;
        if let Some(voter) = added_voter(entry)
            && let Err(slot) = self.voters.binary_search(&voter)
        {
            self.voters.insert(slot, voter);
            verdict = Verdict::Accepted;
        }
        verdicts.push((entry.index, verdict));
        None
    }

    /// Encodes the term, the index and the voters, in eight bytes each.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let term_and_index = [self.position.term.0, self.position.index.0];
        let numbers = term_and_index.into_iter().chain(self.voters.iter().map(|voter| voter.0));
        numbers.flat_map(u64::to_be_bytes).collect()
    }

    /// Decodes the output of [`encode`](Self::encode).
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Corrupt`] if the length is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, Fault> {
        let ([term, index, voters @ ..], []) = bytes.as_chunks::<8>() else {
            let problem = alloc::format!("it has {} bytes", bytes.len());
            return Err(Fault::Corrupt { file: "the applied position".into(), what: problem });
        };
        let number = |bytes: &[u8; 8]| u64::from_be_bytes(*bytes);
        Ok(Self {
            position: Position { term: Term(number(term)), index: Index(number(index)) },
            voters: voters.iter().map(|voter| NodeId(number(voter))).collect(),
        })
    }
}

/// Returns the log entries that bootstrap a cluster with these voters. The order of the voters does
/// not matter.
#[must_use]
pub fn bootstrap_entries(voters: &[NodeId]) -> Vec<Entry> {
    let mut voters = voters.to_vec();
    voters.sort_unstable();
    let entries = (1..).zip(voters).map(|(index, voter)| {
        let kind = ConfChangeKind::AddNode;
        let change = ConfChange { id: 0, kind, node: Some(voter), context: Bytes::new() };
        let data = encode_change(&change);
        Entry { kind: EntryKind::ConfChange, term: Term(1), index: Index(index), data }
    });
    entries.collect()
}

/// Creates a snapshot from in-memory records, which must be sorted by table and key.
#[must_use]
pub fn snapshot_of(records: Vec<(Table, Bytes, Bytes)>) -> Snapshot {
    Box::new(VecRecords(records.into_iter()))
}

struct VecRecords(vec::IntoIter<(Table, Bytes, Bytes)>);

impl Records for VecRecords {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        Ok(self.0.next())
    }
}

fn added_voter(entry: &Entry) -> Option<NodeId> {
    let change = decode_change(entry.kind, &entry.data).ok()?;
    let [step] = &change.steps[..] else { return None };
    let is_single = entry.kind == EntryKind::ConfChange;
    (is_single && step.kind == ConfChangeKind::AddNode).then_some(step.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_round_trips_and_a_truncated_one_is_rejected() {
        let mut position = AppliedPosition::default();
        let mut verdicts = Verdicts::new();
        for entry in bootstrap_entries(&[NodeId(7), NodeId(3), NodeId(7)]) {
            assert_eq!(position.advance(&entry, &mut verdicts), None);
        }
        assert_eq!(position.marker().conf_state.voters, [NodeId(3), NodeId(7)]);
        assert_eq!(verdicts[1..], [(Index(2), Verdict::Accepted), (Index(3), Verdict::Rejected)]);
        let bytes = position.encode();
        assert_eq!(AppliedPosition::decode(&bytes), Ok(position));
        for length in [0, 8, 17] {
            assert!(AppliedPosition::decode(&bytes[..length]).is_err());
        }
    }

    #[test]
    fn a_malformed_entry_only_moves_the_position() {
        let mut position = AppliedPosition::default();
        let mut verdicts = Verdicts::new();
        for (index, kind) in [(1, EntryKind::Normal), (2, EntryKind::ConfChange)] {
            let data = Bytes::from_static(b"\xff");
            let entry = Entry { kind, term: Term(1), index: Index(index), data };
            assert_eq!(position.advance(&entry, &mut verdicts), None);
        }
        assert_eq!(verdicts, [(Index(2), Verdict::Rejected)]);
        assert_eq!(position.index(), Index(2));
    }
}
