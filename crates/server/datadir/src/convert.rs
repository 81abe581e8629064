//! Converts a data directory: moves its data to another engine or another raft log.
//!
//! ```text
//!   source ──► copy ──► opened by the source's parts ──► hashed
//!     locked meanwhile        │ records, entries
//!   unfinished ──► written by the new parts ──► closed, opened again, hashed ──► finished
//! ```
//!
//! Opening an engine changes its files. The conversion therefore opens a copy, and the source stays
//! as it is, bit for bit. No server opens the new directory before its last note is written. This
//! also holds after a crash, and when the converted data differs from the source.

mod keyspace;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use backend::Backend;
use consensus::{Start, StartMismatch};
use home::HighWaterMark;
use lifecycle::StopReason;
use raftlog::{Identity, Opened};
use state::{Machine, Published};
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

/// A data directory to convert, its destination, and the new parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conversion {
    /// The source. No server may use it meanwhile. Only
    /// [`to_etcd_in_place`](Self::to_etcd_in_place) changes it.
    pub data_dir: PathBuf,
    /// The directory of the source's raft log, if this is not in the data directory (`--wal-dir`).
    pub wal_dir: Option<PathBuf>,
    /// The new data directory. It must be empty or missing. During the conversion it needs twice
    /// the space of the source.
    pub output_dir: PathBuf,
    /// The new engine. `None` keeps the source's engine.
    pub backend: Option<String>,
    /// The new raft log. `None` keeps the source's raft log.
    pub raft_log: Option<String>,
}

/// The result of a conversion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Converted {
    /// The names of the source's raft log and engine.
    pub from: (String, String),
    /// The names of the new directory's raft log and engine.
    pub to: (String, String),
    /// The newest revision of the keyspace. The hash is of this revision.
    pub revision: i64,
    /// The revision of the last compaction; −1 if there was none.
    pub compacted: i64,
    /// etcd's hash of the keyspace, as `etcdctl endpoint hashkv` shows it.
    pub hash: u32,
    /// The number of records in all tables.
    pub records: u64,
    /// The number of log entries after the log's marker. A member starts with these.
    pub entries: u64,
    /// A description of what a crash had left at the end of the source's log. The copy was opened
    /// without it. `None` if there was nothing to repair.
    pub repaired: Option<String>,
}

