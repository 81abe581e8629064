//! Writes a snapshot file from the intact data in a damaged data directory.
//!
//! The snapshot contains the engine's state, plus the valid log entries that follow it. If the
//! engine is missing or damaged, the log alone is enough, provided that it has never been trimmed.

use std::path::{Path, PathBuf};

use consensus::Start;
use state::ReplicatedState;
use units::{Entry, Index, Time};

use super::is_used_by_etcd;
use super::save::{LEARNERS_MAX, SnapshotSave, safe_revision_of};
use crate::convert::{StoppedMember, log_site};
use crate::log::for_each_chunk;
use crate::progress::ProgressFn;
use crate::source::LockedSource;
use crate::target::TargetDir;
use crate::{Error, Parts, Progress, machine};

/// Describes what a salvage recovered, and what damage it found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SalvageReport {
    /// The latest revision in the snapshot file.
    pub revision: i64,
    /// The index of the last entry that was applied.
    pub index: u64,
    /// The number of entries that were replayed from the log, on top of the engine's state.
    pub replayed: u64,
    /// The highest index that the member is known to have committed.
    pub committed: u64,
    /// The reason why the engine was not used, if it was missing or damaged.
    pub engine_damage: Option<String>,
    /// The reason why later entries may be missing, if the log was not intact.
    pub log_damage: Option<String>,
}

/// A temporary copy of a damaged data directory.
struct DamagedCopy<'a> {
    save: &'a SnapshotSave,
    original: &'a StoppedMember,
    target: &'a TargetDir,
    log: PathBuf,
    engine: PathBuf,
}

impl SnapshotSave {
    /// Like [`run`](Self::run), but accepts a missing or damaged log or engine.
    ///
    /// # Errors
    ///
    /// Returns [`Error::InUse`] if a server is using the directory. Also fails if it contains no
    /// intact state, or on an I/O error.
    pub fn salvage(
        &self,
        parts: &Parts,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<SalvageReport, Error> {
        self.check_output_path()?;
        if is_used_by_etcd(&self.data_dir)? {
            return Err(Error::DataDir(format!(
                "{} was written by etcd: use etcdutl snapshot save, or if its log is damaged, \
                 restore member/snap/db with etcdutl snapshot restore --skip-hash-check",
                self.data_dir.display()
            )));
        }
        let original = &StoppedMember::find(parts, &self.data_dir, self.wal_dir.as_deref())?;
        let source = LockedSource::lock([original.log.clone(), original.engine.clone()])?;
        self.with_scratch(&original.root, &source, |target| {
            let copies = ["log", "engine"].map(|name| target.scratch.join(name));
            source.copy(&copies, on_progress)?;
            let [log, engine] = copies;
            DamagedCopy { save: self, original, target, log, engine }.salvage(on_progress)
        })
    }
}

impl DamagedCopy<'_> {
    /// Salvages from the member's engine, or from an empty one if that is missing or damaged.
    fn salvage(&self, on_progress: ProgressFn<'_>) -> Result<SalvageReport, Error> {
        // The damaged engine may still show how far the member had applied its log.
        let mut committed = self.original.high_water_mark()?.0;
        let damage = if self.original.stores.engine.is_there(&self.engine) {
            match self.salvage_with(&self.engine, None, &mut committed, on_progress) {
                Err(Error::Engine(
                    fault @ (backend::Fault::Corrupt { .. } | backend::Fault::Foreign { .. }),
                )) => self.describe_with_original_paths(&fault),
                salvaged => return salvaged,
            }
        } else {
            format!("the engine in {} is missing", self.original.engine.display())
        };
        let empty = self.target.scratch.join("empty");
        self.salvage_with(&empty, Some(damage), &mut committed, on_progress)
    }

