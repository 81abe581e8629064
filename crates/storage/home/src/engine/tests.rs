//! Tests how the engine handles faults during a defragmentation.

use std::sync::atomic::AtomicU32;

use backend::{MemBackend, MemDisk};

use super::*;

const TABLE: Table = Table { id: 1, name: "engine-tests" };

/// The number of syncs that succeed before the injected fault. A copy's second sync is its last.
const SUCCESSFUL_SYNCS: u32 = 1;

/// An in-memory database, whose syncs can be made to fail.
struct MemoryContentStore {
    engine: Arc<MemBackend>,
    dir: ContentDir,
    faults: FaultInjector,
}

/// Makes the last sync of a copy fail with the configured fault, if there is one.
#[derive(Clone, Default)]
struct FaultInjector {
    fault: Arc<Mutex<Option<crate::Fault>>>,
    syncs: Arc<AtomicU32>,
}

impl ContentStore for MemoryContentStore {
    type Options = FaultInjector;

    const KIND: StorageDirKind =
        StorageDirKind { owner: "tests", format: 1, marker: "engine", content: "memory" };

    fn create(
        dir: ContentDir,
        faults: &FaultInjector,
        records: &mut dyn Records,
    ) -> Result<Self, Fault> {
        let engine = MemBackend::open(&MemDisk::new())?;
        engine.replace(records)?;
        faults.syncs.store(0, Ordering::SeqCst);
        Ok(Self { engine: Arc::new(engine), dir, faults: faults.clone() })
    }

    fn open(_: ContentDir, _: &FaultInjector) -> Result<Self, crate::Fault> {
        unreachable!("no test opens an existing database")
    }

    fn dir(&self) -> &ContentDir {
        &self.dir
    }

    fn view(self: &Arc<Self>) -> Arc<dyn View> {
        self.engine.view()
    }

    fn write(&self, batch: Batch) -> Result<(), crate::Fault> {
        self.engine.write(batch).expect("an in-memory write cannot fail");
        Ok(())
    }

    fn sync(&self) -> Result<(), crate::Fault> {
        let is_last = self.faults.syncs.fetch_add(1, Ordering::SeqCst) == SUCCESSFUL_SYNCS;
        let fault = if is_last { self.faults.fault.lock().clone() } else { None };
        fault.map_or(Ok(()), Err)
    }

    fn stats(&self) -> Stats {
        self.engine.stats()
    }
}

fn batch(key: &'static str) -> Batch {
    let mut batch = Batch::new();
    batch.put(TABLE, key, "value");
    batch
}

fn has_key(engine: &Engine<MemoryContentStore>, key: &str) -> bool {
    engine.view().get(TABLE, key.as_bytes()).expect("an in-memory read cannot fail").is_some()
}

/// Creates an engine whose copies fail in their last sync, when they are otherwise complete.
fn engine_with_failing_copies(
    fault: crate::Fault,
) -> (tempfile::TempDir, Engine<MemoryContentStore>, FaultInjector) {
    let directory = tempfile::tempdir().expect("a temp directory is created");
    let faults = FaultInjector::default();
    let engine = Engine::open(&directory.path().join("engine"), faults.clone());
    let engine = engine.expect("the engine opens");
    engine.write(batch("before")).expect("the write succeeds");
    *faults.fault.lock() = Some(fault);
    (directory, engine, faults)
}

#[test]
fn a_copy_that_cannot_be_synced_reports_a_full_disk_and_changes_nothing() {
    let full = crate::Fault::Full { doing: "syncing".to_string() };
    let (_directory, engine, faults) = engine_with_failing_copies(full);
    assert_eq!(engine.defragment(), Err(Fault::Full { doing: "syncing".to_string() }));
    assert!(has_key(&engine, "before"));
    faults.fault.lock().take();
    engine.write(batch("after")).expect("the fault affected only the copy");
    engine.defragment().expect("the disk is no longer full");
    assert!(has_key(&engine, "before") && has_key(&engine, "after"));
}

#[test]
fn an_io_error_in_the_last_sync_of_a_copy_stops_the_engine() {
    let io = || crate::Fault::Io { doing: "syncing".to_string(), error: "broken".to_string() };
    let (_directory, engine, _faults) = engine_with_failing_copies(io());
    assert_eq!(engine.defragment(), Err(Fault::from(io())));
    assert_eq!(engine.write(batch("after")), Err(Fault::from(io())));
    assert!(has_key(&engine, "before"), "reads still work");
}

#[test]
fn a_write_that_waits_for_the_lock_fails_if_the_holder_fails() {
    let io = || crate::Fault::Io { doing: "renaming".to_string(), error: "broken".to_string() };
    let (_directory, engine, _faults) = engine_with_failing_copies(io());
    std::thread::scope(|scope| {
        let writer_lock = engine.shared.storage_dir.lock();
        let write = scope.spawn(|| engine.write(batch("after")));
        // The result must be the same wherever the write is, but the interesting case is that it
        // has reached the lock.
        (0..10_000).for_each(|_| std::thread::yield_now());
        let fault = engine.shared.fail_permanently(io());
        drop(writer_lock);
        assert_eq!(write.join().expect("the write does not panic"), Err(fault));
    });
    assert!(!has_key(&engine, "after"));
}
