//! Waits for a journal, and finds the member's cluster in it.

use std::thread;
use std::time::Duration;

use ::journal::{Fault, FaultKind, Journal};
use datadir::{JournalConnector, random_id};
use tokio::sync::oneshot;
use tracing::{info, warn};
use units::ClusterId;

use crate::Error;

/// The pause between two attempts. It adds less to a database's start than an election takes.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A fault that lasts is logged again after this many attempts, which take at least ten seconds.
const LOGGED_EVERY: u64 = 20;

/// What to do if the journal does not have the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfMissing {
    Create,
    Report,
}

/// The cluster's ID, or `None` if it is missing. Like a member that waits for a quorum, this waits
/// without a limit, unless the journal refuses the member or is damaged.
pub(super) async fn await_cluster(
    connector: &JournalConnector,
    if_missing: IfMissing,
) -> Result<Option<ClusterId>, Error> {
    info!("journal" = %connector, "connecting to the journal");
    let ((sender, result), connector) = (oneshot::channel(), connector.clone());
    // The runtime would wait for a blocking task, but a signal must end the start at once.
    let spawned = thread::Builder::new().name("journal-start".to_owned()).spawn(move || {
        let found = find(&mut *connector.open(), if_missing, || {
            thread::sleep(RETRY_PAUSE);
            !sender.is_closed()
        });
        // The receiver is gone if the start was cancelled.
        drop(sender.send(found));
    });
    let failed = |error: &dyn std::error::Error| {
        Error::System(format!("the thread that waits for the journal failed: {error}"))
    };
    spawned.map_err(|error| failed(&error))?;
    let found = result.await.map_err(|error| failed(&error))?;
    found.map_err(|fault: Fault| Error::Bootstrap(fault.to_string()))
}

/// Repeats attempts while the fault can end by itself, and while `pause` returns true.
fn find(
    journal: &mut dyn Journal,
    if_missing: IfMissing,
    mut pause: impl FnMut() -> bool,
) -> Result<Option<ClusterId>, Fault> {
    let mut failures = 0_u64;
    loop {
        let fault = match attempt(journal, if_missing) {
            Err(fault) if !matches!(fault.kind, FaultKind::Damaged | FaultKind::Refused) => fault,
            decided => return decided,
        };
        if failures.is_multiple_of(LOGGED_EVERY) {
            warn!("error" = %fault, "waiting for the journal");
        }
        failures += 1;
        if !pause() {
            return Err(fault);
        }
    }
}

fn attempt(journal: &mut dyn Journal, if_missing: IfMissing) -> Result<Option<ClusterId>, Fault> {
    let head = journal.head()?;
    if head.is_some() || if_missing == IfMissing::Report {
        return Ok(head.map(|head| head.cluster));
    }
    match journal.create(ClusterId(random_id()), None) {
        Ok(head) => {
            info!("cluster-id" = %head.cluster, "created the cluster in the journal");
            Ok(Some(head.cluster))
        }
        // Another member has created it meanwhile.
        Err(::journal::Error::Fenced) => match journal.head()? {
            Some(head) => Ok(Some(head.cluster)),
            None => Err(Fault::new(FaultKind::Unreachable, "it does not show the new cluster")),
        },
        Err(::journal::Error::Unknown(fault)) => Err(fault),
    }
}

#[cfg(test)]
mod tests;
