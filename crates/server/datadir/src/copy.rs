//! Copies a snapshot file or the directory of a stopped member, so that its state can be read.
//!
//! Opening an engine or a log changes its files, and a snapshot file has no index of its keys. So
//! the state is read from an engine in a temporary directory, and the source stays as it is.

use std::fs::{File, TryLockError};
use std::path::Path;

use bolt::digest;
use home::Lockable;
use raftlog::Identity;
use state::database::{CONSISTENT_INDEX, META, MixedClusterState, TERM, set_members};
use state::open::V2Content;
use state::read::{hash_kv, legacy_hash_kv};
use state::{Machine, Members, Version};
use units::{Index, Position, Revision, Term};

use crate::convert::{LastState, Stopped, check_keeps};
use crate::directory::refused;
use crate::etcd::{Database, Import, check_digest, hold, is_used_by_etcd, wal_folder};
use crate::source::Source;
use crate::target::Target;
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
        // Opening a named pipe would block. `Database::open` refuses it.
        let _lock = file.is_file().then(|| lock_shared(file)).transpose()?;
        Self::load(parts, file, scratch)
    }

    fn load(parts: &Parts, file: &Path, scratch: &Path) -> Result<Self, Error> {
        let database = Database::open(file)?;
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
        let backend =
            database.load(&on_disk(parts)?, &Target::begin(scratch, &[])?, &mut |_| {})?;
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
        machine::compact(&mut machine)?;
        let state = machine.published();
        let hashes = [hash_kv(state, Revision(0))?, legacy_hash_kv(state, Revision(0))?];
        Ok(hashes.into_iter().flatten().any(|response| response.hash == hash))
    }

    /// Loads a snapshot of etcd as a member of an open cluster would.
    ///
    /// # Errors
    ///
    /// As [`of_snapshot`](Self::of_snapshot), and if such a member would refuse the data.
    pub fn beside_etcd(parts: &Parts, file: &Path, scratch: &Path) -> Result<Self, Error> {
        let database = Database::open(file)?;
        let version = database.file().cluster_version()?;
        let state = MixedClusterState {
            members: Members::default(),
            applied: Position::default(),
            version,
            open_version: version.unwrap_or(Version { major: 3, minor: 7, patch: 0 }),
            v2: V2Content::default(),
        };
        let target = Target::begin(scratch, &[])?;
        let backend = database.load_open(&state, &on_disk(parts)?, &target, &mut |_| {})?;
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
        let about = root.metadata().map_err(|error| refused("stat", root, &error))?;
        if !about.is_dir() {
            return Err(Error::DataDir(format!("{} is not a directory", root.display())));
        }
        let (machine, identity) = if is_used_by_etcd(root)? {
            let chosen = on_disk(parts)?;
            let source = hold(root, wal_dir.map_or_else(|| wal_folder(root), Path::to_owned))?;
            let target = Target::begin(scratch, &[&root.join("member"), source.log()])?;
            Import::load(root, &source, (&chosen, LEARNERS_MAX), &target, &mut |_| {})?
                .into_last_state()?
        } else {
            let stopped = Stopped::find(parts, root, wal_dir)?;
            let source = stopped.hold()?;
            let target = Target::begin(scratch, &[&stopped.root.join("member"), source.log()])?;
            last_state(&stopped, &source, &target)?
        };
        if machine.published().applied.index == Index(0) {
            return Err(Error::DataDir(format!("{} holds no data", root.display())));
        }
        Ok(Self { machine, identity: Some(identity) })
    }
}

/// Like [`Stopped::last_state`], but refuses an engine that is newer than the log, because a reader
/// of the state would not notice that the last writes are missing.
fn last_state(
    stopped: &Stopped,
    source: &Source,
    target: &Target,
) -> Result<(Machine, Identity), Error> {
    let LastState { machine, identity, is_log_stale } =
        stopped.last_state(source, LEARNERS_MAX, target, &mut |_| {})?;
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
fn on_disk(parts: &Parts) -> Result<ChosenStores, Error> {
    let chosen = parts.choose(None, None)?;
    check_keeps(&chosen)?;
    Ok(chosen)
}

/// Detects an etcd that has the database open, and keeps etcd from opening it.
fn lock_shared(path: &Path) -> Result<Lockable, Error> {
    let file = Lockable::from(File::open(path).map_err(|error| refused("opening", path, &error))?);
    // Other errors mean that the file system has no locks. etcd cannot use the file there.
    if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
        return Err(Error::InUse(path.to_owned()));
    }
    Ok(file)
}

/// Checks that a file without a SHA-256 does not end with a part of one.
fn check_length(path: &Path) -> Result<(), Error> {
    let length = path.metadata().map_err(|error| refused("stat", path, &error))?.len();
    // A whole database is what a SHA-256 can follow.
    if digest::is_present(length + digest::BYTES as u64) {
        return Ok(());
    }
    Err(Error::DataDir(format!(
        "{} is truncated or has extra bytes: it ends with neither a page nor a SHA-256",
        path.display()
    )))
}
