//! Saves a backup to a store, and decides whether it can be incremental.
//!
//! If the previous backup may come from another cluster or history, the new backup is either
//! refused, or starts a new chain and gets a hold.

use std::time::{Duration, Instant};

use client::{Client, Download};
use jiff::Timestamp;
use proto::autopilotpb::BackupFactsRequest;
use recovery::TimelineRelation;
use recovery::retention::counted_time;
use recovery::succession::{
    BackupAttempt, BackupDecision, BackupIdentity, BackupRefusal, ClusterPlacement, Continuity,
};

use crate::catalog::Catalog;
use crate::commit::{RetentionHold, commit};
use crate::database;
use crate::download::{DataFileInfo, MissingChanges};
use crate::error::Error;
use crate::manifest::{
    BackupKind, ChainSummary, EncryptionInfo, Manifest, ManifestExtension, ManualSave,
};
use crate::names::{hold_name, new_data_name};
use crate::overview::StoreOverview;
use crate::pending::PendingFile;
use crate::prune::release_holds;
use crate::source::{HashInput, SourceMember};
use crate::store::BackupStore;

/// A new chain starts when the incremental backups are larger in total than their snapshot, because
/// a restored database contains all their revisions. They may always grow to this size, which is 3
/// % of etcd's default quota.
const CHANGES_LIMIT_MIN_BYTES: u64 = 64 << 20;

/// How many backup numbers to skip after a competing writer has won the last attempt, so that it
/// cannot reach this backup's number during the upload. At the shortest backup interval, it needs
/// about 15 minutes to use them up.
const NUMBERS_SKIPPED: u64 = 1_000;

/// The options of [`save`].
#[derive(Clone, Copy)]
pub struct SaveOptions {
    /// A full backup is saved if the last full one is at least this old.
    pub full_every: Duration,
    /// Whether this cluster takes over the store. The backup is then never refused, and all holds
    /// are released.
    pub allow_new_cluster: bool,
    /// Set if a member saves the backup on its schedule.
    pub scheduled: Option<ScheduledSave>,
}

/// The extra inputs for a backup that a member saves on its schedule.
#[derive(Clone, Copy)]
pub struct ScheduledSave {
    /// The input for the backup clock, the accumulated monotonic time by which backups expire. The
    /// first value is the newest backup's `elapsed_ms`, and the second is the monotonic time since
    /// the member first saw that value. Manual backups keep the same `elapsed_ms`, so they do not
    /// restart the measurement.
    pub waited: (u64, Duration),
    /// The time between two scheduled backups.
    pub interval: Duration,
    /// Whether the background verification ([`scrub`](crate::scrub())) has found damage in the
    /// newest chain.
    pub is_damaged: bool,
    /// Whether the last attempt [lost its number to a concurrent backup](Error::is_overtaken).
    pub was_overtaken: bool,
}

/// The result of [`save`].
#[derive(Debug)]
#[non_exhaustive]
pub struct SaveOutcome {
    /// The new backup.
    pub backup: Manifest,
    /// Set if the backup has a hold. Explains why the backup might not continue the previous one.
    pub hold_reason: Option<&'static str>,
    /// The error that prevented the removal of holds or of unused files. The backup is saved
    /// nevertheless.
    pub cleanup_error: Option<Error>,
    /// The error that prevented the commit of the backup's identity, by which the cluster would
    /// recognize it later. The backup is saved nevertheless.
    pub identity_error: Option<Error>,
}

/// How a new backup relates to the earlier ones: its kind, and whether it needs a hold.
struct BackupPlan {
    kind: BackupKind,
    hold: Option<RetentionHold>,
    extension: ManifestExtension,
}

/// Compares the source member with the store's previous backup, to plan the next one.
struct BackupPlanner<'a> {
    store: &'a BackupStore,
    catalog: &'a Catalog<'a>,
    source: &'a SourceMember,
    options: SaveOptions,
    previous: &'a Manifest,
}

