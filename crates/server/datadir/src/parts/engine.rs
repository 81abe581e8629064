//! The [`EnginePart`] trait, which opens a storage engine, and the built-in engines.

use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Fault};

use super::choices::{Choices, PartKind};

const KIND: PartKind = PartKind {
    flag: "backend",
    noun: "engine",
    features: &[
        ("lsm", "backend-lsm"),
        ("fjall", "backend-fjall"),
        ("redb", "backend-redb"),
        ("rocksdb", "backend-rocksdb"),
        ("sled", "backend-sled"),
        ("memory", "backend-memory"),
    ],
};

/// A factory for a storage engine that `--backend` can choose.
pub trait EnginePart: Send + Sync {
    /// Opens the engine in this directory, or creates it there. Nothing else stores files in the
    /// directory.
    ///
    /// # Errors
    ///
    /// Fails if the data is unreadable or damaged, or if another process is using it.
    fn open(&self, directory: &Path) -> Result<Arc<dyn Backend>, Fault>;

    /// Like [`open`](Self::open), for a member with a memory budget. The engine's cache, and the
    /// total size of its memtables, should stay within these limits.
    ///
    /// # Errors
    ///
    /// Same as [`open`](Self::open).
    fn open_within(
        &self,
        directory: &Path,
        _cache_bytes: usize,
        _memtables_bytes: usize,
    ) -> Result<Arc<dyn Backend>, Fault> {
        self.open(directory)
    }

    /// Like [`open`](Self::open), for a tool that reads or writes each record once. The engine
    /// should then use little memory.
    ///
    /// # Errors
    ///
    /// Same as [`open`](Self::open).
    fn open_for_tools(&self, directory: &Path) -> Result<Arc<dyn Backend>, Fault> {
        self.open(directory)
    }

    /// Returns whether the directory contains an engine, even an empty one.
    fn is_there(&self, directory: &Path) -> bool {
        directory.exists()
    }

    /// Returns whether the engine's data survives a restart of the process.
    fn is_durable(&self) -> bool {
        true
    }
}

/// Returns the engines that Cargo features have compiled in. The first one is the default.
pub(super) fn compiled_in() -> Choices<dyn EnginePart> {
    Choices::of(
        KIND,
        [
            #[cfg(feature = "backend-lsm")]
            ("lsm", Arc::new(on_disk::LSM)),
            #[cfg(feature = "backend-fjall")]
            ("fjall", Arc::new(on_disk::FJALL)),
            #[cfg(feature = "backend-redb")]
            ("redb", Arc::new(on_disk::REDB)),
            #[cfg(feature = "backend-rocksdb")]
            ("rocksdb", Arc::new(on_disk::ROCKSDB)),
            #[cfg(feature = "backend-sled")]
            ("sled", Arc::new(on_disk::SLED)),
            #[cfg(feature = "backend-memory")]
            ("memory", Arc::new(memory::MemoryEnginePart)),
        ],
    )
}

#[cfg(any(
    feature = "backend-lsm",
    feature = "backend-fjall",
    feature = "backend-redb",
    feature = "backend-rocksdb",
    feature = "backend-sled"
))]
mod on_disk {
    use super::{Arc, Backend, EnginePart, Fault, Path};

    /// The maximum size of an engine's cache, and the maximum total size of its memtables, in
    /// bytes.
    type MemoryLimits = (usize, usize);
    type OpenEngineResult = Result<Arc<dyn Backend>, Fault>;

    /// The limits at which an engine runs with its default options.
    const DEFAULT_LIMITS: MemoryLimits = (64 << 20, usize::MAX);

    /// A built-in engine that stores its data on disk.
    pub(super) struct DiskEnginePart {
        /// The limits for [`EnginePart::open_for_tools`].
        tool_limits: MemoryLimits,
        open: fn(&Path, MemoryLimits) -> OpenEngineResult,
    }

    impl EnginePart for DiskEnginePart {
        fn open(&self, directory: &Path) -> OpenEngineResult {
            (self.open)(directory, DEFAULT_LIMITS)
        }

