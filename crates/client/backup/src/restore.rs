//! Restores a backup, by merging its chain into one snapshot file.
//!
//! The keys and the leases come from all its backups, and the [settings](crate::settings) from the
//! last one that has them. Everything else, such as v2 data, comes from the full backup.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::mem;
use std::path::Path;
use std::rc::Rc;

use bytes::Bytes;
use jiff::Timestamp;
use proto::leasepb::Lease;
use proto::mvccpb::KeyValue;
use recovery::safe_revision::{self, SafeRevision};
use tokio::task::coop::consume_budget;

use crate::catalog::Catalog;
use crate::database::{
    BoltInput, BoltOutput, KEY_BUCKET, LEASE_BUCKET, LeaseMap, META_BUCKET, SCHEDULED_COMPACTION,
    revision_key,
};
use crate::error::Error;
use crate::manifest::Manifest;
use crate::pending::PendingFile;
use crate::point::RestorePoint;
use crate::select::BackupSelection;
use crate::settings::{REGISTRY_BUCKET, REGISTRY_KEY, SETTINGS_BUCKETS, has_settings};
use crate::store::BackupStore;

const SAFE_REVISION_BUCKET: &[u8] = safe_revision::BUCKET.as_bytes();

/// The result of a restore.
#[derive(Clone, Debug)]
pub struct RestoreOutcome {
    /// The newest backup that was used.
    pub backup: Manifest,
    /// The revision of the restored snapshot.
    pub revision: i64,
    /// The number of leases that keys refer to at this revision, but that none of the merged
    /// backups contains. They are recreated with a default TTL.
    pub unknown_leases: usize,
    /// The warnings for the user, as in [`BackupSelection::warnings`].
    pub warnings: Vec<String>,
}

/// A callback that returns whether a snapshot file has the given `HashKV`.
pub type HashCheck<'a> = &'a dyn Fn(&Path, u32) -> Result<bool, Box<dyn std::error::Error>>;

/// The options of [`restore`].
#[derive(Clone, Copy)]
pub struct RestoreOptions<'a> {
    /// The state to restore.
    pub point: RestorePoint,
    /// The TTL for [unknown leases](RestoreOutcome::unknown_leases).
    pub lease_ttl_s: i64,
    /// A callback that verifies the result, if the backup records the cluster's hash at the
    /// restored revision. The string is the command-line flag that skips this check, for use in
    /// error messages.
    pub hash_check: Option<(HashCheck<'a>, &'a str)>,
    /// Whether later revocations are added. A file that is only read does not need them.
    pub keeps_revocations: bool,
    /// Called before each backup is read, with its 1-based position and the length of the chain.
    pub progress: &'a dyn Fn(usize, usize),
}

impl RestoreOptions<'_> {
    /// Creates options without a hash check or progress reports.
    pub fn new(point: RestorePoint, lease_ttl_s: i64) -> Self {
        Self { point, lease_ttl_s, hash_check: None, keeps_revocations: true, progress: &|_, _| {} }
    }
}

/// Whether a member that starts from the restored snapshot requires authentication.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum RestoredAuth {
    AsSaved,
    Disabled,
}

/// The files from which a restore takes everything but the keys and the leases.
struct SettingsSource {
    snapshot: Rc<BoltInput>,
    /// The last file of the chain that has the settings.
    settings: Rc<BoltInput>,
}

/// Writes a snapshot file that `etcdutl snapshot restore` accepts, and records a
/// [safe revision](safe_revision) in it. `target` must not exist.
pub async fn restore(
    store: &BackupStore,
    target: &Path,
    options: RestoreOptions<'_>,
) -> Result<RestoreOutcome, Error> {
    if target.symlink_metadata().is_ok() {
        return Err(Error::new(format!("{target:?} exists; remove it, or choose another name")));
    }
    let file = PendingFile::for_target(target)?;
    let restored = merge_chain(store, &file, options, RestoredAuth::AsSaved).await?;
    let Manifest { number, revision, hash, .. } = restored.backup;
    if let Some(((has_hash, skip_flag), hash)) = options.hash_check.zip(hash)
        && restored.revision == revision
        && !has_hash(file.path(), hash).map_err(|cause| {
            Error::new(format!(
                "cannot verify backup {number}: {cause}; {skip_flag} skips this check"
            ))
        })?
    {
        return Err(Error::new(format!(
            "backup {number} does not restore the state that the cluster had at revision \
             {revision}, whose HashKV was {hash}; select an earlier backup, or pass {skip_flag}"
        )));
    }
    file.persist_new(target)?;
    Ok(restored)
}

