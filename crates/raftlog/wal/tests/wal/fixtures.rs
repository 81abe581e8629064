//! Reads WALs recorded from real etcd releases (see `tests/fixtures/make.py`).

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use flate2::read::GzDecoder;
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest};
use raftlog::Opened;
use raftlog_wal::files::{FsyncMode, OsFiles};
use raftlog_wal::{SEGMENT_BYTES, Wal};
use tempfile::TempDir;
use units::{Entry, EntryKind, Index, NodeId, Term};

use super::test_env::{append_and_sync, entry, hard_state, read_all_entries};

/// A WAL written by etcd, and the requests and status values that were recorded with it.
struct RecordedEtcdWal {
    directory: TempDir,
    recorded: serde_json::Value,
}

impl RecordedEtcdWal {
    fn unpack(name: &str) -> Self {
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
        let recorded = fs::read(fixtures.join(format!("{name}.json"))).expect("reads the JSON");
        let directory = tempfile::tempdir().expect("creates a temporary directory");
        fs::create_dir(directory.path().join("wal")).expect("creates the WAL directory");
        for gzipped in fs::read_dir(fixtures.join(name)).expect("a fixture") {
            let gzipped = gzipped.expect("a segment").path();
            let segment = directory.path().join("wal").join(gzipped.file_stem().expect("a name"));
            let mut segment = File::create(segment).expect("a segment");
            let gzipped = File::open(gzipped).expect("a segment");
            let bytes = io::copy(&mut GzDecoder::new(gzipped), &mut segment).expect("unpacks");
            segment.set_len(bytes.max(SEGMENT_BYTES)).expect("pads the segment with zeros");
        }
        Self { directory, recorded: serde_json::from_slice(&recorded).expect("a fixture is JSON") }
    }

    fn open(&self) -> Opened {
        let files = Arc::new(OsFiles { syncs: FsyncMode::Skipped });
        let opened = Wal::open(files, &self.directory.path().join("wal"), SEGMENT_BYTES)
            .expect("opens the WAL that etcd wrote");
        assert_eq!(opened.repaired, None);
        assert_eq!(opened.identity.node.0, self.number("node"));
        assert_eq!(opened.identity.cluster.0, self.number("cluster"));
        opened
    }

    fn number(&self, name: &str) -> u64 {
        self.recorded[name].as_u64().expect("a number")
    }

    /// Returns the recorded keys and values of all puts, in order.
    fn puts(&self) -> Vec<(String, String)> {
        let requests = self.recorded["requests"].as_array().expect("a list");
        let puts = requests.iter().filter_map(|request| request.as_str()?.strip_prefix("put "));
        let pair = |put: &str| {
            let (key, value) = put.split_once(' ').expect("a key and a value");
            match value.split_once('*') {
                Some((pattern, times)) => {
                    (key.into(), pattern.repeat(times.parse().expect("a number")))
                }
                None => (key.into(), value.into()),
            }
        };
        puts.map(pair).collect()
    }

    /// Appends to the log and reads it back.
    fn assert_can_append(&self) {
        let mut opened = self.open();
        let (first, last) = opened.log.reader().bounds();
        let before = read_all_entries(&*opened.log.reader());
        let term = opened.hard_state.term.0 + 1;
        let new = vec![entry(term, last.0 + 1, 700)];
        append_and_sync(&mut *opened.log, &new, Some(hard_state(term, last.0)));
        drop(opened);
        let opened = self.open();
        assert_eq!(opened.hard_state, hard_state(term, last.0));
        assert_eq!(opened.log.reader().bounds(), (first, last.next()));
        assert_eq!(read_all_entries(&*opened.log.reader()), [before, new].concat());
    }
}

/// Returns the keys and values of the puts among the entries, in order.
fn puts(entries: &[Entry]) -> Vec<(String, String)> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("text");
    let put = |entry: &Entry| {
        let request = InternalRaftRequest::decode(entry.data.clone()).ok()?;
        let PutRequest { key, value, .. } = request.put?;
        Some((text(&key), text(&value)))
    };
    entries.iter().filter(|entry| entry.kind == EntryKind::Normal).filter_map(put).collect()
}

