//! Restores a snapshot file as a new cluster in a journal.
//!
//! The snapshot becomes the cluster's first checkpoint, from which members start.

use std::path::PathBuf;

use hosting::checkpoint::{self, CheckpointStoreError};
use journal::{Checkpoint, CheckpointId, Journal};
use state::{Members, Published, StateExport};
use units::ClusterId;

use super::restore::{SnapshotFile, bootstrap_state};
use crate::convert::check_durable;
use crate::target::TargetDir;
use crate::{ChosenStores, Error, Progress, machine, random_id};

/// The settings for restoring a snapshot file into a journal.
#[derive(Clone, Debug)]
pub struct JournalRestore {
    /// The snapshot file, which is not modified.
    pub snapshot: PathBuf,
    /// An existing directory for the temporary engine into which the file is loaded.
    pub scratch: PathBuf,
    /// Whether to accept a file whose SHA-256 is missing or wrong.
    pub skips_hash_check: bool,
    /// The amount to add to the revision. If it is not 0, all older revisions are compacted. `None`
    /// raises the revision to the file's [safe revision](recovery::safe_revision), if it has one.
    pub bump: Option<u64>,
}

/// The cluster that a [`JournalRestore`] has created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoredCluster {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The cluster's latest revision.
    pub revision: i64,
}

impl JournalRestore {
    /// Loads the file into a temporary engine, verifies it, and stores the state, without members,
    /// as a checkpoint. The cluster is created last, so no member can see a partial restore.
    ///
    /// # Errors
    ///
    /// Fails if the cluster already exists, if the file is damaged, or on a disk or journal error.
    pub fn run(
        &self,
        stores: &ChosenStores,
        journal: &mut dyn Journal,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<RestoredCluster, Error> {
        check_durable(stores)?;
        check_no_cluster(journal)?;
        // Disconnect from the journal, because loading the file can take longer than the external
        // database's idle timeout.
        journal.rest();
        let file = SnapshotFile { path: &self.snapshot, skips_hash_check: self.skips_hash_check };
        let database = file.open()?;
        let target =
            TargetDir::create(&self.scratch.join(format!("restore-{:x}", random_id())), &[])?;
        let (checkpoint, revision) = target.undo_on_error(|| {
            let backend = file.load(&database, (stores, &target), on_progress)?;
            let machine = bootstrap_state(&backend, &database, &Members::default(), self.bump)?;
            let published = machine.published();
            Ok((store_checkpoint(journal, published)?, published.snapshot.revision().0))
        })?;
        target.discard()?;
        match journal.create(ClusterId(random_id()), Some(checkpoint)) {
            Ok(head) => Ok(RestoredCluster { cluster: head.cluster, revision }),
            Err(journal::Error::Fenced) => {
                check_no_cluster(journal)?;
                let text = "the journal has lost a piece of the snapshot: restore it again";
                Err(Error::DataDir(text.to_owned()))
            }
            Err(journal::Error::Unknown(fault)) => Err(Error::DataDir(format!(
                "{fault}; the cluster may have been created, so restore the file under another name"
            ))),
        }
    }
}

fn check_no_cluster(journal: &mut dyn Journal) -> Result<(), Error> {
    match journal.head().map_err(|fault| Error::DataDir(fault.to_string()))? {
        None => Ok(()),
        Some(head) => Err(Error::DataDir(format!(
            "the journal already has a cluster with this name, with the ID {}: a restore does not \
             replace a cluster that exists, so choose another --journal-cluster",
            head.cluster
        ))),
    }
}

fn store_checkpoint(journal: &mut dyn Journal, published: &Published) -> Result<Checkpoint, Error> {
    let id = CheckpointId(random_id());
    let records = Box::new(StateExport::new(published));
    checkpoint::store(journal, id, &machine::marker(published), records).map_err(
        |error| match error {
            CheckpointStoreError::Engine(fault) => Error::Engine(fault),
            other => Error::DataDir(other.to_string()),
        },
    )
}
