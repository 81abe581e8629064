//! The WAL's file format, which is etcd's: encodes and decodes frames and the records in them.
//!
//! ```text
//!   frame    length, 8 bytes little-endian │ record │ padding to a multiple of 8
//!            (if there is padding, the length's top byte is 0x80 | its size)
//!   record   protobuf { kind = 1, checksum = 2, data = 3 }
//!   data     by kind: metadata, an entry, a hard state, nothing, a marker; protobuf as well
//! ```
//!
//! The checksum is the CRC-32C of the data of all records up to this one, since the log was
//! created. etcd 3.7 omits fields that have their default value, and older versions write them. All
//! versions read both forms. This crate always writes those fields.

use bytes::{Buf, Bytes};
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use proto::{etcdserverpb, raftpb, walpb};
use raftlog::{Identity, Marker};
use units::{ClusterId, ConfState, Entry, EntryKind, HardState, Index, NodeId, Position, Term};

/// The size of the length field before a record.
pub(crate) const LENGTH_BYTES: usize = 8;

/// The bits of the length field that hold the length.
const LENGTH_MASK: u64 = (1 << 56) - 1;

/// The highest accepted index. No cluster reaches it, and incrementing it cannot overflow.
const INDEX_MAX: u64 = u64::MAX >> 1;

/// The kinds of records. The numbers are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum RecordType {
    /// The IDs of the member and the cluster that the log belongs to.
    Metadata = 1,
    /// An entry.
    Entry = 2,
    /// A hard state.
    State = 3,
    /// The running checksum, carried over from the previous segment.
    Checksum = 4,
    /// A snapshot marker (etcd's `walpb.Snapshot`).
    Marker = 5,
}

/// Encodes records one after the other into a buffer, and keeps track of the checksum.
pub(crate) struct RecordEncoder {
    checksum: u32,
    bytes: Vec<u8>,
    /// The data of the record being written. Kept to reuse its memory.
    data: Vec<u8>,
}

impl RecordEncoder {
    /// Creates an encoder that continues after a record with this checksum.
    pub(crate) fn new(checksum: u32) -> Self {
        Self { checksum, bytes: Vec::new(), data: Vec::new() }
    }

    pub(crate) fn checksum(&self) -> u32 {
        self.checksum
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Appends zeros, which end the records of a segment. No record may follow.
    pub(crate) fn pad(&mut self, zeros: usize) {
        self.bytes.resize(self.bytes.len() + zeros, 0);
    }

    /// Clears the buffers and keeps their memory, up to a limit.
    pub(crate) fn clear(&mut self) {
        /// The maximum capacity that a buffer retains between writes. Writes are rarely larger.
        const CAPACITY_MAX: usize = 4 << 20;
        self.bytes.clear();
        self.bytes.shrink_to(CAPACITY_MAX);
        self.data.clear();
        self.data.shrink_to(CAPACITY_MAX);
    }

    /// Writes the segment header: a checksum record and a metadata record.
    pub(crate) fn header(&mut self, identity: Identity) {
        self.data.clear();
        self.frame(RecordType::Checksum, &[]);
        let node = identity.node.0;
        let cluster = identity.cluster.0;
        self.record(
            RecordType::Metadata,
            &etcdserverpb::Metadata { node_id: Some(node), cluster_id: Some(cluster) },
        );
    }

    /// Writes an entry. Its data is the last field, so it is copied only once, into the frame.
    pub(crate) fn entry(&mut self, entry: &Entry) {
        const ENTRY_DATA_KEY: u8 = 4 << 3 | 2;
        let message = raftpb::Entry {
            r#type: Some(entry.kind as i32),
            term: Some(entry.term.0),
            index: Some(entry.index.0),
            data: None,
        };
        self.encode(&message);
        if !entry.data.is_empty() {
            self.data.push(ENTRY_DATA_KEY);
            encode_varint(entry.data.len() as u64, &mut self.data);
        }
        let checksum = crc32c::crc32c_append(self.checksum, &self.data);
        self.checksum = crc32c::crc32c_append(checksum, &entry.data);
        self.frame(RecordType::Entry, &entry.data);
    }

    pub(crate) fn hard_state(&mut self, hard_state: HardState) {
        let message = raftpb::HardState {
            term: Some(hard_state.term.0),
            vote: Some(hard_state.vote.map_or(0, |node| node.0)),
            commit: Some(hard_state.commit.0),
        };
        self.record(RecordType::State, &message);
    }

    pub(crate) fn marker(&mut self, marker: &Marker) {
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        let conf_state = &marker.conf_state;
        // As in etcd, the marker with which a log is created has no members.
        let conf_state = (*marker != Marker::default()).then(|| raftpb::ConfState {
            voters: ids(&conf_state.voters),
            learners: ids(&conf_state.learners),
            voters_outgoing: ids(&conf_state.voters_outgoing),
            learners_next: ids(&conf_state.learners_next),
            auto_leave: Some(conf_state.auto_leave),
        });
        let message = walpb::Snapshot {
            index: Some(marker.position.index.0),
            term: Some(marker.position.term.0),
            conf_state,
        };
        self.record(RecordType::Marker, &message);
    }

    fn record(&mut self, kind: RecordType, message: &impl Message) {
        self.encode(message);
        self.checksum = crc32c::crc32c_append(self.checksum, &self.data);
        self.frame(kind, &[]);
    }

    fn encode(&mut self, message: &impl Message) {
        self.data.clear();
        message.encode(&mut self.data).expect("a Vec grows as needed");
    }

    /// Writes the frame of a record with the current checksum. The record's data is `self.data`
    /// followed by `data_suffix`.
    fn frame(&mut self, kind: RecordType, data_suffix: &[u8]) {
        const KIND_KEY: u8 = 1 << 3;
        const CHECKSUM_KEY: u8 = 2 << 3;
        const DATA_KEY: u8 = 3 << 3 | 2;
        let checksum = u64::from(self.checksum);
        let data_bytes = self.data.len() + data_suffix.len();
        let mut length = 2 + 1 + encoded_len_varint(checksum);
        if kind != RecordType::Checksum {
            length += 1 + encoded_len_varint(data_bytes as u64) + data_bytes;
        }
        self.bytes.extend_from_slice(&length_field(length).to_le_bytes());
        let begin = self.bytes.len();
        self.bytes.extend_from_slice(&[KIND_KEY, kind as u8, CHECKSUM_KEY]);
        encode_varint(checksum, &mut self.bytes);
        if kind != RecordType::Checksum {
            self.bytes.push(DATA_KEY);
            encode_varint(data_bytes as u64, &mut self.bytes);
            self.bytes.extend_from_slice(&self.data);
            self.bytes.extend_from_slice(data_suffix);
        }
        assert_eq!(self.bytes.len() - begin, length, "the length field matches the record");
        // As in etcd, records are aligned to 8 bytes, so that no length field spans two sectors.
        self.bytes.resize(begin + length + padding(length), 0);
    }
}

/// A record as read from a segment. Its checksum has not been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WalFrame {
    pub(crate) kind: RecordType,
    pub(crate) checksum: u32,
    pub(crate) data: Bytes,
    /// The offset of the next frame.
    pub(crate) end: usize,
}

