//! Copies a snapshot file or the directory of a stopped member, so that its state can be read.
//!
//! Opening an engine or a log changes its files, and a snapshot file has no index of its keys. So
//! the state is read from an engine in a temporary directory, and the source stays as it is.

use std::fs::{File, TryLockError};
use std::path::Path;

use bolt::digest;
use home::LockableFile;
use raftlog::Identity;
use state::database::{CONSISTENT_INDEX, META, MixedClusterState, TERM, set_members};
use state::open::V2Content;
use state::read::{hash_kv, legacy_hash_kv};
use state::{Machine, Members, Version};
use units::{Index, Position, Revision, Term};

use crate::convert::{ReplayedState, StoppedMember, check_durable};
use crate::directory::io_error;
use crate::etcd::{
    BoltDatabase, EtcdImport, check_digest, default_wal_dir, is_used_by_etcd, lock_etcd_files,
};
use crate::source::LockedSource;
use crate::target::TargetDir;
use crate::{ChosenStores, Error, Parts, machine};

/// The limit of learners has no effect on keys, and the member's own limit is not known.
const LEARNERS_MAX: usize = usize::MAX;

/// The state in a snapshot file or a data directory, in an engine of its own.
///
/// The engine is in the directory `scratch`, which must be missing or empty. The caller removes
/// that directory after it has dropped the machine, and also after an error.
#[non_exhaustive]
pub struct StateCopy {
    /// The state machine. It does not lead, so its leases do not expire.
    pub machine: Machine,
    /// The ids of the member and its cluster. A snapshot file has none.
    pub identity: Option<Identity>,
}

impl StateCopy {
    /// Loads a snapshot file, or etcd's `member/snap/db`. If the file has a SHA-256, it is checked.
    ///
    /// # Errors
    ///
    /// [`Error::InUse`] if etcd uses the file. Otherwise it is damaged or is not a database of
    /// etcd, or the disk fails.
    pub fn of_snapshot(parts: &Parts, file: &Path, scratch: &Path) -> Result<Self, Error> {
        // Opening a named pipe would block. `BoltDatabase::open` refuses it.
        let _lock = file.is_file().then(|| lock_shared(file)).transpose()?;
        Self::load(parts, file, scratch)
    }

