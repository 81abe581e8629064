//! Finishes or reopens a migration, which switches a cluster between mixed (etcd can join) and
//! etcdd-only.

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
    let obstacles = MigrationProgress::from_inventory(&inventory).await?.obstacles_to_finish();
    if !obstacles.is_empty() {
        return Err(MigrateError::CannotFinish(obstacles.join("; ")));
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
    let Some(voter) = inventory.etcdd.clone().filter(|connection| !connection.status.is_learner)
    else {
        let why = "each voter runs etcd or an etcdd without this command, or is not reachable \
                   at its own client URL; a proxy is not enough";
        return Err(make_error(why.to_owned()));
    };
    Ok((inventory, voter.client))
}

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