/// The reason why no record can be parsed at an offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ParseStop {
    /// No record was written here.
    End,
    /// The record goes beyond the end of the file.
    Truncated,
    /// The bytes are not a valid record.
    Invalid(&'static str),
}

impl WalFrame {
    /// Parses the frame at `offset` in `image`, which contains all or some of a segment's bytes.
    pub(crate) fn parse(image: &Bytes, offset: usize) -> Result<Self, ParseStop> {
        let (record, end) = record_bounds(image, offset)?;
        if image[offset..record.start] != length_field(record.len()).to_le_bytes() {
            return Err(ParseStop::Invalid("the length field is invalid"));
        }
        let Ok(message) = walpb::Record::decode(image.slice(record)) else {
            return Err(ParseStop::Invalid("the record cannot be decoded"));
        };
        let kind = match message.r#type {
            Some(1) => RecordType::Metadata,
            Some(2) => RecordType::Entry,
            Some(3) => RecordType::State,
            Some(4) => RecordType::Checksum,
            Some(5) => RecordType::Marker,
            _ => return Err(ParseStop::Invalid("the record has an unknown kind")),
        };
        let Some(checksum) = message.crc else {
            return Err(ParseStop::Invalid("the record has no checksum"));
        };
        Ok(Self { kind, checksum, data: message.data.unwrap_or_default(), end })
    }

    /// Returns whether the record's checksum is valid, given the checksum of the previous record.
    pub(crate) fn is_chained_to(&self, checksum: u32) -> bool {
        crc32c::crc32c_append(checksum, &self.data) == self.checksum
    }
}

/// Returns the range of the record in the frame at an offset, and the end of the frame.
pub(crate) fn record_bounds(
    image: &Bytes,
    offset: usize,
) -> Result<(std::ops::Range<usize>, usize), ParseStop> {
    let mut rest = image.get(offset..).unwrap_or_default();
    if rest.is_empty() {
        return Err(ParseStop::End);
    }
    if rest.len() < LENGTH_BYTES {
        return Err(ParseStop::Truncated);
    }
    let field = rest.get_u64_le();
    if field == 0 {
        return Err(ParseStop::End);
    }
    let padding = if field >> 63 == 1 { field >> 56 & 7 } else { 0 };
    let length = field & LENGTH_MASK;
    if length + padding > rest.len() as u64 {
        return Err(ParseStop::Truncated);
    }
    let begin = offset + LENGTH_BYTES;
    let end = begin + usize::try_from(length).map_err(|_| ParseStop::Truncated)?;
    Ok((begin..end, end + usize::try_from(padding).map_err(|_| ParseStop::Truncated)?))
}

