//! Detects that the disk of a backup directory is not mounted. The bare mount point would otherwise
//! be mistaken for an empty backup target.
//!
//! There are two checks. One compares `/etc/fstab` with the kernel's mount table. The other records
//! the target's mount point in a local file, and later checks that it is still mounted.

use std::path::{self, Path, PathBuf};
use std::{env, fs};

use config::BackupConfig;
use pki::MachineDir;

use super::BackupTaskError;
use super::problems::etcdctl_command;
use crate::pilot::Pilot;

const MOUNT_TABLE: &str = "/proc/self/mounts";

/// Fails if `directory` is on a file system that `/etc/fstab` lists, but that is not mounted. As
/// with `mount`, the `LIBMOUNT_FSTAB` environment variable selects another table.
pub(super) fn check_mounted(directory: &Path) -> Result<(), BackupTaskError> {
    let fstab_path = env::var("LIBMOUNT_FSTAB").unwrap_or_else(|_| "/etc/fstab".into());
    let (Some(configured), Some(mounted)) = (mount_points(&fstab_path), mount_points(MOUNT_TABLE))
    else {
        return Ok(());
    };
    let paths = [path::absolute(directory), directory.canonicalize()];
    let contains_directory = |mount_point: &Path| {
        paths.iter().flatten().any(|candidate| candidate.starts_with(mount_point))
    };
    let is_missing = |mount_point: &&PathBuf| {
        // Skip `/`, because the kernel does not list it inside a `chroot`.
        mount_point.parent().is_some()
            && contains_directory(mount_point)
            // If a disk is mounted further down the path, the directory is on that disk.
            && !mounted.iter().any(|disk| disk.starts_with(mount_point) && contains_directory(disk))
            && !mount_point.canonicalize().is_ok_and(|mount_point| mounted.contains(&mount_point))
    };
    match configured.iter().find(is_missing) {
        Some(mount_point) => Err(BackupTaskError::NotMounted(
            mount_point.display().to_string(),
            fstab_path.to_string(),
        )),
        None => Ok(()),
    }
}

/// Records the mount point of a directory that contains backups. `/etc/fstab` alone is not enough,
/// because a systemd unit or a container can mount a disk that it does not list.
pub(super) fn record_mount_point(pilot: &Pilot, target: &str) -> Result<(), pki::Error> {
    let Ok(directory) = Path::new(target).canonicalize() else { return Ok(()) };
    let ancestors = mount_points(MOUNT_TABLE)
        .into_iter()
        .flatten()
        .filter(|mount_point| directory.starts_with(mount_point));
    let point = ancestors.max().filter(|point| point.parent().is_some());
    let record = point.map(|point| format!("{target}\n{}", point.display()));
    record_dir(pilot).set(MachineDir::USED_TARGET, record.as_deref())
}

/// Fails if the mount point that was recorded for the target is not mounted. Call this when the
/// target appears to have no backups of this cluster.
///
/// The error suggests an `etcdctl` command, in which `target_argument` is used for the target.
pub(super) fn check_recorded_mount(
    pilot: &Pilot,
    config: &BackupConfig,
    target_argument: String,
) -> Result<(), BackupTaskError> {
    let record = pki::read(&record_dir(pilot).file(MachineDir::USED_TARGET)).unwrap_or_default();
    let Some(point) = record.strip_prefix(&format!("{}\n", config.target)) else { return Ok(()) };
    if mount_points(MOUNT_TABLE).is_none_or(|mounted| mounted.contains(&point.into())) {
        return Ok(());
    }
    let mut save_arguments =
        vec!["backup".to_owned(), "save".to_owned(), target_argument, "--new-cluster".into()];
    save_arguments.extend(backup::encryption_flags(&config.recipients));
    Err(BackupTaskError::DiskMissing(
        config.target.to_string(),
        point.to_string(),
        etcdctl_command(&save_arguments),
    ))
}

/// Returns the directory in which the mount point is recorded. This is the machine directory (the
/// host's certificates and configuration) if there is one, because it survives the loss of the data
/// directory.
fn record_dir(pilot: &Pilot) -> MachineDir {
    pilot.machine_dir().unwrap_or_else(|_| MachineDir(pilot.config.storage.data_dir.join("member")))
}

/// Returns the mount points in a file in `fstab` format, or `None` if it cannot be read.
fn mount_points(table: &str) -> Option<Vec<PathBuf>> {
    let text = String::from_utf8_lossy(&fs::read(table).ok()?).into_owned();
    let rows = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let mount_points = rows.filter_map(|row| row.split_whitespace().nth(1));
    Some(mount_points.map(|point| point.replace("\\040", " ").into()).collect())
}