/// Selects the backup for the restore point, and merges its chain into `file`, one bbolt bucket at
/// a time.
pub(crate) async fn merge_chain(
    store: &BackupStore,
    file: &PendingFile,
    options: RestoreOptions<'_>,
    auth: RestoredAuth,
) -> Result<RestoreOutcome, Error> {
    let RestoreOptions { point, lease_ttl_s, progress, .. } = options;
    let catalog = Catalog::read(store).await?;
    let mut selection = catalog.select(point).await?;
    let BackupSelection { backup, revision, before_time, .. } = selection.clone();
    if selection.is_before_first_backup {
        selection.warnings.push(later_settings_warning(&backup));
    }
    let chain = catalog.chain(&backup).await?;
    progress(1, chain.len());
    let snapshot = Rc::new(catalog.open(&chain[0]).await?);
    let (source, earlier_leases) = match &before_time {
        Some(before) => {
            let full = (&chain[0], &snapshot);
            open_earlier_settings(&catalog, before, full, &mut selection).await?
        }
        None => (SettingsSource::open(&catalog, &chain, snapshot.clone()).await?, LeaseMap::new()),
    };
    let mut registry = None;
    if options.keeps_revocations {
        let restored = before_time.as_ref().unwrap_or(&backup);
        let mut doubts = Vec::new();
        registry = catalog.updated_registry(restored, &source.settings, &mut doubts).await?;
        // Damage in the newest backup is a common reason to name an earlier one.
        doubts.into_iter().try_for_each(|reason| selection.doubt(point, reason))?;
    }
    let mut buckets = source.buckets()?;
    let always = [KEY_BUCKET, LEASE_BUCKET, META_BUCKET, SAFE_REVISION_BUCKET];
    buckets.extend(always.map(Bytes::from_static));

    let mut output = BoltOutput::new(file)?;
    let mut copier = KeyHistoryCopier::default();
    let mut unknown_leases = 0;
    for bucket in buckets {
        output.start_bucket(&bucket)?;
        // `replacement` is a record to add or overwrite while the bucket is copied.
        let replacement = match &bucket[..] {
            KEY_BUCKET => {
                copier.copy_snapshot(&snapshot, &mut output, revision).await?;
                for (position, changes) in (2..).zip(&chain[1..]) {
                    progress(position, chain.len());
                    copier.copy(&catalog.open(changes).await?, &mut output, revision).await?;
                }
                continue;
            }
            LEASE_BUCKET => {
                copier.earlier_leases.extend(earlier_leases.clone());
                unknown_leases = copier.add_missing_leases(lease_ttl_s);
                output.put_leases(&copier.leases).await?;
                continue;
            }
            SAFE_REVISION_BUCKET => {
                let (key, value) = safe_revision_of(&catalog, &backup, revision).await.to_record();
                output.put(&key, &value).await?;
                continue;
            }
            REGISTRY_BUCKET => registry.take().map(|registry| (REGISTRY_KEY, registry)),
            // Drop alarms. They concern members of the old cluster, and may have been cleared
            // since.
            b"alarm" => continue,
            // Make the restored member redo the source cluster's last compaction, so that both have
            // the same `HashKV`.
            META_BUCKET if (0..=revision).contains(&backup.compact_revision) => {
                Some((SCHEDULED_COMPACTION, revision_key(backup.compact_revision, 0)))
            }
            b"auth" if auth == RestoredAuth::Disabled => Some((&b"authEnabled"[..], vec![0])),
            _ => None,
        };
        let input = if bucket == META_BUCKET { &snapshot } else { source.input_for(&bucket) };
        copy_bucket(input, &bucket, replacement, &mut output).await?;
    }
    output.finish().await?;
    Ok(RestoreOutcome { backup, revision, unknown_leases, warnings: selection.warnings })
}

