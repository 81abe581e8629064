//! Converts a stopped member's data directory to a different storage engine or Raft log. This file
//! also defines [`StoppedMember`], which the other offline tools use to read a data directory.
//!
//! ```text
//!   source (locked) ──► temporary copy ──► opened with the old components ──► hashed
//!                                              │ records, entries
//!   unfinished output ──► written by the new components ──► reopened, hashed ──► finished
//! ```
//!
//! Opening an engine modifies its files, so the conversion opens a copy and leaves the source
//! untouched. The output is marked as unfinished until the last step, and no server opens an
//! unfinished directory. So the output cannot be used after a crash, or if the converted data
//! differs from the source.

mod keyspace;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use backend::Backend;
use consensus::{Start, StartMismatch};
use home::HighWaterMark;
use lifecycle::StopReason;
use raftlog::{Identity, Opened};
use state::{Published, ReplicatedState};
use units::{Index, Time};

use self::keyspace::KeyspaceSummary;
use crate::clean_stop::engine_progress;
use crate::directory::{StoreNames, log_dir_name};
use crate::etcd::separate_dir;
use crate::log::{LogDigest, for_each_chunk};
use crate::progress::ProgressFn;
use crate::source::LockedSource;
use crate::target::TargetDir;
use crate::{ChosenStores, Error, LogSite, Parts, Progress, Step, machine};

/// The settings of a conversion: the source, the destination, and the new components.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conversion {
    /// The source data directory. No server may use it during the conversion. Only
    /// [`to_etcd_in_place`](Self::to_etcd_in_place) modifies it.
    pub data_dir: PathBuf,
    /// The source's Raft log directory, if it is outside the data directory (`--wal-dir`).
    pub wal_dir: Option<PathBuf>,
    /// The new data directory, which must be empty or missing. During the conversion, it needs
    /// twice as much space as the source.
    pub output_dir: PathBuf,
    /// The new engine. `None` keeps the source's engine.
    pub backend: Option<String>,
    /// The new Raft log. `None` keeps the source's Raft log.
    pub raft_log: Option<String>,
}

/// The result of a conversion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Converted {
    /// The names of the source's Raft log and engine.
    pub from: (String, String),
    /// The names of the new directory's Raft log and engine.
    pub to: (String, String),
    /// The latest revision of the keyspace, at which `hash` was computed.
    pub revision: i64,
    /// The revision of the last compaction; −1 if there was none.
    pub compacted: i64,
    /// The keyspace hash, as printed by `etcdctl endpoint hashkv`.
    pub hash: u32,
    /// The number of records in all tables.
    pub records: u64,
    /// The number of log entries after the log's snapshot marker. A member loads these when it
    /// starts.
    pub entries: u64,
    /// Describes the torn write that a crash had left at the end of the source's log, and that the
    /// conversion discarded. `None` if the log was intact.
    pub repaired: Option<String>,
}

