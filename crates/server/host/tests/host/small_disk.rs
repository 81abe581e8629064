//! A simulated disk whose free space a test controls. Only its reserve, the file that sets space
//! aside for when the disk fills up, is a real file.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use host::{DataDisk, DiskSpace};

/// The disk's size. It is small, so that the reserve, an eighth of it, is created quickly. The rest
/// holds two copies of everything that a test writes between two checks.
const TOTAL_BYTES: u64 = 32 << 20;

/// A disk on which only the test and the reserve file use space.
pub(crate) struct SmallDisk {
    reserve: PathBuf,
    used_bytes: Arc<AtomicU64>,
}

impl SmallDisk {
    pub(crate) fn new(directory: &Path) -> Self {
        Self { reserve: directory.join("reserve"), used_bytes: Arc::default() }
    }

    /// Returns the disk as a member sees it.
    pub(crate) fn disk(&self) -> DataDisk {
        let reserve = self.reserve.clone();
        let used_bytes = Arc::clone(&self.used_bytes);
        let measure = move || {
            let reserved = fs::metadata(&reserve).map_or(0, |file| file.len());
            let used = reserved + used_bytes.load(Ordering::Relaxed);
            Ok(DiskSpace { free: TOTAL_BYTES.saturating_sub(used), total: TOTAL_BYTES })
        };
        DataDisk { reserve: self.reserve.clone(), measure: Box::new(measure) }
    }

    pub(crate) fn has_reserve(&self) -> bool {
        self.reserve.exists()
    }

    /// Uses up all free space.
    pub(crate) fn fill(&self) {
        let reserved = fs::metadata(&self.reserve).map_or(0, |file| file.len());
        self.set_used(TOTAL_BYTES - reserved);
    }

    /// Uses up all free space, and also the space that removing the reserve would free.
    pub(crate) fn fill_including_reserve(&self) {
        self.set_used(TOTAL_BYTES);
    }

    pub(crate) fn free_all(&self) {
        self.set_used(0);
    }

    fn set_used(&self, bytes: u64) {
        self.used_bytes.store(bytes, Ordering::Relaxed);
    }
}
