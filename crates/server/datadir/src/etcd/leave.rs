//! Converts a data directory of etcdd to one on which etcd starts, with the same ids.
//!
//! The directory of a closed cluster suits etcd 3.4 to 3.7, and all members must be converted. That
//! of an open cluster keeps its version and its entries, so the other members can keep running.

use std::path::Path;
use std::sync::Arc;

use backend::Backend;
use prost::Message;
use proto::raftpb::{ConfChange, ConfChangeType};
use raftlog::Opened;
use state::{Level, Machine, Published};
use units::{Entry, EntryKind, Index, Time};

use super::handover::Handover;
use super::{
    DB, HashKv, WAL, database, entries, hash_kv, is_used_by_etcd, snap, snap_folder, wal_folder,
};
use crate::convert::{Stopped, check_fit, site};
use crate::directory::{Owner, sync};
use crate::progress::Tell;
use crate::source::Source;
use crate::target::{Target, lock, make, undone};
use crate::{
    Conversion, Converted, DataDir, DataLocation, Error, LogPart, Parts, Progress, log, machine,
};

impl Conversion {
    /// Writes a data directory for etcd instead of other parts, and compares its database with the
    /// source. If this fails, nothing is left. If it is interrupted, no server opens the directory,
    /// and it can be run again.
    ///
    /// When etcd has started on the new directory, the source must not be used again.
    ///
    /// # Errors
    ///
    /// As [`run`](Self::run).
    pub fn to_etcd(
        &self,
        parts: &Parts,
        tell: &mut dyn FnMut(Progress),
    ) -> Result<Converted, Error> {
        let (_, wal) = parts.logs.choose(Some(WAL))?;
        let stopped = Stopped::find_convertible(parts, &self.data_dir, self.wal_dir.as_deref())?;
        let source = stopped.hold()?;
        let target = Target::begin(&self.output_dir, &[&stopped.root, source.log()])?;
        let converted = target.undo_on_error(|| {
            Departure::open(&stopped, &source, &target, tell)?.write(&*wal, &self.output_dir, tell)
        })?;
        target.finish_for_etcd()?;
        Ok(converted)
    }

    /// Replaces the files of a member of an open cluster with those for etcd, while the other
    /// members may run. Only `data_dir` and `wal_dir` are used. At most one of the two programs
    /// accepts the directory at any time, and another call continues an interrupted one.
    ///
    /// Returns `None` if the directory is etcd's already, or if an earlier call has written and
    /// compared the files.
    ///
    /// # Errors
    ///
    /// As [`run`](Self::run), or the cluster is closed.
    pub fn to_etcd_in_place(
        &self,
        parts: &Parts,
        tell: &mut dyn FnMut(Progress),
    ) -> Result<Option<Converted>, Error> {
        let (root, wal_dir) = (&self.data_dir, self.wal_dir.as_deref());
        let member = root.join("member");
        if !member.is_dir() {
            return Err(no_data(root));
        }
        let _lock = lock(&member)?;
        let handover = Handover::new(root, wal_dir);
        if Owner::of(root)? == Owner::Leaving {
            return handover.finish().map(|()| None);
        }
        if is_used_by_etcd(root)? {
            return handover.tidy().map(|()| None);
        }
        // The locks keep a server out until the old files are removed.
        let (converted, _source) = self.prepare(&handover, parts, tell)?;
        handover.commit()?;
        handover.finish()?;
        Ok(Some(converted))
    }

    /// Writes the new files of a conversion in place. Also returns the locks on the old ones.
    pub(super) fn prepare(
        &self,
        handover: &Handover<'_>,
        parts: &Parts,
        tell: Tell<'_>,
    ) -> Result<(Converted, Source), Error> {
        let (_, wal) = parts.logs.choose(Some(WAL))?;
        let stopped = Stopped::find_convertible(parts, &self.data_dir, self.wal_dir.as_deref())?;
        if stopped.root != self.data_dir {
            return Err(Error::DataDir(format!(
                "the member's data is in {}: convert it with --output-dir",
                stopped.root.display()
            )));
        }
        let source = stopped.hold()?;
        let written = handover.abandon().and_then(|()| {
            let target = Target::begin(&handover.new_root(), &[source.log()])?;
            let departure = Departure::open(&stopped, &source, &target, tell)?;
            if departure.published.open_version().is_none() {
                return Err(closed(&stopped.root, &departure.published));
            }
            let converted = departure.write(&*wal, &handover.new_root(), tell)?;
            target.finish_for_etcd()?;
            Ok(converted)
        });
        let converted = written.map_err(|error| undone(error, handover.abandon()))?;
        Ok((converted, source))
    }
}

/// A copy of a member's data that etcd can continue from.
struct Departure<'a> {
    stopped: &'a Stopped,
    source: &'a Source,
    opened: Opened,
    published: Arc<Published>,
    /// Keeps the engine of `published` open.
    _backend: Arc<dyn Backend>,
}

impl<'a> Departure<'a> {
    fn open(
        stopped: &'a Stopped,
        source: &'a Source,
        target: &Target,
        tell: Tell<'_>,
    ) -> Result<Self, Error> {
        let (opened, backend) = stopped.open_copy(source, target, tell)?;
        let published = apply_committed(&opened, &backend)?;
        if published.applied.index == Index(0) {
            return Err(no_data(&stopped.root));
        }
        if published.open_version().is_none() {
            check_no_v2(&opened, &published, &stopped.root)?;
            check_no_limits(&opened, &published, &stopped.root)?;
        }
        let departure = Self { stopped, source, opened, published, _backend: backend };
        if departure.published.open_version().is_some() {
            departure.check_open()?;
        }
        Ok(departure)
    }

