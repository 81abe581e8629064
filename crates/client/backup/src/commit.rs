//! Commits a backup to the store, by writing its manifest (the JSON file that describes it). If
//! several writers try to commit the same backup number at once, at most one of them succeeds.
//!
//! A file system and most object stores refuse to create a manifest that already exists, but
//! servers without conditional writes overwrite it. In a bucket, a writer therefore first creates
//! an empty object, its *claim*, and then lists the bucket. Of two concurrent writers, at least one
//! sees the other's claim or manifest. On a server without conditional writes, a writer creates its
//! manifest only after a listing shows no other writer's claim or manifest for that number.

use std::time::Duration;

use tokio::time::sleep;

use crate::catalog::Catalog;
use crate::error::Error;
use crate::manifest::{BackupKind, Manifest};
use crate::names::{claim_name, hold_name, manifest_name};
use crate::save::SaveOutcome;
use crate::store::BackupStore;

/// The age at which a claim is assumed to be left over from a killed process. The requests of a
/// live process would have timed out by then.
const CLAIM_AGE_MAX_S: i64 = 20 * 60;
/// If two claims conflict, the writer with the older claim waits for the other writer to withdraw,
/// which takes three requests. This is the maximum number of polls while it waits.
const POLLS_MAX: usize = 120;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The content of a hold file if [`RetentionHold::follows_copy`] is set. Other holds are empty
/// files.
const FOLLOWS_COPY_TEXT: &str =
    "a cluster at other addresses has saved the backup before this one\n";

/// A hold, which is written with a new backup to keep all earlier ones from being pruned.
#[derive(Clone, Copy)]
pub(crate) struct RetentionHold {
    /// Why the hold is needed. See [`SaveOutcome::hold_reason`].
    pub(crate) reason: &'static str,
    /// Whether the previous backup was saved by a copy of this cluster. A copy has the same
    /// timeline, but other peer URLs. It proves that two clusters write to the store, even before
    /// their backups have alternated.
    pub(crate) follows_copy: bool,
}

/// Stores the hold of a backup, if it has one, and then its manifest. Its data must already be in
/// the store. `elapsed` is added to the backup clock, the accumulated monotonic time by which
/// backups expire.
pub(crate) async fn commit(
    store: &BackupStore,
    mut backup: Manifest,
    elapsed: Duration,
    hold: Option<RetentionHold>,
) -> Result<SaveOutcome, Error> {
    let clock = backup.clock().advanced_by(elapsed);
    backup.extension.clock =
        if backup.kind == BackupKind::Changes { clock } else { clock.in_new_chain() };
    let publish = async {
        let catalog = acquire_number(store, &backup).await?;
        if let Some(hold) = hold.filter(|_| !catalog.has_hold(backup.number)) {
            let content = if hold.follows_copy { FOLLOWS_COPY_TEXT } else { "" };
            store.create(&hold_name(backup.number), content.into()).await?;
        }
        store.create(&manifest_name(backup.number), backup.encode()).await?;
        Ok::<_, Error>(catalog)
    };
    match publish.await {
        Ok(catalog) => {
            // A failed cleanup is not fatal, so that backups also work with credentials that cannot
            // delete objects.
            let cleanup_error = remove_other_attempts(store, &catalog, &backup).await.err();
            Ok(SaveOutcome {
                backup,
                hold_reason: hold.map(|it| it.reason),
                cleanup_error,
                identity_error: None,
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
    let own_claim = claim_name(backup);
    let location = store.describe("");
    if let Some(bucket) = store.bucket() {
        bucket.create(&own_claim, bytes::Bytes::new()).await?;
    }
    let mut lacks_conditional_put = false;
    for _ in 0..POLLS_MAX {
        let catalog = Catalog::read(store).await?;
        // Check the number even if the server has conditional writes. Another writer may have used
        // the number, and pruning may have deleted that manifest again.
        let may_skip_numbers = backup.kind == BackupKind::NewHistory;
        if catalog.next_number() > backup.number
            || catalog.next_number() < backup.number && !may_skip_numbers
        {
            return Err(Error::overtaken(format!(
                "another process has changed {location} meanwhile; try again"
            )));
        }
        let claims = catalog.claims(backup.number);
        // The newest claim's timestamp stands in for the server's current time.
        let now_s = claims.iter().map(|(written_s, _)| *written_s).max().unwrap_or_default();
        let live_claims =
            || claims.iter().filter(|(written_s, _)| now_s - written_s < CLAIM_AGE_MAX_S);
        let Some(bucket) =
            store.bucket().filter(|_| live_claims().any(|(_, name)| *name != own_claim))
        else {
            return Ok(catalog);
        };
        if !lacks_conditional_put {
            if bucket.supports_conditional_put(&own_claim).await? {
                return Ok(catalog);
            }
            // The probe for conditional writes may have overwritten this writer's claim, and
            // changed its timestamp. List again before comparing timestamps.
            lacks_conditional_put = true;
        } else if live_claims().min().is_some_and(|(_, name)| *name == own_claim) {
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
    let files = catalog.data_files(backup.number).iter().filter(|name| **name != backup.file);
    for name in files.chain(catalog.claims(backup.number).iter().map(|(_, name)| name)) {
        store.delete(name).await?;
    }
    Ok(())
}

/// Removes the data file and the claim of a failed attempt.
async fn withdraw_attempt(store: &BackupStore, backup: &Manifest) -> Result<(), Error> {
    // The manifest can exist even though writing it returned an error. In that case, keep the data
    // file.
    let data_deletion = match Catalog::read(store).await?.contains(backup).await? {
        true => Ok(()),
        false => store.delete(&backup.file).await,
    };
    let claim = claim_name(backup);
    let claim_deletion = store.delete(&claim).await;
    // If the claim cannot be deleted, mark it as withdrawn by writing content into it. Otherwise
    // the claim of each failed attempt would block the next attempt.
    if let (Err(_), Some(bucket)) = (&claim_deletion, store.bucket())
        && !bucket.supports_conditional_put(&claim).await?
    {
        bucket.create(&claim, "withdrawn".into()).await?;
    }
    data_deletion.and(claim_deletion)
}
