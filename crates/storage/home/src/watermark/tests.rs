//! Tests that a watermark survives reopening and torn writes, and detects lost batches.

use super::*;

#[test]
fn reopening_returns_the_greatest_number() {
    let temp_dir = tempfile::tempdir().expect("a temp directory is created");
    let path = temp_dir.path().join("synced");
    let watermark = Watermark::create(&path, 1).expect("the disk has space");
    for number in [2, 7, 7, 3, 100] {
        watermark.raise(number).expect("the disk has space");
    }
    assert_eq!(watermark.number(), 100);
    drop(watermark);
    assert_eq!(Watermark::open(&path).expect("the file is intact").number(), 100);
}

#[test]
fn an_unsynced_number_survives_a_reopen() {
    let temp_dir = tempfile::tempdir().expect("a temp directory is created");
    let path = temp_dir.path().join("synced");
    let watermark = Watermark::create(&path, 1).expect("the disk has space");
    for number in [2, 3, 3, 1, 8] {
        watermark.raise_unsynced(number).expect("the disk has space");
    }
    drop(watermark);
    let watermark = Watermark::open(&path).expect("the file is intact");
    assert_eq!(watermark.number(), 8);
    watermark.raise(9).expect("the disk has space");
    assert_eq!(Watermark::open(&path).expect("the file is intact").number(), 9);
}

#[test]
fn a_torn_slot_is_ignored() {
    let temp_dir = tempfile::tempdir().expect("a temp directory is created");
    let path = temp_dir.path().join("synced");
    let watermark = Watermark::create(&path, 5).expect("the disk has space");
    watermark.raise(9).expect("the disk has space");
    drop(watermark);
    let mut bytes = std::fs::read(&path).expect("the file exists");
    bytes[slot_offset(1)] ^= 1;
    std::fs::write(&path, &bytes).expect("the file exists");
    assert_eq!(Watermark::open(&path).expect("one slot is intact").number(), 5);
    bytes[0] ^= 1;
    std::fs::write(&path, &bytes).expect("the file exists");
    assert!(matches!(Watermark::open(&path), Err(Fault::Corrupt { .. })));
}

#[test]
fn fewer_batches_than_were_synced_is_reported_as_corruption() {
    let temp_dir = tempfile::tempdir().expect("a temp directory is created");
    let watermark = Watermark::create(&temp_dir.path().join("synced"), 5).expect("create the file");
    for last in [5, 9] {
        assert_eq!(watermark.check(temp_dir.path(), Some(&u64::to_be_bytes(last))), Ok(last));
    }
    for last in [Some(&u64::to_be_bytes(4)[..]), Some(&[9]), None] {
        let result = watermark.check(temp_dir.path(), last);
        assert!(matches!(result, Err(Fault::Corrupt { .. })), "{result:?}");
    }
}
