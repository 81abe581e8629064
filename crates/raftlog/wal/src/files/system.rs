//! Implements the WAL's file system interface with the operating system's files.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::OnceLock;
use std::thread;

use home::{LockMode, LockableFile, SoleLink};

use super::{File, Files};

/// The real file system.
#[derive(Clone, Copy, Debug)]
pub struct OsFiles {
    /// Whether syncs reach the disk.
    pub syncs: FsyncMode,
}

/// Whether syncs reach the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FsyncMode {
    /// A sync waits until the data is durable.
    Real,
    /// A sync does nothing. Acknowledged data survives a process exit, but not a machine crash
    /// (etcd's `--unsafe-no-fsync`).
    Skipped,
}

struct OsFile {
    file: LockableFile,
    syncs: FsyncMode,
    /// Set when the log is about to remove the file. The value is `Some` if the file had no other
    /// hard link. Only then is it safe to truncate the file on drop.
    sole_link: OnceLock<Option<SoleLink>>,
}

impl OsFiles {
    fn open_file(self, path: &Path, options: &mut fs::OpenOptions) -> io::Result<Box<dyn File>> {
        let file = options.read(true).write(true).mode(0o600).open(path)?.into();
        Ok(Box::new(OsFile { file, syncs: self.syncs, sole_link: OnceLock::new() }))
    }
}

impl Files for OsFiles {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.open_file(path, &mut fs::OpenOptions::new())
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.open_file(path, fs::OpenOptions::new().create(true).truncate(true))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        match fs::DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
            other => other,
        }
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let name =
            |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        fs::read_dir(path)?.map(name).collect()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn create_placeholder(&self, path: &Path) {
        let _best_effort = self.create(path);
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        match self.syncs {
            FsyncMode::Real => home::fsync_dir(path),
            FsyncMode::Skipped => Ok(()),
        }
    }

    fn run_in_background(&self, task: Box<dyn FnOnce() + Send>) {
        // If no thread can be started, the task is dropped, as `Files` documents.
        let _detached = thread::Builder::new().name("wal-prepare".to_owned()).spawn(task);
    }
}

impl Drop for OsFile {
    fn drop(&mut self) {
        if let Some(sole_link) = self.sole_link.take().flatten() {
            home::free_gradually(&self.file, sole_link);
        }
    }
}

/// The maximum number of attempts at an interrupted `fallocate`. If a timer keeps sending signals,
/// the call may never succeed.
const ALLOCATE_ATTEMPTS_MAX: usize = 8;

/// Calls `allocate`, and retries if a signal interrupts it. Returns `false` if the file system does
/// not support the call, or if every attempt is interrupted. The caller then extends the file
/// without reserving space, as etcd does.
fn try_allocate(mut allocate: impl FnMut() -> nix::Result<()>) -> io::Result<bool> {
    use nix::errno::Errno;

    for _ in 0..ALLOCATE_ATTEMPTS_MAX {
        match allocate() {
            Ok(()) => return Ok(true),
            Err(Errno::EINTR) => {}
            Err(Errno::EINVAL | Errno::ENOSYS | Errno::EOPNOTSUPP) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(false)
}

/// The `statfs` types of the file systems on which overwriting a block is no cheaper than its first
/// write: btrfs, ZFS, bcachefs, F2FS and NILFS write a copy, and tmpfs has no disk.
const NO_OVERWRITE_TYPES: [u32; 6] =
    [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e, 0xf2f5_2010, 0x3434, 0x0102_1994];

/// With less free space than this, no zeros are written. Not every file system reserves the space
/// that it allocates, and entries need the rest more.
const ZEROING_FREE_BYTES_MIN: i128 = 64 << 20;

/// Returns whether zeros pay off on a file system of this `statfs` type.
fn rewards_zeros(file_system: i128, free_bytes: i128) -> bool {
    let overwrites = !NO_OVERWRITE_TYPES.map(i128::from).contains(&(file_system & 0xffff_ffff));
    overwrites && free_bytes >= ZEROING_FREE_BYTES_MIN
}

impl File for OsFile {
    /// Takes the same kind of lock as etcd, so that etcd and etcdd cannot open one log at the same
    /// time.
    fn lock(&self) -> io::Result<bool> {
        match self.file.try_lock_ofd(LockMode::Exclusive) {
            Ok(()) => Ok(true),
            Err(fs::TryLockError::WouldBlock) => Ok(false),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }

    fn prepare_removal(&self) {
        self.sole_link.get_or_init(|| SoleLink::of(&self.file));
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut bytes_read = 0;
        while bytes_read < buffer.len() {
            match self.file.read_at(&mut buffer[bytes_read..], offset + bytes_read as u64) {
                Ok(0) => break,
                Ok(read) => bytes_read += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(bytes_read)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn set_length(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        if self.length()? >= len {
            return Ok(());
        }
        use nix::fcntl::{FallocateFlags, fallocate};

        let signed = i64::try_from(len).map_err(io::Error::other)?;
        if try_allocate(|| fallocate(&*self.file, FallocateFlags::empty(), 0, signed))? {
            return Ok(());
        }
        self.set_length(len)
    }

    fn gains_from_zeros(&self) -> bool {
        // The types of these fields differ between architectures.
        self.syncs == FsyncMode::Real
            && nix::sys::statfs::fstatfs(&*self.file).is_ok_and(|disk| {
                let free_bytes =
                    i128::from(disk.blocks_available()) * i128::from(disk.block_size());
                rewards_zeros(disk.filesystem_type().0.into(), free_bytes)
            })
    }

    fn sync(&self) -> io::Result<()> {
        match self.syncs {
            // `fdatasync` also makes a new length durable, but skips the timestamps.
            FsyncMode::Real => self.file.sync_data(),
            FsyncMode::Skipped => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
