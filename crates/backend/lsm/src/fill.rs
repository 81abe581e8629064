//! Writes the first files of a tree, from records in ascending order.

use std::sync::{Arc, mpsc};
use std::{mem, panic, thread};

use backend::Fault;
use lsm_tree::InternalValue;
use parking_lot::Mutex;

use crate::file::{File, Folder};
use crate::output::Output;

/// One thread writes a file while the others wait for the syncs of previous files.
const WRITERS: usize = 4;
/// The size of the records that are passed to a writer at once. Waking a thread costs much less
/// than writing them.
const CHUNK_BYTES: usize = 256 << 10;
/// The chunks that wait for a writer.
const CHUNKS_MAX: usize = 16;

/// Writes the files on this thread, and syncs them in pieces, because the disk serves requests.
pub(crate) fn beside_requests(
    folder: &Arc<Folder>,
    file_bytes: u64,
    mut records: impl Iterator<Item = Result<InternalValue, Fault>>,
) -> Result<Vec<File>, Fault> {
    let mut output = Output::new(folder, file_bytes, &[]);
    records.try_for_each(|record| output.push(record?))?;
    output.finish()
}

/// Writes the files as fast as the disk allows, while this thread reads the records. The files are
/// returned in no particular order.
pub(crate) fn alone(
    folder: &Arc<Folder>,
    file_bytes: u64,
    records: impl Iterator<Item = Result<InternalValue, Fault>>,
) -> Result<Vec<File>, Fault> {
    let (sender, chunks) = mpsc::sync_channel(CHUNKS_MAX);
    let received = Mutex::new(Some(chunks.into_iter().flatten()));
    let write = || {
        let _closing = CloseOnDrop(&received);
        write_in_turns(folder, file_bytes, &received)
    };
    thread::scope(|scope| {
        let spawn = |_| thread::Builder::new().name("lsm-fill".into()).spawn_scoped(scope, write);
        let writers: Result<Vec<_>, _> = (0..WRITERS).map(spawn).collect();
        let writers = writers.map_err(|error| Fault::Io {
            doing: "starting the thread lsm-fill".into(),
            error: error.to_string(),
        })?;
        let (sent, mut files) = (send(records, sender), Vec::new());
        for writer in writers {
            files.extend(writer.join().unwrap_or_else(|cause| panic::resume_unwind(cause))?);
        }
        sent.map(|()| files)
    })
}

/// Drops the receiver when a writer ends, so that the other threads do not continue after a fault.
struct CloseOnDrop<'a, R>(&'a Mutex<Option<R>>);

impl<R> Drop for CloseOnDrop<'_, R> {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

/// Sends all records. Ends early if a writer has failed; that writer returns the fault.
fn send(
    records: impl Iterator<Item = Result<InternalValue, Fault>>,
    sender: mpsc::SyncSender<Vec<InternalValue>>,
) -> Result<(), Fault> {
    let (mut chunk, mut bytes) = (Vec::new(), 0);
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

/// Holds the lock for all records of a file, so that files do not overlap, but not for its sync.
fn write_in_turns(
    folder: &Arc<Folder>,
    file_bytes: u64,
    records: &Mutex<Option<impl Iterator<Item = InternalValue>>>,
) -> Result<Vec<File>, Fault> {
    let mut files = Vec::new();
    loop {
        let mut output = Output::new(folder, u64::MAX, &[]);
        output.is_alone = true;
        for record in records.lock().iter_mut().flatten() {
            output.push(record)?;
            if output.open_bytes() >= file_bytes {
                break;
            }
        }
        let written = output.finish()?;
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
    use crate::runs::stack;
    use crate::tree::tests::parts;

    const FILE_BYTES: u64 = 64 << 10;

    /// Records without an end, 1,000 for each of the first tables.
    fn records() -> impl Iterator<Item = Result<InternalValue, Fault>> {
        (0..u64::MAX).map(|number| {
            let key = [&[(number / 1_000).min(9) as u8][..], &number.to_be_bytes()].concat();
            let mut value = vec![0; 500];
            fastrand::Rng::with_seed(number).fill(&mut value);
            Ok(InternalValue::from_components(key, value, 0, ValueType::Value))
        })
    }

    fn folder() -> (TempDir, Arc<Folder>) {
        let holder = TempDir::new().unwrap();
        let (folder, _) = parts(holder.path(), FILE_BYTES, || u64::MAX);
        fs::create_dir_all(folder.files()).unwrap();
        (holder, folder)
    }

    #[test]
    fn the_files_of_all_writers_form_one_run_with_every_record() {
        for write in [alone, beside_requests] {
            let (_holder, folder) = folder();
            let runs = stack(write(&folder, FILE_BYTES, records().take(2_500)).unwrap());
            assert!(runs.len() == 1 && runs[0].len() > 6);
            let pair = |record: InternalValue| (record.key.user_key, record.value);
            let read = runs[0].iter().flat_map(|file| file.scan().unwrap()).flatten();
            assert!(read.map(pair).eq(records().take(2_500).flatten().map(pair)));
        }
    }

    #[test]
    fn a_fault_of_the_source_leaves_no_file() {
        let ((_holder, folder), fault) = (folder(), Fault::Full { doing: "reading".into() });
        let failing = records().take(2_500).chain([Err(fault.clone())]);
        assert_eq!(alone(&folder, FILE_BYTES, failing).err(), Some(fault));
        assert_eq!(fs::read_dir(folder.files()).unwrap().count(), 0);
    }

    #[test]
    fn a_fault_of_one_writer_ends_all_threads() {
        let (_holder, folder) = folder();
        fs::create_dir(folder.files().join("3")).unwrap();
        assert!(alone(&folder, FILE_BYTES, records()).is_err());
    }
}
