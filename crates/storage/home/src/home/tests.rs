//! Tests for the marker file, for crash recovery, and for rejecting foreign directories.

use tempfile::TempDir;

use super::*;

const KIND: HomeKind =
    HomeKind { owner: "backend-x", format: 1, marker: "engine", content: "content" };

fn unused_path() -> (TempDir, PathBuf) {
    let temp_dir = tempfile::tempdir().expect("there is room for a directory");
    let path = temp_dir.path().join("engine");
    (temp_dir, path)
}

fn open(path: &Path) -> Home {
    Home::open(path, KIND).expect("it opens")
}

/// Creates a home directory, and advances it through this many content directories.
fn home_with_contents(contents: u64) -> (TempDir, PathBuf) {
    let (temp_dir, path) = unused_path();
    let mut home = open(&path);
    for _ in 0..contents {
        home.create_next().expect("there is room");
        home.advance().expect("there is room");
    }
    (temp_dir, path)
}

fn write_marker(path: &Path, body: &str) {
    fs::write(path.join("engine"), with_checksum(body)).expect("the directory is the test's");
}

#[test]
fn the_marker_names_the_current_content() {
    let (_temp_dir, path) = unused_path();
    assert_eq!(Home::has_content(&path, KIND), Ok(false), "the directory does not exist");
    assert!(!path.exists(), "the check creates nothing");
    let mut home = open(&path);
    assert!(home.current().is_none());
    let next = home.create_next().expect("there is room");
    fs::write(next.path().join("file"), "1").expect("there is room");
    assert_eq!(Home::has_content(&path, KIND), Ok(false), "the content is not complete");
    home.advance().expect("there is room");
    assert_eq!(Home::has_content(&path, KIND), Ok(true));
    drop(home);
    let home = open(&path);
    let content = home.current().expect("the content was completed");
    assert_eq!(content.path(), path.join("content-1"));
    assert!(content.path().join("file").exists());
}

#[test]
fn incomplete_and_obsolete_content_directories_are_removed() {
    let (_temp_dir, path) = home_with_contents(2);
    fs::create_dir_all(path.join("content-1/deep")).expect("the directory is the test's");
    fs::create_dir_all(path.join("content-3/deep")).expect("the directory is the test's");
    let home = open(&path);
    let mut remaining = entry_names(&path).expect("it is readable");
    remaining.sort();
    assert_eq!(remaining, ["content-2", "engine", "lock"]);
    assert!(home.current().is_some_and(|place| place.path().ends_with("content-2")));
}

#[test]
fn an_interrupted_creation_starts_over() {
    let (_temp_dir, path) = unused_path();
    fs::create_dir(&path).expect("the directory is the test's");
    fs::write(path.join("lock"), "").expect("the directory is the test's");
    fs::write(path.join("engine.next"), "etcdd ba").expect("the directory is the test's");
    drop(open(&path));
    write_marker(&path, "etcdd backend-x\nformat 1\ncontent 0\n");
    fs::create_dir(path.join("content-1")).expect("the directory is the test's");
    assert!(open(&path).current().is_none(), "an incomplete first content is not used");
    assert!(!path.join("content-1").exists());
}

#[test]
fn a_foreign_directory_is_rejected_and_not_modified() {
    let (_temp_dir, path) = home_with_contents(1);
    for body in
        ["etcdd backend-x\nformat 2\ncontent 1\n", "etcdd backend-xy\nformat 1\ncontent 1\n", "?"]
    {
        write_marker(&path, body);
        fs::create_dir_all(path.join("content-7")).expect("the directory is the test's");
        let fault = Home::open(&path, KIND).expect_err("the directory is foreign");
        assert!(matches!(fault, Fault::Foreign { .. }), "{fault}");
        assert!(path.join("content-7").exists(), "nothing in a foreign directory is removed");
    }
    write_marker(&path, "etcdd backend-x\nformat 1\ncontent 1\n");
    let mut marker = fs::read(path.join("engine")).expect("it is there");
    marker[20] ^= 1;
    fs::write(path.join("engine"), marker).expect("the directory is the test's");
    let fault = Home::open(&path, KIND).expect_err("it is damaged");
    assert!(matches!(fault, Fault::Corrupt { .. }), "{fault}");
}

#[test]
fn a_directory_in_use_cannot_be_opened_again() {
    let (_temp_dir, path) = home_with_contents(1);
    let home = open(&path);
    let fault = Home::open(&path, KIND).expect_err("it is in use");
    assert_eq!(fault, Fault::Locked { directory: path.display().to_string() });
    drop(home);
    open(&path);
}

#[test]
fn missing_parent_directories_are_created() {
    let temp_dir = tempfile::tempdir().expect("there is room for a directory");
    let path = temp_dir.path().join("a/b/engine");
    drop(open(&path));
    drop(open(&path));
    let file = temp_dir.path().join("file");
    fs::write(&file, "").expect("the directory is the test's");
    let fault = Home::open(&file.join("engine"), KIND).expect_err("a file has no directories");
    assert!(matches!(fault, Fault::Io { .. }), "{fault}");
}