#[test]
fn typical_etcd_logs_are_read() {
    for version in ["3.4.23", "3.5.1"] {
        let fixture = RecordedEtcdWal::unpack(&format!("everyday-{version}"));
        let opened = fixture.open();
        let entries = read_all_entries(&*opened.log.reader());
        assert_eq!(opened.log.reader().bounds(), (Index(1), Index(fixture.number("index"))));
        assert_eq!(opened.hard_state.term.0, fixture.number("term"));
        assert_eq!(opened.hard_state.vote, Some(opened.identity.node));
        assert_eq!(opened.last.term, opened.hard_state.term);
        assert!(opened.hard_state.commit.0 + 1 >= opened.last.index.0);
        assert_eq!(puts(&entries), fixture.puts(), "{version}");

        // One configuration change comes from the bootstrap, and the other adds the learner.
        let changes = entries.iter().filter(|entry| entry.kind == EntryKind::ConfChange);
        assert_eq!(changes.count(), 2);
        assert_eq!(entries[0].kind, EntryKind::ConfChange);
        assert_eq!((entries[0].term, entries[1].term), (Term(1), Term(2)));
        assert_eq!(entries[1].data, "", "a leader's first entry is empty");
        let decoded = |entry: &Entry| InternalRaftRequest::decode(entry.data.clone()).ok();
        let requests: Vec<_> = entries.iter().filter_map(decoded).collect();
        assert_eq!(requests.iter().filter(|request| request.txn.is_some()).count(), 1);
        assert_eq!(requests.iter().filter(|request| request.delete_range.is_some()).count(), 1);
        let granted = requests.iter().find_map(|request| request.lease_grant.as_ref());
        assert_eq!(granted.map(|lease| lease.id), Some(4711));

        // etcd took a snapshot every 20 entries. Since version 3.5, the snapshot marker contains
        // the membership.
        assert_eq!(opened.marker.position.term, Term(2));
        assert!((41..=43).contains(&opened.marker.position.index.0), "{:?}", opened.marker);
        let voters: &[NodeId] = if version == "3.4.23" { &[] } else { &[opened.identity.node] };
        assert_eq!(opened.marker.conf_state.voters, voters);
        drop(opened);
        fixture.assert_can_append();
    }
}

#[test]
fn a_log_of_several_segments_is_read() {
    let fixture = RecordedEtcdWal::unpack("full-segment-3.5.1");
    let opened = fixture.open();
    assert_eq!(opened.log.reader().bounds(), (Index(1), Index(fixture.number("index"))));
    let mut entries = Vec::new();
    let (mut next, last) = opened.log.reader().bounds();
    while next <= last {
        let batch = opened.log.reader().read(next, last, 5 << 20).expect("reads");
        assert!(batch.len() <= 5 || entries.is_empty());
        next = batch.last().expect("the batch is not empty").index.next();
        entries.extend(batch);
    }
    assert_eq!(puts(&entries), fixture.puts());
    drop(opened);
    fixture.assert_can_append();
}

#[test]
fn a_log_that_starts_with_a_received_snapshot_is_read() {
    let fixture = RecordedEtcdWal::unpack("snapshot-received-3.5.1");
    let opened = fixture.open();
    let first = opened.log.reader().bounds().0;
    assert!(opened.marker.position.index > Index(5000), "{:?}", opened.marker);
    assert_eq!(first, opened.marker.position.index.next());
    assert_eq!(opened.last.index, Index(fixture.number("index")));
    assert_eq!(opened.marker.conf_state.learners, [opened.identity.node]);
    assert_eq!(opened.marker.conf_state.voters.len(), 1);
    assert_eq!(puts(&read_all_entries(&*opened.log.reader())), fixture.puts());
    drop(opened);
    fixture.assert_can_append();
}
