//! Writes a snapshot file from the data directory of a stopped etcdd or etcd member.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use bolt::digest::Hasher;
use recovery::safe_revision::{self, SafeRevision};
use state::Published;
use units::Index;

use super::import::{EtcdImport, lock_etcd_files};
use super::{DB, database, default_wal_dir, is_used_by_etcd};
use crate::convert::{ReplayedState, StoppedMember, check_durable};
use crate::directory::{io_error, salvage_hint, sync_dir};
use crate::progress::ProgressFn;
use crate::source::LockedSource;
use crate::target::{TargetDir, parent_dir, remove_tree};
use crate::{Error, Parts, Progress, machine};

/// The learner limit for replaying the log. None is enforced, because a restore replaces the saved
/// membership anyway.
pub(super) const LEARNERS_MAX: usize = usize::MAX;

/// The settings for saving a data directory to a snapshot file. The fields mirror the arguments of
/// `etcdutl snapshot save`.
#[derive(Clone, Debug)]
pub struct SnapshotSave {
    /// The data directory. It is not modified, and no server may use it during the save.
    pub data_dir: PathBuf,
    /// The Raft log directory, if it is outside the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The snapshot file to write. Its disk also needs space for a copy of the data directory.
    pub file: PathBuf,
}

/// Describes the state in a saved snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedSnapshot {
    /// The latest revision.
    pub revision: i64,
    /// The index of the last applied log entry.
    pub index: u64,
}

impl SnapshotSave {
    /// Replays the log on a copy of the engine, writes the file, and verifies it against that copy.
    /// The file is renamed into place only when it is complete.
    ///
    /// As with `--force-new-cluster`, all entries are applied. The commit index on disk lags
    /// behind, so the cluster may have acknowledged entries beyond it.
    ///
    /// # Errors
    ///
    /// Returns [`Error::InUse`] if a server is using the directory. Also fails if the directory is
    /// empty or damaged, if its log lacks entries that the member has applied, or on an I/O error.
    pub fn run(
        &self,
        parts: &Parts,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<SavedSnapshot, Error> {
        let root = &self.data_dir;
        self.check_output_path()?;
        if is_used_by_etcd(root)? {
            let stores = parts.choose(None, None)?;
            check_durable(&stores)?;
            let source = lock_etcd_files(
                root,
                self.wal_dir.clone().unwrap_or_else(|| default_wal_dir(root)),
            )?;
            return self.with_scratch(root, &source, |target| {
                let import =
                    EtcdImport::load(root, &source, (&stores, LEARNERS_MAX), target, on_progress)?;
                let (machine, _) = import.replay_log()?;
                self.write(machine.published(), None, target, on_progress)
            });
        }
        let member = StoppedMember::find(parts, root, self.wal_dir.as_deref())?;
        let source = member.lock()?;
        self.with_scratch(&member.root, &source, |target| {
            let ReplayedState { mut machine, is_log_stale, .. } =
                member.replay_log(&source, LEARNERS_MAX, target, on_progress)?;
            if is_log_stale {
                return Err(Error::DataDir(format!(
                    "the raft log in {} lacks entries that the member has applied, so the last \
                     writes may be missing: if its log is in another directory, set --wal-dir to \
                     that; {}",
                    source.log().display(),
                    salvage_hint(root, self.wal_dir.as_deref())
                )));
            }
            machine::finish_compaction(&mut machine)?;
            self.write(machine.published(), None, target, on_progress)
        })
    }

    /// Checks that the output path is a regular file, or does not exist yet.
    pub(super) fn check_output_path(&self) -> Result<(), Error> {
        let file = &self.file;
        if file.file_name().is_none() || file.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            return Err(Error::DataDir(format!("{} is not a regular file", file.display())));
        }
        Ok(())
    }

    /// Runs `step` with a temporary directory next to the snapshot file.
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
        // `discard` keeps a directory that already existed, such as one from an interrupted
        // attempt.
        remove_tree(&scratch)?;
        sync_dir(dir)?;
        Ok(saved)
    }

    /// Writes the state to a temporary file, appends the SHA-256, and renames the file into place.
    pub(super) fn write(
        &self,
        published: &Published,
        safe_revision: Option<SafeRevision>,
        target: &TargetDir,
        on_progress: ProgressFn<'_>,
    ) -> Result<SavedSnapshot, Error> {
        if published.applied.index == Index(0) {
            return Err(Error::DataDir(format!("{} holds no data", self.data_dir.display())));
        }
        let draft = target.scratch.join(DB);
        database::dump(&draft, published, safe_revision, on_progress)?;
        finish_file(&draft, &self.file)?;
        Ok(SavedSnapshot {
            revision: published.snapshot.revision().0,
            index: published.applied.index.0,
        })
    }
}

/// Returns a safe revision for a state that may lack writes which clients have seen.
pub(super) fn safe_revision_of(published: &Published) -> SafeRevision {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_s = since_epoch.as_secs().cast_signed();
    let saved = published.snapshot.revision().0;
    SafeRevision { saved, safe: safe_revision::choose(now_s, saved, now_s) }
}

/// Appends the SHA-256 to the database in `draft`, and renames it to `file`.
pub(super) fn finish_file(draft: &Path, file: &Path) -> Result<(), Error> {
    let renamed = append_digest(draft).and_then(|()| fs::rename(draft, file));
    renamed.map_err(|error| io_error("writing", file, &error))
}

fn append_digest(path: &Path) -> io::Result<()> {
    let mut file = File::options().read(true).append(true).open(path)?;
    let mut hasher = Hasher::new();
    io::copy(&mut file, &mut hasher)?;
    file.write_all(&hasher.finish())?;
    file.sync_all()
}
