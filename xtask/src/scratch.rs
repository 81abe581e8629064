//! Puts the temporary files of tests into memory.
//!
//! The tests sync their files thousands of times, which takes most of their time on a slow disk.
//! They need no real disk, because they only kill processes and never the machine.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{self, Command};

const TMPFS: &str = "/dev/shm";
/// The tests need about half of this. The rest leaves room for the programs.
const FREE_GIB_MIN: u64 = 8;
/// The folders in memory have this name and the id of the process that uses them.
const PREFIX: &str = "etcdd.";

/// A folder in memory. It is removed when this value is dropped.
pub(crate) struct ScratchDir(PathBuf);

impl ScratchDir {
    /// Creates the folder. Returns `None` if the caller has chosen another one by `TMPDIR`, or if
    /// the machine has no such memory.
    pub(crate) fn new() -> Option<Self> {
        if std::env::var_os("TMPDIR").is_some() || free_gib()? < FREE_GIB_MIN {
            return None;
        }
        remove_leftovers();
        let scratch = Self(Path::new(TMPFS).join(format!("{PREFIX}{}", process::id())));
        // Some tests run programs from their temporary folder. Containers may forbid this.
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

/// Removes the folders of processes that were killed.
fn remove_leftovers() {
    for entry in fs::read_dir(TMPFS).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let owner = name.strip_prefix(PREFIX).and_then(|id| id.parse::<u32>().ok());
        if owner.is_some_and(|id| !Path::new(&format!("/proc/{id}")).exists()) {
            // Another user's folder cannot be removed, which does no harm.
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
