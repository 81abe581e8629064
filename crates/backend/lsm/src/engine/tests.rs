use std::thread;

use backend::Table;

use super::*;

const TABLE: Table = Table { id: 1, name: "engine-tests" };

/// After a thread has panicked, no data reaches a file. So a waiting write returns a fault, and so
/// does every later call.
#[test]
fn a_thread_that_panics_ends_the_engine() {
    let directory = tempfile::tempdir().expect("there is room for a directory");
    let options = Options { cache_bytes: 1 << 20, memtable_bytes: 1 << 10 };
    let engine = LsmBackend::open(directory.path(), options).expect("the engine opens");
    let shared = &engine.shared;
    let told = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            loop {
                let mut batch = Batch::new();
                batch.put(TABLE, &b"key"[..], vec![0; 1 << 10]);
                if let Err(fault) = engine.write(batch) {
                    return fault;
                }
            }
        });
        shared.serve("lsm-test", || panic!("a bug"));
        writer.join().expect("the write returns a fault")
    });
    let expected = Fault::Io { doing: "running the thread lsm-test".into(), error: "a bug".into() };
    assert_eq!(told, expected);
    assert_eq!(engine.sync(), Err(expected));
}

#[test]
fn merges_take_their_time_unless_they_are_waited_for() {
    let mut work = Work {
        wanted: [true; 2],
        no_room: [false; 2],
        asked: Asked::default(),
        is_awaited: false,
        delay: Duration::ZERO,
        broken: None,
    };
    assert_eq!(work.priority(BACKGROUND_RUNS_MAX), Priority::Background);
    assert_eq!(
        work.priority(BACKGROUND_RUNS_MAX + 1),
        Priority::Urgent,
        "reads have to search more and more files"
    );
    assert_eq!(
        work.priority(RUNS_SLOW),
        Priority::Urgent,
        "merges speed up before writes are delayed"
    );
    work.is_awaited = true;
    assert_eq!(work.priority(0), Priority::Awaited, "a call of defragment waits for them");
    work.is_awaited = false;
    work.no_room[FLUSHER] = true;
    assert_eq!(work.priority(0), Priority::Urgent, "merges free disk space");
}

#[test]
fn a_defragmentation_removes_the_files_that_views_have_released() {
    let directory = tempfile::tempdir().expect("there is room for a directory");
    let engine = LsmBackend::open(directory.path(), Options::USUAL).expect("the engine opens");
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
