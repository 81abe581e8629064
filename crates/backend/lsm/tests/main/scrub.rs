//! Tests of the scrub, which verifies whole files.

use std::fs;
use std::path::{Path, PathBuf};

use backend::{Backend, Batch, Fault, Table};
use backend_lsm::{LsmBackend, Options};
use tempfile::TempDir;

const TABLE: Table = Table { id: 1, name: "one" };

/// Writes and flushes an incompressible value that takes several steps to scrub.
fn write_value(engine: &dyn Backend, seed: u64) -> Result<(), Fault> {
    let mut batch = Batch::new();
    let mut value = vec![0; 600_000];
    fastrand::Rng::with_seed(seed).fill(&mut value);
    batch.put(TABLE, "key", value);
    engine.write(batch)?;
    engine.sync()
}

fn engine_with_value(seed: u64) -> Result<(TempDir, LsmBackend), Fault> {
    let directory = TempDir::new().expect("there is room for a directory");
    let engine = LsmBackend::open(directory.path(), Options::DEFAULT)?;
    write_value(&engine, seed)?;
    Ok((directory, engine))
}

fn only_file(directory: &Path) -> PathBuf {
    let mut files = fs::read_dir(directory.join("tree-1/tables")).expect("the tree exists");
    files.next().expect("it has a file").expect("it is readable").path()
}

/// Scrubs up to the last file, and returns the number of bytes read.
fn scrub(engine: &dyn Backend) -> Result<u64, Fault> {
    std::iter::repeat_with(|| engine.scrub_files()).take_while(|step| *step != Ok(0)).sum()
}

#[test]
fn a_scrub_detects_the_valid_file_of_another_engine_and_a_missing_file() -> Result<(), Fault> {
    let (own, engine) = engine_with_value(1)?;
    let (other, _other_engine) = engine_with_value(2)?;
    let file = only_file(own.path());
    for _ in 0..2 {
        assert_eq!(scrub(&engine)?, fs::metadata(&file).expect("it exists").len());
    }
    fs::copy(only_file(other.path()), &file).expect("the file is writable");
    assert!(matches!(scrub(&engine), Err(Fault::Corrupt { .. })));
    assert_eq!(scrub(&engine), Ok(0), "the damaged file was the last one");
    fs::remove_file(&file).expect("it exists");
    assert!(matches!(scrub(&engine), Err(Fault::Corrupt { .. })));
    Ok(())
}

#[test]
fn a_scrub_neither_keeps_nor_misses_a_file_that_a_merge_removes() -> Result<(), Fault> {
    let (_directory, engine) = engine_with_value(1)?;
    assert!(engine.scrub_files()? > 0);
    write_value(&engine, 2)?;
    engine.defragment()?;
    assert!(engine.stats().disk_bytes < 1_000_000, "{:?}", engine.stats());
    assert_eq!(scrub(&engine), Ok(0));
    Ok(())
}
