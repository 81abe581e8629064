//! Commits a backup to the store, so that only one of several concurrent writers gets its number.
//!
//! A file system and most object stores refuse to create a manifest that already exists, but
//! servers without conditional writes overwrite it. In a bucket, a writer therefore first creates
//! an empty object, its *claim*, and then lists the bucket. Of two concurrent writers, at least one
//! sees the other's claim or manifest. On a server without conditional writes, a writer creates its
//! manifest only after a listing that shows neither.

use std::time::{Duration, Instant};

use recovery::succession::BackupIdentity;
use tokio::time::sleep;

use crate::catalog::Catalog;
use crate::error::Error;
use crate::manifest::{BackupKind, Manifest};
use crate::names::{claim_name, hold_name, manifest_name};
use crate::pending::PendingFile;
use crate::save::{CommitIdentity, SaveOutcome};
use crate::store::BackupStore;

/// The age at which a claim counts as left behind by a killed process. The requests of a running
/// one would have timed out by then.
const CLAIM_AGE_MAX_S: i64 = 20 * 60;
/// How many times the earlier of two writers polls for the later one to withdraw its claim, which
/// takes three requests.
const POLLS_MAX: usize = 120;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The content of a hold that [follows a copy](RetentionHold::follows_copy). Other holds are empty
/// files.
const FOLLOWS_COPY: &str = "a cluster at other addresses has saved the backup before this one\n";

/// A marker to write with a new backup, which keeps all earlier backups from being pruned.
#[derive(Clone, Copy)]
pub(crate) struct RetentionHold {
    /// Why the hold is needed. See [`SaveOutcome::hold_reason`].
    pub(crate) reason: &'static str,
    /// Whether the previous backup was saved by a copy of the cluster, with the same timeline but
    /// other addresses. That proves a second writer, even if the two have not alternated yet.
    pub(crate) follows_copy: bool,
}

/// Stores a backup's data, then its hold if it has one, and finally its manifest. For a scheduled
/// backup, adds the time since `started` to the monotonic clock that retention uses.
pub(crate) async fn commit(
    store: &BackupStore,
    (mut backup, data): (Manifest, PendingFile),
    started: Instant,
    hold: Option<RetentionHold>,
    commit_identity: Option<CommitIdentity<'_>>,
) -> Result<SaveOutcome, Error> {
    store.put(&backup, data).await?;
    let mut clock = backup.clock();
    if let Some(commit_identity) = commit_identity {
        let inherited = backup.provenance().identity;
        backup.extension.provenance.identity =
            commit_identity().await.map(BackupIdentity::Committed).or(inherited);
        // Count the time spent on saving, which can be most of the interval for a large database.
        // Otherwise no backup would expire.
        clock = clock.advanced_by(started.elapsed());
    }
    backup.extension.clock =
        if backup.kind == BackupKind::Changes { clock } else { clock.in_new_chain() };
    let publish = async {
        let catalog = acquire_number(store, &backup).await?;
        if let Some(hold) = hold.filter(|_| !catalog.is_held_at(backup.number)) {
            let content = if hold.follows_copy { FOLLOWS_COPY } else { "" };
            store.create(&hold_name(backup.number), content.into()).await?;
        }
        store.create(&manifest_name(backup.number), backup.encode()).await?;
        Ok::<_, Error>(catalog)
    };
    match publish.await {
        Ok(catalog) => {
            // A failed cleanup is not fatal, so that credentials that may only add objects can save
            // backups too.
            let cleanup_error = remove_other_attempts(store, &catalog, &backup).await.err();
            Ok(SaveOutcome {
                backup,
                hold_reason: hold.map(|it| it.reason),
                cleanup_error,
                leaked_recipient: None,
            })
        }
        Err(error) => Err(match withdraw_attempt(store, &backup).await {
            Ok(()) => error,
            Err(withdraw_error) => error.with_cleanup_error(&withdraw_error),
        }),
    }
}

/// Waits until the backup's manifest can be written without overwriting another one.
async fn acquire_number<'a>(
    store: &'a BackupStore,
    backup: &Manifest,
) -> Result<Catalog<'a>, Error> {
    let (own_claim, location) = (claim_name(backup), store.describe(""));
    if let Some(bucket) = store.bucket() {
        bucket.create(&own_claim, bytes::Bytes::new()).await?;
    }
    let mut lacks_conditional_put = false;
    for _ in 0..POLLS_MAX {
        let catalog = Catalog::read(store).await?;
        // Check the number even with conditional writes, because pruning may have freed the
        // manifest's name.
        let may_skip = backup.kind == BackupKind::NewHistory;
        if catalog.next_number() > backup.number
            || catalog.next_number() < backup.number && !may_skip
        {
            return Err(Error::overtaken(format!(
                "another process has changed {location} meanwhile; try again"
            )));
        }
        let claims = catalog.claims(backup.number);
        let now_s = claims.iter().map(|(written_s, _)| *written_s).max().unwrap_or_default();
        let live = || claims.iter().filter(|(written_s, _)| now_s - written_s < CLAIM_AGE_MAX_S);
        let Some(bucket) = store.bucket().filter(|_| live().any(|(_, name)| *name != own_claim))
        else {
            return Ok(catalog);
        };
        if !lacks_conditional_put {
            if bucket.supports_conditional_put(&own_claim).await? {
                return Ok(catalog);
            }
            // The test rewrote the claim and changed its time, so list again before comparing
            // times.
            lacks_conditional_put = true;
        } else if live().min().is_some_and(|(_, name)| *name == own_claim) {
            sleep(POLL_INTERVAL).await;
        } else {
            break;
        }
    }
    Err(Error::new(format!(
        "another process is saving to {location}; try again, after {} minutes if it was killed",
        CLAIM_AGE_MAX_S / 60
    )))
}

/// Removes all claims on a committed backup's number, and the data of competing attempts, which
/// cannot succeed any more.
async fn remove_other_attempts(
    store: &BackupStore,
    catalog: &Catalog<'_>,
    backup: &Manifest,
) -> Result<(), Error> {
    let files = catalog.files(backup.number).iter().filter(|name| **name != backup.file);
    for name in files.chain(catalog.claims(backup.number).iter().map(|(_, name)| name)) {
        store.delete(name).await?;
    }
    Ok(())
}

/// Removes the files of a failed attempt.
async fn withdraw_attempt(store: &BackupStore, backup: &Manifest) -> Result<(), Error> {
    // The manifest can exist although writing it returned an error. Its data must be kept then.
    let removed = match Catalog::read(store).await?.contains(backup).await? {
        true => Ok(()),
        false => store.delete(&backup.file).await,
    };
    let claim = claim_name(backup);
    let unclaimed = store.delete(&claim).await;
    // Without permission to delete, mark the claim as withdrawn. Otherwise each retry's claim would
    // block the next retry.
    if let (Err(_), Some(bucket)) = (&unclaimed, store.bucket())
        && !bucket.supports_conditional_put(&claim).await?
    {
        bucket.create(&claim, "withdrawn".into()).await?;
    }
    removed.and(unclaimed)
}