impl Conversion {
    /// Runs the conversion and reports its progress to `on_progress`. If it fails, its unfinished output
    /// stays on disk. No server opens that output, and the next attempt replaces it.
    ///
    /// # Errors
    ///
    /// [`Error::InUse`] if a server uses the source. In this case nothing has been created. Other
    /// errors mean that the source is damaged or was not written by etcdd, that the output
    /// directory is not empty, that a part is missing or stores nothing on disk, or that the
    /// converted data differs from the source.
    pub fn run(
        &self,
        parts: impl Into<Parts>,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<Converted, Error> {
        let parts = parts.into();
        let stopped =
            StoppedMember::find_convertible(&parts, &self.data_dir, self.wal_dir.as_deref())?;
        let from = stopped.chosen.names.clone();
        let to = StoreNames {
            log: self.raft_log.clone().unwrap_or_else(|| from.log.clone()),
            engine: self.backend.clone().unwrap_or_else(|| from.engine.clone()),
        };
        if to.uses_journal() {
            return Err(Error::DataDir(format!("--raft-log={}: there is no such log", to.log)));
        }
        let new_stores = choose(&parts, &to)?;
        check_durable(&new_stores)?;
        // The source is locked before anything is created, so that a refusal leaves no output.
        let source = stopped.lock()?;
        let target =
            TargetDir::create(&self.output_dir, &[&self.data_dir, &stopped.root, source.log()])?;
        let log = target.member.join(log_dir_name(&to.log));
        let engine = target.member.join(&to.engine);
        let (before, repaired) = {
            let (opened, backend) = stopped.open_copy(&source, &target, on_progress)?;
            let summary =
                DataDirSummary::read((&opened, &backend), (Step::Hash, None), on_progress)?;
            summary.keyspace.copy_records(
                &backend,
                &*new_stores.engine.open(&engine)?,
                on_progress,
            )?;
            summary.log.copy_entries(
                &opened,
                new_stores.log.create(&log_site(&log), opened.identity)?,
                on_progress,
            )?;
            (summary, opened.repaired)
        };
        // The new directory is opened again, because only this shows what is on the disk.
        let after = {
            let (opened, backend) = open_stores(&new_stores, &log, &engine)?;
            DataDirSummary::read(
                (&opened, &backend),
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

/// The data of a member of etcdd that does not run.
pub(crate) struct StoppedMember {
    /// The data directory.
    pub(crate) root: PathBuf,
    /// The parts that wrote it.
    pub(crate) chosen: ChosenStores,
    pub(crate) log: PathBuf,
    pub(crate) engine: PathBuf,
}

/// The state of a stopped member after all entries of its log.
pub(crate) struct ReplayedState {
    pub(crate) machine: Machine,
    /// The ids of the member and its cluster.
    pub(crate) identity: Identity,
    /// Whether the log lacks the engine's last entry, or ends before the high-water mark.
    ///
    /// No write is missing after a crash during the installation of a snapshot, and a copy of a
    /// running member has a state that existed. But the log may also be left over from before the
    /// member got a `--wal-dir`. Then the last writes are in that directory.
    pub(crate) is_log_stale: bool,
}

impl StoppedMember {
    /// Finds the data that a member with this `--data-dir` and `--wal-dir` uses.
    pub(crate) fn find(parts: &Parts, root: &Path, wal_dir: Option<&Path>) -> Result<Self, Error> {
        let (root, wal_dir) = match separate_dir::find(root)? {
            Some(separate) => (separate, None),
            None => (root.to_owned(), wal_dir),
        };
        let (member, names) = (root.join("member"), StoreNames::of(&root)?);
        let log = wal_dir.map_or_else(|| member.join(log_dir_name(&names.log)), Path::to_owned);
        separate_dir::check_log(&member, &member.join(log_dir_name(&names.log)), &log)?;
        Ok(Self { chosen: choose(parts, &names)?, log, engine: member.join(&names.engine), root })
    }

    /// Like [`find`](Self::find), but refuses a journal's member, because it has no raft log.
    pub(crate) fn find_convertible(
        parts: &Parts,
        root: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<Self, Error> {
        let stopped = Self::find(parts, root, wal_dir)?;
        if stopped.chosen.names.uses_journal() {
            return Err(Error::DataDir(format!(
                "{} belongs to a journal's member, and cannot be converted: to change the engine, \
                 start the member with an empty directory; to leave the journal, run etcdutl \
                 snapshot save and restore the file",
                root.display()
            )));
        }
        Ok(stopped)
    }

    /// Locks the log and the engine.
    pub(crate) fn lock(&self) -> Result<LockedSource, Error> {
        check_stores_exist(&self.chosen, &self.log, &self.engine)?;
        LockedSource::lock([self.log.clone(), self.engine.clone()])
    }

    pub(crate) fn high_water_mark(&self) -> Result<Index, Error> {
        Ok(Index(HighWaterMark::at(&self.root.join("member")).read()?))
    }

    /// Like [`open_copy_unchecked`](Self::open_copy_unchecked), but refuses a stale log. The new directory
    /// has no mark, so its member would not notice.
    pub(crate) fn open_copy(
        &self,
        source: &LockedSource,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<(Opened, Arc<dyn Backend>), Error> {
        let (opened, backend) = self.open_copy_unchecked(source, target, on_progress)?;
        let (synced, last) = (self.high_water_mark()?, opened.last.index);
        if last < synced {
            return Err(Error::DataDir(StopReason::StaleLog { synced, last }.to_string()));
        }
        Ok((opened, backend))
    }

    /// Copies the log and the engine to the target's temporary folder, and opens them there.
    fn open_copy_unchecked(
        &self,
        source: &LockedSource,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<(Opened, Arc<dyn Backend>), Error> {
        let copies = ["log", "engine"].map(|name| target.scratch.join(name));
        source.copy(&copies, on_progress)?;
        let backend = self.chosen.engine.open_for_tools(&copies[1]).map_err(Error::Engine)?;
        let progress = engine_progress(&self.root.join("member"), &*backend)?;
        let opened = self.chosen.log.open_for_engine(&log_site(&copies[0]), &progress);
        Ok((opened.map_err(Error::Raftlog)?, backend))
    }

    /// Checks, after the log was applied, that the cluster knows the member that wrote it.
    pub(crate) fn check_log_owner(&self, owner: Identity, machine: &Machine) -> Result<(), Error> {
        let (members, id) = (&machine.published().members, owner.node);
        let is_known = members.current.contains_key(&id) || members.removed.contains(&id);
        if is_known || members.current.is_empty() || self.chosen.names.uses_journal() {
            return Ok(());
        }
        Err(Error::DataDir(format!(
            "the raft log in {} was written by member {id}, which the data does not list: the log \
             belongs to another cluster, or the member had not finished joining; set --wal-dir to \
             the right log, or run etcdutl snapshot salvage with an empty directory as --wal-dir",
            self.log.display()
        )))
    }

    /// Opens a copy, and applies all entries of its log.
    pub(crate) fn replay_log(
        &self,
        source: &LockedSource,
        learners_max: usize,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<ReplayedState, Error> {
        let (opened, backend) = self.open_copy_unchecked(source, target, on_progress)?;
        let mut machine = machine::open(&backend, learners_max)?;
        let applied = machine::marker(machine.published());
        let is_log_stale = match Start::of(&opened, &applied) {
            Ok(_) => {
                for_each_chunk(&opened, applied.position.index, &mut |chunk| {
                    machine.apply(Time::default(), &chunk)?;
                    Ok(())
                })?;
                self.check_log_owner(opened.identity, &machine)?;
                opened.last.index < self.high_water_mark()?
            }
            // The engine of a journal's member is all of its state.
            Err(StartMismatch::EngineAhead) => !self.chosen.names.uses_journal(),
            Err(StartMismatch::LogAhead) => {
                return Err(Error::DataDir(format!(
                    "the raft log in {} begins after the engine's last entry: use a copy that \
                     was made while the member was stopped",
                    source.log().display()
                )));
            }
        };
        Ok(ReplayedState { machine, identity: opened.identity, is_log_stale })
    }
}

/// The name of etcdd's in-memory parts.
const IN_MEMORY: &str = "memory";

fn not_durable_error(part: &str) -> Error {
    Error::DataDir(format!("{part} stores nothing on disk, and cannot be converted from or to"))
}

fn choose(parts: &Parts, names: &StoreNames) -> Result<ChosenStores, Error> {
    // The in-memory parts may not be compiled in. Then `Parts::choose` would recommend their
    // feature, but this would not help.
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

pub(crate) fn check_durable(chosen: &ChosenStores) -> Result<(), Error> {
    let StoreNames { log, engine } = &chosen.names;
    let forgets = match (chosen.log.is_durable(), chosen.engine.is_durable()) {
        (false, _) => format!("--raft-log={log}"),
        (_, false) => format!("--backend={engine}"),
        _ => return Ok(()),
    };
    Err(not_durable_error(&forgets))
}

fn check_stores_exist(chosen: &ChosenStores, log: &Path, engine: &Path) -> Result<(), Error> {
    let missing = if !chosen.log.is_there(&log_site(log)).map_err(Error::Raftlog)? {
        format!(
            "the raft log in {} is missing: if it is in another directory, set --wal-dir to that",
            log.display()
        )
    } else if !chosen.engine.is_there(engine) {
        format!("database file ({}) of the backend is missing", engine.display())
    } else {
        return Ok(());
    };
    Err(Error::DataDir(format!("{missing}; etcdutl snapshot salvage saves the data that is left")))
}

/// Opens the raft log and the engine. This locks both.
fn open_stores(
    chosen: &ChosenStores,
    log: &Path,
    engine: &Path,
) -> Result<(Opened, Arc<dyn Backend>), Error> {
    let opened = chosen.log.open(&log_site(log)).map_err(Error::Raftlog)?;
    let backend = chosen.engine.open_for_tools(engine).map_err(Error::Engine)?;
    Ok((opened, backend))
}

/// The content of a data directory, for comparison.
#[derive(Debug, PartialEq, Eq)]
struct DataDirSummary {
    keyspace: KeyspaceSummary,
    log: LogDigest,
}

impl DataDirSummary {
    /// Reads all data, and checks that a member could start from it.
    fn read(
        (opened, backend): (&Opened, &Arc<dyn Backend>),
        (step, total): (Step, Option<u64>),
        on_progress: ProgressFn<'_>,
    ) -> Result<Self, Error> {
        let published = machine::published(backend)?;
        check_log_matches_engine(opened, &published)?;
        let keyspace = KeyspaceSummary::read(&published, (step, total), on_progress)?;
        Ok(Self { keyspace, log: LogDigest::read(opened)? })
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

pub(crate) fn log_site(directory: &Path) -> LogSite<'_> {
    LogSite { directory, skips_syncs: false }
}

/// Checks that a member could start from this log and this state.
pub(crate) fn check_log_matches_engine(
    opened: &Opened,
    published: &Published,
) -> Result<(), Error> {
    Start::of(opened, &machine::marker(published)).map_err(|mismatch| {
        let how = match mismatch {
            StartMismatch::EngineAhead => "ends before",
            StartMismatch::LogAhead => "begins after",
        };
        Error::DataDir(format!(
            "the raft log {how} entry {}, the last one that the engine has applied: start the \
                 member with its present raft log and engine, stop it, and convert it then",
            published.applied.index
        ))
    })?;
    Ok(())
}
