//! Manages the files in `member/repair`, which a member uses to replace a damaged or outdated
//! engine with a copy from its peers.
//!
//! A *repair marker* is a file that records a problem for the member's next start. Its name
//! identifies the problem, and its content is a description for the operator.
//!
//! ```text
//! Engine directories:
//!   copy        the state fetched from the peers, until it is verified and installed
//!   former      the engine that was most recently replaced
//!
//! Repair markers:
//!   damaged     the engine is damaged, and the next start must replace it
//!   forked      the member has acted as leader separately from its cluster
//!   left-open   this member converted its etcd data to run alongside etcd, but its peers
//!               converted theirs for an etcdd-only cluster
//!   outdated    the Raft log lacks acknowledged entries or votes
//!   refused     the peers have a different history, so no repair may run
//!   removed     the member was removed from the cluster
//!   stale       the Raft log ends before the high-water mark, a separately stored index that
//!               the log is known to have synced
//! ```

use std::path::{Path, PathBuf};
use std::{fs, io};

use lifecycle::{RepairNote, SetAsideReason};

use crate::directory::{io_error, sync_directory};
use crate::target::create_dirs;
use crate::{DataDir, Error};

impl DataDir {
    /// Returns the directory for the engine copy that a repair fetches from the peers.
    #[must_use]
    pub fn repair_copy_dir(&self) -> PathBuf {
        self.repair_dir().join("copy")
    }

    /// Durably writes a repair marker for the next start, with `reason` as its content.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn write_repair_note(&self, note: RepairNote, why: &str) -> Result<(), Error> {
        self.write_note(&self.note_path(note), why)
    }

    /// Durably records that the peers have a different history, which blocks further repairs.
    /// `reason` describes the evidence.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn refuse_repairs(&self, why: &str) -> Result<(), Error> {
        self.write_note(&self.refused_note_path(), why)
    }

    /// Durably removes the `outdated` and `forked` markers, if they exist.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn clear_outdated_notes(&self) -> Result<(), Error> {
        self.clear_repair_note(RepairNote::Outdated)?;
        self.clear_repair_note(RepairNote::Forked)
    }

    /// Durably removes a repair marker, if it exists.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn clear_repair_note(&self, note: RepairNote) -> Result<(), Error> {
        let note = self.note_path(note);
        ignore_not_found(&note, fs::remove_file(&note).and_then(|()| self.sync_dirs()))
    }

    /// Checks that no earlier start has blocked repairs.
    ///
    /// # Errors
    ///
    /// Fails if [`block_repairs`](Self::block_repairs) has written its marker, or if that marker is
    /// unreadable.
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

    /// Replaces the engine with the fetched copy. `align_log` must make the Raft log match the
    /// copy, and runs while no engine is in place. So after a crash, the engine either matches the
    /// log, or is missing and gets repaired again.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if `align_log` fails.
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

    /// Removes the fetched copy, and the markers for problems that a member would detect again by
    /// itself. Does nothing if a crash interrupted the installation of the copy. The replaced
    /// engine is always kept. The caller must hold the lock on the log or on the engine.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn clean_up_repair(&self) -> Result<(), Error> {
        if !self.engine.exists() && self.former_engine_dir().exists() {
            return Ok(());
        }
        let notes = [RepairNote::Damaged, RepairNote::PeersAreEtcddOnly, RepairNote::Removed];
        for note in notes.map(|note| self.note_path(note)) {
            ignore_not_found(&note, fs::remove_file(&note))?;
        }
        let copy = self.repair_copy_dir();
        ignore_not_found(&copy, fs::remove_dir_all(&copy))
    }

    /// Renames the member's directories, so that the next start finds no data. This replaces any
    /// data that was set aside earlier for the same reason. Returns the new path of `member`.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn set_aside(&self, why: SetAsideReason) -> Result<PathBuf, Error> {
        // Move the log first. After a crash between the two renames, the next start finds an engine
        // without a log, and moves the rest.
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

    /// Returns whether the data directory contains the set-aside files of a replaced member.
    #[must_use]
    pub fn has_replaced_data(&self) -> bool {
        set_aside_path(&self.member, SetAsideReason::Replaced).exists()
    }

    /// Returns the most severe repair marker that exists, and its text.
    pub(crate) fn most_severe_note(&self) -> Result<Option<(RepairNote, String)>, Error> {
        for note in [
            RepairNote::Forked,
            RepairNote::Outdated,
            RepairNote::PeersAreEtcddOnly,
            RepairNote::Damaged,
            RepairNote::BelowHighWaterMark,
            RepairNote::Removed,
        ] {
            if let Some(why) = read_note(&self.note_path(note))? {
                return Ok(Some((note, why)));
            }
        }
        Ok(None)
    }

    /// Atomically moves the engine, if there is one, to `repair/former`. Returns that path.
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

    /// Returns the path of a repair marker.
    #[must_use]
    pub fn note_path(&self, note: RepairNote) -> PathBuf {
        self.repair_dir().join(match note {
            RepairNote::Damaged => "damaged",
            RepairNote::Forked => "forked",
            RepairNote::PeersAreEtcddOnly => "left-open",
            RepairNote::Outdated => "outdated",
            RepairNote::Removed => "removed",
            RepairNote::BelowHighWaterMark => "stale",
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
