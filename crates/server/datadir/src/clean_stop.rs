//! `DIR/member/stopped` exists from a clean stop to the next start. It has the applied index, and
//! then the names in the log's directory, one in each line.
//!
//! A copy of the directory carries this list. So if the copy is written over another directory, the
//! log can tell its own files from the ones that were there.

use std::path::Path;
use std::{fs, io};

use backend::Backend;
use home::EngineProgress;
use raftlog::Opened;
use units::Index;

use crate::directory::{STOPPED, refused, sync};
use crate::{ChosenStores, DataDir, Error};

/// The last line. A note without it was cut off, and may lack names.
const END: &str = "end\n";

impl DataDir {
    /// Notes that the log and the engine are closed, after the entry with this index.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn note_clean_stop(&self, applied: Index) -> Result<(), Error> {
        note(&self.member, &self.log, applied)
    }

    /// Durably removes that note. This precedes the first write to the log.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn clear_clean_stop(&self) -> Result<(), Error> {
        let path = self.member.join(STOPPED);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(refused("cannot remove", &path, &error)),
            Ok(()) => sync(&self.member),
        }
    }

    /// Opens the log that continues this engine.
    ///
    /// # Errors
    ///
    /// When the log or the engine cannot be read, or is damaged.
    pub fn open_log(&self, chosen: &ChosenStores, engine: &dyn Backend) -> Result<Opened, Error> {
        let progress = engine_progress(&self.member, engine)?;
        chosen.log.open_for_engine(&self.log_site(), &progress).map_err(Error::Raftlog)
    }
}

/// Writes the note into the directory `member`. It is not synced, because it is safe to lose.
pub(crate) fn note(member: &Path, log: &Path, applied: Index) -> Result<(), Error> {
    let path = member.join(STOPPED);
    let write = || {
        let mut text = format!("{applied}\n");
        // The witness of a journal's member is a file.
        for entry in log.is_dir().then(|| fs::read_dir(log)).transpose()?.into_iter().flatten() {
            text += &format!("{}\n", entry?.file_name().display());
        }
        fs::write(&path, text + END)
    };
    write().map_err(|error| refused("cannot write", &path, &error))
}

/// How far this engine of the directory `member` has come.
pub(crate) fn engine_progress(
    member: &Path,
    engine: &dyn Backend,
) -> Result<EngineProgress, Error> {
    let applied = state::applied_position(&*engine.view()).map_err(Error::Engine)?;
    // Without a valid note, the log only refuses more. One with another index is left over itself.
    let note = fs::read_to_string(member.join(STOPPED)).unwrap_or_default();
    let names =
        note.strip_prefix(&format!("{}\n", applied.index)).and_then(|it| it.strip_suffix(END));
    Ok(EngineProgress {
        applied: applied.index.0,
        term: applied.term.0,
        log_files: names.unwrap_or_default().lines().map(String::from).collect(),
    })
}