/// Saves one backup, which contains all writes that were acknowledged before the call. Calls
/// `progress` while a snapshot is being downloaded.
pub async fn save(
    cluster: &Client,
    store: &BackupStore,
    options: SaveOptions,
    progress: impl FnMut(&Download),
) -> Result<SaveOutcome, Error> {
    // `staged` is the temporary file that is committed to the store. If there is a `draft`, the
    // data is written to that file first, and `finish_data` moves it to `staged`.
    let staged = store.create_staging_file()?;
    let draft = store.create_draft()?;
    let stale_files_error = store.remove_abandoned(&staged).await.err();
    let data = draft.as_ref().unwrap_or(&staged);
    let catalog = Catalog::read(store).await?;
    // Start the timer only after the listing. The previous backup exists by then, so the backup
    // clock counts no time twice.
    let started = Instant::now();
    // Request etcdd's backup metadata. `names_history` assigns an ID to the cluster's history if it
    // has none, and `wants_authorities` requests the CA keys.
    let request = proto::message!(BackupFactsRequest {
        names_history: store.is_encrypted() || options.scheduled.is_some(),
        wants_authorities: store.is_encrypted(),
        compares_clocks: true,
        checks_recipients: true,
        is_linearizable: true,
    });
    let source = &SourceMember::choose(cluster, request).await?;
    check_not_leaked(store, source)?;
    let previous = match options.scheduled {
        // A scheduled backup skips damaged manifests, because no operator is present to remove
        // them.
        Some(_) => catalog.last_intact_before(u64::MAX).await?,
        None => catalog.newest().await?,
    };
    let BackupPlan { mut kind, hold, mut extension } = match &previous {
        Some(previous) => {
            check_stays_encrypted(store, previous)?;
            BackupPlanner { store, catalog: &catalog, source, options, previous }.plan().await?
        }
        None => BackupPlan::new(source, options, BackupKind::First),
    };
    let base = previous.as_ref().filter(|_| kind == BackupKind::Changes);
    let (contents, missing_changes) = source.download(data, base, progress).await?;
    if missing_changes.is_some() {
        kind = BackupKind::Compacted;
    }
    if missing_changes == Some(MissingChanges::Stalled) {
        "the member stopped sending changes".clone_into(&mut extension.reason);
    }
    source.add_time_map(&contents, &mut extension).await?;
    let backup = new_manifest(catalog.next_number(), kind, source, contents, data)?;
    let mut backup = Manifest { extension, ..backup };
    finish_data(store, source, &mut backup, (draft, &staged)).await?;
    let previous_identity = previous.as_ref().and_then(|previous| previous.provenance().identity);
    let previous_time = previous.as_ref().and_then(Manifest::scheduled_time);
    if let Some(previous) = previous.filter(|_| kind == BackupKind::Changes) {
        backup.chain = ChainSummary {
            changes_bytes: previous.chain.changes_bytes.saturating_add(backup.bytes),
            previous_sha256: Some(previous.sha256),
            ..previous.chain
        };
    } else if kind == BackupKind::NewHistory {
        renumber(store, source, options, &mut backup).await?;
    }
    store.put_data_file(&backup, staged).await?;
    let identity_error = commit_identity(source, previous_identity, &mut backup).await.err();
    let elapsed = options.scheduled.map(|it| it.counted_time(&backup, previous_time, started));
    let saved = commit(store, backup, elapsed.unwrap_or_default(), hold).await?;
    let mut release_error = None;
    // A failure to release the holds is not fatal, so that a new cluster can take over the store
    // even with credentials that cannot delete objects.
    if options.allow_new_cluster
        && let Err(error) = release_holds(store).await
    {
        release_error =
            Some(Error::new(format!("the backup is saved, but the holds remain: {error}")));
    }
    let cleanup_error = release_error.or(saved.cleanup_error).or(stale_files_error);
    Ok(SaveOutcome { cleanup_error, identity_error, ..saved })
}

impl ScheduledSave {
    /// Returns how far `backup` advances the clock that it has copied from the previous backup.
    /// `previous` is the time of the last scheduled backup, and this save has `started` earlier.
    fn counted_time(
        self,
        backup: &Manifest,
        previous: Option<Timestamp>,
        started: Instant,
    ) -> Duration {
        // The wait counts only if the member has measured it from this same value.
        let (from_ms, waited) = self.waited;
        let waited = if from_ms == backup.clock().elapsed_ms { waited } else { Duration::ZERO };
        let wall_age = previous.and_then(|it| backup.time.duration_since(it).try_into().ok());
        // For a large database, the save itself can take most of the interval.
        counted_time(waited + started.elapsed(), wall_age.unwrap_or_default(), self.interval)
    }
}

