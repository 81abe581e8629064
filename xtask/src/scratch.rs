//! Puts the temporary files of tests on a tmpfs.
//!
//! The tests call fsync thousands of times, which dominates their run time on a slow disk. They
//! need no real disk, because they only kill processes and never the machine.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{self, Command};

const TMPFS: &str = "/dev/shm";
/// The tests need about half of this. The rest is headroom for the processes.
const FREE_GIB_MIN: u64 = 8;
/// A scratch directory is named with this prefix and the PID of its owner.
const PREFIX: &str = "etcdd.";

/// A directory on the tmpfs, which is removed when this value is dropped.
pub(crate) struct ScratchDir(PathBuf);

impl ScratchDir {
    /// Creates the directory. Returns `None` if `TMPDIR` is already set, or if the machine has no
    /// suitable tmpfs.
    pub(crate) fn new() -> Option<Self> {
        if std::env::var_os("TMPDIR").is_some() || free_gib()? < FREE_GIB_MIN {
            return None;
        }
        remove_leftovers();
        let scratch = Self(Path::new(TMPFS).join(format!("{PREFIX}{}", process::id())));
        // Some tests execute files in their temporary directory, which containers may forbid.
        allows_exec(&scratch.0).unwrap_or(false).then_some(scratch)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            eprintln!("{} cannot be removed: {error}", self.0.display());
        }
    }
}

fn free_gib() -> Option<u64> {
    let output = Command::new("df").args(["--output=avail", "-k", TMPFS]).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let kib: u64 = text.lines().last()?.trim().parse().ok()?;
    Some(kib >> 20)
}

/// Removes the directories that killed processes have left behind.
fn remove_leftovers() {
    for entry in fs::read_dir(TMPFS).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let owner = name.strip_prefix(PREFIX).and_then(|id| id.parse::<u32>().ok());
        if owner.is_some_and(|id| !Path::new(&format!("/proc/{id}")).exists()) {
            // Removing another user's directory fails, which is harmless.
            drop(fs::remove_dir_all(entry.path()));
        }
    }
}

fn allows_exec(dir: &Path) -> io::Result<bool> {
    fs::create_dir(dir)?;
    let script = dir.join("program");
    fs::write(&script, "#!/bin/sh\n")?;
    fs::set_permissions(&script, Permissions::from_mode(0o755))?;
    Ok(Command::new(script).status()?.success())
}
