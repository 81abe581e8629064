//! Lists a backup store, and reads and validates the manifests of its backups.
//!
//! Each backup has a number, a JSON manifest and a data file. Holds and claims (`commit.rs`) are
//! stored as marker files.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use recovery::succession::Provenance;

use crate::bucket::ListedObject;
use crate::error::{Error, ReadFailure};
use crate::manifest::{DecodeError, Manifest};
use crate::names::{data_file_number, hold_name, manifest_name, split_attempt_name, split_number};
use crate::store::BackupStore;

/// How many manifests are read concurrently. This hides most of a bucket's latency.
pub(crate) const CONCURRENT_READS_MAX: usize = 16;

/// Returns the manifests of all backups, oldest first. A damaged manifest yields an error in its
/// place.
pub async fn list(store: &BackupStore) -> Result<Vec<Result<Manifest, Error>>, Error> {
    let catalog = Catalog::read(store).await?;
    Ok(catalog.manifests(catalog.numbers.iter().copied()).collect().await)
}

/// Returns the newest backup, or `None` if the store is empty.
pub async fn newest(store: &BackupStore) -> Result<Option<Manifest>, Error> {
    Catalog::read(store).await?.newest().await
}

/// Returns the newest backup whose chain has all its files, with the right sizes. The files'
/// content is not checked.
pub async fn newest_complete(store: &BackupStore) -> Result<Manifest, Error> {
    let catalog = Catalog::read(store).await?;
    let mut first_error = None;
    for number in catalog.numbers.iter().rev() {
        match catalog.manifest(*number).await {
            Ok(backup) if catalog.is_complete(&backup).await? => return Ok(backup),
            Ok(_) => first_error.get_or_insert(Error::new(format!(
                "a file of backup {number} is missing or damaged"
            ))),
            Err(error) => first_error.get_or_insert(error.into()),
        };
    }
    // "It" in this message is the store, which the caller names.
    Err(first_error.unwrap_or_else(|| Error::new("it contains no backup".to_owned())))
}

/// Returns the newest backup whose manifest is not damaged.
pub async fn newest_readable(store: &BackupStore) -> Result<Option<Manifest>, Error> {
    Catalog::read(store).await?.last_intact_before(u64::MAX).await
}

/// A listing of a store at one point in time, indexed by backup number. Files that this crate did
/// not create are ignored.
pub(crate) struct Catalog<'a> {
    pub(crate) store: &'a BackupStore,
    /// The numbers of the backups that have a manifest.
    pub(crate) numbers: BTreeSet<u64>,
    /// The data files of each backup. There can be several, because each interrupted or concurrent
    /// attempt has its own.
    pub(crate) data_files: BTreeMap<u64, Vec<String>>,
    /// The numbers of the backups that have a hold. The backup before each of them may come from
    /// another cluster, or from before the cluster was restored or replaced.
    pub(crate) holds: BTreeSet<u64>,
    /// The claims on each backup number. Each is a pair of its Unix write time and its file name.
    pub(crate) claims: BTreeMap<u64, Vec<(i64, String)>>,
    /// The sizes of all files.
    sizes: BTreeMap<String, u64>,
}

impl<'a> Catalog<'a> {
    pub(crate) async fn read(store: &'a BackupStore) -> Result<Self, Error> {
        let (numbers, files, holds, claims, sizes) = Default::default();
        let mut catalog = Self { store, numbers, data_files: files, holds, claims, sizes };
        for ListedObject { name, written_s, bytes } in store.list("backup-").await? {
            catalog.sizes.extend(bytes.map(|bytes| (name.clone(), bytes)));
            if let Some(number) = data_file_number(&name) {
                catalog.data_files.entry(number).or_default().push(name);
            } else if let Some((number, ".claim")) = split_attempt_name(&name) {
                // A writer withdraws a claim that it cannot delete by writing content into it. Give
                // such a claim time 0, so that it counts as expired.
                let written_s = if bytes > Some(0) { 0 } else { written_s };
                catalog.claims.entry(number).or_default().push((written_s, name));
            } else if let Some((number, ".json")) = split_number(&name) {
                catalog.numbers.insert(number);
            } else if let Some((number, ".hold")) = split_number(&name) {
                catalog.holds.insert(number);
            }
        }
        Ok(catalog)
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.numbers.last().map_or(1, |last| last + 1)
    }

