//! Tests of receiving, converting, installing and cleaning up snapshots in a [`Spool`].

use std::pin::{Pin, pin};
use std::task::{Context, Waker};
use std::vec;

use backend::{Fault, Records};
use tempfile::TempDir;

use super::*;
use crate::snapshot_format::SnapshotEncoder;

const TABLES: &[Table] = &[Table { id: 1, name: "one" }];

struct KeyRecords(vec::IntoIter<Bytes>);

impl Records for KeyRecords {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        Ok(self.0.next().map(|key| (TABLES[0], key, Bytes::from_static(b"value"))))
    }
}

fn snapshot(keys: &[&'static str]) -> SnapshotEncoder {
    let keys: Vec<Bytes> = keys.iter().map(|key| Bytes::from_static(key.as_bytes())).collect();
    SnapshotEncoder::new(Box::new(KeyRecords(keys.into_iter())))
}

/// A snapshot source that yields one byte per chunk.
struct ByteSource(vec::IntoIter<u8>);

/// Returns a source for the snapshot without its last `missing` bytes.
fn truncated(mut snapshot: SnapshotEncoder, missing: usize) -> ByteSource {
    let mut content = Vec::new();
    while let Some(chunk) = snapshot.next().expect("the records can be read") {
        content.extend_from_slice(&chunk);
    }
    content.truncate(content.len() - missing);
    ByteSource(content.into_iter())
}

impl Source for ByteSource {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        Ok(self.0.next().map(|byte| Bytes::copy_from_slice(&[byte])))
    }
}

/// Reports unlimited free disk space.
fn unlimited() -> u64 {
    u64::MAX
}

fn temp_dir() -> TempDir {
    TempDir::new().expect("a temporary directory is created")
}

/// Returns an empty spool, and the temporary directory that contains it.
fn spool() -> (TempDir, Spool) {
    let temp_dir = temp_dir();
    let (spool, _) = open(&temp_dir);
    (temp_dir, spool)
}

fn open(temp_dir: &TempDir) -> (Spool, Option<Index>) {
    Spool::open(temp_dir.path().join("snapshots"), 10_000).expect("the spool opens")
}

fn file_count(temp_dir: &TempDir) -> usize {
    fs::read_dir(temp_dir.path().join("snapshots")).expect("the directory exists").count()
}

#[test]
fn a_received_snapshot_can_be_read() {
    let (temp_dir, spool) = spool();
    let ticket = spool
        .receive(&mut truncated(snapshot(&["a", "b"]), 0), &unlimited)
        .expect("the snapshot is valid");
    let mut records = spool.install(ticket, Index(7), TABLES).expect("the file exists");
    for key in ["a", "b"] {
        let record = records.next().expect("the snapshot is valid").expect("a record remains");
        assert_eq!(record, (TABLES[0], key.into(), "value".into()));
    }
    assert_eq!(records.next(), Ok(None));
    spool.finish_install().expect("the file can be removed");
    assert_eq!(file_count(&temp_dir), 0);
    assert!(
        spool.receive(&mut snapshot(&["c"]), &unlimited).is_ok(),
        "another snapshot is accepted"
    );
}

#[test]
fn only_one_snapshot_is_staged_at_a_time() {
    let (_temp_dir, spool) = spool();
    let first = spool.receive(&mut snapshot(&["a"]), &unlimited).expect("the snapshot is valid");
    assert!(spool.receive(&mut snapshot(&["b"]), &unlimited).is_err());
    spool.discard(first);
    let second = spool.receive(&mut snapshot(&["b"]), &unlimited).expect("the spool is free");
    assert_ne!(first, second);
    spool.discard(first);
    let records = spool.install(second, Index(7), TABLES);
    assert!(records.is_ok(), "discarding the first does not affect the second");
}

#[test]
fn an_incomplete_snapshot_leaves_no_file() {
    let (temp_dir, spool) = spool();
    assert!(spool.receive(&mut truncated(snapshot(&["a", "b"]), 1), &unlimited).is_err());
    assert_eq!(file_count(&temp_dir), 0);
    assert!(
        spool.receive(&mut snapshot(&["a"]), &unlimited).is_ok(),
        "another snapshot is accepted"
    );
}

