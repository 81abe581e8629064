//! Reads stored backups back and verifies their digests, to detect damage before a restore needs
//! them. This needs no private key.

use recovery::scrub::ScrubBudget;

use crate::catalog::Catalog;
use crate::error::{Error, ReadFailure};
use crate::manifest::Manifest;
use crate::store::BackupStore;

/// Verifies the next few backups in the chain of `saved`, as far as `budget` allows. Returns the
/// first damage found. An `Err` means that a file could not be read, which says nothing about its
/// content.
pub async fn scrub(
    store: &BackupStore,
    saved: &Manifest,
    budget: &mut ScrubBudget,
) -> Result<Option<Error>, Error> {
    let catalog = Catalog::read(store).await?;
    let check = async {
        for number in budget.record_save(saved.chain.first..=saved.number, saved.bytes) {
            let backup = catalog.manifest(number).await?;
            if !budget.try_take(backup.bytes, saved.number) {
                break;
            }
            store.fetch(&backup).await?;
        }
        Ok(())
    };
    match check.await {
        Ok(()) => Ok(None),
        Err(ReadFailure::Damaged(damage)) => Ok(Some(damage)),
        Err(ReadFailure::Unreadable(error)) => Err(error),
    }
}
