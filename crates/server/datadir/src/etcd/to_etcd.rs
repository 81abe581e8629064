//! Converts an etcdd data directory to one that etcd can start on, with the same member and cluster
//! IDs.
//!
//! For an etcdd-only cluster, the result works with etcd 3.4 to 3.7, and all members must be
//! converted. For a mixed cluster of etcd and etcdd, the cluster version and the log entries stay
//! unchanged, so the other members can keep running.

use std::path::Path;
use std::sync::Arc;

use backend::Backend;
use prost::Message;
use proto::raftpb::{ConfChange, ConfChangeType};
use raftlog::Opened;
use state::{Level, Published, ReplicatedState};
use units::{Entry, EntryKind, Index, Time};

use super::to_etcd_swap::ToEtcdSwap;
use super::{
    DB, FileHashKv, WAL, database, default_wal_dir, entries, hash_kv, is_used_by_etcd, snap,
    snap_dir,
};
use crate::convert::{StoppedMember, check_log_matches_engine, log_site};
use crate::directory::{DirOwner, sync_dir};
use crate::progress::ProgressFn;
use crate::source::LockedSource;
use crate::target::{TargetDir, create_dirs, lock_dir, with_cleanup_error};
use crate::{
    Conversion, Converted, DataDir, DataLocation, Error, LogPart, Parts, Progress, log, machine,
};

impl Conversion {
    /// Writes an etcd data directory to `output_dir`, and verifies its database against the source.
    /// A failure leaves no output behind. After an interruption, no server opens the output, and
    /// the conversion can be run again.
    ///
    /// Once etcd has started on the new directory, the source must not be used again.
    ///
    /// # Errors
    ///
    /// Same as [`run`](Self::run).
    pub fn to_etcd(
        &self,
        parts: &Parts,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<Converted, Error> {
        let (_, wal) = parts.logs.choose(Some(WAL))?;
        let member =
            StoppedMember::find_convertible(parts, &self.data_dir, self.wal_dir.as_deref())?;
        let source = member.lock()?;
        let target = TargetDir::create(&self.output_dir, &[&member.root, source.log()])?;
        let converted = target.undo_on_error(|| {
            EtcdExport::open(&member, &source, &target, on_progress)?.write(
                &*wal,
                &self.output_dir,
                on_progress,
            )
        })?;
        target.finish_for_etcd()?;
        Ok(converted)
    }

    /// Converts a member of a mixed cluster to etcd in place. The other members may keep running.
    /// Only `data_dir` and `wal_dir` are used. At no point do both etcd and etcdd accept the
    /// directory. If the conversion is interrupted, a second call resumes it.
    ///
    /// Returns `None` if the directory already belongs to etcd, or if this call only finished
    /// moving the files that an earlier call wrote and verified.
    ///
    /// # Errors
    ///
    /// Same as [`run`](Self::run). Also fails if the cluster is etcdd-only.
    pub fn to_etcd_in_place(
        &self,
        parts: &Parts,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<Option<Converted>, Error> {
        let root = &self.data_dir;
        let wal_dir = self.wal_dir.as_deref();
        let member = root.join("member");
        if !member.is_dir() {
            return Err(no_data_error(root));
        }
        let _lock = lock_dir(&member)?;
        let swap = ToEtcdSwap::new(root, wal_dir);
        if DirOwner::of(root)? == DirOwner::ConvertingToEtcd {
            return swap.finish().map(|()| None);
        }
        if is_used_by_etcd(root)? {
            return swap.clean_up().map(|()| None);
        }
        // Hold the locks until the old files are deleted, so that no server starts on them.
        let (converted, _source) = self.prepare(&swap, parts, on_progress)?;
        swap.commit()?;
        swap.finish()?;
        Ok(Some(converted))
    }

    /// Writes the new files for an in-place conversion. Also returns the locks on the old files.
    pub(super) fn prepare(
        &self,
        swap: &ToEtcdSwap<'_>,
        parts: &Parts,
        on_progress: ProgressFn<'_>,
    ) -> Result<(Converted, LockedSource), Error> {
        let (_, wal) = parts.logs.choose(Some(WAL))?;
        let member =
            StoppedMember::find_convertible(parts, &self.data_dir, self.wal_dir.as_deref())?;
        if member.root != self.data_dir {
            return Err(Error::DataDir(format!(
                "the member's data is in {}: convert it with --output-dir",
                member.root.display()
            )));
        }
        let source = member.lock()?;
        let written = swap.abort().and_then(|()| {
            let target = TargetDir::create(&swap.new_root(), &[source.log()])?;
            let export = EtcdExport::open(&member, &source, &target, on_progress)?;
            if export.published.mixed_version().is_none() {
                return Err(etcdd_only_error(&member.root, &export.published));
            }
            let converted = export.write(&*wal, &swap.new_root(), on_progress)?;
            target.finish_for_etcd()?;
            Ok(converted)
        });
        let converted = written.map_err(|error| with_cleanup_error(error, swap.abort()))?;
        Ok((converted, source))
    }
}

/// An opened copy of a member's data, checked and ready to be written in etcd's format.
struct EtcdExport<'a> {
    member: &'a StoppedMember,
    source: &'a LockedSource,
    opened_log: Opened,
    published: Arc<Published>,
    /// Keeps the engine of `published` open.
    _backend: Arc<dyn Backend>,
}

impl<'a> EtcdExport<'a> {
    fn open(
        member: &'a StoppedMember,
        source: &'a LockedSource,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<Self, Error> {
        let (opened_log, backend) = member.open_copy(source, target, on_progress)?;
        let published = apply_committed(&opened_log, &backend)?;
        if published.applied.index == Index(0) {
            return Err(no_data_error(&member.root));
        }
        if published.mixed_version().is_none() {
            check_no_v2(&opened_log, &published, &member.root)?;
            check_no_limits(&opened_log, &published, &member.root)?;
        }
        let export = Self { member, source, opened_log, published, _backend: backend };
        if export.published.mixed_version().is_some() {
            export.check_mixed_member()?;
        }
        Ok(export)
    }