impl Conversion {
    /// Runs the conversion, and reports progress to `on_progress`.
    ///
    /// After a failure, the unfinished output stays on disk. No server opens it, and the next
    /// attempt replaces it.
    ///
    /// # Errors
    ///
    /// Returns [`Error::InUse`], without creating anything, if a server is using the source. Also
    /// fails if the source is damaged or was not written by etcdd, if the output directory is not
    /// empty, if a component is unavailable or not durable, or if the converted data differs from
    /// the source.
    pub fn run(
        &self,
        parts: impl Into<Parts>,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<Converted, Error> {
        let parts = parts.into();
        let member =
            StoppedMember::find_convertible(&parts, &self.data_dir, self.wal_dir.as_deref())?;
        let from = member.stores.names.clone();
        let to = StoreNames {
            log: self.raft_log.clone().unwrap_or_else(|| from.log.clone()),
            engine: self.backend.clone().unwrap_or_else(|| from.engine.clone()),
        };
        if to.uses_journal() {
            return Err(Error::DataDir(format!("--raft-log={}: there is no such log", to.log)));
        }
        let new_stores = choose_stores(&parts, &to)?;
        check_durable(&new_stores)?;
        // Lock the source first, so that no output is left behind if it is in use.
        let source = member.lock()?;
        let target =
            TargetDir::create(&self.output_dir, &[&self.data_dir, &member.root, source.log()])?;
        let log = target.member.join(log_dir_name(&to.log));
        let engine = target.member.join(&to.engine);
        let (before, repaired) = {
            let (opened_log, backend) = member.open_copy(&source, &target, on_progress)?;
            let summary =
                DataDirSummary::read((&opened_log, &backend), (Step::Hash, None), on_progress)?;
            summary.keyspace.copy_records(
                &backend,
                &*new_stores.engine.open(&engine)?,
                on_progress,
            )?;
            summary.log.copy_entries(
                &opened_log,
                new_stores.log.create(&log_site(&log), opened_log.identity)?,
                on_progress,
            )?;
            (summary, opened_log.repaired)
        };
        target.copy_recovery_files(&member.root.join("member"))?;
        // Reopen the new directory, to verify what has actually reached the disk.
        let after = {
            let (opened_log, backend) = open_stores(&new_stores, &log, &engine)?;
            DataDirSummary::read(
                (&opened_log, &backend),
                (Step::Check, Some(before.keyspace.records)),
                on_progress,
            )?
        };
        before.compare(&after)?;
        target.finish(&to)?;
        // The source stays locked until the new directory is finished.
        drop(source);
        Ok(Converted {
            from: (from.log, from.engine),
            to: (to.log, to.engine),
            revision: before.keyspace.revision,
            compacted: before.keyspace.compacted,
            hash: before.keyspace.hash,
            records: before.keyspace.records,
            entries: before.log.entries,
            repaired,
        })
    }
}

/// The location and the components of a stopped etcdd member's data.
pub(crate) struct StoppedMember {
    /// The data directory.
    pub(crate) root: PathBuf,
    /// The components that wrote the directory.
    pub(crate) stores: ChosenStores,
    /// The Raft log's directory.
    pub(crate) log: PathBuf,
    /// The engine's directory.
    pub(crate) engine: PathBuf,
}

/// The state of a stopped member after all entries of its log have been applied.
pub(crate) struct ReplayedState {
    pub(crate) machine: ReplicatedState,
    /// The member ID and the cluster ID.
    pub(crate) identity: Identity,
    /// Whether the log lacks the engine's last applied entry, or ends before the high-water mark.
    ///
    /// This is harmless if the member crashed while installing a snapshot, or if the directory was
    /// copied while the member was running: the engine's state is valid in both cases. But the log
    /// may also be a leftover from before the member was started with `--wal-dir`. The latest
    /// writes are then in the log at `--wal-dir`.
    pub(crate) is_log_stale: bool,
}

impl StoppedMember {
    /// Finds the data that a member with this `--data-dir` and `--wal-dir` uses.
    pub(crate) fn find(parts: &Parts, root: &Path, wal_dir: Option<&Path>) -> Result<Self, Error> {
        // An early release converted etcd's data into a separate directory, with its own log.
        let (root, wal_dir) = match separate_dir::find(root)? {
            Some(separate) => (separate, None),
            None => (root.to_owned(), wal_dir),
        };
        let member = root.join("member");
        let names = StoreNames::of(&root)?;
        let log = wal_dir.map_or_else(|| member.join(log_dir_name(&names.log)), Path::to_owned);
        separate_dir::check_log(&member, &member.join(log_dir_name(&names.log)), &log)?;
        Ok(Self {
            stores: choose_stores(parts, &names)?,
            log,
            engine: member.join(&names.engine),
            root,
        })
    }

