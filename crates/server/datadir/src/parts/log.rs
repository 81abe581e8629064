//! The [`LogPart`] trait, which creates and opens a Raft log, and the built-in logs.

use std::path::Path;

use home::EngineProgress;
use raftlog::{Fault, Identity, Opened, SalvagedLog};
use units::Index;

use super::choices::{Choices, PartKind};

const KIND: PartKind = PartKind {
    flag: "raft-log",
    noun: "raft log",
    features: &[
        ("wal", "raftlog-wal"),
        ("rocksdb", "raftlog-rocksdb"),
        ("sled", "raftlog-sled"),
        ("memory", "raftlog-memory"),
    ],
};

/// A factory for a Raft log that `--raft-log` can choose.
pub trait LogPart: Send + Sync {
    /// Returns whether a log exists, which means that the member has been started before.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    fn is_there(&self, site: &LogSite<'_>) -> Result<bool, Fault>;

    /// Creates an empty log and opens it.
    ///
    /// # Errors
    ///
    /// Fails if the directory already contains data, or on an I/O error.
    fn create(&self, site: &LogSite<'_>, identity: Identity) -> Result<Opened, Fault>;

    /// Opens an existing log.
    ///
    /// # Errors
    ///
    /// Fails if the log is unreadable or damaged, or if another process is using it.
    fn open(&self, site: &LogSite<'_>) -> Result<Opened, Fault>;

    /// Like [`open`](Self::open), but also receives the engine's applied position, and the log's
    /// file names at the last clean shutdown. If a backup was copied over the directory, a log with
    /// several files can use them to distinguish its own files from leftovers.
    ///
    /// # Errors
    ///
    /// Same as [`open`](Self::open).
    fn open_for_engine(
        &self,
        site: &LogSite<'_>,
        _engine: &EngineProgress,
    ) -> Result<Opened, Fault> {
        self.open(site)
    }

    /// Reads what is left of a log that [`open`](Self::open) reports as damaged: the consecutive
    /// valid entries from index `first` on. The default implementation returns none.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    fn salvage(&self, _site: &LogSite<'_>, _first: Index) -> Result<SalvagedLog, Fault> {
        Ok(SalvagedLog::default())
    }

    /// Returns whether the log survives a restart of the process.
    fn is_durable(&self) -> bool {
        true
    }
}

/// The location of a Raft log, and whether to sync it.
#[derive(Clone, Copy, Debug)]
pub struct LogSite<'a> {
    /// The log's directory, which need not exist before the log is created. Nothing else stores
    /// files in it, except that a log on a separate disk shares it with the ballast file `reserve`.
    pub directory: &'a Path,
    /// Whether to skip fsync (`--unsafe-no-fsync`). A machine crash can then destroy the whole log.
    pub skips_syncs: bool,
}

/// Returns the logs that Cargo features have compiled in. The first one is the default.
pub(super) fn compiled_in() -> Choices<dyn LogPart> {
    Choices::of(
        KIND,
        [
            #[cfg(feature = "raftlog-wal")]
            ("wal", wal::part()),
            #[cfg(feature = "raftlog-rocksdb")]
            ("rocksdb", rocksdb::part()),
            #[cfg(feature = "raftlog-sled")]
            ("sled", sled::part()),
            #[cfg(feature = "raftlog-memory")]
            ("memory", memory::part()),
        ],
    )
}

#[cfg(feature = "raftlog-wal")]
mod wal {
    use std::path::Path;
    use std::sync::Arc;
    use std::{fs, io};

    use raftlog_wal::files::{FsyncMode, OsFiles};
    use raftlog_wal::{SEGMENT_BYTES, Wal};

    use super::{Fault, Identity, Index, LogPart, LogSite, Opened, SalvagedLog};

    struct WalPart;

    pub(super) fn part() -> Arc<dyn LogPart> {
        Arc::new(WalPart)
    }

    impl LogPart for WalPart {
        fn is_there(&self, site: &LogSite<'_>) -> Result<bool, Fault> {
            has_segments(site.directory).map_err(|error| Fault::Io {
                doing: format!("reading {}", site.directory.display()),
                error: go::os_error_message(&error),
            })
        }

        fn create(&self, site: &LogSite<'_>, identity: Identity) -> Result<Opened, Fault> {
            Wal::create(files(site), site.directory, identity, SEGMENT_BYTES)
        }

