//! Loads a snapshot file or a stopped member's data directory into a temporary engine, so that
//! tools can read its state.
//!
//! The source cannot be read directly: opening an engine or a log modifies its files, and a
//! snapshot file has no key index. With the temporary copy, the source stays untouched.

use std::fs::{File, TryLockError};
use std::path::Path;

use bolt::digest;
use home::LockableFile;
use raftlog::Identity;
use state::database::{CONSISTENT_INDEX, META, MixedClusterState, TERM, set_members};
use state::mixed::V2Content;
use state::read::{hash_kv, legacy_hash_kv};
use state::{Members, ReplicatedState, Version};
use units::{Index, Position, Revision, Term};

use crate::convert::{ReplayedState, StoppedMember, check_durable};
use crate::directory::io_error;
use crate::etcd::{
    BoltDatabase, EtcdImport, check_digest, default_wal_dir, is_used_by_etcd, lock_etcd_files,
};
use crate::source::LockedSource;
use crate::target::TargetDir;
use crate::{ChosenStores, Error, Parts, machine};

/// The learner limit for replaying a log. The member's `--max-learners` is unknown here, but the
/// limit does not affect any key, so none is enforced.
const LEARNERS_MAX: usize = usize::MAX;

/// The state of a snapshot file or a data directory, loaded into a temporary engine.
///
/// Each constructor creates the engine in the directory `scratch`, which must be missing or empty.
/// The caller must remove that directory after dropping the state machine, or after an error.
#[non_exhaustive]
pub struct StateCopy {
    /// The state machine. It is never the leader, so its leases do not expire.
    pub machine: ReplicatedState,
    /// The member ID and the cluster ID. `None` for a snapshot file.
    pub identity: Option<Identity>,
}

impl StateCopy {
    /// Loads a snapshot file, or etcd's `member/snap/db`. Verifies the SHA-256, if the file has
    /// one.
    ///
    /// # Errors
    ///
    /// Returns [`Error::InUse`] if etcd is using the file. Also fails if the file is damaged or is
    /// not an etcd database, or on an I/O error.
    pub fn of_snapshot(parts: &Parts, file: &Path, scratch: &Path) -> Result<Self, Error> {
        // Lock only regular files, because opening a named pipe would block. `BoltDatabase::open`
        // rejects a pipe later.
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
        let read_u64 = |key: &[u8]| {
            let parse = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_be_bytes);
            buckets.read_value(META, key, parse).map(Option::unwrap_or_default)
        };
        let applied =
            Position { term: Term(read_u64(TERM)?), index: Index(read_u64(CONSISTENT_INDEX)?) };
        let members = buckets.members()?;
        let backend = database.load(
            &default_durable_stores(parts)?,
            &TargetDir::create(scratch, &[])?,
            &mut |_| {},
        )?;
        set_members(&*backend, &members, applied)?;
        Ok(Self { machine: machine::open(&backend, LEARNERS_MAX)?, identity: None })
    }

    /// Returns whether a member restored from this snapshot file would report `hash` as its
    /// `HashKV` at the latest revision.
    ///
    /// The file is loaded into `scratch` only if hashing it directly gives a different result. This
    /// function does not lock the file, so the caller may keep it locked.
    ///
    /// # Errors
    ///
    /// Same as [`of_snapshot`](Self::of_snapshot).
    pub fn has_hash(parts: &Parts, file: &Path, scratch: &Path, hash: u32) -> Result<bool, Error> {
        if crate::etcd::hash_kv(file, 0)?.hash == hash {
            return Ok(true);
        }
        // Releases up to 0.1.2 computed the hash differently, so accept either algorithm.
        let mut machine = Self::load(parts, file, scratch)?.machine;
        machine::finish_compaction(&mut machine)?;
        let state = machine.published();
        let hashes = [hash_kv(state, Revision(0))?, legacy_hash_kv(state, Revision(0))?];
        Ok(hashes.into_iter().flatten().any(|response| response.hash == hash))
    }

    /// Loads an etcd snapshot the way a member of a mixed cluster would.
    ///
    /// # Errors
    ///
    /// Same as [`of_snapshot`](Self::of_snapshot). Also fails if such a member would reject the
    /// data.
    pub fn for_mixed_cluster(parts: &Parts, file: &Path, scratch: &Path) -> Result<Self, Error> {
        let database = BoltDatabase::open(file)?;
        let version = database.file().cluster_version()?;
        let state = MixedClusterState {
            members: Members::default(),
            applied: Position::default(),
            version,
            mixed_version: version.unwrap_or(Version { major: 3, minor: 7, patch: 0 }),
            v2: V2Content::default(),
        };
        let target = TargetDir::create(scratch, &[])?;
        let backend =
            database.load_mixed(&state, &default_durable_stores(parts)?, &target, &mut |_| {})?;
        Ok(Self { machine: machine::open(&backend, LEARNERS_MAX)?, identity: None })
    }

    /// Copies the data directory of an etcdd or etcd member, and applies all entries of its log,
    /// like [`SnapshotSave::run`](crate::etcd::SnapshotSave::run). The directory is locked until
    /// this function returns.
    ///
    /// # Errors
    ///
    /// Returns [`Error::InUse`] if a server is using the directory. Also fails if the directory is
    /// empty or damaged, if its log does not match its engine, if its components are unavailable,
    /// or on an I/O error.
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
            let stores = default_durable_stores(parts)?;
            let source = lock_etcd_files(
                root,
                wal_dir.map_or_else(|| default_wal_dir(root), Path::to_owned),
            )?;
            let target = TargetDir::create(scratch, &[&root.join("member"), source.log()])?;
            EtcdImport::load(root, &source, (&stores, LEARNERS_MAX), &target, &mut |_| {})?
                .replay_log()?
        } else {
            let member = StoppedMember::find(parts, root, wal_dir)?;
            let source = member.lock()?;
            let target = TargetDir::create(scratch, &[&member.root.join("member"), source.log()])?;
            replay_complete_log(&member, &source, &target)?
        };
        if machine.published().applied.index == Index(0) {
            return Err(Error::DataDir(format!("{} holds no data", root.display())));
        }
        Ok(Self { machine, identity: Some(identity) })
    }
}

