//! Creates a cluster in a journal from a snapshot file.

use std::path::PathBuf;

use hosting::checkpoint::{self, StoreError};
use journal::{Checkpoint, CheckpointId, Journal};
use state::{Members, Published, StateExport};
use units::ClusterId;

use super::restore::{SnapshotFile, found};
use crate::convert::check_keeps;
use crate::target::Target;
use crate::{ChosenStores, Error, Progress, machine, random_id};

/// A snapshot file that is to become the first checkpoint of a new cluster.
#[derive(Clone, Debug)]
pub struct JournalRestore {
    /// The snapshot file. It is only read.
    pub snapshot: PathBuf,
    /// An existing directory for a temporary engine with the file's content.
    pub scratch: PathBuf,
    /// Whether the file may lack its SHA-256 or have a wrong one.
    pub skips_hash_check: bool,
    /// By how much the revision is raised. Unless this is 0, all older revisions are compacted.
    pub bump: u64,
}

/// The cluster that a [`JournalRestore`] has created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// Its ID.
    pub cluster: ClusterId,
    /// Its newest revision.
    pub revision: i64,
}

impl JournalRestore {
    /// Loads the file into a temporary engine, and compares the two. Then it stores the state
    /// without members. The cluster is created last, so no member sees a part of it.
    ///
    /// # Errors
    ///
    /// The cluster exists, the file is damaged, or the disk or the journal fails.
    pub fn run(
        &self,
        chosen: &ChosenStores,
        journal: &mut dyn Journal,
        tell: &mut dyn FnMut(Progress),
    ) -> Result<Restored, Error> {
        check_keeps(chosen)?;
        check_missing(journal)?;
        // Loading can take longer than a database keeps an idle connection.
        journal.rest();
        let file = SnapshotFile { path: &self.snapshot, skips_hash_check: self.skips_hash_check };
        let database = file.open()?;
        let target = Target::begin(&self.scratch.join(format!("restore-{:x}", random_id())), &[])?;
        let (checkpoint, revision) = target.undo_on_error(|| {
            let backend = file.load(&database, (chosen, &target), tell)?;
            let machine = found(&backend, &Members::default(), self.bump)?;
            let published = machine.published();
            Ok((store(journal, published)?, published.snapshot.revision().0))
        })?;
        target.discard()?;
        match journal.create(ClusterId(random_id()), Some(checkpoint)) {
            Ok(head) => Ok(Restored { cluster: head.cluster, revision }),
            Err(journal::Error::Fenced) => {
                check_missing(journal)?;
                let text = "the journal has lost a piece of the snapshot: restore it again";
                Err(Error::DataDir(text.to_owned()))
            }
            Err(journal::Error::Unknown(fault)) => Err(Error::DataDir(format!(
                "{fault}; the cluster may have been created, so restore the file under another name"
            ))),
        }
    }
}

fn check_missing(journal: &mut dyn Journal) -> Result<(), Error> {
    match journal.head().map_err(|fault| Error::DataDir(fault.to_string()))? {
        None => Ok(()),
        Some(head) => Err(Error::DataDir(format!(
            "the journal already has a cluster with this name, with the ID {}: a restore does not \
             replace a cluster that exists, so choose another --journal-cluster",
            head.cluster
        ))),
    }
}

fn store(journal: &mut dyn Journal, published: &Published) -> Result<Checkpoint, Error> {
    let (id, records) = (CheckpointId(random_id()), Box::new(StateExport::new(published)));
    checkpoint::store(journal, id, &machine::marker(published), records).map_err(
        |error| match error {
            StoreError::Engine(fault) => Error::Engine(fault),
            other => Error::DataDir(other.to_string()),
        },
    )
}
