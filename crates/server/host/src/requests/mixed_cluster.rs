//! Checks commands before they are proposed in a cluster that is open for etcd.
//!
//! Releases of etcd apply some entries that etcdd refuses. Such an entry must not enter the log, so
//! the proposer refuses the command first.

use proto::etcdserverpb::TxnRequest;
use proto::etcdserverpb::request_op::Request;
use state::{Command, CommandOp};

use crate::error::Error;
use crate::latest::LatestState;
use crate::shutdown::Shutdown;

/// Decides whether all members would apply the command alike. `linearize` is awaited only if the
/// decision needs the newest state.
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
    // This member may be behind. Its refusal may then be outdated, and a revision that it can read
    // may be compacted.
    let reads_history =
        matches!(CommandOp::of(command), CommandOp::Txn(txn) if reads_at_revision(txn));
    if !reads_history && precheck()?.is_ok() {
        return Ok(());
    }
    linearize.await?;
    precheck()?.map_err(Error::Refused)
}

/// Whether a range of the transaction names a revision. The decoder of requests limits the depth.
fn reads_at_revision(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|operation| match &operation.request {
        Some(Request::RequestRange(range)) => range.revision > 0,
        Some(Request::RequestTxn(nested)) => reads_at_revision(nested),
        _ => false,
    })
}
