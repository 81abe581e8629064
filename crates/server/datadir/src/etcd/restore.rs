//! Restores a snapshot file into the data directory of a member of a new cluster.
//!
//! A command level is enabled only once every member's etcdd release supports it. A restored
//! cluster starts at the lowest level that its data needs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::ToSocketAddrs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use backend::Backend;
use bolt::digest;
use lifecycle::fencing::TimelineRecord;
use lifecycle::source_cluster::SourceCluster;
use raftlog::Identity;
use recovery::ForkCause;
use state::{CommonVersion, Level, Member, Members, ReplicatedState, database};
use units::{ClusterId, Entry, EntryKind, HardState, Index, NodeId, Position, Term, Time};
use urls::{Url, Urls, ids};

use super::database::{BoltDatabase, NEWEST_VERSION};
use super::inspect::check_digest;
use super::parallel::join_parallel;
use crate::convert::{check_durable, log_site};
use crate::directory::{TIMELINE_FILE, io_error, log_dir_name, sync_ancestors};
use crate::progress::ProgressFn;
use crate::target::{TargetDir, create_dirs, parent_dir, remove_tree};
use crate::{ChosenStores, Error, Progress, clean_stop, log, machine};

/// The niceness of the thread that computes the SHA-256. Writing the engine keeps two cores busy,
/// while verifying the engine uses only one. With a low priority, hashing does not slow down the
/// writing on a two-core machine, and runs on the idle core during the verification.
const DIGEST_NICE: i32 = 8;

/// The Raft term of a restored member.
const FIRST_TERM: Term = Term(1);

/// The settings of a restore: a snapshot file, and the member that will start from it. The fields
/// mirror the flags of `etcdutl snapshot restore`.
#[derive(Clone, Debug)]
pub struct SnapshotRestore {
    /// The snapshot file, which is not modified.
    pub snapshot: PathBuf,
    /// The new data directory. It must be empty or missing.
    pub data_dir: PathBuf,
    /// The new Raft log directory, if it is outside the data directory. It must not exist.
    pub wal_dir: Option<PathBuf>,
    /// The name of the member.
    pub name: String,
    /// The member's peer URLs, separated by commas.
    pub peer_urls: String,
    /// The names and peer URLs of all members, as in `--initial-cluster`.
    pub cluster: String,
    /// The cluster token, from which the new member and cluster IDs are derived.
    pub token: String,
    /// Whether to accept a file whose SHA-256 is missing or wrong.
    pub skips_hash_check: bool,
    /// The amount to add to the revision. If it is not 0, all older revisions are compacted. `None`
    /// raises the revision to the file's [safe revision](recovery::safe_revision), if it has one.
    pub bump: Option<u64>,
}

/// Returns the initial members of a new cluster, sorted by ID.
#[must_use]
pub fn bootstrap_members(cluster: &BTreeMap<String, Urls>, token: &str) -> Vec<Member> {
    let member = |(name, urls): (&String, &Urls)| Member {
        id: ids::bootstrap_member(urls, token).0,
        peer_urls: urls.to_strings(),
        is_learner: false,
        name: name.clone(),
        client_urls: Vec::new(),
    };
    let mut members: Vec<Member> = cluster.iter().map(member).collect();
    members.sort_by_key(|member| member.id);
    members
}

/// An inconsistency between a restore's `--name`, `--initial-cluster` and peer URLs. The messages
/// match etcd's.
#[derive(Debug, thiserror::Error)]
enum InitialClusterError {
    #[error(transparent)]
    Url(#[from] urls::BadUrl),
    #[error("couldn't find local name {name:?} in the initial cluster configuration")]
    NameNotListed { name: String },
    #[error(
        "--initial-cluster has {name}={url} but missing from \
         --initial-advertise-peer-urls={advertised}"
    )]
    NotAdvertised { name: String, url: String, advertised: String },
    #[error("--initial-advertise-peer-urls has {url} but missing from --initial-cluster={cluster}")]
    NotListed { url: String, cluster: String },
    #[error("initial cluster {cluster} has duplicate url")]
    DuplicateUrl { cluster: String },
}

