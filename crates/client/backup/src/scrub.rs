//! Reads stored backups back and verifies their digests, to detect damage before a restore needs
//! them. This needs no private key.

use recovery::scrub::ScrubBudget;

use crate::catalog::Catalog;
use crate::error::{Error, ReadFailure};
use crate::manifest::Manifest;
use crate::store::BackupStore;

/// Verifies the next few backups in the chain that ends with `newest`, the backup that was just
/// saved. `budget` tracks the position in the chain, and limits the bytes read.
///
/// Returns `Ok(Some(_))` with the first damage found. An `Err` means that a file could not be read,
/// so its content may still be intact.
pub async fn scrub(
    store: &BackupStore,
    newest: &Manifest,
    budget: &mut ScrubBudget,
) -> Result<Option<Error>, Error> {
    let catalog = Catalog::read(store).await?;
    let check = async {
        for number in budget.record_save(newest.chain.first..=newest.number, newest.bytes) {
            let backup = catalog.manifest(number).await?;
            if !budget.try_take(backup.bytes, newest.number) {
                break;
            }
            store.fetch_verified(&backup).await?;
        }
        Ok(())
    };
    match check.await {
        Ok(()) => Ok(None),
        Err(ReadFailure::Damaged(damage)) => Ok(Some(damage)),
        Err(ReadFailure::Unreadable(error)) => Err(error),
    }
}