impl BackupPlan {
    fn new(source: &SourceMember, options: SaveOptions, kind: BackupKind) -> Self {
        let manual = ManualSave { scheduled_ms: None, is_confirmed: options.allow_new_cluster };
        let manual = options.scheduled.is_none().then_some(manual);
        let extension = ManifestExtension {
            provenance: source.provenance.clone(),
            manual,
            ..ManifestExtension::default()
        };
        Self { kind, hold: None, extension }
    }
}

impl BackupPlanner<'_> {
    /// Decides whether the next backup extends the chain, starts a new one, needs a hold, or is
    /// refused.
    async fn plan(&self) -> Result<BackupPlan, Error> {
        let Self { source, options, previous, .. } = *self;
        let kind = if self.is_chain_broken().await? {
            BackupKind::ChainIncomplete
        } else {
            self.next_kind()
        };
        let attempt = self.gather_evidence(kind).await?;
        let mut plan = BackupPlan::new(source, options, BackupKind::NewHistory);
        match attempt.decide() {
            BackupDecision::Continue => plan.kind = kind,
            BackupDecision::NewChain if kind != BackupKind::Changes => plan.kind = kind,
            BackupDecision::NewChain => {
                plan.kind = BackupKind::Compacted;
                if source.provenance.has_corruption_after(previous.origin.raft_index) {
                    plan.extension.reason = "a member was corrupt, or was repaired".to_owned();
                }
            }
            _ if options.allow_new_cluster => {}
            BackupDecision::Hold if attempt.relation.differs() => {
                let reason = "the backup before it is of another timeline";
                plan.hold = Some(RetentionHold { reason, follows_copy: false });
            }
            BackupDecision::Hold => {
                let reason = match attempt.is_foreign {
                    true => "another writer has saved the backup before it",
                    false => "its data may not continue the backup before it",
                };
                let follows_copy = self.follows_copy(attempt).await?;
                plan.hold = Some(RetentionHold { reason, follows_copy });
                reason.clone_into(&mut plan.extension.reason);
            }
            BackupDecision::Refuse(cause) => return Err(self.refusal_error(attempt, cause).await),
        }
        let is_same_timeline = attempt.relation == TimelineRelation::Same;
        let identity = previous.provenance().identity.filter(|_| is_same_timeline);
        plan.extension.provenance.identity =
            identity.and_then(|it| it.carried_forward(&source.ledger));
        if let Some(manual) = &mut plan.extension.manual
            && plan.kind != BackupKind::NewHistory
        {
            manual.scheduled_ms = previous.scheduled_time().map(Timestamp::as_millisecond);
            manual.is_confirmed |= previous.is_target_confirmed();
        }
        plan.extension.clock = previous.clock();
        Ok(plan)
    }

    /// Returns whether the previous backup, which needs a hold, comes from another cluster on this
    /// timeline. The backup's identity decides that. Without one of its own, its data does.
    async fn follows_copy(&self, attempt: BackupAttempt) -> Result<bool, Error> {
        let Self { source, previous, .. } = *self;
        let saved = previous.provenance();
        if source.provenance.shares_address(saved) || saved.is_in(&source.ledger) {
            return Ok(false);
        }
        if !saved.agrees_with(&source.ledger) {
            return Ok(true);
        }
        Ok(attempt.relation == TimelineRelation::Same
            && source.compare_hashes(previous, HashInput::Stored).await? == Continuity::Differs)
    }

    /// Gathers the inputs of [`BackupAttempt::decide`]. It starts from the worst case, and compares
    /// hashes and peer URLs only if they can change the decision.
    async fn gather_evidence(&self, kind: BackupKind) -> Result<BackupAttempt, Error> {
        let Self { store, catalog, source, previous, .. } = *self;
        let mut attempt = BackupAttempt {
            relation: source.provenance.timeline.compare(previous.timeline()),
            is_foreign: previous.provenance().is_foreign_to(&source.ledger),
            placement: ClusterPlacement::Elsewhere,
            data: Continuity::Differs,
        };
        if attempt.decide() != (BackupAttempt { data: Continuity::Continues, ..attempt }).decide() {
            let is_incremental = kind == BackupKind::Changes;
            let hash_input = if is_incremental { HashInput::Cached } else { HashInput::Stored };
            attempt.data = source.check_continuity(previous, hash_input).await?;
        }
        if matches!(attempt.decide(), BackupDecision::Refuse(_)) {
            let overview = StoreOverview::read(catalog).await?;
            attempt.placement = overview.placement(store, &source.provenance).await?;
        }
        Ok(attempt)
    }

    /// Builds the error for a refused backup. A copy of the cluster, or one that has lost its data,
    /// must not displace the good backups.
    async fn refusal_error(&self, attempt: BackupAttempt, cause: BackupRefusal) -> Error {
        let stored_cluster_id = self.previous.cluster_id();
        let current_cluster_id = &self.source.state.cluster_id;
        let refusal = Error::refusal(format!(
            "{} has backups of cluster {stored_cluster_id:?}, and the data of cluster \
             {current_cluster_id:?} at the \
             endpoint does not continue them ({cause}){}",
            self.store.describe(""),
            match self.options.scheduled {
                Some(_) => "",
                None => "; if it was restored or replaced on purpose, pass --new-cluster",
            }
        ));
        // If the cluster has no timeline, as with etcd, write a hold despite the refusal. A later
        // compaction will hide that the cluster has lost writes, and its backups will be accepted
        // again. The hold then protects the earlier backups.
        let next_number = self.catalog.next_number();
        if attempt.relation == TimelineRelation::Unknown
            && stored_cluster_id == current_cluster_id
            && !self.catalog.has_hold(next_number)
            && let Err(error) = self.store.create(&hold_name(next_number), Vec::new()).await
        {
            return refusal.with_cleanup_error(&error);
        }
        refusal
    }

    /// Returns whether the previous backup's chain is incomplete or damaged, or is followed by a
    /// damaged manifest.
    async fn is_chain_broken(&self) -> Result<bool, Error> {
        Ok(!self.catalog.is_complete(self.previous).await?
            || self.catalog.next_number() != self.previous.number + 1
            || self.options.scheduled.is_some_and(|scheduled| scheduled.is_damaged))
    }

    /// Chooses the kind of a backup that continues the previous one's history.
    fn next_kind(&self) -> BackupKind {
        let Self { store, source, options, previous, .. } = *self;
        let chain = &previous.chain;
        // Use the absolute difference, so that a start time far in the future, from a wrong clock,
        // also ends the chain.
        let age = Timestamp::now().duration_since(chain.began).unsigned_abs();
        if previous.recipients() != store.recipients.encoded_keys {
            BackupKind::RecipientsChanged
        } else if source.state.auth.is_none() {
            BackupKind::AuthUnknown
        } else if source.state.auth != previous.origin.auth {
            BackupKind::AuthChanged
        } else if source.state.v2_index != previous.origin.v2_index {
            BackupKind::V2Changed
        } else if source.state.limits_sha256 != previous.origin.limits_sha256 {
            BackupKind::LimitsChanged
        } else if source.state.registry_version != previous.origin.registry_version {
            BackupKind::RegistryChanged
        } else if age >= options.full_every {
            BackupKind::Due
        } else if chain.changes_bytes > chain.snapshot_bytes.max(CHANGES_LIMIT_MIN_BYTES) {
            BackupKind::ChainTooLarge
        } else {
            BackupKind::Changes
        }
    }
}

