//! The local directories in which a member prepares a backup.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use backup::remove_temporary_files;
use config::BackupConfig;
use home::{SpaceDemand, SpaceLimits};
use tracing::warn;

use super::BackupTaskError;
use super::target::run_on_thread;
use crate::pilot::Pilot;

/// Chooses and cleans a directory for temporary files.
pub(super) fn prepare(pilot: &Pilot, config: &BackupConfig) -> Result<PathBuf, BackupTaskError> {
    let (default_dir, spill_dir) = scratch_directories(pilot);
    for directory in [&default_dir].into_iter().chain(&spill_dir) {
        remove_temporary_files(directory)?;
        pki::make_directory(directory)?;
    }
    let Some(spill_dir) = spill_dir else { return Ok(default_dir) };
    Ok(if check_space(pilot, config, &default_dir).is_ok() { default_dir } else { spill_dir })
}

/// A backup must not take the space that the member needs for its clients.
pub(super) fn check_space(
    pilot: &Pilot,
    config: &BackupConfig,
    scratch: &Path,
) -> Result<(), BackupTaskError> {
    let disk = rustix::fs::statvfs(scratch).map_err(std::io::Error::from)?;
    let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks * disk.f_frsize);
    let device = |path: &Path| Some(path.metadata().ok()?.dev());
    // The second copy is the ciphertext for a bucket, or the backup itself.
    let is_on_other_disk =
        device(config.target.as_ref()).is_some_and(|it| Some(it) != device(scratch));
    // A snapshot is not compressed, and up to a tenth of its pages is padding.
    let snapshot_bytes = pilot.handle.peek(|state| state.size()) / 5 * 6;
    let copies = if is_on_other_disk || backup::can_drain(scratch) { 1 } else { 2 };
    let demand = SpaceDemand::idle(pilot.handle.engine_stats().disk_bytes);
    let needed = SpaceLimits::new(total, demand).resume + snapshot_bytes * copies;
    let describe = || {
        let place = scratch.display();
        BackupTaskError::NoSpace(place.to_string(), free, needed)
    };
    (free >= needed).then_some(()).ok_or_else(describe)
}

/// Removes what an interrupted backup has left. It can be as large as the store, and is not
/// encrypted.
pub(super) async fn remove_scratch(pilot: &Pilot) {
    let (default_dir, spill_dir) = scratch_directories(pilot);
    let removed = run_on_thread(async move || {
        Ok([default_dir].iter().chain(&spill_dir).try_for_each(|it| remove_temporary_files(it))?)
    });
    if let Err(error) = removed.await {
        warn!("error" = %error, "failed to remove the files of an interrupted backup");
    }
}

/// The usual directory for temporary files, and the one in `--backup-spill-dir`.
fn scratch_directories(pilot: &Pilot) -> (PathBuf, Option<PathBuf>) {
    let name = format!("etcdd-backup-{}", pilot.handle.identity().node);
    let spill_dir = pilot.config.cluster.autopilot.backup_spill_dir.as_ref();
    (pilot.config.data_dir.join("member/backup"), spill_dir.map(|spill_dir| spill_dir.join(name)))
}