/// What a [`SnapshotRestore`] has written.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RestoredMember {
    /// The ID of the new cluster.
    pub cluster: ClusterId,
    /// Its members.
    pub members: Members,
    /// The revision that the file records, if the restore has raised to it.
    pub safe_revision: Option<i64>,
}

impl SnapshotRestore {
    /// Writes the data directory with the chosen components, and verifies it against the file. A
    /// failure leaves nothing behind. After an interruption, no server opens the directory, and the
    /// restore can be run again.
    ///
    /// # Errors
    ///
    /// Fails if the flags are inconsistent, if the file is damaged, if the data directory is not
    /// empty or the log directory exists, or on an I/O error.
    pub fn run(
        &self,
        stores: &ChosenStores,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<RestoredMember, Error> {
        check_durable(stores)?;
        self.members()?;
        if TargetDir::is_available(&self.data_dir) != Ok(true) {
            let path = &self.data_dir;
            return Err(Error::DataDir(format!(
                "data-dir {path:?} not empty or could not be read"
            )));
        }
        if let Some(path) = self.wal_dir.as_ref().filter(|path| path.exists()) {
            return Err(Error::DataDir(format!("wal-dir {path:?} exists")));
        }
        self.run_allowing_existing_wal_dir(stores, on_progress)
    }

    /// Like [`run`](Self::run), but the log directory may exist, for example as an empty mount
    /// point.
    ///
    /// # Errors
    ///
    /// Same as [`run`](Self::run).
    pub fn run_allowing_existing_wal_dir(
        &self,
        stores: &ChosenStores,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<RestoredMember, Error> {
        self.members()?;
        let file = SnapshotFile { path: &self.snapshot, skips_hash_check: self.skips_hash_check };
        let database = file.open()?;
        let is_new = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
        let new_parents: Vec<_> = self.data_dir.ancestors().skip(1).take_while(is_new).collect();
        let target = TargetDir::create(&self.data_dir, &[])?;
        let written = target.undo_on_error(|| {
            let backend = file.load(&database, (stores, &target), on_progress)?;
            self.write((backend, &database), (stores, &target))
        });
        if written.is_err() {
            // Remove the parents that this call created, unless another process has used them.
            drop(new_parents.into_iter().try_for_each(fs::remove_dir));
        }
        written
    }

    /// Returns the member and cluster IDs that the flags give, and the members of the new cluster.
    ///
    /// # Errors
    ///
    /// Fails if the flags are inconsistent.
    pub fn members(&self) -> Result<(Identity, Members), Error> {
        self.parse_membership().map_err(|error| Error::DataDir(error.to_string()))
    }

    /// Initializes the loaded engine for the new cluster, creates the Raft log, and marks the
    /// target as finished.
    fn write(
        &self,
        (backend, file): (Arc<dyn Backend>, &BoltDatabase),
        (stores, target): (&ChosenStores, &TargetDir),
    ) -> Result<RestoredMember, Error> {
        let safe_revision = safe_revision(&*backend, file, self.bump)?;
        // Other tools ignore the safe revision, and each run of `backup restore` chooses another.
        // Members at different revisions must not form a cluster, so the revision is part of the
        // token. Every release of etcd and etcdd keeps members with different tokens apart.
        let suffix = safe_revision.map(|revision| format!("+{revision}")).unwrap_or_default();
        let (identity, members) =
            Self { token: format!("{}{suffix}", self.token), ..self.clone() }.members()?;
        let mut record = TimelineRecord::default();
        if members.current.len() == 1 {
            record.source = SourceCluster::of(&file.file().timeline()?, &file.file().members()?);
        }
        let machine = bootstrap_state(&backend, file, &members, self.bump)?;
        backend.sync()?;
        let default_log_dir = || target.member.join(log_dir_name(&stores.names.log));
        let log_dir = self.wal_dir.clone().unwrap_or_else(default_log_dir);
        if let Some(wal_parent) = self.wal_dir.as_deref().and_then(parent_dir) {
            create_dirs(wal_parent).and_then(|()| sync_ancestors(wal_parent))?;
        }
        let mut opened_log = stores.log.create(&log_site(&log_dir), identity)?;
        let state = HardState { term: FIRST_TERM, ..HardState::default() };
        // The log starts after a snapshot marker, so members that join later receive a full
        // snapshot.
        let initialized =
            log::initialize(&mut *opened_log.log, state, &machine::marker(machine.published()));
        let applied = machine.published().applied.index;
        drop((opened_log, machine, backend));
        // The log may be outside the target, so `undo_on_error` does not remove it. Remove it here
        // on failure. An earlier failure must not do so, because the log might then belong to
        // another member.
        let written = initialized
            .and_then(|()| write_state_files(&target.member, &log_dir, applied, &record));
        let finished = written.and_then(|()| target.finish(&stores.names));
        finished.or_else(|error| remove_tree(&log_dir).and(Err(error)))?;
        Ok(RestoredMember { cluster: identity.cluster, members, safe_revision })
    }

    /// Derives the IDs and the members from the flags. The error messages match etcd's.
    fn parse_membership(&self) -> Result<(Identity, Members), InitialClusterError> {
        let advertised = Urls::parse_list(&self.peer_urls)?;
        let cluster = urls::parse_cluster(&self.cluster)?;
        let name = &self.name;
        let own_urls = cluster
            .get(name)
            .ok_or_else(|| InitialClusterError::NameNotListed { name: name.to_string() })?;
        let first_missing_url = |all: &Urls, from: &Urls| {
            all.iter().find(|url| !from.iter().any(|other| is_same_endpoint(url, other))).cloned()
        };
        if let Some(url) = first_missing_url(own_urls, &advertised) {
            return Err(InitialClusterError::NotAdvertised {
                name: name.to_string(),
                url: url.to_string(),
                advertised: self.peer_urls.to_string(),
            });
        }
        if let Some(url) = first_missing_url(&advertised, own_urls) {
            return Err(InitialClusterError::NotListed {
                url: url.to_string(),
                cluster: self.cluster.to_string(),
            });
        }
        let mut seen = BTreeSet::new();
        if !cluster.values().flat_map(Urls::iter).all(|url| seen.insert(url.as_str())) {
            return Err(InitialClusterError::DuplicateUrl { cluster: self.cluster.to_string() });
        }
        let bootstrap_members = bootstrap_members(&cluster, &self.token).into_iter();
        let current: BTreeMap<_, _> =
            bootstrap_members.map(|member| (NodeId(member.id), member)).collect();
        let node = ids::bootstrap_member(own_urls, &self.token);
        let identity = Identity { node, cluster: ids::cluster(current.keys().copied()) };
        Ok((identity, Members { current, removed: BTreeSet::new() }))
    }
}

/// Writes the files `high-water-mark`, `timeline.json` and `stopped` in `member`, which the member
/// would otherwise create later. If the restored directory is copied over an old one, they
/// overwrite the old member's files, which describe a different history.
fn write_state_files(
    member: &Path,
    log: &Path,
    applied: Index,
    record: &TimelineRecord,
) -> Result<(), Error> {
    home::HighWaterMark::at(member).raise(applied.0)?;
    let write = || {
        let timeline = fs::File::create(member.join(TIMELINE_FILE))?;
        serde_json::to_writer(&timeline, record)?;
        timeline.sync_all()?;
        clean_stop::write(member, log, applied)
    };
    write().map_err(|error| io_error("cannot write to", member, &error))
}

/// A snapshot file that is being restored.
pub(super) struct SnapshotFile<'a> {
    pub(super) path: &'a Path,
    pub(super) skips_hash_check: bool,
}

impl SnapshotFile<'_> {
    /// Opens the file, and checks that it has a SHA-256.
    pub(super) fn open(&self) -> Result<BoltDatabase, Error> {
        let database = BoltDatabase::open(self.path)?;
        let metadata =
            fs::metadata(self.path).map_err(|error| io_error("stat", self.path, &error))?;
        self.require_digest(digest::is_present(metadata.len()))?;
        Ok(database)
    }