    /// Checks that etcd can replace this member of a mixed cluster.
    fn check_mixed_member(&self) -> Result<(), Error> {
        let root = &self.member.root;
        let log = self.source.log();
        let location = DataLocation { root, wal_dir: Some(log), skips_syncs: false };
        let stores = &self.member.stores;
        let contents = DataDir::at(&location, stores).inspect(stores)?;
        if contents.repair_marker.is_some() || !contents.has_engine {
            return Err(Error::DataDir(format!(
                "the data in {} is damaged or outdated: replace this member",
                root.display()
            )));
        }
        log::for_each_entry(&self.opened_log, self.published.applied.index, &mut |entry| {
            if entries::migration_command(&entry).is_none() {
                return Ok(());
            }
            let reason = "it finishes or begins a migration, and is not applied yet; start this \
                       member with etcdd, wait until it is ready, and stop it with SIGTERM";
            Err(entries::entry_error(&entry, log, reason))
        })
    }

    /// Writes the database, the `.snap` file and the log to a new data directory.
    fn write(
        self,
        wal: &dyn LogPart,
        root: &Path,
        on_progress: ProgressFn<'_>,
    ) -> Result<Converted, Error> {
        let Self { member, source, opened_log, published, .. } = &self;
        let dir = snap_dir(root);
        let is_mixed = published.mixed_version().is_some();
        create_dirs(&dir)?;
        let records = if is_mixed {
            database::dump_mixed(&dir.join(DB), published, on_progress)?
        } else {
            database::dump(&dir.join(DB), published, None, on_progress)?
        };
        snap::write(&dir, published)?;
        sync_dir(&dir)?;
        let new = wal.create(&log_site(&default_wal_dir(root)), opened_log.identity)?;
        log::copy(opened_log, new, &machine::marker(published), &mut |entry| {
            if is_mixed {
                Ok(entry)
            } else {
                entries::to_etcd(entry, &published.auth, source.log())
            }
        })?;
        let FileHashKv { hash, revision, compacted } = hash_kv(&dir.join(DB), 0)?;
        let names = member.stores.names.clone();
        Ok(Converted {
            from: (names.log, names.engine),
            to: (WAL.to_owned(), "bbolt".to_owned()),
            revision,
            compacted,
            hash,
            records,
            entries: opened_log.last.index.0 - published.applied.index.0,
            repaired: opened_log.repaired.clone(),
        })
    }
}

fn no_data_error(root: &Path) -> Error {
    Error::DataDir(format!("{} holds no data", root.display()))
}

/// Applies the committed entries that are missing from the engine, for example after a crash.
///
/// For an etcdd-only cluster, this applies all of them if possible, because older etcd versions do
/// not support all of its commands. For a mixed cluster, it stops after the last entry that
/// switches between mixed and etcdd-only.
fn apply_committed(
    opened_log: &Opened,
    backend: &Arc<dyn Backend>,
) -> Result<Arc<Published>, Error> {
    let mut machine = machine::open(backend, 0)?;
    check_log_matches_engine(opened_log, machine.published())?;
    let commit = opened_log.hard_state.commit;
    let mut last_transition = Index(0);
    log::for_each_entry(opened_log, machine.published().applied.index, &mut |entry| {
        if entry.index <= commit && entries::migration_command(&entry).is_some() {
            last_transition = entry.index;
        }
        Ok(())
    })?;
    apply_up_to(opened_log, &mut machine, last_transition)?;
    // In a mixed cluster, leave the remaining entries to etcd. They may include an entry that etcdd
    // cannot apply, but etcd can.
    if machine.published().mixed_version().is_none()
        || machine.published().applied.index == Index(0)
    {
        apply_up_to(opened_log, &mut machine, commit)?;
    }
    machine::finish_compaction(&mut machine)?;
    Ok(Arc::clone(machine.published()))
}

fn apply_up_to(
    opened_log: &Opened,
    machine: &mut ReplicatedState,
    last: Index,
) -> Result<(), Error> {
    let mut should_apply = true;
    log::for_each_chunk(opened_log, machine.published().applied.index, &mut |mut chunk| {
        chunk.retain(|entry| {
            // Stop before an entry that adds a learner. Its result depends on `--max-learners`,
            // which is unknown here, so leave it to etcd.
            should_apply &= entry.index <= last && !adds_learner(entry);
            should_apply
        });
        machine.apply(Time::default(), &chunk)?;
        Ok(())
    })
}

/// Fails if the state contains v2 API data, or if an unapplied entry may create some.
fn check_no_v2(opened_log: &Opened, published: &Published, root: &Path) -> Result<(), Error> {
    let mut has_data = published.v2()?.has_data()?;
    log::for_each_chunk(opened_log, published.applied.index, &mut |chunk| {
        let entries = chunk.into_iter().filter(|entry| entry.kind == EntryKind::Normal);
        has_data |= entries
            .filter_map(|entry| state::v2::request(&state::decode(entry.data).ok()?))
            .any(|request| request.stored_bytes().is_some());
        Ok(())
    })?;
    if !has_data {
        return Ok(());
    }
    Err(Error::DataDir(format!(
        "{} cannot be converted: it has keys, directories, users or roles of the v2 API; start \
         this member and delete them, or move without them by etcdutl snapshot save --data-dir and \
         etcd's own etcdutl snapshot restore",
        root.display()
    )))
}

/// Returns the error for an in-place conversion of a member of an etcdd-only cluster.
fn etcdd_only_error(root: &Path, published: &Published) -> Error {
    let members = published.members.current.values();
    let urls: Vec<&str> =
        members.filter_map(|member| Some(&**member.client_urls.first()?)).collect();
    Error::DataDir(format!(
        "the cluster of {} is closed, so etcd cannot run in it: start this member and run `etcdctl \
         migrate reopen --endpoints={}`, or stop all members and convert each with --output-dir",
        root.display(),
        urls.join(",")
    ))
}

/// Fails if the state contains prefix quotas or per-user rate limits, or if an unapplied entry
/// changes them. etcd would silently drop them.
fn check_no_limits(opened_log: &Opened, published: &Published, root: &Path) -> Result<(), Error> {
    let mut has_limits = !published.limits().is_empty();
    log::for_each_entry(opened_log, published.applied.index, &mut |entry| {
        has_limits |= entry.kind == EntryKind::Normal
            && state::decode(entry.data)
                .is_ok_and(|it| state::required_level(&it) == Level::LIMITS);
        Ok(())
    })?;
    if !has_limits {
        return Ok(());
    }
    Err(Error::DataDir(format!(
        "{} cannot be converted: it has quotas or limits of users, which etcd does not know; \
         start this member and remove them with etcdctl quota delete and etcdctl limit delete, or \
         move without them by etcdutl snapshot save --data-dir and etcd's own etcdutl snapshot \
         restore",
        root.display()
    )))
}

fn adds_learner(entry: &Entry) -> bool {
    entry.kind == EntryKind::ConfChange
        && ConfChange::decode(entry.data.clone())
            .is_ok_and(|change| change.r#type() == ConfChangeType::ConfChangeAddLearnerNode)
}
