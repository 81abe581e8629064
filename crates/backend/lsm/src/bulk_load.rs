//! Bulk loads sorted records into the SST files of an empty LSM tree, for `Backend::replace`.

use std::sync::{Arc, mpsc};
use std::{mem, panic, thread};

use backend::Fault;
use lsm_tree::InternalValue;
use parking_lot::Mutex;

use crate::file::{SstFile, TreeDir};
use crate::sst_writer::SstWriter;

/// The number of writer threads. One thread fills a file while the others wait for their files'
/// fsyncs.
const WRITER_THREADS: usize = 4;
/// Records are sent to the writers in chunks of this size, which makes the cost of waking a thread
/// negligible.
const CHUNK_BYTES: usize = 256 << 10;
/// The capacity of the channel to the writers.
const QUEUED_CHUNKS_MAX: usize = 16;

/// Writes the files on the calling thread, and syncs them incrementally. Use this in a running
/// member, whose requests share the disk.
pub(crate) fn write_serially(
    dir: &Arc<TreeDir>,
    file_bytes: u64,
    mut records: impl Iterator<Item = Result<InternalValue, Fault>>,
) -> Result<Vec<SstFile>, Fault> {
    let mut writer = SstWriter::new(dir, file_bytes, &[]);
    records.try_for_each(|record| writer.push(record?))?;
    writer.finish()
}

/// Writes the files as fast as the disk allows, while the calling thread reads the records. Use
/// this when no member is running. The files are returned in no particular order.
pub(crate) fn write_in_parallel(
    dir: &Arc<TreeDir>,
    file_bytes: u64,
    records: impl Iterator<Item = Result<InternalValue, Fault>>,
) -> Result<Vec<SstFile>, Fault> {
    let (sender, chunks) = mpsc::sync_channel(QUEUED_CHUNKS_MAX);
    let shared_records = Mutex::new(Some(chunks.into_iter().flatten()));
    let write = || {
        let _close_guard = CloseOnDrop(&shared_records);
        run_writer(dir, file_bytes, &shared_records)
    };
    thread::scope(|scope| {
        let spawn = |_| thread::Builder::new().name("lsm-fill".into()).spawn_scoped(scope, write);
        let writers: Result<Vec<_>, _> = (0..WRITER_THREADS).map(spawn).collect();
        let writers = writers.map_err(|error| Fault::Io {
            doing: "starting the thread lsm-fill".into(),
            error: error.to_string(),
        })?;
        let send_result = send_records(records, sender);
        let mut files = Vec::new();
        for writer in writers {
            files.extend(writer.join().unwrap_or_else(|cause| panic::resume_unwind(cause))?);
        }
        send_result.map(|()| files)
    })
}

/// Drops the receiver when a writer exits, so that the other threads stop after a fault.
struct CloseOnDrop<'a, R>(&'a Mutex<Option<R>>);

impl<R> Drop for CloseOnDrop<'_, R> {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

/// Sends all records to the writers. Stops early if a writer has failed; that writer returns the
/// fault.
fn send_records(
    records: impl Iterator<Item = Result<InternalValue, Fault>>,
    sender: mpsc::SyncSender<Vec<InternalValue>>,
) -> Result<(), Fault> {
    let mut chunk = Vec::new();
    let mut bytes = 0;
    for record in records {
        let record = record?;
        bytes += size_of_val(&record) + record.key.user_key.len() + record.value.len();
        chunk.push(record);
        if bytes >= CHUNK_BYTES {
            bytes = 0;
            if sender.send(mem::take(&mut chunk)).is_err() {
                break;
            }
        }
    }
    drop(sender.send(chunk));
    Ok(())
}

/// Writes files until the records run out. Holds the `records` lock while it fills a file, so that
/// key ranges do not overlap, but releases it for the fsync.
fn run_writer(
    dir: &Arc<TreeDir>,
    file_bytes: u64,
    records: &Mutex<Option<impl Iterator<Item = InternalValue>>>,
) -> Result<Vec<SstFile>, Fault> {
    let mut files = Vec::new();
    loop {
        let mut writer = SstWriter::new(dir, u64::MAX, &[]);
        writer.defers_sync = true;
        for record in records.lock().iter_mut().flatten() {
            writer.push(record)?;
            if writer.current_file_bytes() >= file_bytes {
                break;
            }
        }
        let written = writer.finish()?;
        if written.is_empty() {
            return Ok(files);
        }
        files.extend(written);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use lsm_tree::ValueType;
    use tempfile::TempDir;

    use super::*;
    use crate::runs::build_runs;
    use crate::tree::tests::tree_setup;

    const FILE_BYTES: u64 = 64 << 10;

    /// Returns an endless stream of sorted records: 1,000 in each of the tables 0 to 8, and the
    /// rest in table 9.
    fn records() -> impl Iterator<Item = Result<InternalValue, Fault>> {
        (0..u64::MAX).map(|number| {
            let key = [&[(number / 1_000).min(9) as u8][..], &number.to_be_bytes()].concat();
            let mut value = vec![0; 500];
            fastrand::Rng::with_seed(number).fill(&mut value);
            Ok(InternalValue::from_components(key, value, 0, ValueType::Value))
        })
    }

    fn dir() -> (TempDir, Arc<TreeDir>) {
        let temp_dir = TempDir::new().unwrap();
        let (dir, _) = tree_setup(temp_dir.path(), FILE_BYTES, || u64::MAX);
        fs::create_dir_all(dir.sst_dir()).unwrap();
        (temp_dir, dir)
    }

    #[test]
    fn the_files_of_all_writers_form_one_run_with_every_record() {
        for write in [write_in_parallel, write_serially] {
            let (_temp_dir, dir) = dir();
            let runs = build_runs(write(&dir, FILE_BYTES, records().take(2_500)).unwrap());
            assert!(runs.len() == 1 && runs[0].len() > 6);
            let pair = |record: InternalValue| (record.key.user_key, record.value);
            let read = runs[0].iter().flat_map(|file| file.scan().unwrap()).flatten();
            assert!(read.map(pair).eq(records().take(2_500).flatten().map(pair)));
        }
    }

    #[test]
    fn a_failing_source_leaves_no_files() {
        let (_temp_dir, dir) = dir();
        let fault = Fault::Full { doing: "reading".into() };
        let failing = records().take(2_500).chain([Err(fault.clone())]);
        assert_eq!(write_in_parallel(&dir, FILE_BYTES, failing).err(), Some(fault));
        assert_eq!(fs::read_dir(dir.sst_dir()).unwrap().count(), 0);
    }

    #[test]
    fn a_failing_writer_stops_all_threads() {
        let (_temp_dir, dir) = dir();
        fs::create_dir(dir.sst_dir().join("3")).unwrap();
        assert!(write_in_parallel(&dir, FILE_BYTES, records()).is_err());
    }
}
