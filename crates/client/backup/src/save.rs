//! Adds a backup to a store, and decides whether it must be a full one.

use std::time::Duration;

use client::{Client, Download};
use proto::autopilotpb::BackupFactsRequest;

use crate::catalog::{Catalog, age, new_data_name};
use crate::commit::commit;
use crate::database::{self, Input};
use crate::error::Error;
use crate::history::{self, Continuity};
use crate::manifest::{BackupKind, Chain, Encryption, Manifest};
use crate::pending::PendingFile;
use crate::source::{Contents, Source};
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
    /// Whether no operator can pass `allow_new_cluster`. A cluster that was restored from the
    /// newest history then continues by itself, and retention keeps all earlier backups.
    pub is_unattended: bool,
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
    progress: impl FnMut(&Download),
) -> Result<Saved, Error> {
    let (staged, draft) = (store.stage()?, store.draft()?);
    let data = draft.as_ref().unwrap_or(&staged);
    let catalog = Catalog::read(store).await?;
    let wanted = proto::message!(BackupFactsRequest {
        names_history: store.encrypts() || options.is_unattended,
        wants_authorities: store.encrypts(),
    });
    let source = Source::choose(cluster, wanted).await?;
    let (mut kind, mut unproven, mut uncompared) = (BackupKind::First, None, None);
    if let Some(previous) = catalog.newest().await? {
        check_not_exposed(store, &previous)?;
        match source.continuity(&previous).await? {
            Continuity::Continues if previous.recipients() != store.recipients.names => {
                kind = BackupKind::RecipientsChanged
            }
            Continuity::Continues => kind = next_kind(&source, &catalog, &previous, options),
            Continuity::Differs
                if options.is_unattended && source.facts.restored_from == previous.history() =>
            {
                (kind, uncompared) =
                    (BackupKind::NewHistory, Some(Error("it was restored".into())));
            }
            Continuity::Differs => kind = new_history(store, &source, &previous, options)?,
            Continuity::Unknown => {
                (kind, unproven) = (BackupKind::Compacted, Some(previous.clone()))
            }
        }
        if kind == BackupKind::Changes {
            if let Some(contents) = source.changes(data, &previous).await? {
                let mut backup = describe(catalog.next_number(), kind, &source, contents, data)?;
                seal(store, &source, &mut backup, (draft, &staged)).await?;
                backup.chain = Chain {
                    changes_bytes: previous.chain.changes_bytes.saturating_add(backup.bytes),
                    previous_sha256: Some(previous.sha256),
                    ..previous.chain
                };
                return commit(store, backup, staged, None).await;
            }
            data.clear()?;
            kind = BackupKind::Compacted;
        }
    }
    let contents = source.snapshot(data, progress).await?;
    if let Some(previous) = unproven {
        let snapshot = Input::open(data.path(), "the member's snapshot".to_owned())?;
        match history::compare(&snapshot, store, &catalog, &previous).await {
            Ok(Continuity::Continues) => {}
            Ok(Continuity::Differs) => kind = new_history(store, &source, &previous, options)?,
            Ok(Continuity::Unknown) => {
                let number = previous.number;
                uncompared = Some(Error(format!("no key of backup {number} is unchanged")));
            }
            // A damaged backup must not prevent a new one.
            Err(error) => uncompared = Some(error),
        }
    }
    let mut backup = describe(catalog.next_number(), kind, &source, contents, data)?;
    seal(store, &source, &mut backup, (draft, &staged)).await?;
    let uncompared = uncompared.filter(|_| !options.allow_new_cluster);
    commit(store, backup, staged, uncompared).await
}

/// A forgotten flag must not put plain data into a store that was chosen for encrypted data.
fn check_not_exposed(store: &Store, previous: &Manifest) -> Result<(), Error> {
    if previous.encryption.is_none() || store.encrypts() {
        return Ok(());
    }
    let place = store.describe("");
    Err(Error(format!("{place} has encrypted backups; name a recipient, or choose another target")))
}

/// Moves the data from its draft to the staged file, and describes the encryption.
async fn seal(
    store: &Store,
    source: &Source,
    backup: &mut Manifest,
    (draft, staged): (Option<PendingFile>, &PendingFile),
) -> Result<(), Error> {
    let Some(draft) = draft else { return Ok(()) };
    store.recipients.copy(draft.path(), staged).await?;
    if store.encrypts() {
        (backup.bytes, backup.sha256) = database::whole_digest(staged.path()).await?;
        let authorities = store.recipients.seal(&source.facts.authorities)?;
        let recipients = store.recipients.names.clone();
        (backup.sample, backup.encryption) = (None, Some(Encryption { recipients, authorities }));
    }
    Ok(())
}

/// The backups of a cluster that has lost its data must not displace the good ones.
fn new_history(
    store: &Store,
    source: &Source,
    previous: &Manifest,
    options: SaveOptions,
) -> Result<BackupKind, Error> {
    if options.allow_new_cluster {
        return Ok(BackupKind::NewHistory);
    }
    let (stored, current) = (&previous.origin.cluster_id, &source.origin.cluster_id);
    Err(Error(format!(
        "{} has backups of cluster {stored:?}, and the data of cluster {current:?} at the endpoint \
         does not continue them; if it was restored or replaced on purpose, pass --new-cluster{}",
        store.describe(""),
        if options.is_unattended { " to one `etcdctl backup save`" } else { "" }
    )))
}

/// The kind of a backup that continues the history of `previous`.
fn next_kind(
    source: &Source,
    catalog: &Catalog<'_>,
    previous: &Manifest,
    options: SaveOptions,
) -> BackupKind {
    let chain = &previous.chain;
    if !catalog.is_complete(previous) {
        BackupKind::ChainIncomplete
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
    } else if age(chain.began) >= options.full_every {
        BackupKind::Due
    } else if chain.changes_bytes > chain.snapshot_bytes.max(CHANGES_BYTES_ALLOWED) {
        BackupKind::ChainTooLarge
    } else {
        BackupKind::Changes
    }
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
    })
}
