//! Saves the key history of a member before a forced start compacts it, so that
//! `etcdctl rollback --from-snapshot` can still use it.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use state::Published;

use super::database;
use super::save::finish_file;
use crate::Error;
use crate::directory::{io_error, sync_dir};

/// The free space that the disk must have, as a multiple of the size of the data. The file takes
/// about half of that, and the rest stays for the member's log and its compaction.
const FREE_SPACE_FACTOR: u64 = 3;

/// Returns the path of the snapshot file with the history from before the last forced start.
#[must_use]
pub fn history_file(data_dir: &Path) -> PathBuf {
    data_dir.join("member/before-force.db")
}

/// Replaces the [`history_file`] with a snapshot of `published`, and returns its path. Returns
/// `None` if the disk has too little space.
///
/// # Errors
///
/// Fails on an I/O error. Neither a partial file nor the earlier one is left then.
pub fn save_history(data_dir: &Path, published: &Published) -> Result<Option<PathBuf>, Error> {
    let member = data_dir.join("member");
    let file = history_file(data_dir);
    let draft = file.with_added_extension("tmp");
    remove(&file).and_then(|()| remove(&draft))?;
    let disk = rustix::fs::statvfs(&member);
    let disk = disk.map_err(|error| io_error("measuring", &member, &error.into()))?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_SPACE_FACTOR * published.size() {
        return Ok(None);
    }
    let saved = database::dump(&draft, published, None, &mut |_| {})
        .and_then(|_| finish_file(&draft, &file))
        .and_then(|()| sync_dir(&member));
    saved.or_else(|error| remove(&draft).and(Err(error)))?;
    Ok(Some(file))
}

fn remove(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(io_error("removing", path, &error))
        }
        _ => Ok(()),
    }
}
