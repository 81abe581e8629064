use std::pin::{Pin, pin};
use std::task::{Context, Waker};
use std::vec;

use backend::{Fault, Records};
use tempfile::TempDir;

use super::*;
use crate::content::Export;

const TABLES: &[Table] = &[Table { id: 1, name: "one" }];

struct Given(vec::IntoIter<Bytes>);

impl Records for Given {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        Ok(self.0.next().map(|key| (TABLES[0], key, Bytes::from_static(b"value"))))
    }
}

fn export(keys: &[&'static str]) -> Export {
    let keys: Vec<Bytes> = keys.iter().map(|key| Bytes::from_static(key.as_bytes())).collect();
    Export::new(Box::new(Given(keys.into_iter())))
}

/// Chunks of one byte, of which the last ones are missing.
struct Cut(vec::IntoIter<u8>);

fn cut(mut export: Export, missing: usize) -> Cut {
    let mut content = Vec::new();
    while let Some(chunk) = export.next().expect("the records can be read") {
        content.extend_from_slice(&chunk);
    }
    content.truncate(content.len() - missing);
    Cut(content.into_iter())
}

impl Source for Cut {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        Ok(self.0.next().map(|byte| Bytes::copy_from_slice(&[byte])))
    }
}

/// A disk with room for everything.
fn ample() -> u64 {
    u64::MAX
}

fn folder() -> TempDir {
    TempDir::new().expect("there is room for a folder")
}

/// An empty spool, and the folder that contains it.
fn spool() -> (TempDir, Spool) {
    let folder = folder();
    let (spool, _) = open(&folder);
    (folder, spool)
}

fn open(folder: &TempDir) -> (Spool, Option<Index>) {
    Spool::open(folder.path().join("snapshots"), 10_000).expect("the folder can be made")
}

fn files(folder: &TempDir) -> usize {
    fs::read_dir(folder.path().join("snapshots")).expect("the folder is there").count()
}

#[test]
fn a_received_snapshot_can_be_read() {
    let (folder, spool) = spool();
    let ticket = spool.receive(&mut cut(export(&["a", "b"]), 0), &ample).expect("it is whole");
    let mut records = spool.install(ticket, Index(7), TABLES).expect("the file is there");
    for key in ["a", "b"] {
        let record = records.next().expect("it is whole").expect("there is another");
        assert_eq!(record, (TABLES[0], key.into(), "value".into()));
    }
    assert_eq!(records.next(), Ok(None));
    spool.installed().expect("the file can be removed");
    assert_eq!(files(&folder), 0);
    assert!(spool.receive(&mut export(&["c"]), &ample).is_ok(), "another snapshot is accepted");
}

#[test]
fn only_one_snapshot_is_kept_at_a_time() {
    let (_folder, spool) = spool();
    let first = spool.receive(&mut export(&["a"]), &ample).expect("it is whole");
    assert!(spool.receive(&mut export(&["b"]), &ample).is_err());
    spool.discard(first);
    let second = spool.receive(&mut export(&["b"]), &ample).expect("there is room again");
    assert_ne!(first, second);
    spool.discard(first);
    let records = spool.install(second, Index(7), TABLES);
    assert!(records.is_ok(), "discarding the first does not affect the second");
}

#[test]
fn an_incomplete_snapshot_leaves_no_file() {
    let (folder, spool) = spool();
    assert!(spool.receive(&mut cut(export(&["a", "b"]), 1), &ample).is_err());
    assert_eq!(files(&folder), 0);
    assert!(spool.receive(&mut export(&["a"]), &ample).is_ok(), "another snapshot is accepted");
}

#[test]
fn a_snapshot_is_read_to_its_end() {
    /// A snapshot that records whether it was read to its end.
    struct Watched(Export, bool);
    impl Source for Watched {
        fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
            let next = self.0.next();
            self.1 |= matches!(next, Ok(None));
            next
        }
    }
    let (_folder, spool) = spool();
    let mut watched = Watched(export(&["a", "b"]), false);
    spool.receive(&mut watched, &ample).expect("it is whole");
    assert!(watched.1, "the transport confirms the snapshot only at its end");
}

