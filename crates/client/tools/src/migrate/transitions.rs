//! `etcdctl migrate finish` and `etcdctl migrate reopen`. Finishing a migration makes a cluster
//! etcdd-only. Reopening it lets etcd members join again.

use client::{Client, Code, Error, Reason};

use super::inventory::{ClusterInventory, MigrateError, MigrateOptions};
use super::progress::MigrationProgress;

/// Makes the cluster etcdd-only, if all members run etcdd and have the same state.
///
/// # Errors
///
/// Returns [`MigrateError::CannotFinish`] with the reasons if they do not. Also fails in the same
/// cases as [`status`](super::status).
pub async fn finish(client: &Client, options: &MigrateOptions) -> Result<(), MigrateError> {
    let (inventory, voter) = find_voter(client, options, MigrateError::CannotFinish).await?;
    let reasons = MigrationProgress::from_inventory(&inventory).await?.reasons_not_to_finish();
    if !reasons.is_empty() {
        return Err(MigrateError::CannotFinish(reasons.join("; ")));
    }
    voter.migrate_finish().await.map_err(|error| map_rejection(error, MigrateError::CannotFinish))
}

/// Lets etcd members of the given `version`, such as `3.6`, join the cluster again. An empty string
/// means the version that the cluster migrated from. Returns the version as `major.minor`.
///
/// # Errors
///
/// Returns [`MigrateError::CannotReopen`] with the reasons if the cluster cannot be reopened, and
/// another error if a request fails.
pub async fn reopen(
    client: &Client,
    version: &str,
    options: &MigrateOptions,
) -> Result<String, MigrateError> {
    let (_, voter) = find_voter(client, options, MigrateError::CannotReopen).await?;
    let result = voter.migrate_reopen(version).await;
    result.map_err(|error| map_rejection(error, MigrateError::CannotReopen))
}

/// Returns the member inventory, and a client for a voter that runs etcdd.
async fn find_voter(
    client: &Client,
    options: &MigrateOptions,
    make_error: fn(String) -> MigrateError,
) -> Result<(ClusterInventory, Client), MigrateError> {
    let mut inventory = ClusterInventory::collect(client, options).await?;
    inventory.find_etcdd().await?;
    let Some(voter) =
        inventory.etcdd_member.clone().filter(|connection| !connection.status.is_learner)
    else {
        // No voter that supports the migration RPCs responded at its own client URL.
        let reason = "each voter runs etcd, or is not reachable at its own client URL; a proxy is \
                      not enough, so use a member that runs etcdd";
        return Err(make_error(reason.to_owned()));
    };
    Ok((inventory, voter.client))
}

/// Wraps the server's reasons for rejecting the command with `make_error`. Other errors are passed
/// through.
fn map_rejection(error: Error, make_error: fn(String) -> MigrateError) -> MigrateError {
    match error {
        Error::Refused {
            code: Code::FailedPrecondition | Code::InvalidArgument,
            reason: Reason::Other,
            message,
        } => make_error(message),
        error => error.into(),
    }
}
