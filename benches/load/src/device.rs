//! File systems on loop devices. A benchmark on them does not depend on the machine's own file
//! system, which may have no journal, and their write counters exclude other processes.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::PathBuf;
use std::process::Command;

use clap::ValueEnum;
use harness::succeed;
use tempfile::TempDir;

use crate::usage::disk_written;
use crate::wire::BenchError;

/// The type of a file system. Its `mkfs` must be installed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum FileSystem {
    /// ext4 with a journal.
    Ext4,
    Xfs,
    Btrfs,
}

/// How the file behind a loop device is created.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Image {
    /// The file takes space only as the device is written.
    Sparse,
    /// The file is written in full first. Otherwise the first write to a block of the device would
    /// be slower than later ones, unlike on a disk.
    Written,
}

/// A new file system, mounted from a temporary file. Both are removed on drop.
pub(crate) struct LoopDevice {
    pub(crate) mount_point: PathBuf,
    _files: TempDir,
}

impl LoopDevice {
    pub(crate) fn mount(kind: FileSystem, image: Image, bytes: u64) -> Result<Self, BenchError> {
        let files = TempDir::with_prefix("etcdd-device-")?;
        let path = files.path().join("image");
        let mount_point = files.path().join("mounted");
        let mut file = File::create(&path)?;
        file.set_len(bytes)?;
        if image == Image::Written {
            io::copy(&mut io::repeat(0).take(bytes), &mut file)?;
            file.sync_all()?;
        }
        fs::create_dir(&mount_point)?;
        // A discard would make the file sparse again. Without `assume_storage_prezeroed`, the
        // kernel would initialize the inode tables during the measurement.
        let (mkfs, flags): (_, &[&str]) = match kind {
            FileSystem::Ext4 => {
                ("mkfs.ext4", &["-b", "4096", "-E", "nodiscard,assume_storage_prezeroed=1"])
            }
            FileSystem::Xfs => ("mkfs.xfs", &["-K"]),
            FileSystem::Btrfs => ("mkfs.btrfs", &["-K"]),
        };
        succeed(Command::new(mkfs).arg("-q").args(flags).arg(&path));
        succeed(Command::new("mount").args(["-o", "loop,nodiscard"]).args([&path, &mount_point]));
        Ok(Self { mount_point, _files: files })
    }

    pub(crate) fn bytes_written(&self) -> Result<u64, BenchError> {
        let missing = || BenchError("the kernel has no statistics of loop devices".to_owned());
        disk_written(&self.mount_point)?.ok_or_else(missing)
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let status = Command::new("umount").arg("--lazy").arg(&self.mount_point).status();
        if !status.is_ok_and(|status| status.success()) {
            eprintln!("cannot unmount {}", self.mount_point.display());
        }
    }
}