    /// Like [`find`](Self::find), but rejects a member that uses a journal, which has no Raft log.
    pub(crate) fn find_convertible(
        parts: &Parts,
        root: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<Self, Error> {
        let member = Self::find(parts, root, wal_dir)?;
        if member.stores.names.uses_journal() {
            return Err(Error::DataDir(format!(
                "{} belongs to a journal's member, and cannot be converted: to change the engine, \
                 start the member with an empty directory; to leave the journal, run etcdutl \
                 snapshot save and restore the file",
                root.display()
            )));
        }
        Ok(member)
    }

    /// Locks the log and the engine.
    pub(crate) fn lock(&self) -> Result<LockedSource, Error> {
        check_stores_exist(&self.stores, &self.log, &self.engine)?;
        LockedSource::lock([self.log.clone(), self.engine.clone()])
    }

    pub(crate) fn high_water_mark(&self) -> Result<Index, Error> {
        Ok(Index(HighWaterMark::at(&self.root.join("member")).read()?))
    }

    /// Like [`open_copy_unchecked`](Self::open_copy_unchecked), but rejects a log that ends before
    /// the high-water mark. The new directory has no high-water mark, so its member could not
    /// detect the missing entries.
    pub(crate) fn open_copy(
        &self,
        source: &LockedSource,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<(Opened, Arc<dyn Backend>), Error> {
        let (opened_log, backend) = self.open_copy_unchecked(source, target, on_progress)?;
        let synced = self.high_water_mark()?;
        let last = opened_log.last.index;
        if last < synced {
            return Err(Error::DataDir(StopReason::StaleLog { synced, last }.to_string()));
        }
        Ok((opened_log, backend))
    }

    /// Copies the log and the engine to the target's scratch directory, and opens them there.
    fn open_copy_unchecked(
        &self,
        source: &LockedSource,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<(Opened, Arc<dyn Backend>), Error> {
        let copies = ["log", "engine"].map(|name| target.scratch.join(name));
        source.copy(&copies, on_progress)?;
        let backend = self.stores.engine.open_for_tools(&copies[1]).map_err(Error::Engine)?;
        let progress = engine_progress(&self.root.join("member"), &*backend)?;
        let opened_log = self.stores.log.open_for_engine(&log_site(&copies[0]), &progress);
        Ok((opened_log.map_err(Error::Raftlog)?, backend))
    }

    /// Checks that the member that wrote the log belongs to the engine's cluster. Call this after
    /// the log has been applied.
    pub(crate) fn check_log_owner(
        &self,
        owner: Identity,
        machine: &ReplicatedState,
    ) -> Result<(), Error> {
        let members = &machine.published().members;
        let id = owner.node;
        let is_known = members.current.contains_key(&id) || members.removed.contains(&id);
        if is_known || members.current.is_empty() || self.stores.names.uses_journal() {
            return Ok(());
        }
        Err(Error::DataDir(format!(
            "the raft log in {} was written by member {id}, which the data does not list: the log \
             belongs to another cluster, or the member had not finished joining; set --wal-dir to \
             the right log, or run etcdutl snapshot salvage with an empty directory as --wal-dir",
            self.log.display()
        )))
    }

    /// Opens a temporary copy of the member's data, and applies all log entries to it, including
    /// uncommitted ones.
    pub(crate) fn replay_log(
        &self,
        source: &LockedSource,
        learners_max: usize,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<ReplayedState, Error> {
        let (opened_log, backend) = self.open_copy_unchecked(source, target, on_progress)?;
        let mut machine = machine::open(&backend, learners_max)?;
        let applied = machine::marker(machine.published());
        let is_log_stale = match Start::of(&opened_log, &applied) {
            Ok(_) => {
                for_each_chunk(&opened_log, applied.position.index, &mut |chunk| {
                    machine.apply(Time::default(), &chunk)?;
                    Ok(())
                })?;
                self.check_log_owner(opened_log.identity, &machine)?;
                opened_log.last.index < self.high_water_mark()?
            }
            // A member that uses a journal has no entries on disk, so its engine is always ahead.
            Err(StartMismatch::EngineAhead) => !self.stores.names.uses_journal(),
            Err(StartMismatch::LogAhead) => {
                return Err(Error::DataDir(format!(
                    "the raft log in {} begins after the engine's last entry: use a copy that \
                     was made while the member was stopped",
                    source.log().display()
                )));
            }
        };
        Ok(ReplayedState { machine, identity: opened_log.identity, is_log_stale })
    }
}

/// The name of the in-memory engine, and of the in-memory Raft log.
const IN_MEMORY: &str = "memory";

fn not_durable_error(flag: &str) -> Error {
    Error::DataDir(format!("{flag} stores nothing on disk, and cannot be converted from or to"))
}

/// Looks up the components with these names.
fn choose_stores(parts: &Parts, names: &StoreNames) -> Result<ChosenStores, Error> {
    // If the in-memory components are not compiled in, `Parts::choose` would suggest enabling their
    // feature, although they cannot be converted anyway.
    if names.log == IN_MEMORY && parts.logs.get(IN_MEMORY).is_none() {
        return Err(not_durable_error("--raft-log=memory"));
    }
    if names.engine == IN_MEMORY && parts.engines.get(IN_MEMORY).is_none() {
        return Err(not_durable_error("--backend=memory"));
    }
    if names.uses_journal() {
        return Ok(parts.choose_for_journal(Some(&names.engine))?);
    }
    Ok(parts.choose(Some(&names.log), Some(&names.engine))?)
}

/// Fails unless both the Raft log and the engine store their data on disk.
pub(crate) fn check_durable(stores: &ChosenStores) -> Result<(), Error> {
    let StoreNames { log, engine } = &stores.names;
    let volatile_flag = match (stores.log.is_durable(), stores.engine.is_durable()) {
        (false, _) => format!("--raft-log={log}"),
        (_, false) => format!("--backend={engine}"),
        _ => return Ok(()),
    };
    Err(not_durable_error(&volatile_flag))
}

pub(crate) fn check_stores_exist(
    stores: &ChosenStores,
    log: &Path,
    engine: &Path,
) -> Result<(), Error> {
    let problem = if !stores.log.is_there(&log_site(log)).map_err(Error::Raftlog)? {
        format!(
            "the raft log in {} is missing: if it is in another directory, set --wal-dir to that",
            log.display()
        )
    } else if !stores.engine.is_there(engine) {
        format!("database file ({}) of the backend is missing", engine.display())
    } else {
        return Ok(());
    };
    Err(Error::DataDir(format!("{problem}; etcdutl snapshot salvage saves the data that is left")))
}

/// Opens the Raft log and the engine, which locks both.
fn open_stores(
    stores: &ChosenStores,
    log: &Path,
    engine: &Path,
) -> Result<(Opened, Arc<dyn Backend>), Error> {
    let opened_log = stores.log.open(&log_site(log)).map_err(Error::Raftlog)?;
    let backend = stores.engine.open_for_tools(engine).map_err(Error::Engine)?;
    Ok((opened_log, backend))
}

/// Hashes and counts of a data directory's content, used to compare the output with the source.
#[derive(Debug, PartialEq, Eq)]
struct DataDirSummary {
    keyspace: KeyspaceSummary,
    log: LogDigest,
}

impl DataDirSummary {
    /// Reads all data, and checks that a member could start from it.
    fn read(
        (opened_log, backend): (&Opened, &Arc<dyn Backend>),
        (step, total): (Step, Option<u64>),
        on_progress: ProgressFn<'_>,
    ) -> Result<Self, Error> {
        let published = machine::published(backend)?;
        check_log_matches_engine(opened_log, &published)?;
        let keyspace = KeyspaceSummary::read(&published, (step, total), on_progress)?;
        Ok(Self { keyspace, log: LogDigest::read(opened_log)? })
    }

    /// Checks that the converted data equals the source.
    fn compare(&self, after: &Self) -> Result<(), Error> {
        if self == after {
            return Ok(());
        }
        Err(Error::DataDir(format!(
            "the converted data differs from the source, so servers will not open the new \
             directory: source {self:?}, converted {after:?}"
        )))
    }
}

/// Returns the location of a Raft log in `directory`, with fsync enabled.
pub(crate) fn log_site(directory: &Path) -> LogSite<'_> {
    LogSite { directory, skips_syncs: false }
}

/// Checks that the log continues from the engine's applied index, so that a member could start.
pub(crate) fn check_log_matches_engine(
    opened_log: &Opened,
    published: &Published,
) -> Result<(), Error> {
    Start::of(opened_log, &machine::marker(published)).map_err(|mismatch| {
        let relation = match mismatch {
            StartMismatch::EngineAhead => "ends before",
            StartMismatch::LogAhead => "begins after",
        };
        Error::DataDir(format!(
            "the raft log {relation} entry {}, the last one that the engine has applied: start the \
                 member with its present raft log and engine, stop it, and convert it then",
            published.applied.index
        ))
    })?;
    Ok(())
}
