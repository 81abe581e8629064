//! [`KeyspacePilot`], the part of the autopilot that belongs to a keyspace: what its backups need
//! to know about it, and what blocks them.

use std::sync::Arc;

use host::{Keyspace, MemberHandle};
use parking_lot::Mutex;
use proto::autopilotpb::BackupProblem;
use recovery::ledger::next_identity;
use state::{Level, OwnCommand};
use tonic::Status;

/// The autopilot's handle to a keyspace that it backs up. Cheap to clone.
#[derive(Clone)]
pub(crate) struct KeyspacePilot {
    pub(crate) data: Keyspace,
    /// The backup problems that need an operator.
    pub(crate) backup_problems: Arc<Mutex<Vec<BackupProblem>>>,
}

impl KeyspacePilot {
    pub(crate) fn new(member: &MemberHandle) -> Self {
        Self { data: member.keyspace().clone(), backup_problems: Arc::default() }
    }

    /// Generates the identity of the backup after the one with `previous`, and commits it to the
    /// ledger. Returns `None` if the cluster has not enabled the ledger yet.
    pub(crate) async fn commit_backup_identity(
        &self,
        previous: Option<u64>,
    ) -> Result<Option<u64>, Status> {
        let state = self.data.published();
        if state.level < Level::BACKUPS {
            return Ok(None);
        }
        let ledger = state.backup_ledger().map_err(|fault| Status::data_loss(fault.to_string()))?;
        let random = u64::from_str_radix(&pki::hash(pki::new_secret())[..16], 16);
        let random = random.expect("a hash is hexadecimal");
        let identity = next_identity(previous, random, state.level.backup_target_bits());
        drop(state);
        for identity in
            previous.filter(|it| ledger.is_displacing(*it)).into_iter().chain([identity])
        {
            let committed = self.data.propose(OwnCommand::RecordBackup(identity).into()).await;
            committed.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        Ok(Some(identity))
    }
}
