//! Writes a snapshot file from the data directory of a stopped member, of etcdd or of etcd.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bolt::digest::Hasher;
use state::Published;
use units::Index;

use super::import::{EtcdImport, lock_etcd_files};
use super::{DB, database, default_wal_dir, is_used_by_etcd};
use crate::convert::{ReplayedState, StoppedMember, check_durable};
use crate::directory::{io_error, sync_dir};
use crate::progress::ProgressFn;
use crate::source::LockedSource;
use crate::target::{TargetDir, parent_dir, remove_tree};
use crate::{Error, Parts, Progress, machine};

/// A restore replaces all members, so the limit of learners has no effect on the saved data.
pub(super) const LEARNERS_MAX: usize = usize::MAX;

/// A data directory, and the snapshot file that is to get its data. The fields are the arguments
/// of `etcdutl snapshot save`.
#[derive(Clone, Debug)]
pub struct Save {
    /// The data directory. It is only read, and no server may use it meanwhile.
    pub data_dir: PathBuf,
    /// The directory of its raft log, if this is not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The snapshot file. Its disk needs room for a copy of the data directory, too.
    pub file: PathBuf,
}

/// The state that a snapshot file has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedSnapshot {
    /// The newest revision.
    pub revision: i64,
    /// The index of the last entry of the log that was applied.
    pub index: u64,
    /// The directory of the raft log, if the log lacks entries that the member has applied. The
    /// last writes may be missing then, so the caller should warn.
    pub outdated_log: Option<PathBuf>,
}

impl Save {
    /// Applies the log to a copy of the engine, writes the file, and compares the two. The file
    /// gets its name when it is complete.
    ///
    /// All entries count, as with `--force-new-cluster`: the commit index on the disk lags, so the
    /// cluster may have acknowledged the entries after it.
    ///
    /// # Errors
    ///
    /// [`Error::InUse`] if a server uses the directory. Otherwise it has no data or is damaged, or
    /// the disk fails.
    pub fn run(
        &self,
        parts: &Parts,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<SavedSnapshot, Error> {
        let root = &self.data_dir;
        self.check_file()?;
        if is_used_by_etcd(root)? {
            let chosen = parts.choose(None, None)?;
            check_durable(&chosen)?;
            let source = lock_etcd_files(
                root,
                self.wal_dir.clone().unwrap_or_else(|| default_wal_dir(root)),
            )?;
            return self.with_scratch(root, &source, |target| {
                let import =
                    EtcdImport::load(root, &source, (&chosen, LEARNERS_MAX), target, on_progress)?;
                let (machine, _) = import.replay_log()?;
                self.write(machine.published(), target, on_progress)
            });
        }
        let stopped = StoppedMember::find(parts, root, self.wal_dir.as_deref())?;
        let source = stopped.lock()?;
        self.with_scratch(&stopped.root, &source, |target| {
            let ReplayedState { mut machine, is_log_stale, .. } =
                stopped.replay_log(&source, LEARNERS_MAX, target, on_progress)?;
            machine::finish_compaction(&mut machine)?;
            let outdated_log = is_log_stale.then(|| source.log().to_owned());
            Ok(SavedSnapshot {
                outdated_log,
                ..self.write(machine.published(), target, on_progress)?
            })
        })
    }

    pub(super) fn check_file(&self) -> Result<(), Error> {
        let file = &self.file;
        if file.file_name().is_none() || file.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            return Err(Error::DataDir(format!("{} is not a regular file", file.display())));
        }
        Ok(())
    }

    /// Runs a step with a temporary directory beside the file.
    pub(super) fn with_scratch<T>(
        &self,
        root: &Path,
        source: &LockedSource,
        step: impl FnOnce(&TargetDir) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let dir = parent_dir(&self.file).unwrap_or(&self.file);
        fs::metadata(dir).map_err(|error| io_error("stat", dir, &error))?;
        let scratch = self.file.with_added_extension("work");
        let target = TargetDir::create(&scratch, &[&root.join("member"), source.log()])?;
        let saved = target.undo_on_error(|| step(&target))?;
        target.discard()?;
        // An interrupted attempt may have created the directory, which `discard` keeps then.
        remove_tree(&scratch)?;
        sync_dir(dir)?;
        Ok(saved)
    }

    pub(super) fn write(
        &self,
        published: &Published,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<SavedSnapshot, Error> {
        if published.applied.index == Index(0) {
            return Err(Error::DataDir(format!("{} holds no data", self.data_dir.display())));
        }
        let path = target.scratch.join(DB);
        database::dump(&path, published, on_progress)?;
        let renamed = append_digest(&path).and_then(|()| fs::rename(&path, &self.file));
        renamed.map_err(|error| io_error("writing", &self.file, &error))?;
        Ok(SavedSnapshot {
            revision: published.snapshot.revision().0,
            index: published.applied.index.0,
            outdated_log: None,
        })
    }
}

fn append_digest(path: &Path) -> io::Result<()> {
    let (mut file, mut hasher) =
        (File::options().read(true).append(true).open(path)?, Hasher::new());
    io::copy(&mut file, &mut hasher)?;
    file.write_all(&hasher.finish())?;
    file.sync_all()
}
