//! Commits the identities by which a cluster recognizes its own backups.

use recovery::ledger::next_identity;
use state::Level;
use tonic::Status;

use crate::pilot::Pilot;

/// Generates the identity of the backup after the one with `previous`, and commits it to the ledger
/// through Raft. Returns `None` if the cluster has not enabled the ledger yet.
pub(crate) async fn commit_identity(
    pilot: &Pilot,
    previous: Option<u64>,
) -> Result<Option<u64>, Status> {
    if pilot.handle.peek(|state| state.level < Level::BACKUPS) {
        return Ok(None);
    }
    let random = u64::from_str_radix(&pki::hash(pki::new_secret())[..16], 16);
    let identity = next_identity(previous, random.expect("a hash is hexadecimal"));
    let committed = pilot.handle.execute(state::OwnCommand::RecordBackup(identity).into()).await;
    committed.map(|_| Some(identity)).map_err(|error| Status::unavailable(error.to_string()))
}
