//! Imports the data directory of a stopped etcd member into a new engine and a new Raft log.
//!
//! ```text
//!   member/snap/db ──► new engine, verified record by record
//!   member/wal ──► copy ──► committed entries: applied to the new engine
//!                      └──► term, vote and uncommitted entries: written to the new log
//! ```
//!
//! etcd's files are never modified. The entries are translated, so the whole cluster must be
//! stopped. `mixed_import.rs` handles a member whose peers keep running.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use backend::Backend;
use raftlog::{Identity, Opened};
use state::database::{self, CLUSTER, CLUSTER_VERSION, CONSISTENT_INDEX, KEY, META};
use state::{Member, MemberChange, Members, Published, ReplicatedState};
use units::{Entry, Index, NodeId, Position, Time};

use super::database::{BoltDatabase, etcd_version, write};
use super::from_etcd_swap::sorted_entry_names;
use super::v2::{SnapV2Store, V2Replay};
use super::{DB, WAL, entries, snap, snap_dir};
use crate::convert::log_site;
use crate::directory::{io_error, log_dir_name, sync_dir};
use crate::progress::ProgressFn;
use crate::source::LockedSource;
use crate::target::TargetDir;
use crate::{ChosenStores, Error, Parts, log, machine};

/// The opened files of an etcd member.
pub(super) struct EtcdFiles {
    /// A temporary copy of the Raft log.
    pub(super) opened_log: Opened,
    pub(super) database: BoltDatabase,
    /// etcd's consistent index: the last entry whose effect is in the database.
    pub(super) consistent_index: Index,
    /// The log position at which `members` and `v2_store` were recorded. Its index is at most
    /// `consistent_index`.
    pub(super) membership_position: Position,
    pub(super) members: Members,
    pub(super) v2_store: SnapV2Store,
    /// etcd's log directory, for error messages.
    pub(super) log: PathBuf,
}

