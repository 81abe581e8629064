//! Test helpers: a WAL on a simulated disk, and access to the bytes of its files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use raftlog::{Fault, Identity, LogReader, Marker, Opened, RaftLog};
use raftlog_wal::Wal;
use raftlog_wal::files::{Files, SimulatedDisk};
use units::{ClusterId, ConfState, Entry, EntryKind, HardState, Index, NodeId, Position, Term};

pub(crate) const IDENTITY: Identity = Identity { node: NodeId(0x11), cluster: ClusterId(0x22) };

/// A simulated disk on which a test creates and reopens a WAL in `/wal`.
#[derive(Clone)]
pub(crate) struct WalTestEnv {
    pub(crate) disk: SimulatedDisk,
    pub(crate) segment_bytes: u64,
}

impl WalTestEnv {
    pub(crate) fn new(seed: u64, segment_bytes: u64) -> Self {
        Self { disk: SimulatedDisk::new(seed), segment_bytes }
    }

    pub(crate) fn create(&self) -> Result<Opened, Fault> {
        Wal::create(self.files(), Path::new("/wal"), IDENTITY, self.segment_bytes)
    }

    pub(crate) fn open(&self) -> Result<Opened, Fault> {
        Wal::open(self.files(), Path::new("/wal"), self.segment_bytes)
    }

    pub(crate) fn exists(&self) -> bool {
        Wal::exists(&self.files(), Path::new("/wal")).expect("the disk can be read")
    }

    pub(crate) fn files(&self) -> Arc<dyn Files> {
        Arc::new(self.disk.clone())
    }

    /// Returns the paths of the segments, from first to last.
    pub(crate) fn segments(&self) -> Vec<PathBuf> {
        let mut names = self.names();
        names.retain(|name| name.ends_with(".wal"));
        names.into_iter().map(|name| Path::new("/wal").join(name)).collect()
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.disk.list(Path::new("/wal")).expect("lists the WAL directory")
    }

    pub(crate) fn bytes(&self, path: &Path) -> Vec<u8> {
        let file = self.disk.open(path).expect("opens the file");
        let length = file.length().expect("reads the length");
        let mut bytes = vec![0; usize::try_from(length).expect("fits in usize")];
        assert_eq!(file.read_at(&mut bytes, 0).expect("reads the file"), bytes.len());
        bytes
    }

    /// Replaces the content of a file.
    pub(crate) fn overwrite_file(&self, path: &Path, bytes: &[u8]) {
        let file = self.disk.create(path).expect("creates the file");
        file.write_at(bytes, 0).expect("writes the file");
        file.sync().expect("syncs the file");
    }
}

/// Appends the entries and the hard state, and syncs the log.
#[track_caller]
pub(crate) fn append_and_sync(
    log: &mut dyn RaftLog,
    entries: &[Entry],
    hard_state: Option<HardState>,
) {
    log.append(entries, hard_state).expect("appends");
    log.sync().expect("syncs");
}

/// Appends `count` entries of `length` bytes each. Each entry is synced separately, together with a
/// hard state.
pub(crate) fn append_entries(log: &mut dyn RaftLog, count: u64, length: usize) {
    for index in 1..=count {
        append_and_sync(log, &[entry(1, index, length)], Some(hard_state(1, index - 1)));
    }
}

/// Returns the offsets of a segment's frames, followed by the end of the last frame.
pub(crate) fn frame_offsets(segment: &[u8]) -> Vec<usize> {
    let mut offsets = vec![0];
    loop {
        let begin = offsets[offsets.len() - 1];
        let Some(field) = segment.get(begin..begin + 8) else { return offsets };
        let field = u64::from_le_bytes(field.try_into().expect("eight bytes"));
        if field == 0 {
            return offsets;
        }
        let length = usize::try_from(field & 0xff_ffff_ffff_ffff).expect("fits in usize");
        offsets.push(begin + 8 + length.next_multiple_of(8));
    }
}

pub(crate) fn entry(term: u64, index: u64, length: usize) -> Entry {
    // The bytes are not zero, so that no sector of an entry looks unwritten.
    let byte = u8::try_from(1 + (term * 7 + index) % 255).expect("fits in a byte");
    let data = Bytes::from(vec![byte; length]);
    Entry { kind: EntryKind::Normal, term: Term(term), index: Index(index), data }
}

pub(crate) fn hard_state(term: u64, commit: u64) -> HardState {
    HardState { term: Term(term), vote: Some(NodeId(9)), commit: Index(commit) }
}

pub(crate) fn marker(term: u64, index: u64) -> Marker {
    let conf_state = ConfState { voters: vec![NodeId(0x11)], ..ConfState::default() };
    Marker { position: Position { term: Term(term), index: Index(index) }, conf_state }
}

pub(crate) fn read_all_entries(reader: &dyn LogReader) -> Vec<Entry> {
    let (first, last) = reader.bounds();
    if first > last {
        return Vec::new();
    }
    reader.read(first, last, usize::MAX).expect("entries within the bounds can be read")
}
