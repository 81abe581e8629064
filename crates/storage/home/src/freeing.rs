//! Frees the space of removed files in small steps.
//!
//! A file system frees a removed file when its last handle is closed. If it also tells the disk to
//! discard the blocks, syncs of the raft log wait for that: about a millisecond for each megabyte.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use scheduler::{Pacer, Priority};

/// The bytes of one step. A disk discards them in about the time of a sync.
const STEP_BYTES: u64 = 128 << 10;
/// How long a step counts as work. The disk discards its blocks only later, during the next sync.
const STEP_COST: Duration = Duration::from_micros(250);
/// The most files that wait. Each takes a descriptor.
const QUEUED_FILES_MAX: usize = 32;
/// The most bytes that wait. Further files are freed at once.
const QUEUED_BYTES_MAX: u64 = 256 << 20;
/// On a disk with less free space, files are freed at once. This is well above the space at which a
/// member refuses writes.
const FREE_BYTES_MIN: u64 = 2 << 30;

/// The files that wait, with their lengths. `None` if no thread works on them.
static QUEUE: Mutex<Option<VecDeque<(File, u64)>>> = Mutex::new(None);

/// The schedulers of the members in this process. One thread frees the files of all of them.
static PACERS: Mutex<Vec<Weak<dyn Pacer>>> = Mutex::new(Vec::new());

/// Shows that a file had exactly one name when its owner was about to remove it.
///
/// A link count of 0 alone proves nothing: some FUSE file systems report it for all files.
#[derive(Clone, Copy, Debug)]
pub struct SoleLink(());

impl SoleLink {
    /// Returns `None` if the file has another hard link, which may belong to a backup, or if the
    /// file system does not count links.
    #[must_use]
    pub fn of(file: &File) -> Option<Self> {
        file.metadata().is_ok_and(|file| file.nlink() == 1).then_some(Self(()))
    }
}

/// Empties a file in the background, if its last name has been removed. The handle must allow
/// writing, and the caller must not use the file afterwards.
///
/// This cannot fail: after any error, the file is freed as usual when it is closed.
pub fn free_gradually(file: &File, _: SoleLink) {
    // The removal may have failed, or another program may have linked the file meanwhile.
    let Some(removed) = file.metadata().ok().filter(|file| file.nlink() == 0) else { return };
    if removed.len() <= STEP_BYTES || !has_ample_space(file) {
        return;
    }
    let mut queue = QUEUE.lock();
    if queue.is_none()
        && thread::Builder::new().name("free".into()).spawn(free_queued_files).is_err()
    {
        return;
    }
    let queue = queue.get_or_insert_default();
    let bytes = removed.len() + queue.iter().map(|(_, bytes)| bytes).sum::<u64>();
    if queue.len() < QUEUED_FILES_MAX && bytes <= QUEUED_BYTES_MAX {
        queue.extend(file.try_clone().map(|file| (file, removed.len())));
    }
}

/// Lets the freeing of all files in this process yield to the requests of a member, for as long as
/// its scheduler exists.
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

/// Waits after a step: for the disk's work, and for the longest rest that a member asks for.
fn pause() {
    let pacers: Vec<_> = PACERS.lock().iter().filter_map(Weak::upgrade).collect();
    let pauses = pacers.iter().map(|pacer| pacer.turn(Priority::Background, STEP_COST).rest);
    if let Some(longest) = pauses.max().filter(|longest| !longest.is_zero()) {
        thread::sleep(STEP_COST + longest);
    }
}

/// The next file. If there is none, records that the thread ends.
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
        let names = files.each_ref().map(SoleLink::of);
        fs::remove_file(linked)?;
        fs::remove_file(removed)?;
        assert!(SoleLink::of(&files[2]).is_none(), "a link count of 0 is no proof");
        for (file, name) in files.iter().zip(names) {
            file.set_len(BYTES)?;
            if let Some(name) = name {
                free_gradually(file, name);
            }
        }
        while QUEUE.lock().is_some() {
            thread::yield_now();
        }
        let left = if has_ample_space(&files[2]) { 0 } else { BYTES };
        for (file, bytes) in files.iter().zip([BYTES, BYTES, left]) {
            assert_eq!(file.metadata()?.len(), bytes);
        }
        Ok(())
    }
}
