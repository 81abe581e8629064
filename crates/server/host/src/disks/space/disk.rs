//! Measures a disk's free space, and manages its [reserve](super) file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::io::retry_on_intr;

/// Only the owner may read or write the file, as for all files of a member.
const MODE: u32 = 0o600;

const RESERVE_FILE_NAME: &str = "reserve";

/// The block size for writing a reserve, on file systems that cannot preallocate space.
const FILL_BYTES: usize = 1 << 20;

/// The free space of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that the member can still write.
    pub free: u64,
    /// The size of the disk in bytes.
    pub total: u64,
}

/// A function that measures the free space on a disk.
pub type MeasureSpace = Box<dyn FnMut() -> io::Result<DiskSpace> + Send>;

/// A disk that a member writes to.
pub struct DataDisk {
    /// The path of the reserve file. Its directory must exist when the member starts.
    pub reserve: PathBuf,
    /// Measures the free space on this disk.
    pub measure: MeasureSpace,
}

/// Returns the distinct disks that hold these directories.
pub(super) fn for_directories(directories: &[PathBuf]) -> Vec<DataDisk> {
    let mut devices = Vec::new();
    let mut disks = Vec::new();
    for directory in directories {
        // A directory whose device is unknown counts as a separate disk.
        let device = fs::metadata(nearest_existing(directory)).ok().map(|metadata| metadata.dev());
        if device.is_some() && devices.contains(&device) {
            continue;
        }
        devices.push(device);
        let reserve = directory.join(RESERVE_FILE_NAME);
        let path = directory.clone();
        disks.push(DataDisk {
            reserve,
            measure: Box::new(move || measure_space(nearest_existing(&path))),
        });
    }
    disks
}

/// Returns the directory, or its closest ancestor that exists.
fn nearest_existing(directory: &Path) -> &Path {
    let existing = directory.ancestors().find(|path| path.is_dir());
    existing.unwrap_or(Path::new("."))
}

fn measure_space(path: &Path) -> io::Result<DiskSpace> {
    let stats = retry_on_intr(|| rustix::fs::statvfs(path))?;
    let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
    // `f_bfree` would include blocks that only root can use.
    Ok(DiskSpace { free: bytes(stats.f_bavail), total: bytes(stats.f_blocks) })
}

impl DataDisk {
    /// Returns the size of the reserve, or 0 if there is none. Removes a reserve that is sparse or
    /// smaller than `bytes_min`.
    pub(super) fn reserve_bytes(&self, bytes_min: u64) -> u64 {
        let Ok(metadata) = fs::metadata(&self.reserve) else { return 0 };
        if metadata.len() < bytes_min || is_sparse(&metadata) {
            self.remove_reserve();
            return 0;
        }
        metadata.len()
    }

    /// Creates or replaces the reserve. On failure, the partial file is removed.
    pub(super) fn create_reserve(&self, bytes: u64) -> io::Result<()> {
        let created = self.allocate(bytes);
        if created.is_err() {
            self.remove_reserve();
        }
        created
    }

    /// Removes the reserve. A failure is ignored, because it leaves the disk as it was.
    pub(super) fn remove_reserve(&self) {
        let removed = fs::remove_file(&self.reserve);
        if let (Ok(()), Some(directory)) = (removed, self.reserve.parent()) {
            // Some file systems can reuse the space only after the removal is durable.
            drop(File::open(directory).and_then(|directory| directory.sync_all()));
        }
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        let mut options = File::options();
        let mut file =
            options.write(true).create(true).truncate(true).mode(MODE).open(&self.reserve)?;
        use rustix::fs::{FallocateFlags, fallocate};
        use rustix::io::Errno;

        match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
            // Not every file system supports `fallocate`, and signals may interrupt every
            // attempt. Fall back to writing the file.
            Err(Errno::INTR | Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {}
            // ZFS reports success after only checking that the space exists, and allocates
            // nothing. Fall back to writing the file.
            Ok(()) if is_sparse(&file.metadata()?) => {}
            allocated => return Ok(allocated?),
        }
        write_random(&mut file, bytes)
    }
}

/// Writes random bytes, which no file system can compress or deduplicate.
fn write_random(file: &mut File, bytes: u64) -> io::Result<()> {
    let mut random = fastrand::Rng::with_seed(hosting::entropy());
    let mut block = vec![0; FILL_BYTES];
    for written in (0..bytes).step_by(FILL_BYTES) {
        block.truncate(usize::try_from(bytes - written).unwrap_or(FILL_BYTES));
        random.fill(&mut block);
        file.write_all(&block)?;
    }
    // Some file systems report a full disk only when they write the data back.
    file.sync_data()
}

/// Whether less than half of the file is allocated. `st_blocks` is in units of 512 bytes.
fn is_sparse(metadata: &fs::Metadata) -> bool {
    metadata.blocks() * 512 < metadata.len() / 2
}

#[cfg(test)]
mod tests;
