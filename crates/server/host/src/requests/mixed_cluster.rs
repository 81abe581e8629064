//! Checks commands before they are proposed in a mixed cluster, in which some members may run etcd.
//!
//! Older etcd releases accept some commands that etcdd refuses. If such a command entered the log,
//! the members would diverge. The proposing member therefore checks the command against its own
//! state first, and refuses it without proposing it.

use proto::etcdserverpb::TxnRequest;
use proto::etcdserverpb::request_op::Request;
use state::{Command, CommandOp};

use crate::error::Error;
use crate::latest::LatestState;
use crate::shutdown::Shutdown;

/// Returns an error unless all members would apply the command identically. `linearize` is awaited
/// only if the decision needs the latest state.
pub(super) async fn precheck(
    command: &Command,
    latest: &LatestState,
    shutdown: &Shutdown,
    linearize: impl Future<Output = Result<(), Error>>,
) -> Result<(), Error> {
    if !latest.peek(|state| state.needs_precheck(command)) {
        return Ok(());
    }
    let precheck = || latest.published().precheck(command).map_err(|fault| shutdown.fail(fault));
    // This member's state may be stale. A refusal may then be outdated, or a revision that is
    // readable here may already be compacted on the leader. So if the command is refused or reads
    // an old revision, check it again on the latest state.
    let reads_history =
        matches!(CommandOp::of(command), CommandOp::Txn(txn) if reads_at_revision(txn));
    if !reads_history && precheck()?.is_ok() {
        return Ok(());
    }
    linearize.await?;
    precheck()?.map_err(Error::Refused)
}

/// Whether any range in the transaction reads at a specific revision. The request decoder limits
/// the recursion depth.
fn reads_at_revision(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|operation| match &operation.request {
        Some(Request::RequestRange(range)) => range.revision > 0,
        Some(Request::RequestTxn(nested)) => reads_at_revision(nested),
        _ => false,
    })
}
