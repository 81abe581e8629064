//! Looks up or creates the member's cluster in the journal (`--consensus=journal`).

use ::journal::{Fault, Journal};
use config::Error;
use datadir::random_id;
use lifecycle::Event;
use tracing::{debug, info, warn};
use units::ClusterId;

use crate::context::{MemberContext, run_detached};

/// Reads the cluster ID from the journal, if the cluster exists.
pub(super) async fn read_head(ctx: &MemberContext) -> Result<Event, Error> {
    call_journal(ctx, |journal| Ok(journal.head()?.map(|head| head.cluster))).await
}

/// Creates the cluster with a random ID. If another member has created it first, reads that
/// cluster's ID instead.
pub(super) async fn create_cluster(ctx: &MemberContext) -> Result<Event, Error> {
    call_journal(ctx, |journal| match journal.create(ClusterId(random_id()), None) {
        Ok(head) => {
            info!("cluster-id" = %head.cluster, "created the cluster in the journal");
            let others = journal.other_clusters()?;
            if !others.is_empty() {
                warn!(
                    "other-clusters" = ?others,
                    "created an empty cluster in a database that has others; if you meant one of \
                     them, correct --journal-cluster"
                );
            }
            Ok(Some(head.cluster))
        }
        Err(::journal::Error::Fenced) => {
            debug!("another member has created the cluster meanwhile");
            Ok(journal.head()?.map(|head| head.cluster))
        }
        Err(::journal::Error::Unknown(fault)) => Err(fault),
    })
    .await
}

/// Connects to the journal, and runs a blocking `operation` on a dedicated thread.
async fn call_journal(
    ctx: &MemberContext,
    operation: fn(&mut dyn Journal) -> Result<Option<ClusterId>, Fault>,
) -> Result<Event, Error> {
    let connector = ctx.journal().clone();
    let result = run_detached("journal-start", move || operation(&mut *connector.open()))?;
    Ok(Event::JournalResponded(result.await?))
}
