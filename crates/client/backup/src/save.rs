//! Saves a backup: reads its data, commits its identity, and stores its files.

use std::time::{Duration, Instant};

use client::{Client, Download};
use jiff::Timestamp;
use proto::autopilotpb::BackupFactsRequest;
use recovery::ledger::TARGET_BITS;
use recovery::retention::{BackupClock, counted_time};
use recovery::tree::BackupNode;

use crate::catalog::Catalog;
use crate::download::{DataFileInfo, MissingChanges};
use crate::error::Error;
use crate::manifest::{
    BackupKind, ChainSummary, EncryptionInfo, FlatIdentity, Manifest, ManifestExtension,
    ManualSave, end_marker_text, sha256,
};
use crate::names::{self, UNCOMMITTED_IDS, is_committed};
use crate::pending::PendingFile;
use crate::plan::BackupPlan;
use crate::source::SourceMember;
use crate::spool::ChangeSpool;
use crate::store::BackupStore;
use crate::{database, flat};

/// The options of [`save`].
#[derive(Clone, Copy)]
pub struct SaveOptions<'a> {
    /// A full backup is saved if the last full one is at least this old.
    pub full_every: Duration,
    /// The retention period that the backup records.
    pub keep_for: Duration,
    /// The number of chains to keep, which the backup records too.
    pub keep_chains: Option<u64>,
    /// Whether an operator has [confirmed](Manifest::is_target_confirmed) the target.
    pub confirms_target: bool,
    /// Set if a member saves the backup on its schedule.
    pub scheduled: Option<ScheduledSave<'a>>,
}

/// The extra inputs for a backup that a member saves on its schedule.
#[derive(Clone, Copy)]
pub struct ScheduledSave<'a> {
    /// The input for the backup clock, the accumulated monotonic time by which backups expire. The
    /// first value is the newest backup's `elapsed_ms`, and the second is the monotonic time since
    /// the member first saw that value. Manual backups keep the same `elapsed_ms`, so they do not
    /// restart the measurement.
    pub waited: (u64, Duration),
    /// The time between two scheduled backups.
    pub interval: Duration,
    /// Whether the background verification ([`Catalog::scrub`]) has found damage in the newest
    /// chain.
    pub is_damaged: bool,
    /// The changes that the member has watched since its last backup.
    pub spool: Option<&'a ChangeSpool>,
}

/// The result of [`save`].
#[derive(Debug)]
#[non_exhaustive]
pub struct SaveOutcome {
    /// The new backup.
    pub backup: Manifest,
    /// Whether the save has seen a tip that the new backup does not continue.
    pub has_seen_branch: bool,
    /// Whether a full backup is due, and must follow. This one is incremental, because a snapshot
    /// would lack revisions that only the spool has.
    pub is_full_due: bool,
    /// The error that prevented the removal of unfinished files. The backup is saved nevertheless.
    pub cleanup_error: Option<Error>,
}

/// One attempt to save a backup.
struct SaveAttempt<'a> {
    catalog: Catalog<'a>,
    source: &'a SourceMember,
    options: SaveOptions<'a>,
    plan: BackupPlan,
}

/// Saves one backup, which contains all writes that were acknowledged before the call. Calls
/// `progress` while a snapshot is being downloaded.
pub async fn save(
    cluster: &Client,
    store: &BackupStore,
    options: SaveOptions<'_>,
    mut progress: impl FnMut(&Download),
) -> Result<SaveOutcome, Error> {
    // A prune can overtake the first attempt. The second lists everything, to find what is left.
    for lists_all in [false, true] {
        let staged = store.create_staging_file()?;
        let cleanup_error = store.remove_abandoned(&staged).await.err();
        // `names_history` assigns an ID to the cluster's history if it has none, and
        // `wants_authorities` requests the CA keys.
        let request = proto::message!(BackupFactsRequest {
            names_history: store.is_encrypted() || options.scheduled.is_some(),
            wants_authorities: store.is_encrypted(),
            compares_clocks: true,
            checks_recipients: true,
            is_linearizable: true,
        });
        let source = &SourceMember::choose(cluster, request).await?;
        let catalog = match lists_all || !source.metadata.links_backups {
            true => Catalog::read(store).await?,
            false => Catalog::read_recent(store, &source.ledger).await?,
        };
        let plan = BackupPlan::new(&catalog, source, options.full_every).await?;
        let attempt = SaveAttempt { catalog, source, options, plan };
        if let Some(saved) = attempt.run(staged, &mut progress).await? {
            return Ok(SaveOutcome { cleanup_error, ..saved });
        }
    }
    Err(Error::new(format!("another process keeps pruning {}; try again", store.describe(""))))
}

