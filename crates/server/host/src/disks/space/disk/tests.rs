//! Tests reserve files in a real directory, and the grouping of directories by disk.

use tempfile::TempDir;

use super::*;

const BYTES: u64 = 1 << 20;

fn disk(directory: &TempDir) -> DataDisk {
    let mut disks = for_directories(&[directory.path().to_path_buf()]);
    disks.pop().expect("a directory is on a disk")
}

fn temp_dir() -> TempDir {
    TempDir::new().expect("there is room for a folder")
}

#[test]
fn a_reserve_occupies_its_space_until_it_is_removed() {
    let directory = temp_dir();
    let disk = disk(&directory);
    assert_eq!(disk.reserve_bytes(BYTES), 0);
    disk.create_reserve(BYTES).expect("there is room");
    assert_eq!(disk.reserve_bytes(BYTES / 2), BYTES);
    let file = fs::metadata(&disk.reserve).expect("it is there");
    assert!(file.blocks() * 512 >= BYTES, "the file takes up its space");
    disk.remove_reserve();
    assert!(disk.reserve_bytes(BYTES) == 0 && !disk.reserve.exists());
}

#[test]
fn an_undersized_reserve_is_removed() {
    let directory = temp_dir();
    let disk = disk(&directory);
    disk.create_reserve(BYTES / 2).expect("there is room");
    assert_eq!(disk.reserve_bytes(BYTES), 0);
    assert!(!disk.reserve.exists(), "an incomplete reserve is removed");
}

#[test]
fn a_failure_to_create_the_reserve_returns_the_io_error() {
    let directory = temp_dir();
    let mut disk = disk(&directory);
    disk.reserve = directory.path().join("missing").join(RESERVE_FILE_NAME);
    let error = disk.create_reserve(BYTES).expect_err("there is no such directory");
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
}

#[test]
fn directories_on_the_same_disk_share_a_reserve() {
    let directory = temp_dir();
    let missing = directory.path().join("not").join("yet");
    let mut disks = for_directories(&[directory.path().to_path_buf(), missing]);
    assert_eq!(disks.len(), 1);
    assert_eq!(disks[0].reserve, directory.path().join(RESERVE_FILE_NAME));
    let space = (disks[0].measure)().expect("the disk can be looked at");
    assert!(space.free <= space.total && space.total > 0, "{space:?}");
}

#[test]
fn a_sparse_reserve_does_not_count_and_a_filled_one_has_no_repeated_block() -> io::Result<()> {
    let directory = tempfile::tempdir()?;
    let bytes = 2 * FILL_BYTES as u64 + 512;
    let disk = for_directories(&[directory.path().to_owned()]).remove(0);
    File::create(&disk.reserve)?.set_len(bytes)?;
    assert_eq!(disk.reserve_bytes(1), 0);
    write_random(&mut File::create_new(&disk.reserve)?, bytes)?;
    assert_eq!(disk.reserve_bytes(1), bytes);
    let content = fs::read(&disk.reserve)?;
    let blocks = std::collections::BTreeSet::from_iter(content.chunks(512));
    assert_eq!(blocks.len(), content.len() / 512);
    Ok(())
}
