use std::sync::atomic::AtomicU32;

use backend::{MemBackend, MemDisk};

use super::*;

const TABLE: Table = Table { id: 1, name: "engine-tests" };

/// The number of syncs of a copy that succeed. The second sync of a copy is its last one.
const SOUND_SYNCS: u32 = 1;

/// A content in memory.
struct Memory {
    engine: Arc<MemBackend>,
    place: ContentDir,
    faults: Faults,
}

/// The fault that new contents return from the last sync of a copy.
#[derive(Clone, Default)]
struct Faults {
    fault: Arc<Mutex<Option<crate::Fault>>>,
    syncs: Arc<AtomicU32>,
}

impl Content for Memory {
    type Options = Faults;

    const KIND: HomeKind =
        HomeKind { owner: "tests", format: 1, marker: "engine", content: "memory" };

    fn create(
        place: ContentDir,
        faults: &Faults,
        records: &mut dyn Records,
    ) -> Result<Self, Fault> {
        let engine = MemBackend::open(&MemDisk::new())?;
        engine.replace(records)?;
        faults.syncs.store(0, Ordering::SeqCst);
        Ok(Self { engine: Arc::new(engine), place, faults: faults.clone() })
    }

    fn open(_: ContentDir, _: &Faults) -> Result<Self, crate::Fault> {
        unreachable!("no test opens an existing content")
    }

    fn place(&self) -> &ContentDir {
        &self.place
    }

    fn view(self: &Arc<Self>) -> Arc<dyn View> {
        self.engine.view()
    }

    fn write(&self, batch: Batch) -> Result<(), crate::Fault> {
        self.engine.write(batch).expect("memory has no faults");
        Ok(())
    }

    fn sync(&self) -> Result<(), crate::Fault> {
        let is_last = self.faults.syncs.fetch_add(1, Ordering::SeqCst) == SOUND_SYNCS;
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

fn has(engine: &Engine<Memory>, key: &str) -> bool {
    engine.view().get(TABLE, key.as_bytes()).expect("memory is readable").is_some()
}

/// Creates an engine whose copies fail in their last sync, when they are otherwise complete.
fn failing(fault: crate::Fault) -> (tempfile::TempDir, Engine<Memory>, Faults) {
    let directory = tempfile::tempdir().expect("there is room for a directory");
    let faults = Faults::default();
    let engine = Engine::open(&directory.path().join("engine"), faults.clone());
    let engine = engine.expect("the engine opens");
    engine.write(batch("before")).expect("it is written");
    *faults.fault.lock() = Some(fault);
    (directory, engine, faults)
}

#[test]
fn a_copy_that_cannot_be_synced_reports_a_full_disk_and_changes_nothing() {
    let full = crate::Fault::Full { doing: "syncing".to_string() };
    let (_directory, engine, faults) = failing(full);
    assert_eq!(engine.defragment(), Err(Fault::Full { doing: "syncing".to_string() }));
    assert!(has(&engine, "before"));
    faults.fault.lock().take();
    engine.write(batch("after")).expect("the fault concerned only the copy");
    engine.defragment().expect("there is room again");
    assert!(has(&engine, "before") && has(&engine, "after"));
}

#[test]
fn a_copy_that_fails_at_its_end_ends_the_engine() {
    let io = || crate::Fault::Io { doing: "syncing".to_string(), error: "broken".to_string() };
    let (_directory, engine, _faults) = failing(io());
    assert_eq!(engine.defragment(), Err(Fault::from(io())));
    assert_eq!(engine.write(batch("after")), Err(Fault::from(io())));
    assert!(has(&engine, "before"), "reads still work");
}
