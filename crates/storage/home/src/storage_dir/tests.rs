//! Tests for the marker file, for crash recovery, and for rejecting *foreign* directories, which do
//! not belong to the component that opens them.

use tempfile::TempDir;

use super::*;

const KIND: StorageDirKind =
    StorageDirKind { owner: "backend-x", format: 1, marker: "engine", content: "content" };

fn unused_path() -> (TempDir, PathBuf) {
    let temp_dir = tempfile::tempdir().expect("a temp directory is created");
    let path = temp_dir.path().join("engine");
    (temp_dir, path)
}

fn open(path: &Path) -> StorageDir {
    StorageDir::open(path, KIND).expect("the directory opens")
}

/// Creates a storage directory, and advances it through this many content directories.
fn storage_dir_advanced_to(content_number: u64) -> (TempDir, PathBuf) {
    let (temp_dir, path) = unused_path();
    let mut storage_dir = open(&path);
    for _ in 0..content_number {
        storage_dir.create_next().expect("the disk has space");
        storage_dir.advance().expect("the disk has space");
    }
    (temp_dir, path)
}

fn write_marker(path: &Path, body: &str) {
    fs::write(path.join("engine"), with_checksum(body)).expect("the test directory is accessible");
}

#[test]
fn the_marker_points_to_the_current_content_directory() {
    let (_temp_dir, path) = unused_path();
    assert_eq!(StorageDir::has_content(&path, KIND), Ok(false), "the directory does not exist");
    assert!(!path.exists(), "the check creates nothing");
    let mut storage_dir = open(&path);
    assert!(storage_dir.current().is_none());
    let next = storage_dir.create_next().expect("the disk has space");
    fs::write(next.path().join("file"), "1").expect("the disk has space");
    assert_eq!(StorageDir::has_content(&path, KIND), Ok(false), "the marker is not updated yet");
    storage_dir.advance().expect("the disk has space");
    assert_eq!(StorageDir::has_content(&path, KIND), Ok(true));
    drop(storage_dir);
    let storage_dir = open(&path);
    let content = storage_dir.current().expect("the marker was updated");
    assert_eq!(content.path(), path.join("content-1"));
    assert!(content.path().join("file").exists());
}

#[test]
fn incomplete_and_obsolete_content_directories_are_removed() {
    let (_temp_dir, path) = storage_dir_advanced_to(2);
    fs::create_dir_all(path.join("content-1/deep")).expect("the test directory is accessible");
    fs::create_dir_all(path.join("content-3/deep")).expect("the test directory is accessible");
    let storage_dir = open(&path);
    let mut remaining = entry_names(&path).expect("the directory is readable");
    remaining.sort();
    assert_eq!(remaining, ["content-2", "engine", "lock"]);
    assert!(storage_dir.current().is_some_and(|dir| dir.path().ends_with("content-2")));
}

#[test]
fn an_interrupted_creation_starts_over() {
    let (_temp_dir, path) = unused_path();
    fs::create_dir(&path).expect("the test directory is accessible");
    fs::write(path.join("lock"), "").expect("the test directory is accessible");
    fs::write(path.join("engine.next"), "etcdd ba").expect("the test directory is accessible");
    drop(open(&path));
    write_marker(&path, "etcdd backend-x\nformat 1\ncontent 0\n");
    fs::create_dir(path.join("content-1")).expect("the test directory is accessible");
    assert!(open(&path).current().is_none(), "an incomplete database is not used");
    assert!(!path.join("content-1").exists());
}

#[test]
fn a_foreign_directory_is_rejected_and_not_modified() {
    let (_temp_dir, path) = storage_dir_advanced_to(1);
    for body in
        ["etcdd backend-x\nformat 2\ncontent 1\n", "etcdd backend-xy\nformat 1\ncontent 1\n", "?"]
    {
        write_marker(&path, body);
        fs::create_dir_all(path.join("content-7")).expect("the test directory is accessible");
        let fault = StorageDir::open(&path, KIND).expect_err("the directory is foreign");
        assert!(matches!(fault, Fault::Foreign { .. }), "{fault}");
        assert!(path.join("content-7").exists(), "nothing in a foreign directory is removed");
    }
    write_marker(&path, "etcdd backend-x\nformat 1\ncontent 1\n");
    let mut marker = fs::read(path.join("engine")).expect("the marker exists");
    marker[20] ^= 1;
    fs::write(path.join("engine"), marker).expect("the test directory is accessible");
    let fault = StorageDir::open(&path, KIND).expect_err("the marker is damaged");
    assert!(matches!(fault, Fault::Corrupt { .. }), "{fault}");
}

#[test]
fn a_missing_or_unrecognizable_marker_is_corrupt_unless_other_files_are_there() {
    for marker in [None, Some(&b""[..]), Some(b"etcdd b\xffckend-x\nformat 1\n")] {
        let (_temp_dir, path) = storage_dir_advanced_to(1);
        let file = path.join("engine");
        let damaged =
            marker.map_or_else(|| fs::remove_file(&file), |bytes| fs::write(&file, bytes));
        damaged.expect("the test directory is accessible");
        assert!(matches!(StorageDir::open(&path, KIND), Err(Fault::Corrupt { .. })));
        fs::write(path.join("notes"), "").expect("the test directory is accessible");
        assert!(matches!(StorageDir::open(&path, KIND), Err(Fault::Foreign { .. })));
    }
}

#[test]
fn a_directory_in_use_cannot_be_opened_again() {
    let (_temp_dir, path) = storage_dir_advanced_to(1);
    let storage_dir = open(&path);
    let fault = StorageDir::open(&path, KIND).expect_err("the directory is in use");
    assert_eq!(fault, Fault::Locked { directory: path.display().to_string() });
    drop(storage_dir);
    open(&path);
}

#[test]
fn missing_parent_directories_are_created() {
    let temp_dir = tempfile::tempdir().expect("a temp directory is created");
    let path = temp_dir.path().join("a/b/engine");
    drop(open(&path));
    drop(open(&path));
    let file = temp_dir.path().join("file");
    fs::write(&file, "").expect("the test directory is accessible");
    let fault = StorageDir::open(&file.join("engine"), KIND).expect_err("the parent is a file");
    assert!(matches!(fault, Fault::Io { .. }), "{fault}");
}