/// Has the cluster commit an identity for `backup`, and records it there. `previous` is the
/// identity that the store's newest backup records.
async fn commit_identity(
    source: &SourceMember,
    previous: Option<BackupIdentity>,
    backup: &mut Manifest,
) -> Result<(), Error> {
    if let Some(identity) = source.commit_identity(previous.map(BackupIdentity::value)).await? {
        backup.extension.provenance.identity = Some(BackupIdentity::Committed(identity));
    }
    Ok(())
}

/// Gives the first backup of a new history the next free number, just before it is committed.
///
/// Without this, a competing writer would always win the number if it saves more often than this
/// backup takes to complete. If the last attempt lost its number during the upload, this function
/// also skips ahead by [`NUMBERS_SKIPPED`].
async fn renumber(
    store: &BackupStore,
    source: &SourceMember,
    options: SaveOptions,
    backup: &mut Manifest,
) -> Result<(), Error> {
    let catalog = Catalog::read(store).await?;
    let should_skip_ahead = options.scheduled.is_some_and(|scheduled| scheduled.was_overtaken);
    let newest = catalog.last_intact_before(u64::MAX).await?;
    let Some(newest) = newest.filter(|newest| should_skip_ahead || newest.number >= backup.number)
    else {
        return Ok(());
    };
    // Renumber only if the newest backup is a competitor's. If another member of this cluster has
    // just saved an equivalent backup, keep the number.
    if options.allow_new_cluster
        || newest.timeline().compare(backup.timeline()).differs()
        || source.provenance.may_be_copy_of(newest.provenance())
        || options.scheduled.is_some() && newest.extension.manual.is_some()
        || !newest.provenance().agrees_with(&source.current_ledger().await?)
    {
        let number = catalog.next_number() + if should_skip_ahead { NUMBERS_SKIPPED } else { 0 };
        backup.number = number;
        backup.chain.first = number;
        backup.file = new_data_name(number, backup.kind);
        // A restore by time needs the backups in chronological order.
        backup.time = backup.time.max(newest.time);
    }
    Ok(())
}