impl EtcdFiles {
    /// Copies the log to the target's scratch directory, and opens all files.
    pub(super) fn open(
        root: &Path,
        source: &LockedSource,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<Self, Error> {
        let mut opened_log = open_log(source, target.scratch.join("log"), on_progress)?;
        let dir = snap_dir(root);
        let (database, consistent_index) = open_database(&dir, &opened_log, &target.scratch)?;
        // etcd does not sync commit index updates. But it applies only committed entries, so the
        // commit index is at least the consistent index.
        opened_log.hard_state.commit = opened_log.hard_state.commit.max(consistent_index);
        if opened_log.hard_state.commit == Index(0) {
            let text = "has not joined its cluster yet: remove it, and start again";
            return Err(Error::DataDir(format!("the member in {} {text}", root.display())));
        }
        let (members, v2_store, membership_position) =
            members(&database, &dir, &opened_log, consistent_index)?;
        let log = source.log().to_owned();
        Ok(Self {
            opened_log,
            database,
            consistent_index,
            membership_position,
            members,
            v2_store,
            log,
        })
    }

    /// Returns the other members of the cluster. An uncommitted membership change may or may not
    /// take effect, so the result includes the members and URLs that it adds, and also those that
    /// it removes.
    pub(super) fn other_members(&self) -> Result<Vec<Member>, Error> {
        let mut members = self.members.clone();
        log::for_each_entry(&self.opened_log, self.membership_position.index, &mut |entry| {
            let is_committed = entry.index <= self.opened_log.hard_state.commit;
            let change = MemberChange::of_entry(&entry);
            match change.filter(|change| members.admit(change, usize::MAX).is_ok()) {
                Some(MemberChange::Add(member)) => {
                    members.current.insert(NodeId(member.id), member);
                }
                Some(MemberChange::Remove { id }) if is_committed => {
                    members.current.remove(&id);
                }
                Some(MemberChange::Promote { id }) if is_committed => {
                    members.current.entry(id).and_modify(|member| member.is_learner = false);
                }
                Some(MemberChange::Update { id, peer_urls }) => {
                    members.current.entry(id).and_modify(|member| {
                        member.peer_urls.retain(|url| !is_committed && !peer_urls.contains(url));
                        member.peer_urls.extend(peer_urls);
                    });
                }
                Some(_) | None => {}
            }
            Ok(())
        })?;
        members.current.remove(&self.opened_log.identity.node);
        Ok(members.current.into_values().collect())
    }
}

/// An import in progress: a new engine loaded from etcd's database, and a copy of etcd's log.
pub(crate) struct EtcdImport {
    opened_log: Opened,
    backend: Arc<dyn Backend>,
    machine: ReplicatedState,
    /// etcd's consistent index: the last entry whose effect is in the database.
    consistent_index: Index,
    /// Tracks the v2 store as the entries are translated.
    v2: V2Replay,
    /// etcd's log directory, for error messages.
    log: PathBuf,
}

impl EtcdImport {
    /// Creates the target's engine from etcd's database. `learners_max` is `--max-learners`.
    pub(crate) fn load(
        root: &Path,
        source: &LockedSource,
        (stores, learners_max): (&ChosenStores, usize),
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<Self, Error> {
        Self::from_files(
            EtcdFiles::open(root, source, target, on_progress)?,
            (stores, learners_max),
            target,
            on_progress,
        )
    }

    /// Like [`load`](Self::load), for files that are already open.
    pub(super) fn from_files(
        files: EtcdFiles,
        (stores, learners_max): (&ChosenStores, usize),
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<Self, Error> {
        let EtcdFiles {
            opened_log,
            database,
            consistent_index,
            membership_position,
            members,
            v2_store,
            log,
        } = files;
        let backend = database.load(stores, target, on_progress)?;
        database::set_members(&*backend, &members, membership_position)?;
        v2_store.write(&*backend)?;
        // etcd stores 3.0 until the cluster has decided on a version, so ignore that value.
        if let Some(version) =
            database.version(CLUSTER, CLUSTER_VERSION)?.filter(|it| *it >= etcd_version(4))
        {
            state::mixed::seed_origin(&*backend, version)?;
        }
        let v2 = V2Replay::new(&v2_store, members, learners_max);
        let machine = machine::open(&backend, learners_max)?;
        Ok(Self { opened_log, backend, machine, consistent_index, v2, log })
    }

    /// Applies the committed entries, and writes the uncommitted ones to the target's log.
    pub(super) fn write_data_dir(
        mut self,
        stores: &ChosenStores,
        target: &TargetDir,
    ) -> Result<(), Error> {
        self.apply_up_to(self.opened_log.hard_state.commit)?;
        self.backend.sync()?;
        let published = self.machine.published();
        let dir = target.member.join(log_dir_name(&stores.names.log));
        let new = stores.log.create(&log_site(&dir), self.opened_log.identity)?;
        let translate = &mut |entry| {
            translate(entry, self.consistent_index, published, &mut self.v2, &self.log)
        };
        log::copy(&self.opened_log, new, &machine::marker(published), translate)?;
        match_etcd_segment(&self.log, &dir, published.applied.index)
    }

    /// Applies all entries, committed or not. Returns the state, and the member and cluster IDs.
    pub(crate) fn replay_log(mut self) -> Result<(ReplicatedState, Identity), Error> {
        self.apply_up_to(self.opened_log.last.index)?;
        Ok((self.machine, self.opened_log.identity))
    }

    fn apply_up_to(&mut self, last: Index) -> Result<(), Error> {
        let Self { opened_log, machine, consistent_index, v2, log, .. } = self;
        log::for_each_chunk(opened_log, machine.published().applied.index, &mut |chunk| {
            // Apply entries one by one, because each translation depends on the preceding state.
            for entry in chunk.into_iter().take_while(|entry| entry.index <= last) {
                let entry = translate(entry, *consistent_index, machine.published(), v2, log)?;
                machine.apply(Time::default(), &[entry])?;
            }
            Ok(())
        })?;
        machine::finish_compaction(machine)
    }
}

/// Translates an etcd entry for etcdd. Call this exactly once per entry, in log order.
fn translate(
    entry: Entry,
    consistent_index: Index,
    state: &Published,
    v2: &mut V2Replay,
    log: &Path,
) -> Result<Entry, Error> {
    if let Some(command) = v2.apply_entry(&entry, state, log)? {
        return Ok(Entry { data: state::encode(&command), ..entry });
    }
    entries::preserve_etcd_result(
        entries::from_etcd(entry, consistent_index, &state.auth, log)?,
        state,
        log,
    )
}

/// Gives the new log's only segment the name and the length of etcd's last segment.
///
/// `kubeadm` rolls back an upgrade by copying a backup over the data directory. If etcdd's segment
/// survived that copy, etcd would fail to read it as a continuation of its own log. Using the same
/// name ensures that the backup overwrites the segment. Using etcd's length keeps etcdd from
/// starting a second segment during the upgrade.
fn match_etcd_segment(etcd_log: &Path, new: &Path, marker: Index) -> Result<(), Error> {
    /// The size to which etcd preallocates its segments.
    const ETCD_SEGMENT_BYTES: u64 = 64_000_000;
    let segments = |directory| -> Result<Vec<String>, Error> {
        let names =
            sorted_entry_names(directory)?.into_iter().filter_map(|name| name.into_string().ok());
        Ok(names.filter(|name| first_index(name).is_some()).collect())
    };
    let etcd_segments = segments(etcd_log)?;
    let new_segments = segments(new)?;
    let (Some(last), [only_segment]) = (etcd_segments.last(), &new_segments[..]) else {
        return Ok(());
    };
    // etcd's tools search for a snapshot marker only in segments that start at or before its index.
    // Keep the name if renaming would hide the marker from them.
    if first_index(last) > Some(marker) {
        return Ok(());
    }
    let path = new.join(only_segment);
    let extended = fs::File::options().write(true).open(&path).and_then(|file| {
        file.set_len(file.metadata()?.len().max(ETCD_SEGMENT_BYTES))?;
        file.sync_data()
    });
    extended.map_err(|error| io_error("extending", &path, &error))?;
    fs::rename(&path, new.join(last)).map_err(|error| io_error("renaming", &path, &error))?;
    sync_dir(new)
}

/// Parses the first index from the file name of a WAL segment.
fn first_index(name: &str) -> Option<Index> {
    let (_, first) = name.strip_suffix(".wal")?.split_once('-')?;
    u64::from_str_radix(first, 16).ok().map(Index)
}

/// Locks the log and the `snap` directory of an etcd member.
pub(crate) fn lock_etcd_files(root: &Path, wal: PathBuf) -> Result<LockedSource, Error> {
    if !wal.is_dir() {
        return Err(Error::DataDir(format!(
            "{} has data of etcd, but its raft log in {} is missing: name it with --wal-dir; if \
             there is none, restore member/snap/db with etcdutl snapshot restore \
             --skip-hash-check, or empty the directory for a new member",
            root.display(),
            wal.display()
        )));
    }
    let snap = Some(snap_dir(root)).filter(|snap| snap.exists());
    LockedSource::lock([wal.clone(), snap.unwrap_or(wal)])
}

/// Copies etcd's log and opens the copy, because opening a log modifies its files.
fn open_log(
    source: &LockedSource,
    copy: PathBuf,
    on_progress: ProgressFn<'_>,
) -> Result<Opened, Error> {
    let (_, wal) = Parts::compiled_in().logs.choose(Some(WAL))?;
    source.copy(std::slice::from_ref(&copy), on_progress)?;
    wal.open(&log_site(&copy)).map_err(|fault| {
        // The copy is temporary, so the error must name the original path.
        let copy = copy.to_string_lossy();
        let original = source.log().to_string_lossy();
        Error::DataDir(fault.to_string().replace(&*copy, &original))
    })
}

/// Opens the database that matches the log. Also returns its consistent index.
fn open_database(dir: &Path, log: &Opened, scratch: &Path) -> Result<(BoltDatabase, Index), Error> {
    let open = |path: &Path| -> Result<_, Error> {
        let database = BoltDatabase::open(path)?.ignoring_etcdd_buckets();
        let parse = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_be_bytes);
        let index = database.file().read_value(META, CONSISTENT_INDEX, parse)?;
        Ok((database, Index(index.unwrap_or(0))))
    };
    let first = log.marker.position.index;
    let last = log.last.index;
    let mut path = dir.join(DB);
    // Like etcd, start from an empty database if there is none. The log must then be untrimmed.
    let size = fs::metadata(&path).map(|metadata| metadata.len()).map_err(|error| error.kind());
    if matches!(size, Ok(0) | Err(io::ErrorKind::NotFound)) {
        path = scratch.join(DB);
        write(&path, |writer| {
            [KEY, META].iter().try_for_each(|name| writer.bucket(name.as_bytes()))
        })?;
    }
    let (mut database, mut db_index) = open(&path)?;
    // The member may have stopped after receiving a snapshot, but before installing it.
    let received_snapshot = dir.join(format!("{:016x}.snap.db", first.0));
    if db_index < first && received_snapshot.exists() {
        (database, db_index) = open(&received_snapshot)?;
        if db_index > last {
            return Err(Error::DataDir(format!(
                "{} is not installed yet: start the member with etcd, and stop it with SIGTERM",
                received_snapshot.display()
            )));
        }
    }
    if (first..=last).contains(&db_index) {
        return Ok((database, db_index));
    }
    if path.starts_with(scratch) && !received_snapshot.exists() {
        return Err(Error::DataDir(format!(
            "database file ({}) of the backend is missing, and the raft log begins after entry \
             {first}: replace this member, or restore a snapshot",
            dir.join(DB).display()
        )));
    }
    Err(Error::DataDir(format!(
        "{} has the entries up to {db_index}, but the raft log reaches from {first} to {last}: \
         replace this member, or restore it with etcdutl snapshot restore --skip-hash-check",
        dir.join(DB).display()
    )))
}

/// Returns the membership and the v2 store, and the log position at which they were recorded. The
/// caller must apply the entries after that position.
fn members(
    database: &BoltDatabase,
    dir: &Path,
    opened_log: &Opened,
    consistent_index: Index,
) -> Result<(Members, SnapV2Store, Position), Error> {
    let marker = opened_log.marker.position;
    // Before etcd 3.6, the member list in the database can miss changes, or still contain the
    // members of the cluster that a restored snapshot came from. So use the `.snap` file.
    if database.version(CLUSTER, CLUSTER_VERSION)? < Some(etcd_version(6)) {
        let (members, v2_store) = snap::read(dir, marker)?;
        return Ok((members, v2_store, marker));
    }
    Ok((
        database.file().members()?,
        SnapV2Store::default(),
        log::position_at(opened_log, consistent_index),
    ))
}