/// Like [`StoppedMember::replay_log`], but rejects a stale log, because a reader of the state would
/// not notice that the latest writes are missing.
fn replay_complete_log(
    member: &StoppedMember,
    source: &LockedSource,
    target: &TargetDir,
) -> Result<(ReplicatedState, Identity), Error> {
    let ReplayedState { machine, identity, is_log_stale } =
        member.replay_log(source, LEARNERS_MAX, target, &mut |_| {})?;
    if is_log_stale {
        return Err(Error::DataDir(format!(
            "the raft log in {} does not contain entry {}, the last one that the engine has \
             applied: if the member's log is in another directory, set --wal-dir to that; for a \
             copy of a running member, read the file that etcdutl snapshot salvage writes from it",
            source.log().display(),
            machine.published().applied.index
        )));
    }
    Ok((machine, identity))
}

/// Chooses the default components. They must be durable, because the state may not fit in memory.
fn default_durable_stores(parts: &Parts) -> Result<ChosenStores, Error> {
    let stores = parts.choose(None, None)?;
    check_durable(&stores)?;
    Ok(stores)
}

/// Takes a shared lock, which fails if etcd has the database open, and stops etcd from opening it.
fn lock_shared(path: &Path) -> Result<LockableFile, Error> {
    let file =
        LockableFile::from(File::open(path).map_err(|error| io_error("opening", path, &error))?);
    // Any other error means that the file system has no locks, so etcd cannot be using the file.
    if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
        return Err(Error::InUse(path.to_owned()));
    }
    Ok(file)
}

/// Checks that a file without a SHA-256 trailer is a whole database, with no partial trailer.
fn check_length(path: &Path) -> Result<(), Error> {
    let length = path.metadata().map_err(|error| io_error("stat", path, &error))?.len();
    // The length is valid if appending a SHA-256 would give the length of a snapshot file.
    if digest::is_present(length + digest::BYTES as u64) {
        return Ok(());
    }
    Err(Error::DataDir(format!(
        "{} is truncated or has extra bytes: it ends with neither a page nor a SHA-256",
        path.display()
    )))
}