    /// Checks that etcd can take the place of a member of an open cluster.
    fn check_open(&self) -> Result<(), Error> {
        let (root, log) = (&self.stopped.root, self.source.log());
        let location = DataLocation { root, wal_dir: Some(log), skips_syncs: false };
        let chosen = &self.stopped.chosen;
        let contents = DataDir::at(&location, chosen).inspect(chosen)?;
        if contents.note.is_some() || !contents.has_engine {
            return Err(Error::DataDir(format!(
                "the data in {} is damaged or outdated: replace this member",
                root.display()
            )));
        }
        log::each_entry(&self.opened, self.published.applied.index, &mut |entry| {
            if entries::transition(&entry).is_none() {
                return Ok(());
            }
            let why = "it closes or opens the cluster, and is not applied yet; start this member \
                       with etcdd, wait until it is ready, and stop it with SIGTERM";
            Err(entries::failed(&entry, log, why))
        })
    }

    /// Writes the database, the `.snap` file and the log to a new data directory.
    fn write(self, wal: &dyn LogPart, root: &Path, tell: Tell<'_>) -> Result<Converted, Error> {
        let Self { stopped, source, opened, published, .. } = &self;
        let (folder, is_open) = (snap_folder(root), published.open_version().is_some());
        make(&folder)?;
        let records = if is_open {
            database::dump_open(&folder.join(DB), published, tell)?
        } else {
            database::dump(&folder.join(DB), published, tell)?
        };
        snap::write(&folder, published)?;
        sync(&folder)?;
        let new = wal.create(&site(&wal_folder(root)), opened.identity)?;
        log::copy(opened, new, &machine::marker(published), &mut |entry| {
            if is_open {
                Ok(entry)
            } else {
                entries::for_etcd(entry, &published.auth, source.log())
            }
        })?;
        let HashKv { hash, revision, compacted } = hash_kv(&folder.join(DB), 0)?;
        let names = stopped.chosen.names.clone();
        Ok(Converted {
            from: (names.log, names.engine),
            to: (WAL.to_owned(), "bbolt".to_owned()),
            revision,
            compacted,
            hash,
            records,
            entries: opened.last.index.0 - published.applied.index.0,
            repaired: opened.repaired.clone(),
        })
    }
}

fn no_data(root: &Path) -> Error {
    Error::DataDir(format!("{} holds no data", root.display()))
}

/// Applies the committed entries that the engine lacks after a crash, unless etcd can apply them.
/// An older etcd does not know all commands of a closed cluster.
fn apply_committed(opened: &Opened, backend: &Arc<dyn Backend>) -> Result<Arc<Published>, Error> {
    let mut machine = machine::open(backend, 0)?;
    check_fit(opened, machine.published())?;
    let (commit, mut last_transition) = (opened.hard_state.commit, Index(0));
    log::each_entry(opened, machine.published().applied.index, &mut |entry| {
        if entry.index <= commit && entries::transition(&entry).is_some() {
            last_transition = entry.index;
        }
        Ok(())
    })?;
    apply_up_to(opened, &mut machine, last_transition)?;
    // etcd applies the other entries of an open cluster, also one at which this member has stopped.
    if machine.published().open_version().is_none() || machine.published().applied.index == Index(0)
    {
        apply_up_to(opened, &mut machine, commit)?;
    }
    machine::compact(&mut machine)?;
    Ok(Arc::clone(machine.published()))
}

fn apply_up_to(opened: &Opened, machine: &mut Machine, last: Index) -> Result<(), Error> {
    let mut goes_on = true;
    log::each_chunk(opened, machine.published().applied.index, &mut |mut chunk| {
        chunk.retain(|entry| {
            // Whether a learner is admitted depends on a flag of the member, so etcd must decide.
            goes_on &= entry.index <= last && !adds_learner(entry);
            goes_on
        });
        machine.apply(Time::default(), &chunk)?;
        Ok(())
    })
}

/// Fails if the state has data of the v2 API, or if an entry after it may create some.
fn check_no_v2(opened: &Opened, published: &Published, root: &Path) -> Result<(), Error> {
    let mut has_data = published.v2()?.has_data()?;
    log::each_chunk(opened, published.applied.index, &mut |chunk| {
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

/// The refusal to convert a member of a closed cluster in place.
fn closed(root: &Path, published: &Published) -> Error {
    let members = published.members.current.values();
    let urls: Vec<&str> = members.filter_map(|one| Some(&**one.client_urls.first()?)).collect();
    Error::DataDir(format!(
        "the cluster of {} is closed, so etcd cannot run in it: start this member and run `etcdctl \
         migrate reopen --endpoints={}`, or stop all members and convert each with --output-dir",
        root.display(),
        urls.join(",")
    ))
}

/// Fails if the state has quotas or limits of users, or if an entry after it changes them. etcd
/// would drop them silently.
fn check_no_limits(opened: &Opened, published: &Published, root: &Path) -> Result<(), Error> {
    let mut has_limits = !published.limits().is_empty();
    log::each_entry(opened, published.applied.index, &mut |entry| {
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
