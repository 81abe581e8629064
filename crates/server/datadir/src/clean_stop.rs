//! From a clean stop to the next start, `DIR/member/stopped` has the applied index, and then the
//! names in the log's directory, one in each line.
//!
//! A copy of the directory carries this list. So if the copy is written over another directory, the
//! log can tell its own files from the ones that were there. At other times the file is empty, so
//! that every copy replaces the list at its target.

use std::path::Path;
use std::{fs, io};

use backend::Backend;
use home::EngineProgress;
use units::Index;

use crate::Error;

/// The name of the file in `member`.
pub(crate) const STOPPED: &str = "stopped";

/// The last line. A note without it was cut off, and may lack names.
const END_LINE: &str = "end\n";

/// Writes the note into the directory `member`. It is not synced, because it is safe to lose.
pub(crate) fn write(member: &Path, log: &Path, applied: Index) -> io::Result<()> {
    let mut text = format!("{applied}\n");
    // The witness of a journal's member is a file.
    for entry in log.is_dir().then(|| fs::read_dir(log)).transpose()?.into_iter().flatten() {
        text += &format!("{}\n", entry?.file_name().display());
    }
    fs::write(member.join(STOPPED), text + END_LINE)
}

/// Durably empties the note.
pub(crate) fn clear(member: &Path) -> io::Result<()> {
    let path = member.join(STOPPED);
    match fs::File::create(&path).and_then(|file| file.sync_all()) {
        // A full disk may have no room for a new file, and must not prevent a start.
        Err(error) if is_disk_full(&error) && !path.exists() => Ok(()),
        cleared => cleared,
    }
}

/// How far this engine of the directory `member` has come.
pub(crate) fn engine_progress(
    member: &Path,
    engine: &dyn Backend,
) -> Result<EngineProgress, Error> {
    let applied = state::applied_position(&*engine.view()).map_err(Error::Engine)?;
    // Without a valid note, the log only refuses more. One with another index is left over itself.
    let text = fs::read_to_string(member.join(STOPPED)).unwrap_or_default();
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