impl SaveAttempt<'_> {
    /// Saves the backup, with `staged` as its data file. Returns `None` if a prune may have missed
    /// the backup.
    async fn run(
        mut self,
        staged: PendingFile,
        progress: impl FnMut(&Download),
    ) -> Result<Option<SaveOutcome>, Error> {
        let store = self.catalog.store;
        let source = self.source;
        // The parent exists by now, so the backup clock counts no time twice.
        let started = Instant::now();
        self.check_recipients()?;
        let is_full_due = self.apply_schedule().await?;
        let draft = store.create_draft()?;
        let data = draft.as_ref().unwrap_or(&staged);
        let spool = self.options.scheduled.and_then(|scheduled| scheduled.spool);
        let (contents, missing) = source.download(data, self.plan.base(), spool, progress).await?;
        if let Some(missing) = missing {
            self.plan.kind = BackupKind::Compacted;
            if missing == MissingChanges::Stalled {
                self.plan.reason = "the member stopped sending changes";
            }
        }
        let (node, identity) = self.commit().await?;
        let mut backup = self.new_manifest(&node, &contents, data)?;
        backup.extension.provenance.identity = identity;
        source.add_time_map(&contents, &mut backup.extension).await?;
        if let Some(draft) = draft {
            self.encrypt(&mut backup, &draft, &staged).await?;
        }
        backup.extension.clock = self.clock(started);
        if let Some(base) = self.plan.base() {
            backup.chain = ChainSummary {
                changes_bytes: base.chain.changes_bytes.saturating_add(backup.bytes),
                previous_sha256: Some(base.sha256.clone()),
                ..base.chain
            };
        }
        let is_stored = match self.plan.is_flat {
            true => self.store_flat(&mut backup, staged).await.map(|()| true)?,
            false => self.store_in_chain(&node, &mut backup, staged).await?,
        };
        let has_seen_branch =
            self.catalog.tree.tips().iter().any(|it| !node.parents.contains(&it.id));
        let is_full_due = is_full_due && !node.is_full();
        Ok(is_stored.then_some(SaveOutcome {
            backup,
            has_seen_branch,
            is_full_due,
            cleanup_error: None,
        }))
    }

    /// Fails if the backup would be unencrypted in an encrypted target, or would be encrypted to a
    /// key that has leaked.
    fn check_recipients(&self) -> Result<(), Error> {
        let store = self.catalog.store;
        let flags = "(--encrypt-to, or --backup-encrypt-to for a member)";
        if !store.is_encrypted() && self.plan.previous().is_some_and(|it| it.encryption.is_some()) {
            return Err(Error::refusal(format!(
                "{} has encrypted backups; name a recipient {flags}, or choose another target",
                store.describe("")
            )));
        }
        let leaked = &self.source.metadata.leaked_recipients;
        let is_leaked = |key: &&String| leaked.iter().any(|it| it.eq_ignore_ascii_case(key));
        store.recipients.encoded_keys.iter().find(is_leaked).map_or(Ok(()), |key| {
            Err(Error::refusal(format!(
                "the private key of {key} has leaked; name another recipient {flags}"
            )))
        })
    }

    /// Adjusts the plan to what the scheduling member knows. Returns whether that has postponed a
    /// full backup.
    async fn apply_schedule(&mut self) -> Result<bool, Error> {
        let BackupPlan { kind, reason, ancestor, may_postpone, .. } = &mut self.plan;
        let (Some(scheduled), Some(base)) = (self.options.scheduled, ancestor) else {
            return Ok(false);
        };
        if scheduled.is_damaged {
            *kind = BackupKind::ChainIncomplete;
            *reason = "";
            return Ok(false);
        }
        let postpones = *may_postpone
            && scheduled.spool.is_some_and(|spool| spool.continues(base.revision))
            && self.source.is_compacted(base.revision).await?;
        if postpones {
            *kind = BackupKind::Changes;
        }
        Ok(postpones)
    }

    /// Commits the identity of the backup, whose data must be fixed by now. Returns the backup's
    /// place in the tree, and the identity that a flat manifest records.
    async fn commit(&self) -> Result<(BackupNode, Option<FlatIdentity>), Error> {
        let BackupPlan { ancestry, last_saved, is_flat, .. } = &self.plan;
        let parent = ancestry.parent.as_ref();
        let mut node = BackupNode {
            id: fastrand::u64(UNCOMMITTED_IDS),
            number: ancestry.number,
            index: self.source.state.raft_index.max(parent.map_or(0, |parent| parent.index)),
            chain: 0,
            parents: Vec::new(),
        };
        let mut ledger = Default::default();
        let mut identity = None;
        if *is_flat {
            let previous = last_saved.as_ref().and_then(|it| it.provenance().identity?.committed);
            let (committed, _) = self.source.commit_identity(previous.unwrap_or(0)).await?;
            identity = committed.map(|id| FlatIdentity { committed: Some(id) });
            node.id = node.number;
        } else if self.source.metadata.links_backups {
            let first = first_identity(self.catalog.store);
            let previous = parent.map(|parent| parent.id).filter(|id| id & TARGET_BITS == first);
            let previous = previous.unwrap_or(first);
            let committed;
            (committed, ledger) = self.source.commit_identity(previous).await?;
            node.id = committed.filter(|id| is_committed(*id)).ok_or_else(replaced_error)?;
        }
        node.chain = parent.filter(|_| self.plan.base().is_some()).map_or(node.id, |it| it.chain);
        node.parents = ancestry.parents(node.id, &ledger).ok_or_else(replaced_error)?;
        Ok((node, identity))
    }

    /// Builds the manifest for a data file, as the start of a new chain.
    fn new_manifest(
        &self,
        node: &BackupNode,
        contents: &DataFileInfo,
        data: &PendingFile,
    ) -> Result<Manifest, Error> {
        let Self { source, options, plan, .. } = self;
        let (bytes, sha256) = database::length_and_stored_digest(data.path())?;
        let ancestor = plan.ancestor.as_ref();
        let manual = ManualSave {
            scheduled_ms: ancestor
                .and_then(Manifest::scheduled_time)
                .map(Timestamp::as_millisecond),
            is_confirmed: options.confirms_target
                || ancestor.is_some_and(Manifest::is_target_confirmed),
        };
        let first_parent = plan.ancestry.parent.iter().count();
        let extension = ManifestExtension {
            provenance: source.provenance.clone(),
            reason: plan.reason.to_owned(),
            manual: options.scheduled.is_none().then_some(manual),
            further_parents: node.parents[first_parent..].to_vec(),
            keep_for: options.keep_for,
            keep_chains: options.keep_chains,
            has_settings: contents.has_settings,
            ..ManifestExtension::default()
        };
        Ok(Manifest {
            id: node.id,
            number: node.number,
            kind: plan.kind,
            time: contents.time,
            oldest_revision: contents.oldest_revision,
            revision: contents.revision,
            compact_revision: contents.compact_revision,
            hash: contents.hash,
            file: String::new(),
            bytes,
            sha256,
            chain: ChainSummary::starting_at(node.number, contents.time, bytes),
            origin: source.state.clone(),
            sample: None,
            encryption: None,
            extension,
        })
    }

    /// Moves the data from `draft` to `staged`. If the store has recipients, encrypts the data and
    /// records that in the manifest.
    async fn encrypt(
        &self,
        backup: &mut Manifest,
        draft: &PendingFile,
        staged: &PendingFile,
    ) -> Result<(), Error> {
        let store = self.catalog.store;
        store.recipients.move_encrypting(draft.path(), staged).await?;
        if store.is_encrypted() {
            (backup.bytes, backup.sha256) = database::length_and_sha256(staged.path()).await?;
            backup.encryption = Some(EncryptionInfo {
                recipients: store.recipients.encoded_keys.clone(),
                authorities: store.recipients.encrypt_text(&self.source.metadata.authorities)?,
            });
        }
        Ok(())
    }

    /// Returns the backup clock of the new backup, whose save has `started` earlier. A new line
    /// continues the clock of the target, so that the lines that it replaces can expire.
    fn clock(&self, started: Instant) -> BackupClock {
        let previous = self.plan.previous();
        let mut clock = previous.map(Manifest::clock).unwrap_or_default();
        if let Some(ScheduledSave { waited: (from_ms, waited), interval, .. }) =
            self.options.scheduled
        {
            // The wait counts only if the member has measured it from this same value.
            let waited = if from_ms == clock.elapsed_ms { waited } else { Duration::ZERO };
            let wall_age = previous
                .and_then(Manifest::scheduled_time)
                .and_then(|time| Timestamp::now().duration_since(time).try_into().ok());
            // For a large database, the save itself can take most of the interval.
            let waited = waited + started.elapsed();
            clock = clock.advanced_by(counted_time(waited, wall_age.unwrap_or_default(), interval));
        }
        if self.plan.base().is_some() { clock } else { clock.in_new_chain() }
    }

    /// Stores the backup in the directory of its chain. Returns whether it is safe from a
    /// concurrent prune.
    ///
    /// A prune closes a chain, and then lists it again. A save writes its manifest, and then checks
    /// that the chain is open. So at least one notices the other.
    async fn store_in_chain(
        &self,
        node: &BackupNode,
        backup: &mut Manifest,
        staged: PendingFile,
    ) -> Result<bool, Error> {
        let Self { catalog, plan, .. } = self;
        let store = catalog.store;
        if !catalog.has_end_marker {
            store.create_marker(flat::END_MARKER, &end_marker_text()).await?;
        }
        let parent = plan.ancestry.parent.as_ref();
        let directory = match parent.filter(|_| !node.is_full()) {
            Some(parent) => catalog.directory(parent).to_owned(),
            None => names::chain_directory(node),
        };
        let open_marker = names::open_marker_path(&directory);
        backup.file = names::data_path(&directory, node);
        let manifest = names::manifest_path(&directory, node, parent.map_or(0, |it| it.id));
        let marker = node.is_full().then_some(&*open_marker);
        if let Err(error) = self.store_files(backup, staged, marker, &manifest).await {
            // A prune may have removed the directory.
            let is_closed =
                !node.is_full() && matches!(store.exists(&open_marker).await, Ok(false));
            return if is_closed { Ok(false) } else { Err(error) };
        }
        let parent_manifest = parent.map(|parent| &catalog.manifest_file(parent).path);
        for path in [&open_marker].into_iter().chain(parent_manifest) {
            if !store.exists(path).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Stores a full backup in the flat format. Of concurrent saves, one fails.
    async fn store_flat(&self, backup: &mut Manifest, staged: PendingFile) -> Result<(), Error> {
        let number = backup.number;
        let parent_number = self.plan.ancestry.parent.as_ref().map_or(0, |parent| parent.number);
        let hold = (parent_number + 1 != number).then(|| flat::hold_path(number));
        backup.file = flat::new_snapshot_path(number);
        backup.extension.further_parents.clear();
        self.store_files(backup, staged, hold.as_deref(), &flat::manifest_path(number)).await
    }

    /// Stores the data of a backup, then an empty `marker` if there is one, and last the manifest.
    async fn store_files(
        &self,
        backup: &Manifest,
        staged: PendingFile,
        marker: Option<&str>,
        manifest: &str,
    ) -> Result<(), Error> {
        let store = self.catalog.store;
        store.put_data_file(backup, staged).await?;
        let publish = async {
            if let Some(marker) = marker {
                store.create_marker(marker, "").await?;
            }
            store.create(manifest, backup.encode()).await
        };
        let Err(error) = publish.await else { return Ok(()) };
        // The manifest can exist even though writing it has returned an error.
        let withdraw = async {
            if !store.exists(manifest).await? || store.read(manifest).await? != backup.encode() {
                store.delete(&backup.file).await?;
            }
            Ok(())
        };
        Err(match withdraw.await {
            Ok(()) => error,
            Err(withdraw_error) => error.with_cleanup_error(&withdraw_error),
        })
    }
}

/// Returns the identity that precedes the first one in a target. It derives from the location, so
/// that a ledger counts a copy of a target as another one.
fn first_identity(store: &BackupStore) -> u64 {
    let hash = u64::from_str_radix(&sha256(store.location())[..16], 16);
    (hash.expect("a digest is hexadecimal") | UNCOMMITTED_IDS.end) & TARGET_BITS
}

fn replaced_error() -> Error {
    Error::new("the cluster's data was replaced during the backup; try again".to_owned())
}
