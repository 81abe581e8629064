//! The files of a repair.
//!
//! ```text
//!   DIR/member/repair/damaged   a note that the next start must replace the engine, and why
//!   DIR/member/repair/copy      the engine in which a copy from other members is verified
//!   DIR/member/repair/former    the damaged engine, while the copy takes its place
//! ```

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::directory::{refused, sync_directory};
use crate::{DataDir, Error};

impl DataDir {
    /// The directory for the copy that a repair fetches.
    #[must_use]
    pub fn copy(&self) -> PathBuf {
        self.repair().join("copy")
    }

    /// Notes for the next start that the engine is damaged. The note is not synced, because a
    /// member without it meets the damage again.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn note_damage(&self, what: &str) -> Result<(), Error> {
        let note = self.damage_note();
        let written = fs::create_dir_all(self.repair()).and_then(|()| fs::write(&note, what));
        written.map_err(|error| refused("cannot write", &note, &error))
    }

    /// Whether there is a log whose engine is missing, or is noted as damaged.
    #[must_use]
    pub fn needs_repair(&self) -> bool {
        self.has_log && (!self.has_engine || self.damage_note().exists())
    }

    /// Puts the copy in the engine's place. `fit_log` runs while there is no engine. After a crash,
    /// the engine therefore either matches the log, or is missing and is repaired again.
    ///
    /// # Errors
    ///
    /// When the file system reports an error, or `fit_log` fails.
    pub fn adopt_copy(&self, fit_log: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
        if self.engine.exists() {
            let former = self.repair().join("former");
            remove(&former)?;
            self.rename(&self.engine, &former)?;
        }
        fit_log()?;
        self.rename(&self.copy(), &self.engine)
    }

    /// Removes all files of a repair. The caller must hold the lock of the log or of the engine.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn end_repair(&self) -> Result<(), Error> {
        remove(&self.repair())
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), Error> {
        fs::rename(from, to)
            .and_then(|()| sync_directory(&self.member))
            .and_then(|()| sync_directory(&self.repair()))
            .map_err(|error| refused("cannot move", from, &error))
    }

    fn repair(&self) -> PathBuf {
        self.member.join("repair")
    }

    fn damage_note(&self) -> PathBuf {
        self.repair().join("damaged")
    }
}

fn remove(directory: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(|error| refused("cannot remove", directory, &error)),
    }
}
