//! A copy of a log that was written over an earlier or a later state of it.

use std::path::{Path, PathBuf};

use home::EngineProgress;
use raftlog::{Fault, Opened};
use raftlog_wal::Wal;

use crate::world::{World, entry, hard_state, marker, store};

/// The files of a log.
type Copy = Vec<(PathBuf, Vec<u8>)>;

/// Copies of a log after entry 5, and after entry 20 with a trim at this index.
fn two_states(trimmed: u64) -> [Copy; 2] {
    let world = World::new(1, 4096);
    let mut log = world.create().expect("creates").log;
    let copy =
        || Vec::from_iter(world.segments().into_iter().map(|it| (it.clone(), world.bytes(&it))));
    let mut earlier = Vec::new();
    for index in 1..=20 {
        store(&mut *log, &[entry(1, index, 900)], Some(hard_state(1, index)));
        if index == 5 {
            earlier = copy();
        }
    }
    log.trim(&marker(1, trimmed)).expect("trims");
    [earlier, copy()]
}

/// A directory into which these copies were written, in this order.
fn merged(copies: [&Copy; 2]) -> World {
    let world = World::new(2, 4096);
    drop(world.create().expect("creates"));
    for (path, bytes) in copies.into_iter().flatten() {
        world.files().create(path).and_then(|file| file.write_at(bytes, 0)).expect("writes");
    }
    world
}

fn open(world: &World, engine: EngineProgress) -> Result<Opened, Fault> {
    let directory = world.segments()[0].parent().map(Path::to_owned).expect("it has one");
    Wal::open_for_engine(world.files(), &directory, world.segment_bytes, engine)
}

fn killed_at(applied: u64) -> EngineProgress {
    EngineProgress { applied, mark: 0, has_stopped_cleanly: false }
}

fn count_leftovers(world: &World) -> usize {
    world.names().iter().filter(|name| name.ends_with(".leftover")).count()
}

#[test]
fn segments_of_an_earlier_state_are_ignored() {
    for trimmed in 10..=20 {
        let [earlier, later] = two_states(trimmed);
        let world = merged([&earlier, &later]);
        assert_eq!(open(&world, killed_at(20)).expect("opens").last.index.0, 20);
        assert_eq!((world.segments().len(), count_leftovers(&world)), (later.len(), 0));
        assert_eq!(merged([&earlier, &later]).open().expect("opens").last.index.0, 20);
    }
}

#[test]
fn segments_of_a_later_state_are_set_aside_if_they_cannot_belong_to_the_engine() {
    let stopped = EngineProgress { has_stopped_cleanly: true, ..killed_at(5) };
    for (trimmed, engine) in
        [(0, stopped), (6, killed_at(4)), (10, killed_at(4)), (20, killed_at(5))]
    {
        let [earlier, later] = two_states(trimmed);
        let world = merged([&later, &earlier]);
        let opened = open(&world, engine).expect("opens");
        assert!(opened.repaired.as_ref().is_some_and(|what| what.contains(".leftover")));
        assert_eq!(opened.last.index.0, 5);
        assert!(count_leftovers(&world) > 0);
        drop(opened);
        assert_eq!(open(&world, engine).expect("opens again").last.index.0, 5);
    }
}

#[test]
fn an_old_log_over_a_newer_one_never_hides_entries() {
    let [earlier, later] = two_states(0);
    let last_name = later.last().and_then(|(path, _)| path.file_name()?.to_str()).expect("a name");
    let marked = EngineProgress { mark: 6, has_stopped_cleanly: true, ..killed_at(5) };
    for (engine, names_files) in [(killed_at(4), true), (killed_at(6), false), (marked, false)] {
        let world = merged([&later, &earlier]);
        let Err(fault @ Fault::Corrupt { .. }) = open(&world, engine) else { panic!("{engine:?}") };
        assert!(!names_files || fault.to_string().contains(last_name), "{fault}");
        assert_eq!((world.segments().len(), count_leftovers(&world)), (later.len(), 0));
    }
}
