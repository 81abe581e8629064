//! Converts a stopped etcd member's data directory in place, so that etcdd can start on it. This is
//! called *adopting* the directory.
//!
//! `import.rs` writes the new files if the whole cluster is stopped, and `mixed_import.rs` does so
//! if the other members are running. `from_etcd_swap.rs` then replaces etcd's files with the new
//! ones.

use std::fs;
use std::path::{Path, PathBuf};

use lifecycle::peer_versions::ConversionPeers;
use state::Member;

use super::from_etcd_swap::FromEtcdSwap;
use super::import::{EtcdFiles, EtcdImport, lock_etcd_files};
use super::mixed_import::MixedImport;
use super::{default_wal_dir, separate_dir, snap_dir};
use crate::directory::{DirOwner, io_error, log_dir_name};
use crate::progress::ProgressFn;
use crate::source::LockedSource;
use crate::target::{TargetDir, lock_dir, with_cleanup_error};
use crate::{ChosenStores, Error, Progress, StoreNames};

/// The settings of a starting member, whose data directory may belong to etcd.
#[derive(Clone, Debug)]
pub struct AdoptionSettings {
    /// `--data-dir`
    pub data_dir: PathBuf,
    /// `--wal-dir`
    pub wal_dir: Option<PathBuf>,
    /// `--max-learners`. It must be the limit with which etcd applied its entries.
    pub learners_max: usize,
    /// The member's Raft log and engine.
    pub stores: ChosenStores,
}

/// A callback that determines whether the given members are running or stopped.
type ProbePeersFn<'a> = &'a mut dyn FnMut(&[Member]) -> Result<ConversionPeers, Error>;

/// Converts the data directory if it belongs to etcd, or resumes an interrupted conversion. An
/// early etcdd release wrote the converted data to a separate directory. If there is one, this
/// function moves that data into the data directory. Afterwards, all of the member's data is in the
/// data directory and the log directory.
///
/// `probe_peers` receives the other members listed in the directory, and returns whether they are
/// running. It is called at most once, before the database is loaded. It is not called if there are
/// no other members, or if no new conversion starts.
///
/// # Errors
///
/// Fails if another process is using the directory, if `probe_peers` fails, if the data cannot be
/// converted or the member cannot run alongside etcd, or on an I/O error. The directory then either
/// still belongs to etcd, or the next call resumes the conversion.
pub fn adopt(
    adoption: &AdoptionSettings,
    probe_peers: &mut dyn FnMut(&[Member]) -> Result<ConversionPeers, Error>,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<(), Error> {
    if adoption.next_step()?.is_none() {
        return Ok(());
    }
    let _lock = lock_dir(&adoption.data_dir.join("member"))?;
    let swap = FromEtcdSwap::new(&adoption.data_dir, adoption.wal_dir.as_deref());
    // Check again: another process may have done the conversion before this one got the lock.
    let _sources = match adoption.next_step()? {
        None => return Ok(()),
        Some(AdoptionStep::Resume) => Vec::new(),
        Some(AdoptionStep::Convert) if adoption.is_unused() => {
            let snap = snap_dir(&adoption.data_dir);
            return fs::remove_dir(&snap).map_err(|error| io_error("removing", &snap, &error));
        }
        Some(AdoptionStep::Convert) => vec![adoption.convert(&swap, probe_peers, on_progress)?],
        Some(AdoptionStep::MoveFromSeparateDir(separate)) => {
            let sources = adoption.lock_both_dirs(&separate)?;
            swap.begin()?;
            swap.mark_separate()?;
            swap.commit()?;
            sources
        }
    };
    swap.finish()
}

/// The step that is required before a member can open its directory.
enum AdoptionStep {
    /// Convert etcd's files.
    Convert,
    /// Move the member's data into place from this separate directory, which an early release
    /// wrote.
    MoveFromSeparateDir(PathBuf),
    /// Finish a conversion that was interrupted after its commit point.
    Resume,
}

impl AdoptionSettings {
    /// Returns whether [`adopt`] has anything to do.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be read.
    pub fn is_needed(&self) -> Result<bool, Error> {
        Ok(self.next_step()?.is_some())
    }

    fn next_step(&self) -> Result<Option<AdoptionStep>, Error> {
        let owner = DirOwner::of(&self.data_dir)?;
        if owner == DirOwner::ConvertingFromEtcd {
            return Ok(Some(AdoptionStep::Resume));
        }
        let should_convert = owner == DirOwner::Etcd
            && self.stores.log.is_durable()
            && self.stores.engine.is_durable();
        Ok(separate_dir::find(&self.data_dir)?
            .map(AdoptionStep::MoveFromSeparateDir)
            .or(should_convert.then_some(AdoptionStep::Convert)))
    }

    fn effective_wal_dir(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| default_wal_dir(&self.data_dir))
    }

    /// Returns whether etcd exited before it created its first file.
    fn is_unused(&self) -> bool {
        let snap = fs::read_dir(snap_dir(&self.data_dir));
        !self.effective_wal_dir().exists() && snap.is_ok_and(|mut entries| entries.next().is_none())
    }

    /// Writes the new files, and commits the swap. Returns the locks on etcd's files.
    fn convert(
        &self,
        swap: &FromEtcdSwap<'_>,
        probe_peers: ProbePeersFn<'_>,
        on_progress: ProgressFn<'_>,
    ) -> Result<LockedSource, Error> {
        let source = lock_etcd_files(&self.data_dir, self.effective_wal_dir())?;
        let written = swap.begin().and_then(|()| {
            let target = TargetDir::create(&swap.new_root(), &[])?;
            let settings = (&self.stores, self.learners_max);
            let files = EtcdFiles::open(&self.data_dir, &source, &target, on_progress)?;
            let members = files.other_members()?;
            let peer_state = if members.is_empty() {
                Ok(ConversionPeers::Stopped)
            } else {
                probe_peers(&members)
            };
            match peer_state? {
                ConversionPeers::Stopped => {
                    EtcdImport::from_files(files, settings, &target, on_progress)?
                        .write_data_dir(&self.stores, &target)?;
                }
                ConversionPeers::Running { outdated } => {
                    let import =
                        MixedImport { root: &self.data_dir, files, outdated_peer: outdated };
                    import.write_data_dir(settings, &target, on_progress)?;
                }
            }
            target.finish(&self.stores.names)
        });
        written.map_err(|error| with_cleanup_error(error, swap.abort()))?;
        swap.commit()?;
        tracing::warn!(
            "remedy" = "replace each job that copies it with `etcdctl snapshot save FILE`",
            "after this conversion, member/snap/db has no data, so a copy of it is not a backup"
        );
        Ok(source)
    }

    /// Locks the converted files in the separate directory, and etcd's original files.
    fn lock_both_dirs(&self, separate: &Path) -> Result<Vec<LockedSource>, Error> {
        let member = separate.join("member");
        let names = StoreNames::of(separate)?;
        let etcdd_dirs = [member.join(log_dir_name(&names.log)), member.join(&names.engine)];
        let etcd_dirs = [self.effective_wal_dir(), snap_dir(&self.data_dir)];
        // A repair can leave a member without an engine, and etcd's log may have been removed.
        // `LockedSource` takes two directories, so if only one exists, pass it twice.
        let existing = |[one, other]: [PathBuf; 2]| match (one.exists(), other.exists()) {
            (true, true) => Some([one, other]),
            (true, false) => Some([one.clone(), one]),
            (false, true) => Some([other.clone(), other]),
            (false, false) => None,
        };
        [etcdd_dirs, etcd_dirs].into_iter().filter_map(existing).map(LockedSource::lock).collect()
    }
}