        fn open_within(
            &self,
            directory: &Path,
            cache: usize,
            memtables: usize,
        ) -> OpenEngineResult {
            (self.open)(directory, (cache, memtables))
        }

        fn open_for_tools(&self, directory: &Path) -> OpenEngineResult {
            (self.open)(directory, self.tool_limits)
        }
    }

    #[cfg(feature = "backend-lsm")]
    pub(super) const LSM: DiskEnginePart = DiskEnginePart {
        tool_limits: (8 << 20, 32 << 20),
        open: |directory, (cache_bytes, memtables_bytes)| {
            let mut options = backend_lsm::Options::DEFAULT;
            options.cache_bytes = cache_bytes as u64;
            // Up to eight memtables are in memory if the disk cannot keep up.
            options.memtable_bytes = options.memtable_bytes.min(memtables_bytes as u64 / 8);
            Ok(Arc::new(backend_lsm::LsmBackend::open(directory, options)?))
        },
    };

    #[cfg(feature = "backend-fjall")]
    pub(super) const FJALL: DiskEnginePart = DiskEnginePart {
        tool_limits: DEFAULT_LIMITS,
        open: |directory, (cache_bytes, memtables_bytes)| {
            let mut options = backend_fjall::Options::DEFAULT;
            options.cache_bytes = cache_bytes as u64;
            // Up to four memtables are in memory if the disk cannot keep up.
            options.memtable_bytes = options.memtable_bytes.min(memtables_bytes as u64 / 4);
            Ok(Arc::new(backend_fjall::FjallBackend::open(directory, options)?))
        },
    };

    #[cfg(feature = "backend-redb")]
    pub(super) const REDB: DiskEnginePart = DiskEnginePart {
        tool_limits: DEFAULT_LIMITS,
        open: |directory, (cache_bytes, memtables_bytes)| {
            let mut options = backend_redb::Options::DEFAULT;
            // redb has no memtables and keeps dirty pages in its cache, so the cache may use both
            // budgets.
            options.cache_bytes = options
                .cache_bytes
                .min(cache_bytes.saturating_add(memtables_bytes))
                .max(cache_bytes);
            Ok(Arc::new(backend_redb::RedbBackend::open(directory, options)?))
        },
    };

    #[cfg(feature = "backend-rocksdb")]
    pub(super) const ROCKSDB: DiskEnginePart = DiskEnginePart {
        tool_limits: DEFAULT_LIMITS,
        open: |directory, (cache_bytes, memtables_bytes)| {
            let mut options = backend_rocksdb::Options::DEFAULT;
            options.cache_bytes = cache_bytes;
            // Up to four memtables are in memory if the disk cannot keep up.
            options.memtable_bytes = options.memtable_bytes.min(memtables_bytes / 4);
            Ok(Arc::new(backend_rocksdb::RocksdbBackend::open(directory, options)?))
        },
    };

    #[cfg(feature = "backend-sled")]
    pub(super) const SLED: DiskEnginePart = DiskEnginePart {
        tool_limits: DEFAULT_LIMITS,
        open: |directory, (cache_bytes, _)| {
            tracing::warn!("--backend=sled: a power failure can destroy all data of this member");
            let options = backend_sled::Options {
                cache_bytes: backend_sled::Options::CACHE_BYTES.min(cache_bytes as u64),
                power_failure: backend_sled::PowerFailureRisk::MayLoseAllData,
            };
            Ok(Arc::new(backend_sled::SledBackend::open(directory, options)?))
        },
    };
}

#[cfg(feature = "backend-memory")]
mod memory {
    use backend::{MemBackend, MemDisk};

    use super::{Arc, Backend, EnginePart, Fault, Path};

    /// An in-memory engine. Its data is lost when the process exits, so a member always starts with
    /// an empty state.
    pub(super) struct MemoryEnginePart;

    impl EnginePart for MemoryEnginePart {
        fn open(&self, _directory: &Path) -> Result<Arc<dyn Backend>, Fault> {
            Ok(Arc::new(MemBackend::open(&MemDisk::new())?))
        }

        fn is_there(&self, _directory: &Path) -> bool {
            false
        }

        fn is_durable(&self) -> bool {
            false
        }
    }
}
