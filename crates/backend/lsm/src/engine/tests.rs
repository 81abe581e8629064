use std::ops::Bound;
use std::thread;

use backend::{Direction, Projection, Step, Table};
use harness::{WAIT_MAX, eventually};

use super::*;
use crate::plan::RUNS_MAX;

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
    let mut workers = WorkerState::default();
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
fn each_step_of_lag_delays_a_megabyte_by_ten_milliseconds() {
    let delay_ms =
        |lag, bytes| WorkerState::default().add_delay(lag, bytes).map(|it| it.as_millis());
    assert_eq!(delay_ms((BACKLOG_SLOWDOWN - 1, RUNS_SLOWDOWN - 1), 1_000_000), None);
    assert_eq!(delay_ms((BACKLOG_SLOWDOWN, 0), 1_000_000), Some(10));
    assert_eq!(delay_ms((0, RUNS_SLOWDOWN), 1_000_000), Some(10));
    assert_eq!(delay_ms((BACKLOG_SLOWDOWN + 1, RUNS_SLOWDOWN + 2), 200_000), Some(10));
    assert_eq!(delay_ms((BACKLOG_STALL, RUNS_STALL), 1 << 30), Some(DELAY_MAX.as_millis()));
}

#[test]
fn short_delays_accumulate_until_they_are_worth_a_sleep() {
    let mut workers = WorkerState::default();
    let delays = [(); 4].map(|()| workers.add_delay((BACKLOG_SLOWDOWN, 0), 50_000));
    assert_eq!(delays, [None, Some(DELAY_MIN), None, Some(DELAY_MIN)]);
}

#[test]
fn writes_stall_for_a_worker_that_lags_unless_it_is_out_of_space() {
    let lags = [(BACKLOG_STALL - 1, RUNS_STALL - 1), (BACKLOG_STALL, 0), (0, RUNS_STALL)];
    for (out_of_space, stalls) in [
        ([false, false], [false, true, true]),
        ([true, false], [false, false, true]),
        ([false, true], [false, true, false]),
    ] {
        let workers = WorkerState { out_of_space, ..WorkerState::default() };
        assert_eq!(lags.map(|lag| workers.stalls_writes(lag)), stalls);
    }
}

#[test]
fn merges_without_space_are_reported_only_once_runs_pile_up() {
    for (out_of_space, is_short) in [
        ([false, false], [false, false]),
        ([true, false], [true, true]),
        ([false, true], [false, true]),
    ] {
        let workers = WorkerState { out_of_space, ..WorkerState::default() };
        let runs = [RUNS_SLOWDOWN - 1, RUNS_SLOWDOWN];
        assert_eq!(runs.map(|runs| workers.is_short_of_space(runs)), is_short);
    }
}

#[test]
fn the_statistics_follow_the_data_from_memory_to_disk_and_into_the_cache() -> Result<(), Fault> {
    const BYTES: u64 = 1 << 20;
    let directory = tempfile::tempdir().expect("there is room for a directory");
    let engine = LsmBackend::open(directory.path(), Options::DEFAULT)?;
    let mut batch = Batch::new();
    let mut value = vec![0; 1 << 12];
    for key in 0..=u8::MAX {
        fastrand::Rng::with_seed(key.into()).fill(&mut value);
        batch.put(TABLE, vec![key], value.clone());
    }
    // The memory, the live data and the disk space, rounded to the size of the batch.
    let sizes = || {
        let Stats { memory_bytes, live_bytes, disk_bytes, .. } = engine.stats();
        [memory_bytes, live_bytes, disk_bytes].map(|bytes| (bytes + BYTES / 2) / BYTES)
    };
    engine.write(batch)?;
    assert_eq!(sizes(), [1, 0, 0]);
    engine.sync()?;
    let view = engine.view();
    let all = (Bound::Unbounded, Bound::Unbounded);
    view.scan_once(TABLE, all, Direction::Ascending, Projection::Records, &mut |_, _| Step::Next)?;
    assert_eq!(sizes(), [0, 1, 1]);
    view.scan(TABLE, all, Direction::Ascending, Projection::Records, &mut |_, _| Step::Next)?;
    assert_eq!(sizes(), [1, 1, 1]);
    Ok(())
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

#[test]
fn the_runs_that_a_previous_process_left_are_merged_without_a_write() -> Result<(), Fault> {
    let directory = tempfile::tempdir().expect("there is room for a directory");
    let runs = |engine: &LsmBackend| engine.shared.tree().state().runs.len();
    let mut engine = LsmBackend::open(directory.path(), Options::DEFAULT)?;
    engine.stop_workers();
    for value in 0..=RUNS_MAX {
        let mut batch = Batch::new();
        batch.put(TABLE, &b"key"[..], value.to_string().into_bytes());
        engine.write(batch).and_then(|()| engine.sync())?;
    }
    assert_eq!(runs(&engine), RUNS_MAX + 1);
    drop(engine);
    let engine = LsmBackend::open(directory.path(), Options::DEFAULT)?;
    eventually(WAIT_MAX, "a merge", || match runs(&engine) {
        ..=RUNS_MAX => Ok(()),
        count => Err(count),
    });
    Ok(())
}

#[test]
fn syncs_succeed_while_merges_lack_space_until_the_runs_reach_their_limit() -> Result<(), Fault> {
    let directory = tempfile::tempdir().expect("there is room for a directory");
    let mut engine = LsmBackend::open(directory.path(), Options::DEFAULT)?;
    engine.stop_workers();
    engine.shared.workers.lock().out_of_space[COMPACTOR] = true;
    for runs in 0..=RUNS_STALL {
        let mut batch = Batch::new();
        batch.put(TABLE, &b"key"[..], runs.to_string().into_bytes());
        engine.write(batch)?;
        let expected = (runs == RUNS_STALL).then(|| Fault::Full { doing: "merging files".into() });
        assert_eq!(engine.sync().err(), expected);
    }
    Ok(())
}