    /// Loads the file into the target's engine, while another thread verifies the SHA-256. A
    /// mismatch cancels the load.
    pub(super) fn load(
        &self,
        database: &BoltDatabase,
        (stores, target): (&ChosenStores, &TargetDir),
        on_progress: ProgressFn<'_>,
    ) -> Result<Arc<dyn Backend>, Error> {
        let check = || self.require_digest(self.skips_hash_check || check_digest(self.path)?);
        let is_cancelled = &database.is_cancelled;
        let check = move || {
            home::lower_priority(DIGEST_NICE);
            check().inspect_err(|_| is_cancelled.store(true, Ordering::Relaxed))
        };
        let (digest_result, loaded) =
            join_parallel("sha256", check, || database.load(stores, target, on_progress))?;
        // Report a digest mismatch first, because it explains any error from the load.
        digest_result.and(loaded)
    }

    fn require_digest(&self, is_present: bool) -> Result<(), Error> {
        if is_present || self.skips_hash_check {
            return Ok(());
        }
        Err(Error::DataDir(format!(
            "snapshot missing hash but --skip-hash-check=false ({})",
            self.path.display()
        )))
    }
}

/// Makes an engine that was loaded from `file` the initial state of a new cluster with these
/// members. `bump` is as in [`SnapshotRestore::bump`].
pub(super) fn bootstrap_state(
    backend: &Arc<dyn Backend>,
    file: &BoltDatabase,
    members: &Members,
    bump: Option<u64>,
) -> Result<ReplicatedState, Error> {
    // As in etcd, the log continues as if one entry had added each member. The index is at least 1,
    // because 0 means an empty engine.
    let applied = Position { term: FIRST_TERM, index: Index(members.current.len().max(1) as u64) };
    // If the data uses features that need a higher command level, the last of these entries enables
    // that level instead.
    let level = Some(database::needed_level(&*backend.view())?).filter(|it| *it > Level::FIRST);
    let index = Index(applied.index.0 - u64::from(level.is_some()));
    database::set_members(&**backend, members, Position { index, ..applied })?;
    let revision = database::stored_revision(&**backend)?.0;
    let parent = file.file().timeline()?;
    let safe = safe_revision(&**backend, file, bump)?;
    let bump = bump.or(safe.map(|safe| safe.abs_diff(revision))).unwrap_or(0);
    database::set_timeline(&**backend, &parent.fork(revision, ForkCause::Restored(bump)))?;
    if bump > 0 && database::bump_revision(&**backend, bump)?.is_none() {
        let text = format!("--bump-revision={bump}: the revision would be too large");
        return Err(Error::DataDir(text));
    }
    let mut machine = machine::open(backend, 0)?;
    if let Some(level) = level {
        apply_command_level(&mut machine, level, applied)?;
    }
    machine::finish_compaction(&mut machine)?;
    Ok(machine)
}

