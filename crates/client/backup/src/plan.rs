//! Plans a backup: finds its place in the tree, and decides whether it can be incremental.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use recovery::tree::{Ancestry, BackupNode};

use crate::catalog::Catalog;
use crate::error::Error;
use crate::flat::is_flat;
use crate::manifest::{BackupKind, Manifest};
use crate::source::SourceMember;

/// A new chain starts when the incremental backups are larger in total than their snapshot, because
/// a restored database contains all their revisions. They may always grow to this size, which is 3
/// % of etcd's default quota.
const CHANGES_LIMIT_MIN_BYTES: u64 = 64 << 20;

/// How a new backup relates to the earlier ones.
pub(crate) struct BackupPlan {
    pub(crate) ancestry: Ancestry,
    /// The newest intact manifest of an ancestor.
    pub(crate) ancestor: Option<Manifest>,
    /// The intact manifest with the highest number, whichever cluster has saved it.
    pub(crate) last_saved: Option<Manifest>,
    pub(crate) kind: BackupKind,
    /// The reason for a full backup, if `kind` does not express it.
    pub(crate) reason: &'static str,
    /// Whether the backup is full only because of the age or the size of its parent's chain.
    pub(crate) may_postpone: bool,
    /// Whether the backup is saved in the [flat format](crate::flat).
    pub(crate) is_flat: bool,
}

impl BackupPlan {
    /// Plans the next backup of `source`. It is a full one if the last is `full_every` old.
    pub(crate) async fn new(
        catalog: &Catalog<'_>,
        source: &SourceMember,
        full_every: Duration,
    ) -> Result<Self, Error> {
        let writer = source.as_writer();
        let mut comparisons = BTreeMap::new();
        for (id, backup) in catalog.unlinked_tips(writer).await? {
            let continuity = match writer.continues(&backup) {
                Some(continuity) => continuity,
                None => source.compare_hashes(&backup).await?,
            };
            comparisons.insert(id, continuity);
        }
        let ancestry = catalog.tree.ancestry(&source.ledger, &comparisons);
        let line = ancestry.parent.iter().flat_map(|parent| catalog.tree.line(parent.id));
        let mut plan = Self {
            ancestor: catalog.last_intact(&Vec::from_iter(line)).await?,
            last_saved: catalog.last_saved().await?,
            ancestry,
            kind: if catalog.is_empty() { BackupKind::First } else { BackupKind::NewHistory },
            reason: "",
            may_postpone: false,
            is_flat: source.is_etcdd && !writer.links_backups && !catalog.has_end_marker,
        };
        if let Some(parent) = &plan.ancestry.parent {
            if let Some(obstacle) = plan.obstacle(catalog, source, parent).await? {
                (plan.kind, plan.reason) = obstacle;
            } else {
                plan.kind = plan.regular_kind(catalog, source, full_every);
                plan.may_postpone =
                    matches!(plan.kind, BackupKind::Due | BackupKind::ChainTooLarge);
            }
        }
        Ok(plan)
    }

    /// Returns the backup whose encryption and clock the new one must follow.
    pub(crate) fn previous(&self) -> Option<&Manifest> {
        self.ancestor.as_ref().or(self.last_saved.as_ref())
    }

    /// Returns the backup that an incremental backup continues.
    pub(crate) fn base(&self) -> Option<&Manifest> {
        self.ancestor.as_ref().filter(|_| self.kind == BackupKind::Changes)
    }

    /// Returns why the chain of `parent` cannot be extended, even if nothing has changed since.
    async fn obstacle(
        &self,
        catalog: &Catalog<'_>,
        source: &SourceMember,
        parent: &BackupNode,
    ) -> Result<Option<(BackupKind, &'static str)>, Error> {
        let Some(base) = self.ancestor.as_ref().filter(|it| it.id == parent.id) else {
            return Ok(Some((BackupKind::ChainIncomplete, "")));
        };
        let corruptions = &source.provenance.corruptions;
        Ok(Some(if source.provenance.timeline.compare(base.timeline()).differs() {
            (BackupKind::NewHistory, "")
        } else if self.is_flat {
            (BackupKind::Due, "the upgrade is not finished")
        } else if is_flat(parent.id) {
            (BackupKind::Due, "the format has changed")
        } else if !catalog.is_open(parent) {
            (BackupKind::Due, "the last chain has expired")
        } else if !catalog.is_complete(base).await? {
            (BackupKind::ChainIncomplete, "")
        } else if self.ancestry.may_be_incremental {
            return Ok(None);
        } else if !corruptions.is_empty() {
            (BackupKind::Compacted, "a member was corrupt, or was repaired")
        } else {
            (BackupKind::Compacted, "")
        }))
    }

    /// Chooses the kind of a backup whose parent's chain can be extended.
    fn regular_kind(
        &self,
        catalog: &Catalog<'_>,
        source: &SourceMember,
        full_every: Duration,
    ) -> BackupKind {
        let base = self.ancestor.as_ref().expect("a chain without a manifest has an obstacle");
        let chain = &base.chain;
        // Use the absolute difference, so that a start time far in the future, from a wrong clock,
        // also ends the chain.
        let age = Timestamp::now().duration_since(chain.began).unsigned_abs();
        let state = &source.state;
        // Otherwise only a snapshot has the users, the limits and the registry.
        let sends_settings = source.metadata.links_backups;
        if base.recipients() != catalog.store.recipients.encoded_keys {
            BackupKind::RecipientsChanged
        } else if state.auth.is_none() {
            BackupKind::AuthUnknown
        } else if state.v2_index != base.origin.v2_index {
            BackupKind::V2Changed
        } else if !sends_settings && state.auth != base.origin.auth {
            BackupKind::AuthChanged
        } else if !sends_settings && state.limits_sha256 != base.origin.limits_sha256 {
            BackupKind::LimitsChanged
        } else if !sends_settings && state.registry_version != base.origin.registry_version {
            BackupKind::RegistryChanged
        } else if age >= full_every {
            BackupKind::Due
        } else if chain.changes_bytes > chain.snapshot_bytes.max(CHANGES_LIMIT_MIN_BYTES) {
            BackupKind::ChainTooLarge
        } else {
            BackupKind::Changes
        }
    }
}
