//! Crash tests that kill a process while its engine writes, syncs, compacts or replaces data.
//!
//! Each test reruns itself as a child process, which uses the engine and prints its progress. The
//! parent kills the child, reopens the engine, and checks the data.

use std::io::{BufRead, BufReader};
use std::ops::Bound;
use std::path::Path;
use std::process::{Command, Stdio};

use backend::{Backend, Batch, Direction, Fault, Projection, Records, Step, Table, View};
use bytes::Bytes;

use super::OpenEngineFn;

const COUNTERS: Table = Table { id: 1, name: "count" };
const HISTORY: Table = Table { id: 2, name: "traces" };

/// The environment variable that passes the engine's directory to the child process.
const DIRECTORY_ENV: &str = "ETCDD_CRASH_DIRECTORY";
/// The number of times that a writing process is killed. In each round, it completes one more sync
/// than in the previous round before it is killed.
const KILLS: usize = 12;
/// The number of kills for a process that also defragments, which takes longer.
const DEFRAGMENTING_KILLS: usize = 6;
/// The number of records in a replacement.
const REPLACEMENT_RECORDS: u32 = 2000;

fn value(number: u32) -> Bytes {
    Bytes::from(format!("{number:0100}"))
}

fn open_after_crash(open: OpenEngineFn<'_>, directory: &Path) -> Box<dyn Backend> {
    open(directory).expect("the engine opens after a crash")
}

fn read_number(view: &dyn View, key: &'static str) -> u32 {
    let found = view.get(COUNTERS, key.as_bytes()).expect("the read succeeds");
    found.map_or(0, |bytes| u32::from_be_bytes((*bytes).try_into().expect("four bytes")))
}

fn put_number(batch: &mut Batch, key: &'static str, number: u32) {
    batch.put(COUNTERS, key, number.to_be_bytes().to_vec());
}

fn read_history(view: &dyn View) -> Vec<(u32, Bytes)> {
    let mut records = Vec::new();
    let all = (Bound::Unbounded, Bound::Unbounded);
    view.scan(HISTORY, all, Direction::Ascending, Projection::Records, &mut |key, value| {
        let key = u32::from_be_bytes(key.try_into().expect("four bytes"));
        records.push((key, Bytes::copy_from_slice(value)));
        Step::Next
    })
    .expect("the read succeeds");
    records
}

/// Runs a test of this binary as a child process, and kills it after it has reported `lines` syncs.
/// Returns the last reported number.
fn kill_after(lines: usize, test: &str, directory: &Path) -> u32 {
    // The test harness names tests by their path without the crate name.
    let (_binary, test) = test.split_once("::").expect("the path begins with the crate");
    let mut child = Command::new(std::env::current_exe().expect("the test binary exists"))
        .args(["--exact", test, "--nocapture", "--test-threads=1"])
        .env(DIRECTORY_ENV, directory)
        .stdout(Stdio::piped())
        .spawn()
        .expect("the child process starts");
    let output = BufReader::new(child.stdout.take().expect("stdout is piped")).lines();
    let numbers = output.map_while(Result::ok).filter_map(|line| {
        let (_, number) = line.split_once("synced ")?;
        number.trim().parse::<u32>().ok()
    });
    let last = numbers.take(lines).last().expect("the child reports a sync");
    child.kill().expect("the child is still running");
    child.wait().expect("the killed child exits");
    last
}

/// Opens the engine in the child process. Returns `None` in the parent.
fn child_engine(open: OpenEngineFn<'_>) -> Option<Box<dyn Backend>> {
    std::env::var_os(DIRECTORY_ENV).map(|directory| open_after_crash(open, Path::new(&directory)))
}

/// Writes numbered batches, and reports each sync on stdout.
fn write_forever(engine: &dyn Backend) -> ! {
    let mut number = read_number(&*engine.view(), "count");
    loop {
        for _ in 0..150 {
            number += 1;
            let mut batch = Batch::new();
            put_number(&mut batch, "count", number);
            batch.put(HISTORY, number.to_be_bytes().to_vec(), value(number));
            // Records that are repeatedly overwritten and deleted keep the compactions busy.
            batch.put(COUNTERS, format!("hot {}", number % 50), value(number));
            batch.delete_range(COUNTERS, "hot 2", Some(Bytes::from("hot 3")));
            engine.write(batch).expect("the write succeeds");
        }
        engine.sync().expect("the sync succeeds");
        println!("\nsynced {number}");
    }
}

