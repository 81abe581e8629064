//! Manages the local scratch directories, in which a member stages a backup before moving it to the
//! backup target.
//!
//! The default scratch directory is in the data directory. `--backup-spill-dir` can add a second
//! one, the *spill directory*.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use backup::remove_temporary_files;
use config::BackupConfig;
use home::{SpaceDemand, SpaceLimits};
use tracing::warn;

use super::BackupTaskError;
use super::target::run_on_thread;
use crate::pilot::Pilot;

/// The permission bit that lets every user write to a directory.
const WRITABLE_BY_ALL: u32 = 0o002;

/// Cleans the scratch directories, and returns the one to use. The spill directory is chosen only
/// if the default one lacks space.
///
/// A backup is staged unencrypted. So an encrypted one never spills into a public directory such as
/// `/tmp`, which in a pod is on the node's disk.
pub(super) fn prepare(pilot: &Pilot, config: &BackupConfig) -> Result<PathBuf, BackupTaskError> {
    let (default_dir, spill_dir) = scratch_directories(pilot);
    for directory in [&default_dir].into_iter().chain(&spill_dir) {
        remove_temporary_files(directory)?;
        pki::make_directory(directory)?;
    }
    let Some(spill_dir) = spill_dir else { return Ok(default_dir) };
    if check_space(pilot, config, &default_dir).is_ok() {
        return Ok(default_dir);
    }
    let parent = spill_dir.parent().expect("it is in --backup-spill-dir");
    let is_public = parent.metadata()?.mode() & WRITABLE_BY_ALL != 0;
    if is_public && !config.recipients.is_empty() {
        return Err(BackupTaskError::PublicSpillDir(parent.display().to_string()));
    }
    Ok(spill_dir)
}

/// Fails unless the disk of `scratch` can hold a backup in addition to the free space that the
/// member needs to keep serving clients.
pub(super) fn check_space(
    pilot: &Pilot,
    config: &BackupConfig,
    scratch: &Path,
) -> Result<(), BackupTaskError> {
    let disk = rustix::fs::statvfs(scratch).map_err(std::io::Error::from)?;
    let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks * disk.f_frsize);
    let device = |path: &Path| Some(path.metadata().ok()?.dev());
    // The disk may also have to hold a second copy: the ciphertext for a bucket, or the backup
    // itself if the target is on the same disk.
    let is_on_other_disk = device(config.target.as_ref())
        .is_some_and(|target_device| Some(target_device) != device(scratch));
    // Add 20% to the database size, because a snapshot is not compressed, and up to a tenth of its
    // pages is padding. `peek` reads a field of the applied state.
    let snapshot_bytes = pilot.keyspace.data.peek(|state| state.size()) / 5 * 6;
    // With hole punching (`can_drain`), the first copy is freed while the second is written.
    let copies = if is_on_other_disk || backup::can_drain(scratch) { 1 } else { 2 };
    let space_inputs = SpaceDemand::idle(pilot.handle.engine_stats().disk_bytes);
    // `resume` is the free space at which a member that was low on space accepts writes again.
    let needed = SpaceLimits::new(total, space_inputs).resume + snapshot_bytes * copies;
    let no_space_error = || {
        let directory = scratch.display();
        BackupTaskError::NoSpace(directory.to_string(), free, needed)
    };
    (free >= needed).then_some(()).ok_or_else(no_space_error)
}

/// Removes the temporary files of an interrupted backup. They can be as large as the database, and
/// are not encrypted.
pub(super) async fn remove_scratch(pilot: &Pilot) {
    let (default_dir, spill_dir) = scratch_directories(pilot);
    let removed = run_on_thread(async move || {
        Ok([default_dir]
            .iter()
            .chain(&spill_dir)
            .try_for_each(|directory| remove_temporary_files(directory))?)
    });
    if let Err(error) = removed.await {
        warn!("error" = %error, "failed to remove the files of an interrupted backup");
    }
}

/// Returns the default scratch directory, and the one in `--backup-spill-dir` if that flag is set.
fn scratch_directories(pilot: &Pilot) -> (PathBuf, Option<PathBuf>) {
    let name = format!("etcdd-backup-{}", pilot.handle.identity().node);
    let spill_dir = pilot.config.autopilot.backup_spill_dir.as_ref();
    (
        pilot.config.storage.data_dir.join("member/backup"),
        spill_dir.map(|spill_dir| spill_dir.join(name)),
    )
}
