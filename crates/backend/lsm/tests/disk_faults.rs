//! Tests the LSM engine on a full disk and under power failures. These tests mount file systems.

use std::fs;
use std::path::Path;

use backend::{Backend, Fault};
use backend_lsm::{LsmBackend, Options};
use harness::until;
use home::testing::{TmpfsDisk, assert_records_exist, put};

const OPTIONS: Options = Options { cache_bytes: 1 << 20, memtable_bytes: 1 << 20 };

fn open(directory: &Path) -> Result<Box<dyn Backend>, Fault> {
    Ok(Box::new(LsmBackend::open(directory, OPTIONS)?))
}

/// Uses memtables of about a hundred records, so that the power also fails during merges.
fn open_small(directory: &Path) -> Result<Box<dyn Backend>, Fault> {
    let options = Options { cache_bytes: 64 << 10, memtable_bytes: 16 << 10 };
    Ok(Box::new(LsmBackend::open(directory, options)?))
}

home::power_cuts!(open_small, may_fail_to_open: false);

fn count_sst_files(directory: &Path) -> usize {
    let entries = fs::read_dir(directory.join("tree-1/tables")).expect("the directory exists");
    // Obsolete files stay as empty placeholders for a while.
    entries.flatten().filter(|entry| entry.metadata().is_ok_and(|file| file.len() > 0)).count()
}

/// Failed flushes must not add runs, because the manifest stores the run count in one byte.
#[test]
fn failed_syncs_on_a_full_disk_do_not_pile_up_files() {
    let disk = TmpfsDisk::mount();
    let engine = disk.open(&open);
    put(&*engine, 0..1);
    engine.sync().expect("there is room");
    disk.fill();
    for number in 1..300 {
        put(&*engine, number..number + 1);
        assert!(matches!(engine.sync(), Err(Fault::Full { .. })));
    }
    assert_records_exist(&*engine, 300);
    disk.free_space();
    engine.sync().expect("there is room again");
    assert!(
        count_sst_files(&disk.engine_dir()) < 10,
        "{} files",
        count_sst_files(&disk.engine_dir())
    );
    assert_records_exist(&*engine, 300);
    drop(engine);
    assert_records_exist(&*disk.open(&open), 300);
}

#[test]
fn writes_stay_in_memory_while_the_disk_is_full() {
    let disk = TmpfsDisk::mount();
    let engine = disk.open(&open);
    put(&*engine, 0..1000);
    engine.sync().expect("there is room");
    disk.fill();
    // The data fills many memtables. The writer must not wait for a flush that cannot succeed.
    put(&*engine, 1000..8000);
    assert!(matches!(engine.sync(), Err(Fault::Full { .. })));
    assert!(engine.stats().cramped);
    assert_records_exist(&*engine, 8000);
    let before = count_sst_files(&disk.engine_dir());
    for _ in 0..20 {
        assert!(matches!(engine.sync(), Err(Fault::Full { .. })));
    }
    assert!(count_sst_files(&disk.engine_dir()) <= before, "failed attempts leave no files");

    disk.free_space();
    until("the engine to find room", || !engine.stats().cramped);
    engine.sync().expect("there is room");
    drop(engine);
    assert_records_exist(&*disk.open(&open), 8000);
}

#[test]
fn an_engine_opens_on_a_full_disk() {
    let disk = TmpfsDisk::mount();
    let engine = disk.open(&open);
    put(&*engine, 0..3000);
    engine.sync().expect("there is room");
    disk.fill();
    put(&*engine, 3000..4000);
    drop(engine);
    let engine = disk.open(&open);
    assert_records_exist(&*engine, 3000);
    put(&*engine, 3000..4000);
    assert!(matches!(engine.sync(), Err(Fault::Full { .. })));
    disk.free_space();
    engine.sync().expect("there is room");
    assert_records_exist(&*engine, 4000);
}

home::full_disks!(open;
    a_replacement_on_a_full_disk_keeps_the_old_data
    a_defragmentation_on_a_full_disk_changes_nothing
);
