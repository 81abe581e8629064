//! Notices that the disk of a directory is not mounted. Its mount point looks empty then.

use std::path::{self, Path, PathBuf};
use std::{env, fs};

/// Fails if `/etc/fstab` has a disk for this directory that is not mounted. As with `mount`, the
/// variable `LIBMOUNT_FSTAB` names another table.
pub(super) fn check(directory: &Path) -> Result<(), String> {
    let table = env::var("LIBMOUNT_FSTAB").unwrap_or_else(|_| "/etc/fstab".into());
    let (Some(wanted), Some(mounted)) = (points(&table), points("/proc/self/mounts")) else {
        return Ok(());
    };
    let names = [path::absolute(directory), directory.canonicalize()];
    let is_missing = |point: &&PathBuf| {
        // Below `chroot`, the kernel lists no root.
        point.parent().is_some()
            && names.iter().flatten().any(|name| name.starts_with(point))
            && !point.canonicalize().is_ok_and(|point| mounted.contains(&point))
    };
    match wanted.iter().find(is_missing) {
        Some(point) => Err(format!("{} is in {table}, but is not mounted", point.display())),
        None => Ok(()),
    }
}

/// The second column of a table of file systems.
fn points(table: &str) -> Option<Vec<PathBuf>> {
    let text = String::from_utf8_lossy(&fs::read(table).ok()?).into_owned();
    let rows = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let points = rows.filter_map(|row| row.split_whitespace().nth(1));
    Some(points.map(|point| point.replace("\\040", " ").into()).collect())
}
