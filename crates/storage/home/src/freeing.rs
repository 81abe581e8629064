//! Frees the space of deleted files gradually, by truncating them in small steps.
//!
//! A file system frees a deleted file when its last handle is closed. If it also sends discard
//! (TRIM) commands to the disk, fsyncs of the Raft log have to wait for those commands, which take
//! about a millisecond per megabyte. Small steps keep each such delay short.
//!
//! The member's [`Pacer`] throttles the steps in favor of client requests.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use scheduler::{Pacer, Priority};

/// The number of bytes freed per step. A disk discards that much in about the time of one fsync.
const STEP_BYTES: u64 = 128 << 10;
/// The assumed duration of one step, as reported to the pacers. The real duration cannot be
/// measured, because the disk discards the blocks only during the next sync.
const STEP_COST: Duration = Duration::from_micros(250);
/// The maximum number of queued files. Each one holds a file descriptor.
const QUEUED_FILES_MAX: usize = 32;
/// The maximum total size of the queued files. Further files are freed immediately.
const QUEUED_BYTES_MAX: u64 = 256 << 20;
/// With less free disk space than this, files are freed immediately. It is well above the level at
/// which a member rejects writes.
const FREE_BYTES_MIN: u64 = 2 << 30;

/// The queued files, with their lengths. `None` while the background thread is not running.
static QUEUE: Mutex<Option<VecDeque<(File, u64)>>> = Mutex::new(None);

/// The pacers of all members in this process. One thread frees the files of all members.
static PACERS: Mutex<Vec<Weak<dyn Pacer>>> = Mutex::new(Vec::new());

/// Proof that a file had exactly one hard link just before its owner deleted it.
///
/// A link count of 0 afterwards proves nothing: some FUSE file systems report 0 for all files.
#[derive(Clone, Copy, Debug)]
pub struct SoleLink(());

impl SoleLink {
    /// Checks the link count of a file that is about to be deleted. Returns `None` if the file has
    /// another hard link, which may belong to a backup, or if the file system does not count links.
    #[must_use]
    pub fn of(file: &File) -> Option<Self> {
        file.metadata().is_ok_and(|file| file.nlink() == 1).then_some(Self(()))
    }
}

/// Truncates a deleted file gradually, in the background. Does nothing if the file still has a
/// link. The handle must be writable, and the caller must not use the file afterwards.
///
/// This cannot fail: after any error, the file is freed as usual when it is closed.
pub fn free_gradually(file: &File, _: SoleLink) {
    // The deletion may have failed, or another process may have added a link in the meantime.
    let Some(metadata) = file.metadata().ok().filter(|file| file.nlink() == 0) else { return };
    if metadata.len() <= STEP_BYTES || !has_ample_space(file) {
        return;
    }
    let mut queue = QUEUE.lock();
    if queue.is_none()
        && thread::Builder::new().name("free".into()).spawn(free_queued_files).is_err()
    {
        return;
    }
    let queue = queue.get_or_insert_default();
    let bytes = metadata.len() + queue.iter().map(|(_, bytes)| bytes).sum::<u64>();
    if queue.len() < QUEUED_FILES_MAX && bytes <= QUEUED_BYTES_MAX {
        queue.extend(file.try_clone().map(|file| (file, metadata.len())));
    }
}

/// Registers a member's pacer. For as long as it exists, it throttles the freeing of all files in
/// this process, in favor of that member's client requests.
pub fn register_freeing_pacer(pacer: &Arc<dyn Pacer>) {
    let mut pacers = PACERS.lock();
    pacers.retain(|pacer| pacer.strong_count() > 0);
    pacers.push(Arc::downgrade(pacer));
}

fn free_queued_files() {
    while let Some((file, bytes)) = next_file() {
        for step in (0..bytes.div_ceil(STEP_BYTES)).rev() {
            if !has_ample_space(&file) || file.set_len(step * STEP_BYTES).is_err() {
                break;
            }
            pause();
        }
    }
}

/// Sleeps after a step, for the step's cost plus the longest pause that any pacer requests. Does
/// not sleep if no pacer requests a pause.
fn pause() {
    let pacers: Vec<_> = PACERS.lock().iter().filter_map(Weak::upgrade).collect();
    let pauses = pacers.iter().map(|pacer| pacer.turn(Priority::Background, STEP_COST).rest);
    if let Some(longest) = pauses.max().filter(|longest| !longest.is_zero()) {
        thread::sleep(STEP_COST + longest);
    }
}

/// Takes the next queued file. If there is none, records that the thread is exiting.
fn next_file() -> Option<(File, u64)> {
    let mut queue = QUEUE.lock();
    queue.take_if(|queue| queue.is_empty());
    queue.as_mut()?.pop_front()
}

fn has_ample_space(file: &File) -> bool {
    let disk = rustix::fs::fstatvfs(file);
    disk.is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) >= FREE_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_fully_unlinked_files_are_truncated() -> std::io::Result<()> {
        const BYTES: u64 = 3 * STEP_BYTES + 1;
        let temp_dir = tempfile::tempdir()?;
        let [named, linked, backup, removed] =
            ["named", "linked", "backup", "removed"].map(|name| temp_dir.path().join(name));
        let files = [File::create(named)?, File::create(&linked)?, File::create(&removed)?];
        fs::hard_link(&linked, backup)?;
        let sole_links = files.each_ref().map(SoleLink::of);
        fs::remove_file(linked)?;
        fs::remove_file(removed)?;
        assert!(SoleLink::of(&files[2]).is_none(), "a link count of 0 must not be trusted");
        for (file, sole_link) in files.iter().zip(sole_links) {
            file.set_len(BYTES)?;
            if let Some(sole_link) = sole_link {
                free_gradually(file, sole_link);
            }
        }
        while QUEUE.lock().is_some() {
            thread::yield_now();
        }
        let expected_bytes = if has_ample_space(&files[2]) { 0 } else { BYTES };
        for (file, bytes) in files.iter().zip([BYTES, BYTES, expected_bytes]) {
            assert_eq!(file.metadata()?.len(), bytes);
        }
        Ok(())
    }
}
