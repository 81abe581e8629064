use std::thread;

use backend::Table;

use super::*;

const TABLE: Table = Table { id: 1, name: "engine-tests" };

/// Nothing is flushed after a worker has panicked, so a stalled write and every later call must
/// return a fault instead of hanging.
#[test]
fn a_worker_panic_fails_all_writes() {
    let directory = tempfile::tempdir().expect("there is room for a directory");
    let options = Options { cache_bytes: 1 << 20, memtable_bytes: 1 << 10 };
    let engine = LsmBackend::open(directory.path(), options).expect("the engine opens");
    let shared = &engine.shared;
    let write_fault = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            loop {
                let mut batch = Batch::new();
                batch.put(TABLE, &b"key"[..], vec![0; 1 << 10]);
                if let Err(fault) = engine.write(batch) {
                    return fault;
                }
            }
        });
        shared.run_worker("lsm-test", || panic!("a bug"));
        writer.join().expect("the write returns a fault")
    });
    let expected = Fault::Io { doing: "running the thread lsm-test".into(), error: "a bug".into() };
    assert_eq!(write_fault, expected);
    assert_eq!(engine.sync(), Err(expected));
}

#[test]
fn merge_priority_rises_with_runs_defragmentation_and_a_full_disk() {
    let mut workers = WorkerState {
        has_work: [true; 2],
        out_of_space: [false; 2],
        reclaim: ReclaimRequest::default(),
        is_defragmenting: false,
        pending_delay: Duration::ZERO,
        fault: None,
    };
    assert_eq!(workers.priority(BACKGROUND_RUNS_MAX), Priority::Background);
    assert_eq!(
        workers.priority(BACKGROUND_RUNS_MAX + 1),
        Priority::Urgent,
        "reads have to search more and more files"
    );
    assert_eq!(
        workers.priority(RUNS_SLOWDOWN),
        Priority::Urgent,
        "merges speed up before writes are delayed"
    );
    workers.is_defragmenting = true;
    assert_eq!(workers.priority(0), Priority::Awaited, "a call of defragment waits for them");
    workers.is_defragmenting = false;
    workers.out_of_space[FLUSHER] = true;
    assert_eq!(workers.priority(0), Priority::Urgent, "merges free disk space");
}

#[test]
fn a_defragmentation_removes_the_files_that_views_have_released() {
    let directory = tempfile::tempdir().expect("there is room for a directory");
    let engine = LsmBackend::open(directory.path(), Options::DEFAULT).expect("the engine opens");
    let mut batch = Batch::new();
    batch.put(TABLE, &b"key"[..], (0..1 << 18).flat_map(u32::to_le_bytes).collect::<Vec<_>>());
    engine.write(batch).and_then(|()| engine.sync()).expect("the disk is sound");
    let view = engine.view();
    let mut batch = Batch::new();
    batch.delete(TABLE, &b"key"[..]);
    engine.write(batch).and_then(|()| engine.defragment()).expect("the disk is sound");
    assert!(engine.stats().disk_bytes > 1 << 19, "the view reads the old file");
    drop(view);
    engine.defragment().expect("the disk is sound");
    assert!(engine.stats().disk_bytes < 1 << 17);
}
