//! Converts a data directory of etcdd to one on which etcd 3.4 to 3.7 starts, with the same ids.

use std::path::Path;
use std::sync::Arc;

use backend::Backend;
use prost::Message;
use proto::raftpb::{ConfChange, ConfChangeType};
use raftlog::Opened;
use state::Published;
use units::{Entry, EntryKind, Index, Time};

use super::{DB, HashKv, WAL, database, entries, hash_kv, snap, snap_folder, wal_folder};
use crate::convert::{Stopped, check_fit, site};
use crate::directory::sync;
use crate::progress::Tell;
use crate::target::{Target, make};
use crate::{Conversion, Converted, Error, Parts, Progress, log, machine};

impl Conversion {
    /// Writes a data directory for etcd instead of other parts, and compares its database with the
    /// source. If this fails, nothing is left. If it is interrupted, no server opens the directory,
    /// and it can be run again.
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
        let stopped = Stopped::find(parts, &self.data_dir, self.wal_dir.as_deref())?;
        let source = stopped.hold()?;
        let target = Target::begin(&self.output_dir, &[&stopped.root, source.log()])?;
        let converted = target.undo_on_error(|| {
            let (opened, backend) = stopped.open_copy(&source, &target, tell)?;
            let published = apply_committed(&opened, &backend)?;
            if published.applied.index == Index(0) {
                return Err(Error::DataDir(format!("{} holds no data", stopped.root.display())));
            }
            check_no_v2(&opened, &published, &stopped.root)?;
            let folder = snap_folder(&self.output_dir);
            let records = write_state(&folder, &published, tell)?;
            let new = wal.create(&site(&wal_folder(&self.output_dir)), opened.identity)?;
            let translate = &mut |entry| entries::for_etcd(entry, &published.auth, source.log());
            log::copy(&opened, new, &machine::marker(&published), translate)?;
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
                repaired: opened.repaired,
            })
        })?;
        target.finish_for_etcd()?;
        Ok(converted)
    }
}

/// Applies the committed entries that the engine lacks after a crash. An older etcd does not know
/// all their commands.
fn apply_committed(opened: &Opened, backend: &Arc<dyn Backend>) -> Result<Arc<Published>, Error> {
    let mut machine = machine::open(backend, 0)?;
    check_fit(opened, machine.published())?;
    let mut goes_on = true;
    log::each_chunk(opened, machine.published().applied.index, &mut |mut chunk| {
        chunk.retain(|entry| {
            // Whether a learner is admitted depends on a flag of the member, so etcd must decide.
            goes_on &= entry.index <= opened.hard_state.commit && !adds_learner(entry);
            goes_on
        });
        machine.apply(Time::default(), &chunk)?;
        Ok(())
    })?;
    machine::compact(&mut machine)?;
    Ok(Arc::clone(machine.published()))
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
        "{} cannot be converted: it has keys, directories, users or roles of the v2 API; delete \
         them, or move without them by etcdutl snapshot save --data-dir and etcd's own etcdutl \
         snapshot restore",
        root.display()
    )))
}

fn adds_learner(entry: &Entry) -> bool {
    entry.kind == EntryKind::ConfChange
        && ConfChange::decode(entry.data.clone())
            .is_ok_and(|change| change.r#type() == ConfChangeType::ConfChangeAddLearnerNode)
}

/// Writes the database and the `.snap` file. Returns the number of records.
fn write_state(folder: &Path, published: &Published, tell: Tell<'_>) -> Result<u64, Error> {
    make(folder)?;
    let records = database::dump(&folder.join(DB), published, tell)?;
    snap::write(folder, published)?;
    sync(folder)?;
    Ok(records)
}
