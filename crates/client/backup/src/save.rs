//! Adds a backup to a store, and decides whether it must be a full one.

use std::time::{Duration, Instant};

use client::{Client, Download};
use jiff::Timestamp;
use proto::autopilotpb::BackupFactsRequest;
use recovery::TimelineRelation;
use recovery::succession::{BackupAttempt, BackupRefusal, Continuity, Succession};

use crate::catalog::{Catalog, hold_name, new_data_name};
use crate::commit::commit;
use crate::database::{self, Input};
use crate::error::Error;
use crate::history;
use crate::manifest::{BackupKind, Chain, Encryption, Extension, Manifest};
use crate::pending::PendingFile;
use crate::source::{Contents, HashInput, Source};
use crate::store::Store;

/// A chain ends when its changes exceed its snapshot, because a restored database contains all of
/// them. Changes up to this size are allowed in any case: they are 3 % of etcd's default quota.
const CHANGES_BYTES_ALLOWED: u64 = 64 << 20;

/// The options of [`save`].
#[derive(Clone, Copy, Debug)]
pub struct SaveOptions {
    /// The backup is full if the last full one is at least this old.
    pub full_every: Duration,
    /// Whether to continue if the newest backup is from another cluster or another history.
    pub allow_new_cluster: bool,
    /// Is set if a member saves by itself.
    pub scheduled: Option<ScheduledSave>,
}

/// What a member has learned by watching its target.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScheduledSave {
    /// The time between two backups.
    pub interval: Duration,
    /// The number of the newest backup, and the monotonic time for which it has been the newest.
    pub waited: (u64, Duration),
    /// Whether another timeline may still be saving to the target.
    pub is_contested: bool,
    /// Whether the member has ever seen another timeline save there.
    pub has_seen_rival: bool,
    /// Whether [`scrub`](crate::scrub()) has found damage in the newest chain.
    pub is_damaged: bool,
}

/// What a new backup is to the earlier ones.
struct BackupPlan {
    kind: BackupKind,
    /// As [`Saved::uncompared`].
    uncompared: Option<Error>,
    extension: Extension,
}

/// The newest backup of a store, and the member from which the next one is made.
struct Predecessor<'a> {
    store: &'a Store,
    catalog: &'a Catalog<'a>,
    source: &'a Source,
    options: SaveOptions,
    previous: &'a Manifest,
}

/// The result of [`save`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Saved {
    /// The new backup.
    pub backup: Manifest,
    /// Why it is unknown whether this backup continues the one before it. Retention then keeps all
    /// earlier backups.
    pub uncompared: Option<Error>,
    /// Why files that no backup needs were not removed.
    pub leftover: Option<Error>,
}

/// Makes one backup. It contains all writes that were acknowledged before the call. Calls
/// `progress` while it receives a snapshot.
pub async fn save(
    cluster: &Client,
    store: &Store,
    options: SaveOptions,
    mut progress: impl FnMut(&Download),
) -> Result<Saved, Error> {
    let (staged, draft) = (store.stage()?, store.draft()?);
    let data = draft.as_ref().unwrap_or(&staged);
    let catalog = Catalog::read(store).await?;
    // The previous backup exists by now, so its clock has not counted any later time.
    let began = Instant::now();
    let wanted = proto::message!(BackupFactsRequest {
        names_history: store.encrypts() || options.scheduled.is_some(),
        wants_authorities: store.encrypts(),
    });
    let source = Source::choose(cluster, wanted).await?;
    let previous = match options.scheduled {
        // No operator is there to move a damaged manifest away.
        Some(_) => catalog.readable_before(u64::MAX).await?,
        None => catalog.newest().await?,
    };
    let mut snapshot = None;
    let BackupPlan { mut kind, uncompared, mut extension } = match &previous {
        Some(previous) => {
            check_not_exposed(store, previous)?;
            let download = async || {
                snapshot = Some(source.snapshot(data, &mut progress).await?);
                Input::open(data.path(), "the member's snapshot".to_owned())
            };
            Predecessor { store, catalog: &catalog, source: &source, options, previous }
                .plan(download)
                .await?
        }
        None => BackupPlan::first(&source),
    };
    let interval =
        options.scheduled.map(|it| it.interval).or(previous.as_ref().map(Manifest::interval));
    extension.provenance.interval_s = interval.unwrap_or_default().as_secs();
    if let Some(previous) = previous.filter(|_| kind == BackupKind::Changes) {
        if let Some(contents) = source.changes(data, &previous).await? {
            extension.times = source.times(&contents).await?;
            let backup = describe(catalog.next_number(), kind, &source, contents, data)?;
            let mut backup = Manifest { extension, ..backup };
            seal(store, &source, &mut backup, (draft, &staged)).await?;
            backup.chain = Chain {
                changes_bytes: previous.chain.changes_bytes.saturating_add(backup.bytes),
                previous_sha256: Some(previous.sha256),
                ..previous.chain
            };
            return commit(store, backup, began, staged, None).await;
        }
        data.clear()?;
        kind = BackupKind::Compacted;
    }
    let contents = match snapshot {
        Some(contents) => contents,
        None => source.snapshot(data, progress).await?,
    };
    extension.times = source.times(&contents).await?;
    let backup = describe(catalog.next_number(), kind, &source, contents, data)?;
    let mut backup = Manifest { extension, ..backup };
    seal(store, &source, &mut backup, (draft, &staged)).await?;
    commit(store, backup, began, staged, uncompared.filter(|_| !options.allow_new_cluster)).await
}