    /// Replays the log on the engine in the directory `engine`, and writes the snapshot file.
    /// Raises `committed` to the engine's applied index, even if a later step fails.
    fn salvage_with(
        &self,
        engine: &Path,
        engine_damage: Option<String>,
        committed: &mut u64,
        on_progress: ProgressFn<'_>,
    ) -> Result<SalvageReport, Error> {
        let backend = self.original.stores.engine.open_for_tools(engine)?;
        let mut machine = machine::open(&backend, LEARNERS_MAX)?;
        let engine_index = machine.published().applied.index.0;
        *committed = engine_index.max(*committed);
        let log_damage = self.replay(&mut machine)?;
        if machine.published().applied.index == Index(0) {
            let engine = engine_damage.unwrap_or_else(|| "the engine is empty".to_owned());
            let log = log_damage.unwrap_or_else(|| "the raft log is empty".to_owned());
            return Err(Error::DataDir(format!(
                "nothing can be salvaged: {engine}; {log}; use another member's data or a backup"
            )));
        }
        machine::finish_compaction(&mut machine)?;
        let safe_revision = Some(safe_revision_of(machine.published()));
        let saved =
            self.save.write(machine.published(), safe_revision, self.target, on_progress)?;
        Ok(SalvageReport {
            revision: saved.revision,
            index: saved.index,
            replayed: saved.index - engine_index,
            committed: *committed,
            engine_damage,
            log_damage,
        })
    }

    /// Applies the log entries after the machine's applied index. Returns a description of the
    /// log's damage, if any.
    fn replay(&self, machine: &mut ReplicatedState) -> Result<Option<String>, Error> {
        let log = &self.original.stores.log;
        let site = log_site(&self.log);
        let marker = machine::marker(machine.published());
        let path = self.original.log.display();
        let applied = marker.position;
        if self.original.stores.names.uses_journal() {
            return Ok(Some("this member's newest entries are only in its journal".to_owned()));
        }
        if !log.is_there(&site)? {
            return Ok(Some(format!(
                "the raft log in {path} is missing; if it is elsewhere, set --wal-dir"
            )));
        }
        let mut apply =
            |entries: Vec<Entry>| Ok(machine.apply(Time::default(), &entries).map(drop)?);
        match log.open(&site) {
            Ok(opened_log) if Start::of(&opened_log, &marker).is_ok() => {
                for_each_chunk(&opened_log, applied.index, &mut apply)?;
                self.original.check_log_owner(opened_log.identity, machine)?;
                Ok(opened_log.repaired.map(|_| {
                    format!("the last write to the raft log in {path} is incomplete or damaged")
                }))
            }
            Ok(opened_log) => {
                self.original.check_log_owner(opened_log.identity, machine)?;
                let index = applied.index;
                Ok(Some(format!("the raft log in {path} does not continue from index {index}")))
            }
            Err(fault @ (raftlog::Fault::Corrupt { .. } | raftlog::Fault::Foreign { .. })) => {
                let salvaged = log.salvage(&site, applied.index)?;
                let mut entries = salvaged.entries.into_iter().peekable();
                // Skip the engine's last applied entry. If the log has a different term at that
                // index, the log has diverged from the engine. The entry is then not skipped, so
                // the check below fails and nothing is applied.
                entries.next_if(|entry| (entry.index, entry.term) == (applied.index, applied.term));
                let next = applied.index.next();
                if entries
                    .peek()
                    .is_some_and(|entry| entry.index == next && entry.term >= applied.term)
                {
                    entries.try_for_each(|entry| apply(vec![entry]))?;
                }
                if let Some(owner) = salvaged.identity {
                    self.original.check_log_owner(owner, machine)?;
                }
                Ok(Some(self.describe_with_original_paths(&fault)))
            }
            Err(fault) => Err(fault.into()),
        }
    }

    /// Formats a fault, and replaces the temporary paths in it with the original ones.
    fn describe_with_original_paths(&self, fault: &impl ToString) -> String {
        let paths = [(&self.log, &self.original.log), (&self.engine, &self.original.engine)];
        paths.into_iter().fold(fault.to_string(), |text, (copy, original)| {
            text.replace(&*copy.to_string_lossy(), &original.to_string_lossy())
        })
    }
}