/// Fails if an unencrypted backup would follow an encrypted one. A forgotten flag must not put
/// plain text into a store that was chosen for encrypted data.
fn check_stays_encrypted(store: &BackupStore, previous: &Manifest) -> Result<(), Error> {
    if previous.encryption.is_none() || store.is_encrypted() {
        return Ok(());
    }
    let location = store.describe("");
    Err(Error::new(format!(
        "{location} has encrypted backups; name a recipient (--encrypt-to, or --backup-encrypt-to \
         for a member), or choose another target"
    )))
}

/// Moves the data from the draft file, if there is one, to the staged file that will be committed.
/// If the store has recipients, encrypts the data and records that in the manifest.
async fn finish_data(
    store: &BackupStore,
    source: &SourceMember,
    backup: &mut Manifest,
    (draft, staged): (Option<PendingFile>, &PendingFile),
) -> Result<(), Error> {
    let Some(draft) = draft else { return Ok(()) };
    store.recipients.move_encrypting(draft.path(), staged).await?;
    if store.is_encrypted() {
        (backup.bytes, backup.sha256) = database::length_and_sha256(staged.path()).await?;
        let encrypted_cas = store.recipients.encrypt_text(&source.metadata.authorities)?;
        let recipients = store.recipients.encoded_keys.clone();
        backup.sample = None;
        backup.encryption = Some(EncryptionInfo { recipients, authorities: encrypted_cas });
    }
    Ok(())
}

/// Fails if the cluster reports that the private key of one of the store's recipients has leaked.
fn check_not_leaked(store: &BackupStore, source: &SourceMember) -> Result<(), Error> {
    let leaked = &source.metadata.leaked_recipients;
    let is_leaked = |key: &&String| leaked.iter().any(|leaked| leaked.eq_ignore_ascii_case(key));
    store.recipients.encoded_keys.iter().find(is_leaked).map_or(Ok(()), |key| {
        Err(Error::new(format!(
            "the private key of {key} has leaked; name another recipient (--encrypt-to, or \
             --backup-encrypt-to for a member)"
        )))
    })
}

/// Builds the manifest for a data file, as the start of a new chain.
fn new_manifest(
    number: u64,
    kind: BackupKind,
    source: &SourceMember,
    contents: DataFileInfo,
    data: &PendingFile,
) -> Result<Manifest, Error> {
    let DataFileInfo { time, oldest_revision, revision, compact_revision, hash, sample } = contents;
    let (bytes, sha256) = database::length_and_stored_digest(data.path())?;
    Ok(Manifest {
        number,
        kind,
        time,
        oldest_revision,
        revision,
        compact_revision,
        hash,
        file: new_data_name(number, kind),
        bytes,
        sha256,
        chain: ChainSummary::starting_at(number, time, bytes),
        origin: source.state.clone(),
        sample,
        encryption: None,
        extension: ManifestExtension::default(),
    })
}