    pub(crate) fn data_files(&self, number: u64) -> &[String] {
        self.data_files.get(&number).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn claims(&self, number: u64) -> &[(i64, String)] {
        self.claims.get(&number).map_or(&[], Vec::as_slice)
    }

    /// Returns whether `backup` is stored. That is the case if the stored manifest with the same
    /// number refers to the same data file.
    pub(crate) async fn contains(&self, backup: &Manifest) -> Result<bool, Error> {
        let stored = self.find(backup.number).await?;
        Ok(stored.is_some_and(|stored| stored.file == backup.file))
    }

    pub(crate) fn has_hold(&self, number: u64) -> bool {
        self.holds.contains(&number)
    }

    /// Returns whether any hold records that a copy of the cluster saved the preceding backup. Only
    /// such holds are non-empty files. See
    /// [`follows_copy`](crate::commit::RetentionHold::follows_copy).
    pub(crate) fn has_hold_after_copy(&self) -> bool {
        self.holds.iter().any(|number| self.sizes.get(&hold_name(*number)) > Some(&0))
    }

    /// Returns whether the backups right after `number` have been pruned, while a hold on `number +
    /// 1` has preserved this one.
    pub(crate) fn is_before_pruned_gap(&self, number: u64) -> bool {
        let next = self.numbers.range(number + 1..).next();
        self.has_hold(number + 1) && next.is_some_and(|next| *next > number + 1)
    }

    /// Returns whether any intact backup has a peer URL of this cluster. Fails only if the result
    /// depends on a manifest that could not be read.
    pub(crate) async fn lists_address_of(&self, cluster: &Provenance) -> Result<bool, Error> {
        let mut reads = stream::iter(self.numbers.iter().rev().copied())
            .map(|number| self.manifest(number))
            .buffered(CONCURRENT_READS_MAX);
        let mut not_found = Ok(false);
        while let Some(read) = reads.next().await {
            match read {
                Ok(backup) if backup.provenance().shares_address(cluster) => return Ok(true),
                Ok(_) | Err(ReadFailure::Damaged(_)) => {}
                Err(ReadFailure::Unreadable(error)) => not_found = Err(error),
            }
        }
        not_found
    }

    pub(crate) async fn newest(&self) -> Result<Option<Manifest>, Error> {
        self.manifests(self.numbers.last().copied()).try_next().await
    }

    pub(crate) async fn find(&self, number: u64) -> Result<Option<Manifest>, Error> {
        self.manifests(self.numbers.get(&number).copied()).try_next().await
    }

    /// Returns the last backup before number `end` whose manifest is not damaged.
    pub(crate) async fn last_intact_before(&self, end: u64) -> Result<Option<Manifest>, Error> {
        for number in self.numbers.range(..end).rev() {
            match self.manifest(*number).await {
                Err(ReadFailure::Damaged(_)) => {}
                read => return Ok(Some(read?)),
            }
        }
        Ok(None)
    }

    /// Returns whether all files that are needed to restore `last` exist, and have the expected
    /// total size.
    pub(crate) async fn is_complete(&self, last: &Manifest) -> Result<bool, Error> {
        let mut min_bytes = 0_u64;
        let mut max_bytes = 0_u64;
        for number in last.chain.first..=last.number {
            let is_empty = self.sizes.get(&manifest_name(number)) == Some(&0);
            if !self.numbers.contains(&number) || self.data_files(number).is_empty() || is_empty {
                return Ok(false);
            }
            // Compute a lower and an upper bound for the total size. A backup can have a second
            // data file from an interrupted attempt, and the listing may lack a file's size.
            // Neither indicates damage.
            let sizes = || self.data_files(number).iter().map(|name| self.sizes.get(name).copied());
            min_bytes = min_bytes.saturating_add(sizes().min().flatten().unwrap_or(0));
            max_bytes = max_bytes
                .saturating_add(sizes().map(|it| it.unwrap_or(u64::MAX)).fold(0, u64::max));
        }
        let snapshot_bytes = match last.encryption {
            None => last.chain.snapshot_bytes,
            // The chain records the snapshot's plaintext size, so read the encrypted size from its
            // manifest.
            Some(_) => match self.manifest(last.chain.first).await {
                Err(ReadFailure::Damaged(_)) => return Ok(false),
                first_manifest => first_manifest?.bytes,
            },
        };
        let expected_bytes = snapshot_bytes.saturating_add(last.chain.changes_bytes);
        Ok((min_bytes..=max_bytes).contains(&expected_bytes)
            && self.data_files(last.number).contains(&last.file))
    }

    /// Returns the backups that are needed to restore `last`, starting with the full one.
    pub(crate) async fn chain(&self, last: Manifest) -> Result<Vec<Manifest>, Error> {
        let mut chain: Vec<_> = self.manifests(last.chain.first..last.number).try_collect().await?;
        chain.push(last);
        let mut previous_sha256 = None;
        for backup in &chain {
            if backup.chain.previous_sha256.as_ref() != previous_sha256 {
                let name = self.store.describe(&manifest_name(backup.number));
                return Err(Error::new(format!("{name} does not continue the backup before it")));
            }
            previous_sha256 = Some(&backup.sha256);
        }
        Ok(chain)
    }

    pub(crate) fn manifests(
        &self,
        numbers: impl IntoIterator<Item = u64>,
    ) -> impl Stream<Item = Result<Manifest, Error>> + Unpin {
        stream::iter(numbers)
            .map(|number| self.manifest(number))
            .buffered(CONCURRENT_READS_MAX)
            .err_into()
    }

    pub(crate) async fn manifest(&self, number: u64) -> Result<Manifest, ReadFailure> {
        let name = manifest_name(number);
        let invalid = |cause| Error::new(format!("{}: {cause}", self.store.describe(&name)));
        let backup =
            Manifest::decode(&self.store.read(&name).await?).map_err(|cause| match cause {
                DecodeError::Format(_) => ReadFailure::Unreadable(invalid(cause.to_string())),
                _ => ReadFailure::Damaged(invalid(cause.to_string())),
            })?;
        if backup.number != number
            || backup.chain.first > number
            || data_file_number(&backup.file) != Some(number)
        {
            let error = invalid(format!("it does not describe backup {number}"));
            return Err(ReadFailure::Damaged(error));
        }
        Ok(backup)
    }
}
