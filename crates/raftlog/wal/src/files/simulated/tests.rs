//! Tests that the simulated disk reports damage for exactly as long as the damage exists.

use std::path::Path;

use super::super::{File, Files};
use super::SimulatedDisk;

const NAME: &str = "file";

/// Creates a disk with a synced file that consists of `length` equal bytes.
fn disk_with_file(bytes: u8, length: usize) -> (SimulatedDisk, Box<dyn File>) {
    let disk = SimulatedDisk::new(1);
    let file = disk.create(Path::new(NAME)).unwrap();
    file.write_at(&vec![bytes; length], 0).unwrap();
    file.sync().unwrap();
    disk.sync_dir(Path::new("")).unwrap();
    (disk, file)
}

fn content(disk: &SimulatedDisk) -> Vec<u8> {
    let file = disk.open(Path::new(NAME)).unwrap();
    let mut bytes = vec![0; usize::try_from(file.length().unwrap()).unwrap()];
    file.read_at(&mut bytes, 0).unwrap();
    bytes
}

#[test]
fn a_flipped_bit_is_damage_until_an_overwrite_is_synced() {
    let (disk, file) = disk_with_file(7, 1_000);
    assert!(!disk.is_damaged());
    disk.flip_bits(Path::new(NAME), 600, 1).unwrap();
    assert_eq!(content(&disk)[600], 6);
    assert_eq!(content(&disk.without_damage().unwrap()), [7; 1_000]);
    file.write_at(&[5; 2], 599).unwrap();
    assert!(disk.is_damaged(), "a crash may bring the damaged byte back");
    file.sync().unwrap();
    assert!(!disk.is_damaged());
    assert!(disk.without_damage().is_none());
}

#[test]
fn damage_disappears_when_its_file_is_removed_and_closed() {
    let (disk, file) = disk_with_file(7, 1_000);
    disk.flip_bits(Path::new(NAME), 600, 1).unwrap();
    disk.remove(Path::new(NAME)).unwrap();
    disk.sync_dir(Path::new("")).unwrap();
    assert!(disk.is_damaged(), "an open handle can still read the file");
    drop(file);
    disk.kill();
    assert!(!disk.is_damaged());
}

#[test]
fn a_misdirected_write_damages_two_sectors() {
    let (disk, file) = disk_with_file(7, 1_024);
    disk.misdirect_next();
    assert!(disk.is_misdirect_pending() && !disk.is_damaged(), "no write has happened yet");
    file.write_at(&[9; 512], 0).unwrap();
    file.sync().unwrap();
    assert!(!disk.is_misdirect_pending() && disk.is_damaged());
    assert_eq!(content(&disk), [[7; 512], [9; 512]].concat());
    let undamaged = disk.without_damage().unwrap();
    assert_eq!(content(&undamaged), [[9; 512], [7; 512]].concat());
    assert!(!undamaged.is_damaged());
    disk.forget_damage();
    assert!(!disk.is_damaged());
}

#[test]
fn a_crash_cancels_a_pending_misdirection() {
    let (disk, _) = disk_with_file(7, 1_024);
    disk.misdirect_next();
    disk.crash();
    assert!(!disk.is_misdirect_pending() && !disk.is_damaged());
}

#[test]
fn has_failed_is_set_by_a_failed_call_and_cleared_by_a_kill() {
    let (disk, file) = disk_with_file(7, 10);
    disk.fail_next(super::DiskCallKind::Sync);
    assert!(!disk.has_failed(), "no call has failed yet");
    file.sync().unwrap_err();
    assert!(disk.has_failed());
    disk.kill();
    assert!(!disk.has_failed());
}