/// Copies the records of a bucket, and adds or overwrites one with `replacement`.
async fn copy_bucket(
    source: &BoltInput,
    bucket: &[u8],
    replacement: Option<(&'static [u8], Vec<u8>)>,
    output: &mut BoltOutput<'_>,
) -> Result<(), Error> {
    let Some((replaced_key, new_value)) = replacement else {
        for record in source.reader.records(bucket)? {
            let (key, value) = record?;
            output.put(&key, &value).await?;
        }
        return Ok(());
    };
    // These buckets fit into memory, since a member keeps them there too.
    let mut records = source.reader.records(bucket)?.collect::<Result<BTreeMap<_, _>, _>>()?;
    records.insert(Bytes::from(replaced_key), Bytes::from(new_value));
    for (key, value) in records {
        output.put(&key, &value).await?;
    }
    Ok(())
}

/// Chooses the safe revision for a restore of `backup` at `revision`. Clients have also seen the
/// revisions of the tips.
async fn safe_revision_of(catalog: &Catalog<'_>, backup: &Manifest, revision: i64) -> SafeRevision {
    let highest = catalog.highest_revision().await.max(backup.revision);
    let safe =
        safe_revision::choose(Timestamp::now().as_second(), highest, backup.time.as_second());
    SafeRevision { saved: revision, safe }
}

/// Returns the warning for a restore to a time before the first backup of the cluster's history.
fn later_settings_warning(Manifest { number, time, .. }: &Manifest) -> String {
    format!(
        "the cluster's history has no backup from before that time, so users, roles, limits, v2 \
         data and cluster settings are restored as in backup {number} of {time:.3}"
    )
}

/// Opens the settings and reads the leases of `backup`. If the settings changed around the
/// requested time, a restore takes the keys from the later backup in `selection`, but the settings
/// from this earlier one. `full` is the full backup that is already open.
async fn open_earlier_settings(
    catalog: &Catalog<'_>,
    backup: &Manifest,
    (full, open_snapshot): (&Manifest, &Rc<BoltInput>),
    selection: &mut BackupSelection,
) -> Result<(SettingsSource, LeaseMap), Error> {
    let Manifest { number, time, .. } = backup;
    let later = RestorePoint::Revision(selection.revision, Some(selection.backup.name()));
    selection.warnings.push(format!(
        "users, roles, limits, v2 data or cluster settings changed around that time, and are \
         restored as in backup {number} of {time:.3}; for the users and settings of backup {}, \
         select that backup with revision {}",
        selection.backup.number, selection.revision
    ));
    let opening = async {
        let chain = catalog.chain(backup).await?;
        let snapshot = match chain[0].id == full.id {
            true => open_snapshot.clone(),
            false => Rc::new(catalog.open(&chain[0]).await?),
        };
        let leases = if chain.len() == 1 {
            snapshot.leases()?
        } else {
            catalog.open(backup).await?.leases()?
        };
        Ok((SettingsSource::open(catalog, &chain, snapshot).await?, leases))
    };
    opening.await.map_err(|error: Error| {
        Error::inexact(format!("cannot read the users of backup {number}: {error}"), later)
    })
}

impl SettingsSource {
    /// Opens the settings at the end of `chain`, which starts with `snapshot`.
    async fn open(
        catalog: &Catalog<'_>,
        chain: &[Manifest],
        snapshot: Rc<BoltInput>,
    ) -> Result<Self, Error> {
        let settings = match chain[1..].iter().rfind(|backup| has_settings(backup)) {
            Some(backup) => Rc::new(catalog.open(backup).await?),
            None => snapshot.clone(),
        };
        Ok(Self { snapshot, settings })
    }

    fn input_for(&self, bucket: &[u8]) -> &BoltInput {
        if SETTINGS_BUCKETS.contains(&bucket) { &self.settings } else { &self.snapshot }
    }

    fn buckets(&self) -> Result<BTreeSet<Bytes>, Error> {
        let mut buckets = BTreeSet::from_iter(self.snapshot.reader.buckets()?);
        // etcd needs the buckets for users and roles, even if they are empty.
        buckets.retain(|name| name.starts_with(b"auth") || !SETTINGS_BUCKETS.contains(&&name[..]));
        buckets.extend(self.settings.reader.buckets()?);
        Ok(buckets)
    }
}

/// Copies the revisions of all keys, and tracks which leases they need.
#[derive(Default)]
struct KeyHistoryCopier {
    /// The lease ID of each key whose newest version has a lease.
    lease_by_key: HashMap<Vec<u8>, i64>,
    /// The leases of the last file copied. `earlier_leases` has those of the file before it.
    leases: LeaseMap,
    earlier_leases: LeaseMap,
}

impl KeyHistoryCopier {
    async fn copy(
        &mut self,
        from: &BoltInput,
        to: &mut BoltOutput<'_>,
        last_revision: i64,
    ) -> Result<(), Error> {
        for record in from.reader.records(KEY_BUCKET)? {
            let (key, value) = record?;
            if from.parse_revision(&key)? > last_revision {
                break;
            }
            to.put(&key, &value).await?;
            match from.decode((key, value))? {
                KeyValue { key, lease: 0, .. } => self.lease_by_key.remove(&key[..]),
                KeyValue { key, lease, .. } => self.lease_by_key.insert(key.to_vec(), lease),
            };
        }
        self.earlier_leases = mem::replace(&mut self.leases, from.leases()?);
        Ok(())
    }

    /// Copies the snapshot that starts a chain, and stops tracking the leases that the cluster
    /// itself lacked.
    ///
    /// A snapshot's keys and leases are from the same instant. If a key's newest version refers to
    /// a lease that is not in the snapshot, the cluster did not have that lease either. Such an
    /// orphaned key never expires, so the restore must not create its lease.
    async fn copy_snapshot(
        &mut self,
        snapshot: &BoltInput,
        to: &mut BoltOutput<'_>,
        last_revision: i64,
    ) -> Result<(), Error> {
        self.copy(snapshot, to, last_revision).await?;
        let mut orphaned_keys: HashMap<_, _> = (self.lease_by_key.iter())
            .filter(|(_, id)| !self.leases.contains_key(&id.cast_unsigned()))
            .map(|(key, id)| (&key[..], *id))
            .collect();
        // A key that changes after `last_revision` is not orphaned, because its lease may have
        // existed at that revision.
        for record in snapshot.reader.records(KEY_BUCKET)? {
            consume_budget().await;
            if orphaned_keys.is_empty() {
                break;
            }
            let record = record?;
            if snapshot.parse_revision(&record.0)? > last_revision {
                orphaned_keys.remove(&snapshot.decode::<KeyValue>(record)?.key[..]);
            }
        }
        let missing_leases: HashSet<i64> = orphaned_keys.into_values().collect();
        self.lease_by_key.retain(|_, id| !missing_leases.contains(id));
        Ok(())
    }

    /// Adds the leases that keys refer to at the restored revision, but that had expired or were
    /// revoked by the time of the backup. Without them, those keys would never expire. A lease that
    /// is not in `earlier_leases` either gets `ttl`. Returns the number of those leases.
    fn add_missing_leases(&mut self, ttl: i64) -> usize {
        let mut unknown_count = 0;
        for id in self.lease_by_key.values().copied() {
            if let Entry::Vacant(entry) = self.leases.entry(id.cast_unsigned()) {
                let earlier = self.earlier_leases.remove(entry.key());
                unknown_count += usize::from(earlier.is_none());
                entry.insert(earlier.unwrap_or(Lease { id, ttl, remaining_ttl: 0 }));
            }
        }
        unknown_count
    }
}

#[cfg(test)]
mod tests {
    //! Tests which leases a restored database gets.

    use super::*;
    use crate::database::samples::{database, deletion, leased_put};

    #[tokio::test]
    async fn a_lease_that_the_cluster_lacked_is_not_recreated() {
        let absent = 7;
        let live = 8;
        let revoked = 9;
        let records = [
            leased_put("orphan", 2, absent),
            leased_put("living", 3, live),
            leased_put("revoked", 4, revoked),
            deletion("revoked", 5),
        ];
        let snapshot = database(&records, &[live]).await;
        for (revision, expected) in [(5, vec![live]), (4, vec![live, revoked])] {
            let file = PendingFile::temporary().expect("the temporary file is created");
            let mut output = BoltOutput::new(&file).expect("the output is initialized");
            let mut copier = KeyHistoryCopier::default();
            output.start_bucket(KEY_BUCKET).expect("the write succeeds");
            copier
                .copy_snapshot(&snapshot, &mut output, revision)
                .await
                .expect("the snapshot is copied");
            assert_eq!(copier.add_missing_leases(60), expected.len() - 1);
            assert_eq!(Vec::from_iter(copier.leases.values().map(|lease| lease.id)), expected);
        }
    }
}
