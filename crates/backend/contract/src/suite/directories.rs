//! Conformance tests for storage engines: an engine locks its directory, leaves unrelated files
//! alone, and reports corruption as a [`Fault`]. Each test opens its engine through a [`Subject`]
//! fixture, and uses the tables `LEFT` and `RIGHT`.

use alloc::format;
use alloc::vec::Vec;
use std::fs;
use std::path::{Path, PathBuf};

use super::{ALL, LEFT, RIGHT, Subject, filler_value, open};
use crate::{Batch, Direction, Fault, Projection, Step};

/// The number of bit flips to try in each file, at evenly spaced offsets.
const FLIPS_PER_FILE: usize = 24;

/// While an engine is open, opening a second one on the same storage fails, and the first one keeps
/// working.
pub fn a_second_engine_is_refused(subject: &dyn Subject) {
    let engine = open(subject);
    match subject.open() {
        Err(Fault::Locked { .. }) => {}
        Err(other) => panic!("rejected for another reason: {other}"),
        Ok(_) => panic!("a second engine opened the same storage"),
    }
    let mut batch = Batch::new();
    batch.put(LEFT, "a", "1");
    engine.write(batch).expect("the write should succeed");
    engine.sync().expect("the sync should succeed");
    drop(engine);
    drop(open(subject));
}

/// An engine refuses to open a directory that contains unrelated files, and does not modify it.
pub fn a_foreign_directory_is_left_alone(subject: &dyn Subject) {
    let Some(directory) = subject.directory() else { return };
    fs::create_dir_all(directory.join("photos")).expect("the test directory should be accessible");
    fs::write(directory.join("photos/cat.jpg"), "meow")
        .expect("the test directory should be accessible");
    fs::write(directory.join("notes"), "not yours")
        .expect("the test directory should be accessible");
    let before = read_files(directory);
    match subject.open() {
        Err(fault @ Fault::Foreign { .. }) => {
            let text = format!("{fault}");
            assert!(
                text.contains(&*directory.to_string_lossy()),
                "the error does not contain the path: {text}"
            );
        }
        Err(other) => panic!("rejected for another reason: {other}"),
        Ok(_) => panic!("the engine opened a directory with foreign files"),
    }
    assert_eq!(read_files(directory), before);
}

/// After a bit flip in any file, or its truncation, the engine either reports a fault or returns
/// correct records.
pub fn damage_is_never_served(subject: &dyn Subject) {
    let Some(directory) = subject.directory() else { return };
    let engine = open(subject);
    for number in 0..1000_u32 {
        let mut batch = Batch::new();
        batch.put(LEFT, number.to_be_bytes().to_vec(), filler_value(number));
        batch.put(RIGHT, (number / 3).to_be_bytes().to_vec(), filler_value(number));
        engine.write(batch).expect("the write should succeed");
    }
    engine.sync().expect("the sync should succeed");
    drop(engine);
    // Opening may delete obsolete files, so open the engine once more before taking the reference
    // copy.
    drop(open(subject));
    let intact = read_files(directory);
    let mut detected = 0;
    for (path, content) in &intact {
        for flip in 0..FLIPS_PER_FILE.min(content.len()) {
            let offset = (content.len() - 1) * flip / (FLIPS_PER_FILE - 1);
            let mut damaged = content.clone();
            damaged[offset] ^= 1 << (flip % 8);
            fs::write(path, damaged).expect("the test directory should be accessible");
            if let Err(fault) = read_all(subject) {
                assert!(
                    matches!(fault, Fault::Corrupt { .. } | Fault::Foreign { .. }),
                    "byte {offset} of {}: {fault}",
                    path.display(),
                );
                detected += 1;
            }
            restore(directory, &intact);
        }
        if content.len() > 1 {
            fs::write(path, &content[..content.len() / 2])
                .expect("the test directory should be accessible");
            detected += usize::from(read_all(subject).is_err());
            restore(directory, &intact);
        }
    }
    assert!(detected > 0, "no damage was detected");
    read_all(subject).expect("the restored files are readable");
}

/// Opens the engine and reads every record. Panics if the engine returns wrong data instead of a
/// fault.
fn read_all(subject: &dyn Subject) -> Result<(), Fault> {
    let engine = subject.open()?;
    let view = engine.view();
    let mut seen = 0_u32;
    view.scan(LEFT, ALL, Direction::Ascending, Projection::Records, &mut |key, value| {
        assert_eq!(
            (key, value),
            (&seen.to_be_bytes()[..], &*filler_value(seen)),
            "the engine returned a corrupt record"
        );
        seen += 1;
        Step::Next
    })?;
    assert_eq!(seen, 1000, "records are missing");
    let mut seen = 0_u32;
    view.scan(RIGHT, ALL, Direction::Ascending, Projection::Records, &mut |key, value| {
        let newest = (seen * 3 + 2).min(999);
        assert_eq!(
            (key, value),
            (&seen.to_be_bytes()[..], &*filler_value(newest)),
            "the engine returned a corrupt record"
        );
        seen += 1;
        Step::Next
    })?;
    assert_eq!(seen, 334, "records are missing");
    for number in 0..1000_u32 {
        let found = view.get(LEFT, &number.to_be_bytes())?;
        assert_eq!(
            found.as_deref(),
            Some(&*filler_value(number)),
            "the engine returned a corrupt record"
        );
    }
    Ok(())
}

/// Returns the path and content of every file under `directory`, recursively, sorted by path.
fn read_files(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("the test directory should be accessible") {
        let path = entry.expect("the test directory should be accessible").path();
        if path.is_dir() {
            found.extend(read_files(&path));
        } else {
            let content = fs::read(&path).expect("the test directory should be accessible");
            found.push((path, content));
        }
    }
    found.sort();
    found
}

/// Resets `directory` to the reference copy `intact`.
fn restore(directory: &Path, intact: &[(PathBuf, Vec<u8>)]) {
    for (path, _) in read_files(directory) {
        if intact.iter().all(|(known, _)| *known != path) {
            fs::remove_file(&path).expect("the test directory should be accessible");
        }
    }
    for (path, content) in intact {
        if fs::read(path).ok().as_ref() != Some(content) {
            fs::write(path, content).expect("the test directory should be accessible");
        }
    }
}