/// Returns the safe revision that `file` records for the data that was loaded from it, unless an
/// explicit `bump` overrides it.
fn safe_revision(
    backend: &dyn Backend,
    file: &BoltDatabase,
    bump: Option<u64>,
) -> Result<Option<i64>, Error> {
    let revision = database::stored_revision(backend)?.0;
    let recorded = file.file().safe_revision()?;
    Ok(recorded.filter(|it| bump.is_none() && it.applies_to(revision)).map(|it| it.safe))
}

/// Applies an entry that raises the command level, so that releases without that level reject the
/// member's data.
fn apply_command_level(
    machine: &mut ReplicatedState,
    level: Level,
    Position { term, index }: Position,
) -> Result<(), Error> {
    let data = state::encode(&CommonVersion { version: NEWEST_VERSION, level }.command());
    machine.apply(Time::default(), &[Entry { kind: EntryKind::Normal, term, index, data }])?;
    Ok(())
}

/// Returns whether two URLs are equal, either literally or after resolving their host names.
fn is_same_endpoint(one: &Url, other: &Url) -> bool {
    // A name that cannot be resolved has no addresses, so it can only match literally.
    let addresses = |url: &Url| -> BTreeSet<_> {
        (url.host(), url.port()).to_socket_addrs().into_iter().flatten().collect()
    };
    one.as_str() == other.as_str()
        || (one.scheme(), one.port()) == (other.scheme(), other.port())
            && !one.is_unix()
            && !addresses(one).is_disjoint(&addresses(other))
}
