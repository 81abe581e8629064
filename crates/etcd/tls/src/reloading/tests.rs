use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use tempfile::TempDir;

use super::Reloading;
use crate::Error;

struct Fixture {
    _directory: TempDir,
    file: PathBuf,
    reloading: Reloading<String>,
    load_count: Arc<AtomicUsize>,
}

/// Creates a `Reloading` whose value is the text of one file. Loading fails if the text is
/// `broken`.
fn fixture() -> Fixture {
    let directory = TempDir::new().expect("a folder can be created");
    let file = directory.path().join("file");
    let path = file.clone();
    let load_count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&load_count);
    let reloading = Reloading::new(vec![file.clone()], move || {
        counter.fetch_add(1, Ordering::Relaxed);
        let text = fs::read_to_string(&path).map_err(|error| Error::open(&path, &error))?;
        if text == "broken" { Err(Error::content(&path, text)) } else { Ok(text) }
    });
    Fixture { _directory: directory, file, reloading, load_count }
}

impl Fixture {
    fn write(&self, text: &str) {
        fs::write(&self.file, text).expect("the file is writable");
    }

    fn current(&self) -> Result<String, Error> {
        self.reloading.current().map(|text| (*text).clone())
    }
}

#[test]
fn a_file_change_is_detected_immediately() {
    let fixture = fixture();
    for text in ["one", "two", "six", "ten"] {
        fixture.write(text);
        assert_eq!(fixture.current().as_deref(), Ok(text));
    }
}

#[test]
fn invalid_files_keep_the_last_good_value() {
    let fixture = fixture();
    assert!(matches!(fixture.current(), Err(Error::Open { .. })), "there is no former value yet");
    fixture.write("one");
    assert_eq!(fixture.current().as_deref(), Ok("one"));
    fixture.write("broken");
    assert_eq!(fixture.current().as_deref(), Ok("one"));
    fs::remove_file(&fixture.file).expect("the file exists");
    assert_eq!(fixture.current().as_deref(), Ok("one"));
    fixture.write("two");
    assert_eq!(fixture.current().as_deref(), Ok("two"));
}

#[test]
fn files_without_a_recent_change_are_not_read_again() {
    let fixture = fixture();
    fixture.write("one");
    let later = SystemTime::now() + Duration::from_secs(10);
    for _ in 0..3 {
        fixture.reloading.current_at(later).expect("the file is usable");
    }
    assert_eq!(fixture.load_count.load(Ordering::Relaxed), 1);
    fixture.write("three");
    let text = fixture.reloading.current_at(later).map(|text| (*text).clone());
    assert_eq!(text.as_deref(), Ok("three"));
}

#[test]
fn files_with_a_recent_change_are_read_again() {
    let fixture = fixture();
    fixture.write("one");
    for _ in 0..3 {
        assert_eq!(fixture.current().as_deref(), Ok("one"));
    }
    assert_eq!(fixture.load_count.load(Ordering::Relaxed), 3);
}

#[test]
fn a_file_from_the_future_is_not_read_again() {
    let fixture = fixture();
    fixture.write("one");
    let earlier = SystemTime::now() - Duration::from_secs(3_600);
    for _ in 0..3 {
        fixture.reloading.current_at(earlier).expect("the file is usable");
    }
    assert_eq!(fixture.load_count.load(Ordering::Relaxed), 1);
}