#[test]
fn a_snapshot_is_read_to_its_end() {
    /// A snapshot that records whether it was read to its end.
    struct EndTracker(SnapshotEncoder, bool);
    impl Source for EndTracker {
        fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
            let next = self.0.next();
            self.1 |= matches!(next, Ok(None));
            next
        }
    }
    let (_temp_dir, spool) = spool();
    let mut tracker = EndTracker(snapshot(&["a", "b"]), false);
    spool.receive(&mut tracker, &unlimited).expect("the snapshot is valid");
    assert!(tracker.1, "the transport confirms the snapshot only at its end");
}

#[test]
fn a_snapshot_above_the_size_limit_is_refused() {
    let temp_dir = temp_dir();
    let (spool, _) = Spool::open(temp_dir.path().join("snapshots"), 30).expect("the spool opens");
    assert!(spool.receive(&mut snapshot(&["a"]), &unlimited).is_err());
    assert_eq!(file_count(&temp_dir), 0);
}

#[test]
fn leftover_snapshots_are_removed_at_startup() {
    let (temp_dir, spool) = spool();
    spool.receive(&mut snapshot(&["a"]), &unlimited).expect("the snapshot is valid");
    assert_eq!(file_count(&temp_dir), 1);
    assert_eq!(open(&temp_dir).1, None);
    assert_eq!(file_count(&temp_dir), 0);
}

#[test]
fn an_interrupted_installation_is_reported_at_startup() {
    let (temp_dir, spool) = spool();
    let ticket = spool.receive(&mut snapshot(&["a"]), &unlimited).expect("the snapshot is valid");
    assert!(spool.install(ticket, Index(7), TABLES).is_ok());
    for _ in 0..2 {
        assert_eq!(open(&temp_dir).1, Some(Index(7)), "the installation is still unfinished");
    }
    open(&temp_dir).0.finish_install().expect("the file can be removed");
    assert_eq!(open(&temp_dir).1, None);
}

#[test]
fn a_snapshot_that_would_fill_the_disk_is_refused() {
    let (temp_dir, spool) = spool();
    let bytes = truncated(snapshot(&["a", "b"]), 0).0.count() as u64;
    let refused = spool.receive(&mut snapshot(&["a", "b"]), &|| bytes - 1);
    assert!(refused.is_err(), "the engine's copy would not fit");
    assert_eq!(file_count(&temp_dir), 0, "the partial file is removed");
    assert!(spool.receive(&mut snapshot(&["a", "b"]), &|| bytes).is_ok());
}

fn is_complete(future: Pin<&mut impl Future<Output = ()>>) -> bool {
    future.poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

#[test]
fn a_converted_snapshot_is_installed_like_a_received_one() {
    let (temp_dir, spool) = spool();
    let mut conversion = spool.begin_conversion().expect("the spool is free");
    assert!(spool.begin_conversion().is_err());
    assert!(spool.receive(&mut snapshot(&["a"]), &unlimited).is_err());
    let original =
        conversion.store_original(&mut ByteSource(vec![1, 2].into_iter()), &unlimited).unwrap();
    assert_eq!(fs::read(&original).unwrap(), [1, 2]);
    conversion
        .store_records(&mut KeyRecords(vec![Bytes::from("a")].into_iter()), &unlimited)
        .unwrap();
    let ticket = conversion.finish().expect("records were stored");
    assert!(!original.exists());
    let mut released = pin!(spool.released(ticket));
    let mut records = spool.install(ticket, Index(7), TABLES).expect("the file exists");
    assert_eq!(records.next(), Ok(Some((TABLES[0], "a".into(), "value".into()))));
    assert_eq!(records.next(), Ok(None));
    assert!(!is_complete(released.as_mut()));
    spool.finish_install().expect("the file can be removed");
    assert!(is_complete(released));
    assert_eq!(file_count(&temp_dir), 0);
}

#[test]
fn a_failed_or_interrupted_conversion_leaves_no_files() {
    let (temp_dir, spool) = spool();
    for (bytes, free_bytes, kind) in
        [(10_001, 20_000, io::ErrorKind::FileTooLarge), (50, 49, io::ErrorKind::StorageFull)]
    {
        let mut conversion = spool.begin_conversion().expect("the spool is free");
        let stored =
            conversion.store_original(&mut ByteSource(vec![0; bytes].into_iter()), &|| free_bytes);
        assert_eq!(stored.map_err(|error| error.kind()), Err(kind));
        assert!(conversion.finish().is_err());
        assert_eq!(file_count(&temp_dir), 0);
    }
    std::mem::forget(spool.begin_conversion().expect("the spool is free"));
    assert_eq!(file_count(&temp_dir), 1);
    open(&temp_dir);
    assert_eq!(file_count(&temp_dir), 0);
}
