//! Tests the WAL on disks that report errors, lose or corrupt data, or are full.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raftlog::{Fault, ReadError};
use raftlog_wal::files::DiskCallKind;
use units::Index;

use super::test_env::{
    WalTestEnv, append_and_sync, append_entries, entry, frame_offsets, hard_state, marker,
    read_all_entries,
};

#[test]
fn a_group_commit_takes_one_write_and_one_sync() {
    let env = WalTestEnv::new(1, 1 << 20);
    let mut log = env.create().expect("creates").log;
    for round in 0..5 {
        let entries: Vec<_> = (1..=100).map(|nth| entry(1, round * 100 + nth, 64)).collect();
        let before = env.disk.change_count();
        for new_entry in &entries {
            log.append(std::slice::from_ref(new_entry), Some(hard_state(1, new_entry.index.0 - 1)))
                .expect("appends");
        }
        assert_eq!(env.disk.change_count(), before, "nothing is written before the sync");
        log.sync().expect("syncs");
        assert_eq!(env.disk.change_count(), before + 2, "one write and one sync");
        log.sync().expect("syncs again");
        assert_eq!(env.disk.change_count(), before + 2, "there was nothing to sync");
    }
}

#[test]
fn every_operation_fails_after_an_io_error() {
    for call in [DiskCallKind::Sync, DiskCallKind::Write] {
        for seed in 0..20 {
            let env = WalTestEnv::new(seed, 4096);
            let mut log = env.create().expect("creates").log;
            append_and_sync(&mut *log, &[entry(1, 1, 600)], Some(hard_state(1, 0)));
            log.append(&[entry(1, 2, 1200)], None).expect("appends");
            env.disk.fail_next(call);
            let fault = log.sync().expect_err("the disk failed");
            assert!(matches!(fault, Fault::Io { .. }));
            assert_eq!(log.sync(), Err(fault.clone()), "a failed sync is not retried");
            assert_eq!(log.append(&[entry(1, 3, 1)], None), Err(fault.clone()));
            assert_eq!(log.install(&marker(2, 50)), Err(fault));
            env.disk.crash();
            drop(log);
            let opened = env.open().expect("opens after a crash");
            let surviving = read_all_entries(&*opened.log.reader());
            assert!(
                surviving == [entry(1, 1, 600)]
                    || surviving == [entry(1, 1, 600), entry(1, 2, 1200)]
            );
        }
    }
}

/// An fsync fails and the process exits, but the machine keeps running. The data is still in the
/// page cache, but is never written back, and a later fsync succeeds. If the reopened log returns
/// this data, it must have rewritten it, because the member may acknowledge it without another
/// sync.
#[test]
fn entries_that_are_read_after_a_failed_sync_are_durable() {
    let mut cached_entries = 0;
    for seed in 0..100 {
        let env = WalTestEnv::new(seed, 4096);
        let mut log = env.create().expect("creates").log;
        append_and_sync(&mut *log, &[entry(1, 1, 600)], Some(hard_state(1, 0)));
        log.append(&[entry(2, 2, 1200)], Some(hard_state(2, 0))).expect("appends");
        env.disk.fail_next(DiskCallKind::Sync);
        log.sync().expect_err("the disk failed");
        env.disk.kill();
        drop(log);
        let opened = env.open().expect("opens after the kill");
        let entries = read_all_entries(&*opened.log.reader());
        let state = opened.hard_state;
        cached_entries += entries.len() - 1;
        env.disk.crash();
        drop(opened);
        let opened = env.open().expect("opens after the crash");
        assert_eq!(opened.hard_state, state, "seed {seed}");
        assert_eq!(read_all_entries(&*opened.log.reader()), entries, "seed {seed}");
    }
    assert!(cached_entries > 0, "no seed recovered an entry from the page cache");
}

#[test]
fn a_read_error_during_open_is_a_fault() {
    let env = WalTestEnv::new(1, 4096);
    drop(env.create().expect("creates"));
    env.disk.fail_next(DiskCallKind::Read);
    assert!(matches!(env.open(), Err(Fault::Io { .. })));
    env.open().expect("opens when the disk works");
}