impl BackupPlan {
    fn first(source: &Source) -> Self {
        let extension = Extension { provenance: source.provenance.clone(), ..Extension::default() };
        Self { kind: BackupKind::First, uncompared: None, extension }
    }
}

impl Predecessor<'_> {
    /// Decides how the next backup follows. Calls `download` if that depends on the member's keys.
    async fn plan(
        &self,
        download: impl AsyncFnOnce() -> Result<Input, Error>,
    ) -> Result<BackupPlan, Error> {
        let Self { store, catalog, source, options, previous } = *self;
        let (attempt, is_broken) = (self.attempt().await?, self.is_broken().await?);
        let next_kind = self.next_kind();
        let is_incremental = next_kind == BackupKind::Changes
            && !is_broken
            && attempt.decide(Continuity::Continues) == Succession::Continue;
        let input = if is_incremental { HashInput::Cached } else { HashInput::Stored };
        let mut data = source.compare(previous, input).await?;
        let mut doubt = Error::new(format!(
            "backup {} is encrypted, and the cluster has compacted since",
            previous.number
        ));
        let compares_keys = data == Continuity::Unknown
            && previous.encryption.is_none()
            && attempt.decide(data) != attempt.decide(Continuity::Continues);
        if compares_keys {
            (data, doubt) = match history::compare(&download().await?, store, catalog, previous)
                .await
            {
                Ok(data) => {
                    (data, Error::new(format!("no key of backup {} is unchanged", previous.number)))
                }
                // A damaged backup must not prevent a new one.
                Err(error) => (data, error),
            };
        }
        let mut displaced = previous.extension.provenance.displaced.clone();
        let (kind, uncompared) = match attempt.decide(data) {
            Succession::Continue | Succession::NewChain if is_broken => {
                (BackupKind::ChainIncomplete, None)
            }
            Succession::Continue if !compares_keys => (next_kind, None),
            Succession::Continue | Succession::NewChain => (BackupKind::Compacted, None),
            Succession::Unproven if data == Continuity::Unknown => {
                (BackupKind::Compacted, Some(doubt))
            }
            Succession::Unproven => (
                BackupKind::NewHistory,
                Some(Error::new("the cluster has lost its timeline".into())),
            ),
            Succession::Takeover(others) => {
                displaced = others;
                (BackupKind::NewHistory, Some(Error::new("they are of another timeline".into())))
            }
            Succession::Refuse(_) if options.allow_new_cluster => (BackupKind::NewHistory, None),
            Succession::Refuse(why) => {
                if why == BackupRefusal::OtherHistory {
                    self.hold_after_rollback().await?;
                }
                return Err(self.refusal(why));
            }
        };
        let mut extension = BackupPlan::first(source).extension;
        if !options.allow_new_cluster && kind != BackupKind::Due {
            extension.provenance.displaced = displaced;
        }
        let waited = options.scheduled.map(|it| it.waited).filter(|it| it.0 == previous.number);
        extension.clock = previous.clock().after(waited.unwrap_or_default().1);
        Ok(BackupPlan { kind, uncompared, extension })
    }

    async fn attempt(&self) -> Result<BackupAttempt<'_>, Error> {
        let (cluster, scheduled) = (&self.source.provenance, self.options.scheduled);
        let newest = &self.previous.extension.provenance;
        Ok(BackupAttempt {
            cluster,
            newest,
            legacy: self.source.legacy_relation(self.previous),
            is_scheduled: scheduled.is_some(),
            is_reserved: cluster.run != newest.run
                && self.store.is_reserved(self.previous, &cluster.peer_urls).await?,
            is_contested: scheduled.is_some_and(|it| {
                it.is_contested
                    || it.has_seen_rival && !newest.has_displaced(&cluster.timeline)
                    || it.waited.0 != self.previous.number
            }),
        })
    }

    /// A compaction will hide that the cluster was rolled back, so the lost writes are held now.
    async fn hold_after_rollback(&self) -> Result<(), Error> {
        let (own, next) = (&self.source.provenance.timeline, self.catalog.next_number());
        if own.compare(self.previous.timeline()) != TimelineRelation::Same
            || self.catalog.is_held_at(next)
        {
            return Ok(());
        }
        self.store.create(&hold_name(next), Vec::new()).await
    }

    /// The backups of a copy, or of a cluster that has lost data, must not displace the good ones.
    fn refusal(&self, why: BackupRefusal) -> Error {
        let (stored, current) = (self.previous.cluster_id(), &self.source.origin.cluster_id);
        Error::new(format!(
            "{} has backups of cluster {stored:?}, and the data of cluster {current:?} at the \
             endpoint does not continue them ({why}); if it was restored or replaced on purpose, \
             pass --new-cluster{}",
            self.store.describe(""),
            if self.options.scheduled.is_some() { " to one `etcdctl backup save`" } else { "" }
        ))
    }

    async fn is_broken(&self) -> Result<bool, Error> {
        Ok(!self.catalog.is_complete(self.previous).await?
            || self.catalog.next_number() != self.previous.number + 1
            || self.options.scheduled.is_some_and(|it| it.is_damaged))
    }

    /// The kind of a backup that continues the previous one.
    fn next_kind(&self) -> BackupKind {
        let Self { store, source, options, previous, .. } = *self;
        let chain = &previous.chain;
        // A time in the future counts by its distance, or a wrong clock would prolong a chain.
        let age = Timestamp::now().duration_since(chain.began).unsigned_abs();
        if previous.recipients() != store.recipients.names {
            BackupKind::RecipientsChanged
        } else if source.origin.auth.is_none() {
            BackupKind::AuthUnknown
        } else if source.origin.auth != previous.origin.auth {
            BackupKind::AuthChanged
        } else if source.origin.v2_index != previous.origin.v2_index {
            BackupKind::V2Changed
        } else if source.origin.limits_sha256 != previous.origin.limits_sha256 {
            BackupKind::LimitsChanged
        } else if source.origin.registry_version != previous.origin.registry_version {
            BackupKind::RegistryChanged
        } else if age >= options.full_every {
            BackupKind::Due
        } else if chain.changes_bytes > chain.snapshot_bytes.max(CHANGES_BYTES_ALLOWED) {
            BackupKind::ChainTooLarge
        } else {
            BackupKind::Changes
        }
    }
}

