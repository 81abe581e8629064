//! The encoding of a Raft log as keys and values. All integers are big-endian.
//!
//! | key | value |
//! |---|---|
//! | `"count"` | the number of groups (atomic writes) so far |
//! | `"hard-state"` | term, vote (0 for none), commit index |
//! | `"identity"` | node ID, cluster ID |
//! | `"marker"` | generation, term, index, the ID lists of its `ConfState`, and `auto_leave` |
//! | 0xff, generation, index | an entry's kind, term and data |

use bytes::Bytes;
use raftlog::{Identity, Marker};
use units::{ClusterId, ConfState, Entry, EntryKind, HardState, Index, NodeId, Position, Term};

/// The key under which the number of atomic writes (groups) is stored. Every write increments that
/// number.
pub const GROUP_COUNT_KEY: &[u8] = b"count";
pub(crate) const HARD_STATE_KEY: &[u8] = b"hard-state";
pub(crate) const IDENTITY_KEY: &[u8] = b"identity";
pub(crate) const MARKER_KEY: &[u8] = b"marker";

/// The first byte of every entry key. No other key starts with it.
const ENTRY_PREFIX: u8 = 0xff;
pub(crate) const KEY_BYTES: usize = 1 + 8 + 8;

/// A counter in every entry key, which each snapshot install increments. Writing the new generation
/// therefore discards all old entries atomically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogGeneration(pub(crate) u64);

impl LogGeneration {
    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Returns the key of an entry.
pub(crate) fn entry_key(generation: LogGeneration, index: Index) -> [u8; KEY_BYTES] {
    let mut key = [ENTRY_PREFIX; KEY_BYTES];
    key[1..9].copy_from_slice(&generation.0.to_be_bytes());
    key[9..].copy_from_slice(&index.0.to_be_bytes());
    key
}

/// Parses the key of an entry. Returns `None` for other keys.
pub(crate) fn parse_key(key: &[u8]) -> Option<(LogGeneration, Index)> {
    let mut input = ValueParser(key);
    let is_entry = input.read_u8()? == ENTRY_PREFIX;
    let parsed = (LogGeneration(input.read_u64()?), Index(input.read_u64()?));
    (is_entry && input.0.is_empty()).then_some(parsed)
}

pub(crate) fn encode_entry(entry: &Entry) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(1 + 8 + entry.data.len());
    bytes.push(entry.kind as u8);
    bytes.extend_from_slice(&entry.term.0.to_be_bytes());
    bytes.extend_from_slice(&entry.data);
    bytes
}

/// Parses an entry. Returns `None` if the bytes are invalid.
pub(crate) fn parse_entry(index: Index, bytes: &[u8]) -> Option<Entry> {
    let mut input = ValueParser(bytes);
    let kind = match input.read_u8()? {
        0 => EntryKind::Normal,
        1 => EntryKind::ConfChange,
        2 => EntryKind::ConfChangeV2,
        _ => return None,
    };
    let term = Term(input.read_u64()?);
    Some(Entry { kind, term, index, data: Bytes::copy_from_slice(input.0) })
}

/// Parses only the term of an entry.
pub(crate) fn parse_term(bytes: &[u8]) -> Option<Term> {
    let mut input = ValueParser(bytes);
    input.read_u8()?;
    input.read_u64().map(Term)
}

pub(crate) fn encode_hard_state(state: HardState) -> Vec<u8> {
    encode_u64s([state.term.0, state.vote.map_or(0, |vote| vote.0), state.commit.0])
}

pub(crate) fn parse_hard_state(bytes: &[u8]) -> Option<HardState> {
    let mut input = ValueParser(bytes);
    let term = Term(input.read_u64()?);
    let vote = input.read_u64()?;
    let vote = (vote != 0).then_some(NodeId(vote));
    let commit = Index(input.read_u64()?);
    input.0.is_empty().then_some(HardState { term, vote, commit })
}

pub(crate) fn encode_identity(identity: Identity) -> Vec<u8> {
    encode_u64s([identity.node.0, identity.cluster.0])
}

pub(crate) fn parse_identity(bytes: &[u8]) -> Option<Identity> {
    let mut input = ValueParser(bytes);
    let identity =
        Identity { node: NodeId(input.read_u64()?), cluster: ClusterId(input.read_u64()?) };
    input.0.is_empty().then_some(identity)
}

pub(crate) fn encode_count(number: u64) -> Vec<u8> {
    encode_u64s([number])
}

pub(crate) fn encode_marker(generation: LogGeneration, marker: &Marker) -> Vec<u8> {
    let Marker { position, conf_state } = marker;
    let mut bytes = encode_u64s([generation.0, position.term.0, position.index.0]);
    let ConfState { voters, learners, voters_outgoing, learners_next, auto_leave } = conf_state;
    for list in [voters, learners, voters_outgoing, learners_next] {
        bytes.extend(encode_u64s([list.len() as u64]));
        list.iter().for_each(|node| bytes.extend(encode_u64s([node.0])));
    }
    bytes.push(u8::from(*auto_leave));
    bytes
}

pub(crate) fn parse_marker(bytes: &[u8]) -> Option<(LogGeneration, Marker)> {
    let mut input = ValueParser(bytes);
    let generation = LogGeneration(input.read_u64()?);
    let position = Position { term: Term(input.read_u64()?), index: Index(input.read_u64()?) };
    let conf_state = ConfState {
        voters: input.read_node_ids()?,
        learners: input.read_node_ids()?,
        voters_outgoing: input.read_node_ids()?,
        learners_next: input.read_node_ids()?,
        auto_leave: input.read_u8()? != 0,
    };
    input.0.is_empty().then_some((generation, Marker { position, conf_state }))
}

fn encode_u64s<const N: usize>(values: [u64; N]) -> Vec<u8> {
    values.iter().flat_map(|number| number.to_be_bytes()).collect()
}

/// A cursor over the bytes that remain to be parsed.
struct ValueParser<'a>(&'a [u8]);

impl ValueParser<'_> {
    fn read_u8(&mut self) -> Option<u8> {
        let (byte, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*byte)
    }

    fn read_u64(&mut self) -> Option<u64> {
        let (number, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u64::from_be_bytes(*number))
    }

    fn read_node_ids(&mut self) -> Option<Vec<NodeId>> {
        let count = self.read_u64()?;
        (0..count).map(|_| self.read_u64().map(NodeId)).collect()
    }
}

#[cfg(test)]
mod tests;
