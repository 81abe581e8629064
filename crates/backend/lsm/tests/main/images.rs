//! Tests of images, which copy one engine's files directly into another engine.

use std::fs;
use std::ops::{Bound, Range};

use backend::{Backend, Batch, Direction, Fault, ImageWriter, Projection, Step, Table, View};
use backend_lsm::{LsmBackend, Options};
use bytes::Bytes;
use tempfile::TempDir;

use crate::open_small;

const TABLE: Table = Table { id: 1, name: "one" };

/// Puts these keys, and deletes some lower ones.
fn write_keys(engine: &dyn Backend, keys: Range<u32>) -> Result<(), Fault> {
    keys.into_iter().try_for_each(|key| {
        let mut batch = Batch::new();
        batch.put(TABLE, key.to_be_bytes().to_vec(), key.to_string().repeat(40).into_bytes());
        batch.delete(TABLE, (key / 3).to_be_bytes().to_vec());
        engine.write(batch)
    })
}

/// Creates an engine with several files, and with some changes that are only in memory.
fn populated_engine(keys: Range<u32>) -> Result<(TempDir, Box<dyn Backend>), Fault> {
    let directory = TempDir::new().expect("there is room for a directory");
    let engine = open_small(directory.path())?;
    write_keys(&*engine, keys.start..keys.end - 10)?;
    engine.sync()?;
    write_keys(&*engine, keys.end - 10..keys.end)?;
    Ok((directory, engine))
}

fn records(view: &dyn View) -> Result<Vec<Vec<u8>>, Fault> {
    let mut records = Vec::new();
    let all = (Bound::Unbounded, Bound::Unbounded);
    view.scan(TABLE, all, Direction::Ascending, Projection::Records, &mut |key, value| {
        records.push([key, value].concat());
        Step::Next
    })?;
    Ok(records)
}

fn chunks(view: &dyn View) -> Result<Vec<Bytes>, Fault> {
    let mut image = view.read_image().expect("the engine has images");
    std::iter::from_fn(|| image.next().transpose()).collect()
}

fn stage_image(engine: &dyn Backend, chunks: &[Bytes]) -> Result<Box<dyn ImageWriter>, Fault> {
    let mut image = engine.write_image(&[TABLE])?;
    chunks.iter().try_for_each(|chunk| image.write(chunk.clone()))?;
    image.finish().map(|()| image)
}

fn count_trees(directory: &TempDir) -> usize {
    let entries = fs::read_dir(directory).expect("the directory exists").flatten();
    entries.filter(|entry| entry.path().is_dir()).count()
}

#[test]
fn an_image_matches_its_view_and_takes_effect_only_on_install() -> Result<(), Fault> {
    let (_source, sender) = populated_engine(0..1_000)?;
    let (target, receiver) = populated_engine(5_000..5_200)?;
    let sent = sender.view();
    let original = records(&*receiver.view())?;
    write_keys(&*sender, 1_000..1_500)?;
    sender.defragment()?;
    let image = stage_image(&*receiver, &chunks(&*sent)?)?;
    assert_eq!(records(&*receiver.view())?, original);
    image.install()?;
    drop(receiver);
    let receiver = open_small(target.path())?;
    assert_eq!((records(&*receiver.view())?, count_trees(&target)), (records(&*sent)?, 1));
    Ok(())
}

#[test]
fn writes_and_merges_continue_on_the_image_that_is_installed_last() -> Result<(), Fault> {
    let (_source, sender) = populated_engine(0..1_000)?;
    let (_target, receiver) = populated_engine(5_000..5_200)?;
    let image = stage_image(&*receiver, &chunks(&*sender.view())?)?;
    stage_image(&*receiver, &[])?.install()?;
    image.install()?;
    for engine in [&sender, &receiver] {
        write_keys(&**engine, 100..2_000)?;
        engine.defragment()?;
    }
    assert_eq!(records(&*receiver.view())?, records(&*sender.view())?);
    Ok(())
}

#[test]
fn a_corrupt_image_is_rejected_and_leaves_no_files() -> Result<(), Fault> {
    let (_source, sender) = populated_engine(0..300)?;
    let (target, receiver) = populated_engine(5_000..5_200)?;
    let intact = chunks(&*sender.view())?;
    let original = records(&*receiver.view())?;
    let is_corrupt =
        |it: &[Bytes]| matches!(stage_image(&*receiver, it), Err(Fault::Corrupt { .. }));
    for position in 0..intact.len() {
        let mut damaged = intact.clone();
        let mut chunk = intact[position].to_vec();
        chunk[intact[position].len() / 2] ^= 1;
        damaged[position] = chunk.into();
        assert!(is_corrupt(&damaged), "chunk {position}");
    }
    assert!(is_corrupt(&intact[..1]) && is_corrupt(&intact[1..]));
    let mut without_tables = receiver.write_image(&[])?;
    assert!(intact.into_iter().any(|chunk| without_tables.write(chunk).is_err()));
    drop(without_tables);
    assert_eq!((records(&*receiver.view())?, count_trees(&target)), (original, 1));
    Ok(())
}

/// Creates an engine with 600 kB of incompressible data, which is only in memory.
fn engine_with_one_large_batch() -> Result<(TempDir, LsmBackend), Fault> {
    let directory = TempDir::new().expect("there is room for a directory");
    let engine = LsmBackend::open(directory.path(), Options::DEFAULT)?;
    let mut batch = Batch::new();
    for key in 0..200 {
        let mut value = vec![0; 3_000];
        fastrand::Rng::with_seed(key.into()).fill(&mut value);
        batch.put(TABLE, vec![key], value);
    }
    engine.write(batch).map(|()| (directory, engine))
}

#[test]
fn large_files_and_memtables_are_sent_in_several_chunks() -> Result<(), Fault> {
    let (_source, sender) = engine_with_one_large_batch()?;
    let (_target, receiver) = populated_engine(0..20)?;
    // The first byte of a chunk tells changes (2) from a file's header (0) and its data (1).
    for kinds in [&[2, 2, 2][..], &[0, 1, 1, 1]] {
        let view = sender.view();
        let chunks = chunks(&*sender.view())?;
        assert_eq!(Vec::from_iter(chunks.iter().map(|chunk| chunk[0])), kinds);
        let announced = view.read_image().expect("the engine has images").bytes();
        assert!((600_000..630_000).contains(&announced), "{announced} bytes");
        stage_image(&*receiver, &chunks)?.install()?;
        assert_eq!(records(&*receiver.view())?, records(&*view)?);
        sender.sync()?;
    }
    Ok(())
}

#[test]
fn changes_to_an_unknown_table_are_rejected() -> Result<(), Fault> {
    let (_directory, engine) = engine_with_one_large_batch()?;
    let first_changes = chunks(&*engine.view())?.remove(0);
    let result = engine.write_image(&[])?.write(first_changes);
    assert!(matches!(result, Err(Fault::Corrupt { .. })), "{result:?}");
    Ok(())
}