#[test]
fn a_full_disk_is_a_fault_and_loses_nothing() {
    let env = WalTestEnv::new(1, 2048);
    env.disk.set_capacity(5000);
    let mut log = env.create().expect("creates").log;
    let mut synced = 0;
    let fault = loop {
        let new_entry = entry(1, synced + 1, 200);
        match log.append(&[new_entry], None).and_then(|()| log.sync()) {
            Ok(()) => synced += 1,
            Err(fault) => break fault,
        }
    };
    assert!(matches!(&fault, Fault::Io { error, .. } if error.contains("no room")), "{fault}");
    assert!(synced > 10, "there was room for two segments");
    env.disk.crash();
    drop(log);
    env.disk.set_capacity(u64::MAX);
    assert!(env.open().expect("opens with free space").last.index.0 >= synced);
}

#[test]
fn a_write_waits_for_space_wherever_the_disk_fills_up() {
    let env = WalTestEnv::new(1, 2048);
    let mut log = env.create().expect("creates").log;
    let disk = env.disk.clone();
    let capacity = Arc::new(AtomicU64::new(2048));
    disk.set_capacity(2048);
    let raised = Arc::clone(&capacity);
    log.set_space_waiter(Box::new(move || {
        disk.set_capacity(raised.fetch_add(70, Ordering::Relaxed) + 70);
        true
    }));
    append_entries(&mut *log, 60, 200);
    assert!(capacity.load(Ordering::Relaxed) > 60 * 200, "the writes have not waited");
    env.disk.crash();
    drop(log);
    let entries = Vec::from_iter((1..=60).map(|index| entry(1, index, 200)));
    assert_eq!(read_all_entries(&*env.open().expect("opens").log.reader()), entries);
}

#[test]
fn the_preallocated_bytes_and_later_votes_fit_on_a_full_disk() {
    for count in 1..80 {
        let env = WalTestEnv::new(1, 65_536);
        let mut log = env.create().expect("creates").log;
        append_entries(&mut *log, count, 1_990);
        let length = |name: &String| env.bytes(format!("/wal/{name}").as_ref()).len() as u64;
        env.disk.set_capacity(env.names().iter().map(length).sum());
        let bytes = log.preallocated_bytes().expect("the WAL preallocates");
        assert!(bytes > 65_536 / 3, "{bytes} bytes after {count} entries");
        let large = entry(1, count + 1, usize::try_from(bytes).expect("it fits"));
        append_and_sync(&mut *log, &[large], None);
        (2..12).for_each(|term| append_and_sync(&mut *log, &[], Some(hard_state(term, count))));
    }
}

#[test]
fn a_segment_grows_on_demand_if_it_cannot_be_preallocated() {
    let env = WalTestEnv::new(1, 2048);
    let mut log = env.create().expect("creates").log;
    // This leaves space for only half of a second segment.
    env.disk.set_capacity(3100);
    let mut entries = Vec::new();
    while env.segments().len() == 1 || entries.len() < 11 {
        let new_entry = entry(1, entries.len() as u64 + 1, 200);
        log.append(std::slice::from_ref(&new_entry), None).expect("appends");
        log.sync().expect("there is room for a record");
        entries.push(new_entry);
        assert!(!env.names().contains(&"0.tmp".to_string()), "no partial segment is left");
    }
    assert_eq!(read_all_entries(&*log.reader()), entries);
    env.disk.crash();
    drop(log);
    let mut log = env.open().expect("opening needs no additional space").log;
    log.append(&[], Some(hard_state(7, 3))).expect("appends");
    log.sync().expect("there is room for a vote");
    drop(log);

    env.disk.set_capacity(u64::MAX);
    let opened = env.open().expect("opens with free space");
    assert_eq!(opened.hard_state, hard_state(7, 3));
    assert_eq!(read_all_entries(&*opened.log.reader()), entries);
    drop(opened);
    let last = env.segments().pop().expect("there is a segment");
    assert_eq!(env.bytes(&last).len(), 2048, "the segment is allocated once there is space");
}

