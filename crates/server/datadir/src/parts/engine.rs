//! The engines that can store the keyspace.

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

/// An engine that `--backend` can choose.
pub trait EnginePart: Send + Sync {
    /// Opens the engine in this directory, or creates it there. The directory contains nothing
    /// else.
    ///
    /// # Errors
    ///
    /// When the engine's data cannot be read or is damaged, or when another process uses it.
    fn open(&self, directory: &Path) -> Result<Arc<dyn Backend>, Fault>;

    /// Like [`open`](Self::open), for a member with a memory budget. The engine's cache, and all
    /// its memtables together, should stay within these sizes.
    ///
    /// # Errors
    ///
    /// As [`open`](Self::open).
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
    /// As [`open`](Self::open).
    fn open_for_tools(&self, directory: &Path) -> Result<Arc<dyn Backend>, Fault> {
        self.open(directory)
    }

    /// Whether the directory contains an engine, empty or not.
    fn is_there(&self, directory: &Path) -> bool {
        directory.exists()
    }

    /// Whether the engine's data survives the end of the process.
    fn is_durable(&self) -> bool {
        self.keeps()
    }

    /// The released name of [`is_durable`](Self::is_durable), which calls this method by default.
    fn keeps(&self) -> bool {
        true
    }
}

pub(super) fn compiled_in() -> Choices<dyn EnginePart> {
    Choices::of(
        KIND,
        [
            #[cfg(feature = "backend-lsm")]
            ("lsm", Arc::new(lsm::Lsm)),
            #[cfg(feature = "backend-fjall")]
            ("fjall", Arc::new(fjall::Fjall)),
            #[cfg(feature = "backend-redb")]
            ("redb", Arc::new(redb::Redb)),
            #[cfg(feature = "backend-rocksdb")]
            ("rocksdb", Arc::new(rocksdb::Rocksdb)),
            #[cfg(feature = "backend-sled")]
            ("sled", Arc::new(sled::Sled)),
            #[cfg(feature = "backend-memory")]
            ("memory", Arc::new(memory::Memory)),
        ],
    )
}

#[cfg(feature = "backend-lsm")]
mod lsm {
    use backend_lsm::{LsmBackend, Options};

    use super::{Arc, Backend, EnginePart, Fault, Path};

    pub(super) struct Lsm;

    impl EnginePart for Lsm {
        fn open(&self, directory: &Path) -> Result<Arc<dyn Backend>, Fault> {
            Ok(Arc::new(LsmBackend::open(directory, Options::USUAL)?))
        }

        fn open_within(
            &self,
            directory: &Path,
            cache_bytes: usize,
            memtables_bytes: usize,
        ) -> Result<Arc<dyn Backend>, Fault> {
            let mut options = Options::USUAL;
            options.cache_bytes = options.cache_bytes.min(cache_bytes as u64);
            // Up to eight memtables are in memory if the disk cannot keep up.
            options.memtable_bytes = options.memtable_bytes.min(memtables_bytes as u64 / 8);
            Ok(Arc::new(LsmBackend::open(directory, options)?))
        }

        fn open_for_tools(&self, directory: &Path) -> Result<Arc<dyn Backend>, Fault> {
            let options = Options { cache_bytes: 8 << 20, memtable_bytes: 4 << 20 };
            Ok(Arc::new(LsmBackend::open(directory, options)?))
        }
    }
}

#[cfg(feature = "backend-fjall")]
mod fjall {
    use backend_fjall::{FjallBackend, Options};

    use super::{Arc, Backend, EnginePart, Fault, Path};

    pub(super) struct Fjall;

    impl EnginePart for Fjall {
        fn open(&self, directory: &Path) -> Result<Arc<dyn Backend>, Fault> {
            Ok(Arc::new(FjallBackend::open(directory, Options::USUAL)?))
        }

