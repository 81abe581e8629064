//! The files of a repair.
//!
//! ```text
//!   DIR/member/repair/damaged   a note that the next start must replace the engine, and why
//!   DIR/member/repair/copy      the engine in which a copy from other members is verified
//!   DIR/member/repair/forked    a note that the member has led apart from its cluster
//!   DIR/member/repair/former    the engine that a start has last replaced
//!   DIR/member/repair/left-open a note that the other members have left etcd for a closed cluster
//!   DIR/member/repair/outdated  a note that the log lacks acknowledged entries, and why
//!   DIR/member/repair/refused   a note that the other members have another history
//!   DIR/member/repair/stale     a note that the log ends before the high-water mark
//! ```

use std::path::{Path, PathBuf};
use std::{fs, io};

use lifecycle::{RepairNote, SetAsideReason};

use crate::directory::{io_error, sync_directory};
use crate::target::create_dirs;
use crate::{DataDir, Error};

impl DataDir {
    /// The directory for the copy that a repair fetches.
    #[must_use]
    pub fn repair_copy_dir(&self) -> PathBuf {
        self.repair_dir().join("copy")
    }

    /// Durably leaves a note for the next start, with this text.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn write_repair_note(&self, note: RepairNote, why: &str) -> Result<(), Error> {
        self.write_note(&self.note_path(note), why)
    }

    /// Notes durably that the other members have another history, and how that has shown.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn refuse_repairs(&self, why: &str) -> Result<(), Error> {
        self.write_note(&self.refused_note_path(), why)
    }

    /// Durably removes the notes that the log is outdated or forked, if they exist.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn clear_outdated_notes(&self) -> Result<(), Error> {
        self.clear_repair_note(RepairNote::Outdated)?;
        self.clear_repair_note(RepairNote::Forked)
    }

    /// Durably removes a note, if it exists.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn clear_repair_note(&self, note: RepairNote) -> Result<(), Error> {
        let note = self.note_path(note);
        ignore_not_found(&note, fs::remove_file(&note).and_then(|()| self.sync_dirs()))
    }

    /// Checks that no start has refused repairs.
    ///
    /// # Errors
    ///
    /// When the note of [`refuse_repairs`](Self::refuse_repairs) exists, or cannot be read.
    pub fn check_repairable(&self) -> Result<(), Error> {
        let note = self.refused_note_path();
        let Some(why) = read_note(&note)? else { return Ok(()) };
        Err(Error::DataDir(format!(
            "cannot repair {}: the other members have another history ({}); replace this member, \
             or restore the others and remove {}",
            self.engine.display(),
            why.escape_debug(),
            note.display()
        )))
    }

    /// Puts the copy in the engine's place. `align_log` runs while there is no engine. After a crash,
    /// the engine therefore either matches the log, or is missing and is repaired again.
    ///
    /// # Errors
    ///
    /// When the file system reports an error, or `align_log` fails.
    pub fn install_repair_copy(
        &self,
        align_log: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.set_engine_aside()?;
        align_log()?;
        self.high_water_mark().reset()?;
        self.rename_durably(&self.repair_copy_dir(), &self.engine)?;
        self.clear_outdated_notes()
    }

    /// Removes the copy and the notes that a member finds again by itself, unless a crash has
    /// interrupted the copy's adoption. The former engine always stays. The caller must hold the
    /// lock of the log or of the engine.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn clean_up_repair(&self) -> Result<(), Error> {
        if !self.engine.exists() && self.former_engine_dir().exists() {
            return Ok(());
        }
        let notes = [RepairNote::Damaged, RepairNote::LeftOpen, RepairNote::Removed];
        for note in notes.map(|note| self.note_path(note)) {
            ignore_not_found(&note, fs::remove_file(&note))?;
        }
        let copy = self.repair_copy_dir();
        ignore_not_found(&copy, fs::remove_dir_all(&copy))
    }

    /// Renames the member's files, so that the directory is empty for a start. They replace the
    /// files that were set aside for the same reason before. Returns their path.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn set_aside(&self, why: SetAsideReason) -> Result<PathBuf, Error> {
        // The log goes first, because the next start completes this for an engine without a log.
        let log = Some(&self.log).filter(|log| !log.starts_with(&self.member) && log.exists());
        for path in log.into_iter().chain([&self.member]) {
            let target = set_aside_path(path, why);
            ignore_not_found(&target, fs::remove_dir_all(&target))?;
            fs::rename(path, &target)
                .and_then(|()| home::sync_ancestors(&target))
                .map_err(|error| io_error("cannot move", path, &error))?;
        }
        Ok(set_aside_path(&self.member, why))
    }

    /// Whether the directory has the files of a member that was replaced.
    #[must_use]
    pub fn has_replaced_data(&self) -> bool {
        set_aside_path(&self.member, SetAsideReason::Replaced).exists()
    }

    /// The gravest note that a start has left, and its text.
    pub(crate) fn most_severe_note(&self) -> Result<Option<(RepairNote, String)>, Error> {
        for note in [
            RepairNote::Forked,
            RepairNote::Outdated,
            RepairNote::LeftOpen,
            RepairNote::Damaged,
            RepairNote::Stale,
            RepairNote::Removed,
        ] {
            if let Some(why) = read_note(&self.note_path(note))? {
                return Ok(Some((note, why)));
            }
        }
        Ok(None)
    }

    /// Moves the engine out of its place atomically, if there is one. Returns its new path.
    pub(crate) fn set_engine_aside(&self) -> Result<PathBuf, Error> {
        let former_dir = self.former_engine_dir();
        if self.engine.exists() {
            create_dirs(&self.repair_dir())?;
            ignore_not_found(&former_dir, fs::remove_dir_all(&former_dir))?;
            self.rename_durably(&self.engine, &former_dir)?;
        }
        Ok(former_dir)
    }

    fn write_note(&self, note: &Path, text: &str) -> Result<(), Error> {
        fs::create_dir_all(self.repair_dir())
            .and_then(|()| fs::write(note, text))
            .and_then(|()| fs::File::open(note)?.sync_all())
            .and_then(|()| self.sync_dirs())
            .map_err(|error| io_error("cannot write", note, &error))
    }

    fn rename_durably(&self, from: &Path, to: &Path) -> Result<(), Error> {
        fs::rename(from, to)
            .and_then(|()| self.sync_dirs())
            .map_err(|error| io_error("cannot move", from, &error))
    }

    fn sync_dirs(&self) -> io::Result<()> {
        sync_directory(&self.member).and_then(|()| sync_directory(&self.repair_dir()))
    }

    fn former_engine_dir(&self) -> PathBuf {
        self.repair_dir().join("former")
    }

    /// The file of a note.
    #[must_use]
    pub fn note_path(&self, note: RepairNote) -> PathBuf {
        self.repair_dir().join(match note {
            RepairNote::Damaged => "damaged",
            RepairNote::Forked => "forked",
            RepairNote::LeftOpen => "left-open",
            RepairNote::Outdated => "outdated",
            RepairNote::Removed => "removed",
            RepairNote::Stale => "stale",
        })
    }

    fn refused_note_path(&self) -> PathBuf {
        self.repair_dir().join("refused")
    }

    fn repair_dir(&self) -> PathBuf {
        self.member.join("repair")
    }
}

fn set_aside_path(path: &Path, why: SetAsideReason) -> PathBuf {
    path.with_added_extension(match why {
        SetAsideReason::Replaced => "replaced",
        SetAsideReason::Unused => "unused",
    })
}

fn read_note(note: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(note) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io_error("cannot read", note, &error)),
    }
}

fn ignore_not_found(path: &Path, outcome: io::Result<()>) -> Result<(), Error> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(|error| io_error("cannot remove", path, &error)),
    }
}