/// Tests that a killed process leaves a prefix of its batches that includes all synced ones.
pub fn a_killed_process_keeps_all_synced_batches(test: &str, open: OpenEngineFn<'_>) {
    if let Some(engine) = child_engine(open) {
        write_forever(&*engine);
    }
    kill_and_check_prefix(test, KILLS, open);
}

/// Tests that a process killed during a defragmentation also leaves all synced batches.
pub fn a_killed_defragmentation_loses_nothing(test: &str, open: OpenEngineFn<'_>) {
    if let Some(engine) = child_engine(open) {
        std::thread::scope(|scope| {
            scope.spawn(|| {
                loop {
                    engine.defragment().expect("the disk has space");
                }
            });
            write_forever(&*engine);
        });
    }
    kill_and_check_prefix(test, DEFRAGMENTING_KILLS, open);
}

fn kill_and_check_prefix(test: &str, kills: usize, open: OpenEngineFn<'_>) {
    let temp_dir = tempfile::tempdir().expect("a temp directory is created");
    let directory = temp_dir.path().join("engine");
    for round in 1..=kills {
        let synced = kill_after(round, test, &directory);
        let engine = open_after_crash(open, &directory);
        let view = engine.view();
        let count = read_number(&*view, "count");
        assert!(count >= synced, "{synced} batches were synced, but only {count} remain");
        let expected: Vec<_> = (1..=count).map(|number| (number, value(number))).collect();
        assert!(read_history(&*view) == expected, "the first {count} batches are not complete");
    }
}

/// The record source for one call to `replace`. The first field is the generation, which counts the
/// replacements. The second is the number of records returned so far.
struct ReplacementRecords(u32, u32);

impl Records for ReplacementRecords {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        let Self(generation, position) = self;
        *position += 1;
        Ok(match *position {
            1 => {
                let number = Bytes::copy_from_slice(&generation.to_be_bytes());
                Some((COUNTERS, Bytes::from("content"), number))
            }
            position if position <= REPLACEMENT_RECORDS + 1 => {
                let key = Bytes::copy_from_slice(&(position - 1).to_be_bytes());
                Some((HISTORY, key, value(*generation)))
            }
            _ => None,
        })
    }
}

/// Replaces all data in a loop, and writes a batch after each replacement.
fn replace_forever(engine: &dyn Backend) -> ! {
    let mut generation = read_number(&*engine.view(), "content");
    loop {
        generation += 1;
        engine.replace(&mut ReplacementRecords(generation, 0)).expect("the replacement succeeds");
        println!("\nsynced {generation}");
        let mut batch = Batch::new();
        put_number(&mut batch, "added", generation);
        engine.write(batch).expect("the write succeeds");
    }
}

/// Tests that a process killed during a replacement leaves either the old or the new data.
pub fn a_killed_replacement_leaves_the_old_or_the_new_data(test: &str, open: OpenEngineFn<'_>) {
    if let Some(engine) = child_engine(open) {
        replace_forever(&*engine);
    }
    let temp_dir = tempfile::tempdir().expect("a temp directory is created");
    let directory = temp_dir.path().join("engine");
    for round in 1..=12 {
        let durable_generation = kill_after(round, test, &directory);
        let engine = open_after_crash(open, &directory);
        let view = engine.view();
        let generation = read_number(&*view, "content");
        assert!(
            generation >= durable_generation,
            "generation {durable_generation} was durable, but found {generation}"
        );
        let expected: Vec<_> =
            (1..=REPLACEMENT_RECORDS).map(|number| (number, value(generation))).collect();
        assert!(read_history(&*view) == expected, "generation {generation} is incomplete");
        let added = read_number(&*view, "added");
        assert!(added == 0 || added == generation, "found a batch from generation {added}");
        let content_dirs = std::fs::read_dir(&directory).expect("the test directory is accessible");
        let content_dirs =
            content_dirs.filter_map(Result::ok).filter(|entry| entry.path().is_dir());
        assert_eq!(content_dirs.count(), 1, "incomplete databases are removed");
    }
}
