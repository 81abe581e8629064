//! Reads stored backups back and verifies their digests, to detect damage before a restore needs
//! them. This needs no private key.

use recovery::scrub::ScrubBudget;

use crate::catalog::Catalog;
use crate::error::{Error, ReadFailure};
use crate::manifest::Manifest;

impl Catalog<'_> {
    /// Verifies the next few backups in the chain that ends with `newest`, the backup that was just
    /// saved. `budget` tracks the position in the chain, and limits the bytes read.
    ///
    /// Returns `Ok(Some(_))` with the first damage found. An `Err` means that a file could not be
    /// read, so its content may still be intact.
    pub async fn scrub(
        &self,
        newest: &Manifest,
        budget: &mut ScrubBudget,
    ) -> Result<Option<Error>, Error> {
        // The next save notices a missing backup.
        let Some(path) = self.restore_path(newest) else { return Ok(None) };
        // The budget counts the backups of the chain as if their numbers had no gaps.
        let first = newest.chain.first;
        let last = first + path.len() as u64 - 1;
        let check = async {
            for position in budget.record_save(first..=last, newest.bytes) {
                let backup = self.manifest(path[(position - first) as usize]).await?;
                if !budget.try_take(backup.bytes, last) {
                    break;
                }
                self.store.fetch_verified(&backup).await?;
            }
            Ok(())
        };
        match check.await {
            Ok(()) => Ok(None),
            Err(ReadFailure::Damaged(damage)) => Ok(Some(damage)),
            Err(ReadFailure::Unreadable(error)) => Err(error),
        }
    }
}
