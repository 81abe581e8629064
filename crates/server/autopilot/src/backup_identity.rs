//! Commits the random identities by which a cluster recognizes its own backups.

use state::Level;
use tracing::warn;

use crate::pilot::Pilot;

/// Generates the identity of the next backup, and commits it to the ledger through Raft. The
/// cluster later uses it to recognize the backup as its own.
///
/// Returns `None` if that is not possible. The backup is then attributed only by its timeline,
/// which is better than saving no backup.
pub(crate) async fn commit_identity(pilot: Pilot) -> Option<u64> {
    // The ledger exists only once the cluster has enabled it. `peek` reads a field of the applied
    // state.
    if pilot.handle.peek(|state| state.level < Level::BACKUPS) {
        return None;
    }
    let identity = u64::from_str_radix(&pki::hash(pki::new_secret())[..16], 16);
    let identity = identity.expect("a hash is hexadecimal");
    let committed = pilot.handle.execute(state::record_backup(identity)).await;
    let log_error =
        |error: &host::Error| warn!("error" = %error, "failed to commit a backup's identity");
    committed.inspect_err(log_error).ok().map(|_| identity)
}
