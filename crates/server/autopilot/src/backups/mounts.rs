//! Detects that the disk of a backup directory is not mounted. The bare mount point would otherwise
//! be mistaken for an empty backup target.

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
    let table = env::var("LIBMOUNT_FSTAB").unwrap_or_else(|_| "/etc/fstab".into());
    let (Some(configured), Some(mounted)) = (mount_points(&table), mount_points(MOUNT_TABLE))
    else {
        return Ok(());
    };
    let paths = [path::absolute(directory), directory.canonicalize()];
    let contains_directory =
        |point: &Path| paths.iter().flatten().any(|name| name.starts_with(point));
    let is_missing = |point: &&PathBuf| {
        // Skip `/`, because the kernel does not list it inside a `chroot`.
        point.parent().is_some()
            && contains_directory(point)
            // If a disk is mounted further down the path, the directory is on that disk.
            && !mounted.iter().any(|deeper| deeper.starts_with(point) && contains_directory(deeper))
            && !point.canonicalize().is_ok_and(|point| mounted.contains(&point))
    };
    match configured.iter().find(is_missing) {
        Some(point) => {
            Err(BackupTaskError::NotMounted(point.display().to_string(), table.to_string()))
        }
        None => Ok(()),
    }
}

/// Records the mount point of a directory that contains backups. A systemd unit or a container can
/// mount a disk that `/etc/fstab` does not list.
pub(super) fn record_mount_point(pilot: &Pilot, target: &str) -> Result<(), pki::Error> {
    let Ok(directory) = Path::new(target).canonicalize() else { return Ok(()) };
    let ancestors =
        mount_points(MOUNT_TABLE).into_iter().flatten().filter(|it| directory.starts_with(it));
    let point = ancestors.max().filter(|point| point.parent().is_some());
    let record = point.map(|point| format!("{target}\n{}", point.display()));
    record_dir(pilot).set(MachineDir::USED_TARGET, record.as_deref())
}

/// Fails if the mount point that was recorded for the target is not mounted. Call this when the
/// target looks unused. `argument` names the target in the command that the error suggests.
pub(super) fn check_recorded_mount(
    pilot: &Pilot,
    config: &BackupConfig,
    argument: String,
) -> Result<(), BackupTaskError> {
    let record = pki::read(&record_dir(pilot).file(MachineDir::USED_TARGET)).unwrap_or_default();
    let Some(point) = record.strip_prefix(&format!("{}\n", config.target)) else { return Ok(()) };
    if mount_points(MOUNT_TABLE).is_none_or(|mounted| mounted.contains(&point.into())) {
        return Ok(());
    }
    let mut save = vec!["backup".to_owned(), "save".to_owned(), argument, "--new-cluster".into()];
    save.extend(backup::encryption_flags(&config.recipients));
    Err(BackupTaskError::DiskMissing(
        config.target.to_string(),
        point.to_string(),
        etcdctl_command(&save),
    ))
}

/// Returns the directory in which the mount point is recorded. The machine directory is preferred,
/// because it survives the loss of the data directory.
fn record_dir(pilot: &Pilot) -> MachineDir {
    pilot.machine_dir().unwrap_or_else(|_| MachineDir(pilot.config.data_dir.join("member")))
}

/// Returns the mount points in a file in `fstab` format, or `None` if it cannot be read.
fn mount_points(table: &str) -> Option<Vec<PathBuf>> {
    let text = String::from_utf8_lossy(&fs::read(table).ok()?).into_owned();
    let rows = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let mount_points = rows.filter_map(|row| row.split_whitespace().nth(1));
    Some(mount_points.map(|point| point.replace("\\040", " ").into()).collect())
}