/// Encodes the length field of a record. If the record is padded, the top byte holds the size of
/// the padding.
fn length_field(length: usize) -> u64 {
    let padding = padding(length) as u64;
    let top = if padding == 0 { 0 } else { 0x80 | padding };
    top << 56 | length as u64
}

fn padding(length: usize) -> usize {
    length.wrapping_neg() % 8
}

/// Decodes the member and cluster IDs from a metadata record.
pub(crate) fn identity(data: &Bytes) -> Option<Identity> {
    let message = etcdserverpb::Metadata::decode(data.clone()).ok()?;
    Some(Identity {
        node: NodeId(message.node_id.unwrap_or(0)),
        cluster: ClusterId(message.cluster_id.unwrap_or(0)),
    })
}

/// Decodes the data of an entry record. Returns `None` if it is invalid.
pub(crate) fn entry(data: &Bytes) -> Option<Entry> {
    let message = raftpb::Entry::decode(data.clone()).ok()?;
    let kind = match message.r#type.unwrap_or(0) {
        0 => EntryKind::Normal,
        1 => EntryKind::ConfChange,
        2 => EntryKind::ConfChangeV2,
        _ => return None,
    };
    Some(Entry {
        kind,
        term: Term(message.term.unwrap_or(0)),
        index: index(message.index)?,
        data: message.data.unwrap_or_default(),
    })
}

/// Returns the index and the term of an entry.
pub(crate) fn position(entry: &Entry) -> Position {
    Position { term: entry.term, index: entry.index }
}

/// Decodes the data of a hard state record. Returns `None` if it is invalid.
pub(crate) fn hard_state(data: &Bytes) -> Option<HardState> {
    let message = raftpb::HardState::decode(data.clone()).ok()?;
    let vote = message.vote.unwrap_or(0);
    Some(HardState {
        term: Term(message.term.unwrap_or(0)),
        vote: (vote != 0).then_some(NodeId(vote)),
        commit: index(message.commit)?,
    })
}

/// Decodes the data of a snapshot record. Returns `None` if it is invalid.
pub(crate) fn marker(data: &Bytes) -> Option<Marker> {
    let message = walpb::Snapshot::decode(data.clone()).ok()?;
    let nodes = |ids: Vec<u64>| {
        let mut nodes: Vec<NodeId> = ids.into_iter().map(NodeId).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    };
    // etcd writes the membership only since version 3.5.
    let conf_state = message.conf_state.unwrap_or_default();
    Some(Marker {
        position: Position { term: Term(message.term.unwrap_or(0)), index: index(message.index)? },
        conf_state: ConfState {
            voters: nodes(conf_state.voters),
            learners: nodes(conf_state.learners),
            voters_outgoing: nodes(conf_state.voters_outgoing),
            learners_next: nodes(conf_state.learners_next),
            auto_leave: conf_state.auto_leave.unwrap_or(false),
        },
    })
}

/// Converts a protobuf field to an index. Returns `None` if it exceeds [`INDEX_MAX`].
fn index(field: Option<u64>) -> Option<Index> {
    Some(Index(field.unwrap_or(0))).filter(|index| index.0 <= INDEX_MAX)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Read;
    use std::path::Path;

    use bytes::Bytes;
    use flate2::read::GzDecoder;

    use super::{
        ParseStop, RecordEncoder, RecordType, WalFrame, entry, hard_state, identity, marker,
    };

    #[test]
    fn records_are_written_as_etcd_writes_them() {
        let fixture = "tests/fixtures/everyday-3.5.1/0000000000000000-0000000000000000.wal.gz";
        let gzipped = File::open(Path::new(env!("CARGO_MANIFEST_DIR")).join(fixture));
        let mut image = Vec::new();
        GzDecoder::new(gzipped.expect("a fixture")).read_to_end(&mut image).expect("unpacks");
        let image = Bytes::from(image);

        let mut encoder = RecordEncoder::new(0);
        let mut offset = 0;
        let mut kinds = [0; 6];
        let stop = loop {
            let frame = match WalFrame::parse(&image, offset) {
                Ok(frame) => frame,
                Err(stop) => break stop,
            };
            let data = &frame.data;
            match frame.kind {
                // `header` writes the checksum record together with the metadata.
                RecordType::Checksum => {}
                RecordType::Metadata => encoder.header(identity(data).expect("an identity")),
                RecordType::Entry => encoder.entry(&entry(data).expect("an entry")),
                RecordType::State => encoder.hard_state(hard_state(data).expect("a hard state")),
                RecordType::Marker => encoder.marker(&marker(data).expect("a marker")),
            }
            kinds[frame.kind as usize] += 1;
            offset = frame.end;
        };
        assert_eq!(stop, ParseStop::End);
        assert!(kinds[1..].iter().all(|seen| *seen > 0), "the fixture has every kind: {kinds:?}");
        assert_eq!(encoder.bytes(), &image[..offset]);
    }
}