#[test]
fn a_torn_write_is_truncated_even_without_space_for_a_copy() {
    let env = WalTestEnv::new(1, 4096);
    append_and_sync(
        &mut *env.create().expect("creates").log,
        &[entry(1, 1, 100)],
        Some(hard_state(1, 0)),
    );
    let path = env.segments().pop().expect("there is a segment");
    let mut image = env.bytes(&path);
    let end = *frame_offsets(&image).last().expect("there are records");
    // The beginning of an incomplete record.
    image[end..end + 8].copy_from_slice(&600_u64.to_le_bytes());
    image[end + 8..end + 16].fill(1);
    env.overwrite_file(&path, &image);
    env.disk.set_capacity(4096);
    let opened = env.open().expect("opens");
    let message = opened.repaired.expect("the end was repaired");
    assert!(message.ends_with("there was no room for a copy"), "{message}");
    assert_eq!(env.names().len(), 1, "no partial copy is left");
    assert_eq!(read_all_entries(&*opened.log.reader()), [entry(1, 1, 100)]);
}

#[test]
fn a_flipped_bit_never_yields_a_corrupt_entry() {
    let env = WalTestEnv::new(1, 4096);
    let mut log = env.create().expect("creates").log;
    let entries = [entry(1, 1, 40), entry(1, 2, 40), entry(2, 3, 40)];
    append_and_sync(&mut *log, &entries, Some(hard_state(2, 1)));
    let reader = log.reader();
    let path = env.segments().pop().expect("there is a segment");
    let offsets = frame_offsets(&env.bytes(&path));
    // After the header (checksum and metadata) and the initial marker come three entries and a hard
    // state.
    assert_eq!(offsets.len(), 3 + 3 + 1 + 1);
    for at in offsets[4]..offsets[5] {
        for bit in 0..8 {
            env.disk.flip_bits(&path, at as u64, 1 << bit).expect("the file has this byte");
            match reader.read(Index(2), Index(2), 1000) {
                Ok(read_entries) => assert_eq!(read_entries, entries[1..2], "byte {at}"),
                Err(ReadError::Fault(Fault::Corrupt { offset, .. })) => {
                    assert_eq!(offset, offsets[4] as u64);
                }
                Err(other) => panic!("{other}"),
            }
            env.disk.flip_bits(&path, at as u64, 1 << bit).expect("the file has this byte");
        }
    }
    assert_eq!(read_all_entries(&*reader), entries, "the damage is undone");
}

#[test]
fn a_missing_segment_is_a_fault() {
    let env = WalTestEnv::new(1, 512);
    append_entries(&mut *env.create().expect("creates").log, 9, 200);
    let segments = env.segments();
    assert!(segments.len() > 3);
    for path in &segments {
        let image = env.bytes(path);
        env.files().remove(path).expect("removes");
        match env.open() {
            Err(Fault::Corrupt { what, .. }) => assert!(what.contains("missing"), "{what}"),
            // Without the last segment the log is valid but shorter.
            Ok(opened) => {
                assert!(opened.last.index < Index(9) && path == &segments[segments.len() - 1])
            }
            Err(other) => panic!("{other}"),
        }
        env.overwrite_file(path, &image);
    }
    env.open().expect("opens with all segments");
}

#[test]
fn votes_are_stored_on_a_full_disk_wherever_the_segment_ends() {
    for count in 1..80 {
        let env = WalTestEnv::new(1, 65_536);
        let mut log = env.create().expect("creates").log;
        append_entries(&mut *log, count, 1_990);
        // Closing the log releases the preallocated next segment. Then another process fills the
        // disk.
        drop(log);
        let used = env.segments().iter().map(|path| env.bytes(path).len() as u64).sum();
        env.disk.set_capacity(used);
        let mut log = env.open().expect("opens").log;
        (2..12).for_each(|term| {
            append_and_sync(
                &mut *log,
                &[entry(term, count + term - 1, 0)],
                Some(hard_state(term, count)),
            )
        });
    }
}