        fn open_within(
            &self,
            directory: &Path,
            cache_bytes: usize,
            memtables_bytes: usize,
        ) -> Result<Arc<dyn Backend>, Fault> {
            let mut options = Options::USUAL;
            options.cache_bytes = options.cache_bytes.min(cache_bytes as u64);
            // Up to four memtables are in memory if the disk cannot keep up.
            options.memtable_bytes = options.memtable_bytes.min(memtables_bytes as u64 / 4);
            Ok(Arc::new(FjallBackend::open(directory, options)?))
        }
    }
}

#[cfg(feature = "backend-redb")]
mod redb {
    use backend_redb::{Options, RedbBackend};

    use super::{Arc, Backend, EnginePart, Fault, Path};

    pub(super) struct Redb;

    impl EnginePart for Redb {
        fn open(&self, directory: &Path) -> Result<Arc<dyn Backend>, Fault> {
            Ok(Arc::new(RedbBackend::open(directory, Options::USUAL)?))
        }

        fn open_within(
            &self,
            directory: &Path,
            cache_bytes: usize,
            memtables_bytes: usize,
        ) -> Result<Arc<dyn Backend>, Fault> {
            // This engine keeps unwritten pages in its cache.
            let cache_bytes = Options::USUAL.cache_bytes.min(cache_bytes + memtables_bytes);
            let options = Options { cache_bytes };
            Ok(Arc::new(RedbBackend::open(directory, options)?))
        }
    }
}

#[cfg(feature = "backend-rocksdb")]
mod rocksdb {
    use backend_rocksdb::{Options, RocksdbBackend};

    use super::{Arc, Backend, EnginePart, Fault, Path};

    pub(super) struct Rocksdb;

    impl EnginePart for Rocksdb {
        fn open(&self, directory: &Path) -> Result<Arc<dyn Backend>, Fault> {
            Ok(Arc::new(RocksdbBackend::open(directory, Options::USUAL)?))
        }

        fn open_within(
            &self,
            directory: &Path,
            cache_bytes: usize,
            memtables_bytes: usize,
        ) -> Result<Arc<dyn Backend>, Fault> {
            let mut options = Options::USUAL;
            options.cache_bytes = options.cache_bytes.min(cache_bytes);
            // Up to four memtables are in memory if the disk cannot keep up.
            options.memtable_bytes = options.memtable_bytes.min(memtables_bytes / 4);
            Ok(Arc::new(RocksdbBackend::open(directory, options)?))
        }
    }
}

#[cfg(feature = "backend-sled")]
mod sled {
    use backend_sled::{Options, PowerFailure, SledBackend};

    use super::{Arc, Backend, EnginePart, Fault, Path};

    pub(super) struct Sled;

    impl EnginePart for Sled {
        fn open(&self, directory: &Path) -> Result<Arc<dyn Backend>, Fault> {
            self.open_within(directory, usize::MAX, usize::MAX)
        }

        fn open_within(
            &self,
            directory: &Path,
            cache_bytes: usize,
            _memtables_bytes: usize,
        ) -> Result<Arc<dyn Backend>, Fault> {
            tracing::warn!("--backend=sled: a power failure can destroy all data of this member");
            let options = Options {
                cache_bytes: Options::CACHE_BYTES.min(cache_bytes as u64),
                power_failure: PowerFailure::MayCostTheData,
            };
            Ok(Arc::new(SledBackend::open(directory, options)?))
        }
    }
}

#[cfg(feature = "backend-memory")]
mod memory {
    use backend::{MemBackend, MemDisk};

    use super::{Arc, Backend, EnginePart, Fault, Path};

    /// An engine without files. Its data is lost when the process exits, so a member never finds
    /// one when it starts.
    pub(super) struct Memory;

    impl EnginePart for Memory {
        fn open(&self, _directory: &Path) -> Result<Arc<dyn Backend>, Fault> {
            Ok(Arc::new(MemBackend::open(&MemDisk::new())?))
        }

        fn is_there(&self, _directory: &Path) -> bool {
            false
        }

        fn keeps(&self) -> bool {
            false
        }
    }
}