        fn open(&self, site: &LogSite<'_>) -> Result<Opened, Fault> {
            Wal::open(files(site), site.directory, SEGMENT_BYTES)
        }

        fn open_for_engine(
            &self,
            site: &LogSite<'_>,
            engine: &home::EngineProgress,
        ) -> Result<Opened, Fault> {
            Wal::open_for_engine(files(site), site.directory, SEGMENT_BYTES, engine)
        }

        fn salvage(&self, site: &LogSite<'_>, first: Index) -> Result<SalvagedLog, Fault> {
            Wal::salvage(files(site), site.directory, first)
        }
    }

    fn has_segments(directory: &Path) -> io::Result<bool> {
        let entries = match fs::read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            entries => entries?,
        };
        for entry in entries {
            if entry?.path().extension().is_some_and(|extension| extension == "wal") {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn files(site: &LogSite<'_>) -> Arc<OsFiles> {
        let syncs = if site.skips_syncs { FsyncMode::Skipped } else { FsyncMode::Real };
        Arc::new(OsFiles { syncs })
    }
}

#[cfg(feature = "raftlog-rocksdb")]
mod rocksdb {
    use std::sync::Arc;

    use raftlog_rocksdb::{Options, RocksdbLog};

    use super::{Fault, Identity, LogPart, LogSite, Opened};

    struct RocksdbPart;

    pub(super) fn part() -> Arc<dyn LogPart> {
        Arc::new(RocksdbPart)
    }

    impl LogPart for RocksdbPart {
        fn is_there(&self, site: &LogSite<'_>) -> Result<bool, Fault> {
            RocksdbLog::exists(site.directory)
        }

        fn create(&self, site: &LogSite<'_>, identity: Identity) -> Result<Opened, Fault> {
            RocksdbLog::create(site.directory, identity, &options(site))
        }

        fn open(&self, site: &LogSite<'_>) -> Result<Opened, Fault> {
            RocksdbLog::open(site.directory, &options(site))
        }
    }

    fn options(site: &LogSite<'_>) -> Options {
        Options { skips_syncs: site.skips_syncs, ..Options::DEFAULT }
    }
}

#[cfg(feature = "raftlog-sled")]
mod sled {
    use std::sync::Arc;

    use raftlog_sled::{Options, PowerFailure, SledLog};

    use super::{Fault, Identity, LogPart, LogSite, Opened};

    /// The `sled` log. It ignores `--unsafe-no-fsync`, because `sled` would otherwise flush at
    /// unpredictable times, and block writes while it does.
    struct SledPart;

    pub(super) fn part() -> Arc<dyn LogPart> {
        Arc::new(SledPart)
    }

    impl LogPart for SledPart {
        fn is_there(&self, site: &LogSite<'_>) -> Result<bool, Fault> {
            SledLog::exists(site.directory)
        }

        fn create(&self, site: &LogSite<'_>, identity: Identity) -> Result<Opened, Fault> {
            SledLog::create(site.directory, identity, &options())
        }

        fn open(&self, site: &LogSite<'_>) -> Result<Opened, Fault> {
            SledLog::open(site.directory, &options())
        }
    }

    fn options() -> Options {
        tracing::warn!(
            "--raft-log=sled: a power failure can destroy the raft log, and with it the votes of \
             this member"
        );
        Options { cache_bytes: Options::CACHE_BYTES, power_failure: PowerFailure::MayCostTheLog }
    }
}

#[cfg(feature = "raftlog-memory")]
mod memory {
    use std::sync::Arc;

    use raftlog::memory::Disk;

    use super::{Fault, Identity, LogPart, LogSite, Opened};

    /// An in-memory Raft log. Its data is lost when the process exits, so a member always starts
    /// with a new log.
    struct MemoryLogPart;

    pub(super) fn part() -> Arc<dyn LogPart> {
        Arc::new(MemoryLogPart)
    }

    impl LogPart for MemoryLogPart {
        fn is_there(&self, _site: &LogSite<'_>) -> Result<bool, Fault> {
            Ok(false)
        }

        fn create(&self, _site: &LogSite<'_>, identity: Identity) -> Result<Opened, Fault> {
            Disk::new().create(identity)
        }

        fn open(&self, site: &LogSite<'_>) -> Result<Opened, Fault> {
            let directory = site.directory.display().to_string();
            let what = "a log in memory is lost when its process exits".to_owned();
            Err(Fault::Foreign { directory, what })
        }

        fn is_durable(&self) -> bool {
            false
        }
    }
}
