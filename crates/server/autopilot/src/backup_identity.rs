//! Commits the identities by which a cluster recognizes its own backups.

use state::Level;
use tonic::Status;

use crate::pilot::Pilot;

/// Generates the identity of the next backup, and commits it to the ledger through Raft. Returns
/// `None` if the cluster has not enabled the ledger yet.
pub(crate) async fn commit_identity(pilot: &Pilot) -> Result<Option<u64>, Status> {
    let state = pilot.handle.published();
    if state.level < Level::BACKUPS {
        return Ok(None);
    }
    let ledger = state.backup_ledger().map_err(|fault| Status::data_loss(fault.to_string()))?;
    drop(state);
    let random = u32::from_str_radix(&pki::hash(pki::new_secret())[..8], 16);
    let identity = ledger.next_identity(random.expect("a hash is hexadecimal"));
    let committed = pilot.handle.execute(state::record_backup(identity)).await;
    committed.map(|_| Some(identity)).map_err(|error| Status::unavailable(error.to_string()))
}
