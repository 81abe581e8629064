use super::*;

#[test]
fn reopening_returns_the_greatest_number() {
    let temp_dir = tempfile::tempdir().expect("there is room for a directory");
    let path = temp_dir.path().join("synced");
    let watermark = Watermark::create(&path, 1).expect("there is room");
    for number in [2, 7, 7, 3, 100] {
        watermark.raise(number).expect("there is room");
    }
    assert_eq!(watermark.number(), 100);
    drop(watermark);
    assert_eq!(Watermark::open(&path).expect("it is whole").number(), 100);
}

#[test]
fn an_unsynced_number_survives_a_reopen() {
    let temp_dir = tempfile::tempdir().expect("there is room for a directory");
    let path = temp_dir.path().join("synced");
    let watermark = Watermark::create(&path, 1).expect("there is room");
    for number in [2, 3, 3, 1, 8] {
        watermark.raise_unsynced(number).expect("there is room");
    }
    drop(watermark);
    let watermark = Watermark::open(&path).expect("it is whole");
    assert_eq!(watermark.number(), 8);
    watermark.raise(9).expect("there is room");
    assert_eq!(Watermark::open(&path).expect("it is whole").number(), 9);
}

#[test]
fn a_torn_slot_is_ignored() {
    let temp_dir = tempfile::tempdir().expect("there is room for a directory");
    let path = temp_dir.path().join("synced");
    let watermark = Watermark::create(&path, 5).expect("there is room");
    watermark.raise(9).expect("there is room");
    drop(watermark);
    let mut bytes = std::fs::read(&path).expect("it is there");
    bytes[slot_offset(1)] ^= 1;
    std::fs::write(&path, &bytes).expect("it is there");
    assert_eq!(Watermark::open(&path).expect("one number is valid").number(), 5);
    bytes[0] ^= 1;
    std::fs::write(&path, &bytes).expect("it is there");
    assert!(matches!(Watermark::open(&path), Err(Fault::Corrupt { .. })));
}

#[test]
fn fewer_batches_than_were_synced_is_reported_as_corruption() {
    let temp_dir = tempfile::tempdir().expect("there is room for a directory");
    let watermark = Watermark::create(&temp_dir.path().join("synced"), 5).expect("there is room");
    for last in [5, 9] {
        assert_eq!(watermark.check(temp_dir.path(), Some(&u64::to_be_bytes(last))), Ok(last));
    }
    for last in [Some(&u64::to_be_bytes(4)[..]), Some(&[9]), None] {
        let checked = watermark.check(temp_dir.path(), last);
        assert!(matches!(checked, Err(Fault::Corrupt { .. })), "{checked:?}");
    }
}
