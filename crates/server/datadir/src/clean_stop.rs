//! Writes and reads `DIR/member/stopped`, which records that the member shut down cleanly.
//!
//! Between a clean shutdown and the next start, the file contains the applied index, followed by
//! the file names in the log directory, one per line.
//!
//! A backup of the data directory includes this list. If the backup is copied over another data
//! directory, the Raft log uses the list to distinguish its own files from those that were already
//! there.
//!
//! While the member runs, and after a crash, the file is empty rather than missing. A backup from
//! such a time therefore still overwrites the list in the directory that it is copied over.

use std::path::Path;
use std::{fs, io};

use backend::Backend;
use home::EngineProgress;
use units::Index;

use crate::Error;

/// The file's name in the `member` directory.
pub(crate) const CLEAN_STOP_FILE: &str = "stopped";

/// The last line of the file. A file without it is truncated, and its list may be incomplete.
const END_LINE: &str = "end\n";

/// Writes the record to the `member` directory. It is not synced, because losing it is harmless.
pub(crate) fn write(member: &Path, log: &Path, applied: Index) -> io::Result<()> {
    let mut text = format!("{applied}\n");
    // The list stays empty if `log` is not a directory.
    for entry in log.is_dir().then(|| fs::read_dir(log)).transpose()?.into_iter().flatten() {
        text += &format!("{}\n", entry?.file_name().display());
    }
    fs::write(member.join(CLEAN_STOP_FILE), text + END_LINE)
}

/// Truncates the file to zero length, and syncs it.
pub(crate) fn clear(member: &Path) -> io::Result<()> {
    let path = member.join(CLEAN_STOP_FILE);
    match fs::File::create(&path).and_then(|file| file.sync_all()) {
        // Creating a file can fail on a full disk, which must not prevent the member from starting.
        Err(error) if is_disk_full(&error) && !path.exists() => Ok(()),
        cleared => cleared,
    }
}

/// Returns the engine's applied position, and the log files listed at the last clean shutdown.
pub(crate) fn engine_progress(
    member: &Path,
    engine: &dyn Backend,
) -> Result<EngineProgress, Error> {
    let applied = state::applied_position(&*engine.view()).map_err(Error::Engine)?;
    // A missing or invalid record is safe: without the list, the Raft log only checks its files
    // more strictly. A record with a different applied index is stale, and is ignored.
    let text = fs::read_to_string(member.join(CLEAN_STOP_FILE)).unwrap_or_default();
    let names =
        text.strip_prefix(&format!("{}\n", applied.index)).and_then(|it| it.strip_suffix(END_LINE));
    Ok(EngineProgress {
        applied: applied.index.0,
        term: applied.term.0,
        log_files: names.unwrap_or_default().lines().map(String::from).collect(),
    })
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