/// A forgotten flag must not put plain data into a store that was chosen for encrypted data.
fn check_not_exposed(store: &Store, previous: &Manifest) -> Result<(), Error> {
    if previous.encryption.is_none() || store.encrypts() {
        return Ok(());
    }
    let place = store.describe("");
    Err(Error::new(format!(
        "{place} has encrypted backups; name a recipient (--encrypt-to, or --backup-encrypt-to for \
         a member), or choose another target"
    )))
}

/// Moves the data from its draft to the staged file, and describes the encryption.
async fn seal(
    store: &Store,
    source: &Source,
    backup: &mut Manifest,
    (draft, staged): (Option<PendingFile>, &PendingFile),
) -> Result<(), Error> {
    let Some(draft) = draft else { return Ok(()) };
    store.recipients.drain(draft.path(), staged).await?;
    if store.encrypts() {
        (backup.bytes, backup.sha256) = database::whole_digest(staged.path()).await?;
        let authorities = store.recipients.seal(&source.facts.authorities)?;
        let recipients = store.recipients.names.clone();
        (backup.sample, backup.encryption) = (None, Some(Encryption { recipients, authorities }));
    }
    Ok(())
}

/// The manifest of a data file, as the beginning of a chain.
fn describe(
    number: u64,
    kind: BackupKind,
    source: &Source,
    contents: Contents,
    data: &PendingFile,
) -> Result<Manifest, Error> {
    let Contents { time, oldest_revision, revision, compact_revision, hash, sample } = contents;
    let (bytes, sha256) = database::trailer(data.path())?;
    let chain = Chain {
        first: number,
        began: time,
        snapshot_bytes: bytes,
        changes_bytes: 0,
        previous_sha256: None,
    };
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
        chain,
        origin: source.origin.clone(),
        sample,
        encryption: None,
        extension: Extension::default(),
    })
}