    fn load(parts: &Parts, file: &Path, scratch: &Path) -> Result<Self, Error> {
        let database = BoltDatabase::open(file)?;
        if !check_digest(file)? {
            check_length(file)?;
            database.reader.check()?;
        }
        let buckets = database.file();
        let number = |key: &[u8]| {
            let parse = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_be_bytes);
            buckets.read_value(META, key, parse).map(Option::unwrap_or_default)
        };
        let applied =
            Position { term: Term(number(TERM)?), index: Index(number(CONSISTENT_INDEX)?) };
        let members = buckets.members()?;
        let backend = database.load(
            &default_durable_stores(parts)?,
            &TargetDir::create(scratch, &[])?,
            &mut |_| {},
        )?;
        set_members(&*backend, &members, applied)?;
        Ok(Self { machine: machine::open(&backend, LEARNERS_MAX)?, identity: None })
    }

    /// Whether a member that is restored from a snapshot file has this `HashKV` at its newest
    /// revision. The file is loaded into `scratch` only if reading it gives another hash. The
    /// caller may hold a lock on it.
    ///
    /// # Errors
    ///
    /// As [`of_snapshot`](Self::of_snapshot).
    pub fn has_hash(parts: &Parts, file: &Path, scratch: &Path, hash: u32) -> Result<bool, Error> {
        if crate::etcd::hash_kv(file, 0)?.hash == hash {
            return Ok(true);
        }
        // Releases up to 0.1.2 have recorded hashes by other rules.
        let mut machine = Self::load(parts, file, scratch)?.machine;
        machine::finish_compaction(&mut machine)?;
        let state = machine.published();
        let hashes = [hash_kv(state, Revision(0))?, legacy_hash_kv(state, Revision(0))?];
        Ok(hashes.into_iter().flatten().any(|response| response.hash == hash))
    }

    /// Loads a snapshot of etcd as a member of an open cluster would.
    ///
    /// # Errors
    ///
    /// As [`of_snapshot`](Self::of_snapshot), and if such a member would refuse the data.
    pub fn for_mixed_cluster(parts: &Parts, file: &Path, scratch: &Path) -> Result<Self, Error> {
        let database = BoltDatabase::open(file)?;
        let version = database.file().cluster_version()?;
        let state = MixedClusterState {
            members: Members::default(),
            applied: Position::default(),
            version,
            open_version: version.unwrap_or(Version { major: 3, minor: 7, patch: 0 }),
            v2: V2Content::default(),
        };
        let target = TargetDir::create(scratch, &[])?;
        let backend =
            database.load_mixed(&state, &default_durable_stores(parts)?, &target, &mut |_| {})?;
        Ok(Self { machine: machine::open(&backend, LEARNERS_MAX)?, identity: None })
    }

    /// Copies the data directory of a member of etcdd or of etcd, and applies all entries of its
    /// log, as [`Save::run`](crate::etcd::Save::run) does. The directory is locked meanwhile.
    ///
    /// # Errors
    ///
    /// [`Error::InUse`] if a server uses the directory. Otherwise it has no data or is damaged, its
    /// log does not fit its engine, its parts are not available, or the disk fails.
    pub fn of_directory(
        parts: &Parts,
        root: &Path,
        wal_dir: Option<&Path>,
        scratch: &Path,
    ) -> Result<Self, Error> {
        let metadata = root.metadata().map_err(|error| io_error("stat", root, &error))?;
        if !metadata.is_dir() {
            return Err(Error::DataDir(format!("{} is not a directory", root.display())));
        }
        let (machine, identity) = if is_used_by_etcd(root)? {
            let chosen = default_durable_stores(parts)?;
            let source = lock_etcd_files(
                root,
                wal_dir.map_or_else(|| default_wal_dir(root), Path::to_owned),
            )?;
            let target = TargetDir::create(scratch, &[&root.join("member"), source.log()])?;
            EtcdImport::load(root, &source, (&chosen, LEARNERS_MAX), &target, &mut |_| {})?
                .replay_log()?
        } else {
            let stopped = StoppedMember::find(parts, root, wal_dir)?;
            let source = stopped.lock()?;
            let target = TargetDir::create(scratch, &[&stopped.root.join("member"), source.log()])?;
            replay_complete_log(&stopped, &source, &target)?
        };
        if machine.published().applied.index == Index(0) {
            return Err(Error::DataDir(format!("{} holds no data", root.display())));
        }
        Ok(Self { machine, identity: Some(identity) })
    }
}

/// Like [`StoppedMember::replay_log`], but refuses an engine that is newer than the log, because a reader
/// of the state would not notice that the last writes are missing.
fn replay_complete_log(
    stopped: &StoppedMember,
    source: &LockedSource,
    target: &TargetDir,
) -> Result<(Machine, Identity), Error> {
    let ReplayedState { machine, identity, is_log_stale } =
        stopped.replay_log(source, LEARNERS_MAX, target, &mut |_| {})?;
    if is_log_stale {
        return Err(Error::DataDir(format!(
            "the raft log in {} does not contain entry {}, the last one that the engine has \
             applied: if the member's log is in another directory, set --wal-dir to that; for a \
             copy of a running member, read the file that etcdutl snapshot save writes from it",
            source.log().display(),
            machine.published().applied.index
        )));
    }
    Ok((machine, identity))
}

/// The default parts. They must store data on disk, because the state may not fit into memory.
fn default_durable_stores(parts: &Parts) -> Result<ChosenStores, Error> {
    let chosen = parts.choose(None, None)?;
    check_durable(&chosen)?;
    Ok(chosen)
}

/// Detects an etcd that has the database open, and keeps etcd from opening it.
fn lock_shared(path: &Path) -> Result<LockableFile, Error> {
    let file =
        LockableFile::from(File::open(path).map_err(|error| io_error("opening", path, &error))?);
    // Other errors mean that the file system has no locks. etcd cannot use the file there.
    if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
        return Err(Error::InUse(path.to_owned()));
    }
    Ok(file)
}

/// Checks that a file without a SHA-256 does not end with a part of one.
fn check_length(path: &Path) -> Result<(), Error> {
    let length = path.metadata().map_err(|error| io_error("stat", path, &error))?.len();
    // A whole database is what a SHA-256 can follow.
    if digest::is_present(length + digest::BYTES as u64) {
        return Ok(());
    }
    Err(Error::DataDir(format!(
        "{} is truncated or has extra bytes: it ends with neither a page nor a SHA-256",
        path.display()
    )))
}