#[test]
fn a_snapshot_above_the_size_limit_is_refused() {
    let folder = folder();
    let (spool, _) =
        Spool::open(folder.path().join("snapshots"), 30).expect("the folder can be made");
    assert!(spool.receive(&mut export(&["a"]), &ample).is_err());
    assert_eq!(files(&folder), 0);
}

#[test]
fn leftovers_are_removed_at_a_start() {
    let (folder, spool) = spool();
    spool.receive(&mut export(&["a"]), &ample).expect("it is whole");
    assert_eq!(files(&folder), 1);
    assert_eq!(open(&folder).1, None);
    assert_eq!(files(&folder), 0);
}

#[test]
fn an_interrupted_installation_leaves_a_trace() {
    let (folder, spool) = spool();
    let ticket = spool.receive(&mut export(&["a"]), &ample).expect("it is whole");
    assert!(spool.install(ticket, Index(7), TABLES).is_ok());
    for _ in 0..2 {
        assert_eq!(open(&folder).1, Some(Index(7)), "until the installation is finished");
    }
    open(&folder).0.installed().expect("the file can be removed");
    assert_eq!(open(&folder).1, None);
}

#[test]
fn a_snapshot_that_would_fill_the_disk_is_refused() {
    let (folder, spool) = spool();
    let bytes = cut(export(&["a", "b"]), 0).0.count() as u64;
    let refused = spool.receive(&mut export(&["a", "b"]), &|| bytes - 1);
    assert!(refused.is_err(), "the engine needs the same room again");
    assert_eq!(files(&folder), 0, "nothing of it is left");
    assert!(spool.receive(&mut export(&["a", "b"]), &|| bytes).is_ok());
}

fn has_ended(future: Pin<&mut impl Future<Output = ()>>) -> bool {
    future.poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

#[test]
fn a_converted_snapshot_is_installed_like_a_received_one() {
    let (folder, spool) = spool();
    let mut conversion = spool.begin_conversion().expect("the spool is free");
    assert!(spool.begin_conversion().is_err());
    assert!(spool.receive(&mut export(&["a"]), &ample).is_err());
    let original = conversion.store_original(&mut Cut(vec![1, 2].into_iter()), &ample).unwrap();
    assert_eq!(fs::read(&original).unwrap(), [1, 2]);
    conversion.store_records(&mut Given(vec![Bytes::from("a")].into_iter()), &ample).unwrap();
    let ticket = conversion.finish().expect("it has records");
    assert!(!original.exists());
    let mut released = pin!(spool.released(ticket));
    let mut records = spool.install(ticket, Index(7), TABLES).expect("it is stored");
    assert_eq!(records.next(), Ok(Some((TABLES[0], "a".into(), "value".into()))));
    assert_eq!(records.next(), Ok(None));
    assert!(!has_ended(released.as_mut()));
    spool.installed().expect("it can be removed");
    assert!(has_ended(released));
    assert_eq!(files(&folder), 0);
}

#[test]
fn a_conversion_that_fails_or_is_interrupted_leaves_nothing() {
    let (folder, spool) = spool();
    for (bytes, spare, kind) in
        [(10_001, 20_000, io::ErrorKind::FileTooLarge), (50, 49, io::ErrorKind::StorageFull)]
    {
        let mut conversion = spool.begin_conversion().expect("the spool is free");
        let stored = conversion.store_original(&mut Cut(vec![0; bytes].into_iter()), &|| spare);
        assert_eq!(stored.map_err(|error| error.kind()), Err(kind));
        assert!(conversion.finish().is_err());
        assert_eq!(files(&folder), 0);
    }
    std::mem::forget(spool.begin_conversion().expect("the spool is free"));
    assert_eq!(files(&folder), 1);
    open(&folder);
    assert_eq!(files(&folder), 0);
}
