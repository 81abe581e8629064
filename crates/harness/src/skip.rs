//! Tests that a machine cannot run.

use std::fs::OpenOptions;
use std::io::Write;
use std::{env, thread};

/// What a skipped test needs. These are all reasons for which a test may be skipped.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Missing {
    /// The permission to mount a file system.
    Root,
    /// `/dev/fuse`, and the permission to mount a file system with it.
    Fuse,
    /// A server with the RocksDB parts.
    Rocksdb,
    /// The server of an earlier release.
    Release,
    /// The kernel's statistics of a disk. The file system of a container has none.
    DiskStatistics,
    /// etcd's client for Java.
    Jetcd,
    /// A real S3 server.
    Seaweedfs,
    /// A browser for the console.
    Chromium,
}

impl Missing {
    fn reason(self) -> &'static str {
        match self {
            Self::Root => "only root can mount a small disk: run the tests as root",
            Self::Fuse => "power cuts need /dev/fuse, and root to mount with it",
            Self::Rocksdb => "the server has no RocksDB: run cargo xtask test --all-parts",
            Self::Release => "earlier releases are not built: run cargo xtask test --all-parts",
            Self::DiskStatistics => "the kernel has no statistics for the disk of /var/tmp",
            Self::Jetcd => "on demand: run integration/setup java, and set ETCDD_JETCD=1",
            Self::Seaweedfs => "on demand: set ETCDD_SEAWEEDFS to the program weed",
            Self::Chromium => "no browser: install chromium, or set ETCDD_CHROMIUM",
        }
    }

    /// CI can run in a container. jetcd needs a JDK and many downloads, and SeaweedFS needs
    /// conda-forge.
    fn is_expected_in_ci(self) -> bool {
        matches!(self, Self::DiskStatistics | Self::Fuse | Self::Jetcd | Self::Seaweedfs)
    }
}

/// Reports that the calling test, or a part of it, does not run: `return skip(Missing::Root);`.
///
/// The reason and the test are appended to the file that the variable `ETCDD_SKIPS` names.
/// `cargo xtask test` prints that file at its end.
///
/// # Panics
///
/// If the variable `ETCDD_STRICT_SKIPS` is set, as it is in CI, and CI should run this test.
#[track_caller]
pub fn skip(missing: Missing) {
    let reason = missing.reason();
    let is_allowed = missing.is_expected_in_ci() || env::var_os("ETCDD_STRICT_SKIPS").is_none();
    assert!(is_allowed, "CI must not skip this test: {reason}");
    println!("skipped: {reason}");
    if let Some(path) = env::var_os("ETCDD_SKIPS") {
        let (file, thread) = (std::panic::Location::caller().file(), thread::current());
        let line = format!("{reason}\t{} ({file})\n", thread.name().unwrap_or_default());
        // A single write keeps the lines of concurrent tests apart.
        let written = OpenOptions::new().append(true).open(path);
        written.and_then(|mut file| file.write_all(line.as_bytes())).expect("ETCDD_SKIPS exists");
    }
}
