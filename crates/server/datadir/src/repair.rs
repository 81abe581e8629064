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
//!   stale       the Raft log ends before the high-water mark
//! ```

use std::path::{Path, PathBuf};
use std::{fs, io};

use lifecycle::{RepairMarker, SetAsideReason};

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
    pub fn write_repair_marker(&self, marker: RepairMarker, reason: &str) -> Result<(), Error> {
        self.write_marker(&self.repair_marker_path(marker), reason)
    }

    /// Durably records that the peers have a different history, which blocks further repairs.
    /// `reason` describes the evidence.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn block_repairs(&self, reason: &str) -> Result<(), Error> {
        self.write_marker(&self.refused_marker_path(), reason)
    }

    /// Durably removes the `outdated` and `forked` markers, if they exist.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn clear_outdated_markers(&self) -> Result<(), Error> {
        self.clear_repair_marker(RepairMarker::Outdated)?;
        self.clear_repair_marker(RepairMarker::Forked)
    }

    /// Durably removes a repair marker, if it exists.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn clear_repair_marker(&self, marker: RepairMarker) -> Result<(), Error> {
        let marker = self.repair_marker_path(marker);
        ignore_not_found(&marker, fs::remove_file(&marker).and_then(|()| self.sync_dirs()))
    }

    /// Checks that no earlier start has blocked repairs.
    ///
    /// # Errors
    ///
    /// Fails if [`block_repairs`](Self::block_repairs) has written its marker, or if that marker is
    /// unreadable.
    pub fn check_repairable(&self) -> Result<(), Error> {
        let marker = self.refused_marker_path();
        let Some(reason) = read_marker(&marker)? else { return Ok(()) };
        Err(Error::DataDir(format!(
            "cannot repair {}: the other members have another history ({}); replace this member, \
             or restore the others and remove {}",
            self.engine.display(),
            go::escape(&reason),
            marker.display()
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
        self.clear_outdated_markers()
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
        let markers =
            [RepairMarker::Damaged, RepairMarker::PeersAreEtcddOnly, RepairMarker::Removed];
        for marker in markers.map(|marker| self.repair_marker_path(marker)) {
            ignore_not_found(&marker, fs::remove_file(&marker))?;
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
    pub fn set_aside(&self, reason: SetAsideReason) -> Result<PathBuf, Error> {
        // Move the log first. After a crash between the two renames, the next start finds an engine
        // without a log, and moves the rest.
        let log = Some(&self.log).filter(|log| !log.starts_with(&self.member) && log.exists());
        for path in log.into_iter().chain([&self.member]) {
            let target = set_aside_path(path, reason);
            ignore_not_found(&target, fs::remove_dir_all(&target))?;
            fs::rename(path, &target)
                .and_then(|()| home::sync_ancestors(&target))
                .map_err(|error| io_error("cannot move", path, &error))?;
        }
        Ok(set_aside_path(&self.member, reason))
    }

    /// Returns whether the data directory contains the set-aside files of a replaced member.
    #[must_use]
    pub fn has_replaced_data(&self) -> bool {
        set_aside_path(&self.member, SetAsideReason::Replaced).exists()
    }

    /// Returns the most severe repair marker that exists, and its text.
    pub(crate) fn most_severe_repair_marker(
        &self,
    ) -> Result<Option<(RepairMarker, String)>, Error> {
        for marker in [
            RepairMarker::Forked,
            RepairMarker::Outdated,
            RepairMarker::PeersAreEtcddOnly,
            RepairMarker::Damaged,
            RepairMarker::BelowHighWaterMark,
            RepairMarker::Removed,
        ] {
            if let Some(reason) = read_marker(&self.repair_marker_path(marker))? {
                return Ok(Some((marker, reason)));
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

    fn write_marker(&self, path: &Path, text: &str) -> Result<(), Error> {
        fs::create_dir_all(self.repair_dir())
            .and_then(|()| fs::write(path, text))
            .and_then(|()| fs::File::open(path)?.sync_all())
            .and_then(|()| self.sync_dirs())
            .map_err(|error| io_error("cannot write", path, &error))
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
    pub fn repair_marker_path(&self, marker: RepairMarker) -> PathBuf {
        self.repair_dir().join(match marker {
            RepairMarker::Damaged => "damaged",
            RepairMarker::Forked => "forked",
            RepairMarker::PeersAreEtcddOnly => "left-open",
            RepairMarker::Outdated => "outdated",
            RepairMarker::Removed => "removed",
            RepairMarker::BelowHighWaterMark => "stale",
        })
    }

    fn refused_marker_path(&self) -> PathBuf {
        self.repair_dir().join("refused")
    }

    fn repair_dir(&self) -> PathBuf {
        self.member.join("repair")
    }
}

fn set_aside_path(path: &Path, reason: SetAsideReason) -> PathBuf {
    path.with_added_extension(match reason {
        SetAsideReason::Replaced => "replaced",
        SetAsideReason::Unused => "unused",
    })
}

fn read_marker(path: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io_error("cannot read", path, &error)),
    }
}

fn ignore_not_found(path: &Path, outcome: io::Result<()>) -> Result<(), Error> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(|error| io_error("cannot remove", path, &error)),
    }
}
