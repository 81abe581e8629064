//! Lists a backup store as a [tree](recovery::tree), and reads the manifests of its backups.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use recovery::ledger::{BackupLedger, TARGET_BITS};
use recovery::tree::{BackupNode, BackupTree};

use crate::bucket::ListedObject;
use crate::database::BoltInput;
use crate::error::{Error, ReadFailure};
use crate::flat;
use crate::manifest::{DecodeError, Manifest};
use crate::names::{BackupName, FileRole, PREFIX, TargetFile};
use crate::point::RestorePoint;
use crate::store::BackupStore;

/// How many requests run concurrently. This hides most of a bucket's latency.
const CONCURRENT_READS_MAX: usize = 16;

/// A listing of a store at one point in time. Files that this crate did not create are ignored.
pub struct Catalog<'a> {
    pub(crate) store: &'a BackupStore,
    pub(crate) tree: BackupTree,
    /// The files of each backup, by its ID. An interrupted save leaves files without a manifest.
    pub(crate) files: BTreeMap<u64, Vec<TargetFile>>,
    /// Whether the target has [ended the flat format](flat::END_MARKER).
    pub(crate) has_end_marker: bool,
}

impl<'a> Catalog<'a> {
    /// Lists all backups.
    pub async fn read(store: &'a BackupStore) -> Result<Self, Error> {
        Self::read_recent(store, &BackupLedger::default()).await
    }

    /// Lists the chains from the newest one back to those of the last two backups in `ledger`,
    /// because a slow full backup can be older than the one before it. Usually that is one chain.
    /// Lists all backups if the target lacks one of the two.
    pub async fn read_recent(store: &'a BackupStore, ledger: &BackupLedger) -> Result<Self, Error> {
        let listing = store.list(PREFIX).await?;
        let has_end_marker = listing.iter().any(|file| file.name == flat::END_MARKER);
        let (tree, files) = Default::default();
        let mut catalog = Self { store, tree, files, has_end_marker };
        let (mut chains, others): (Vec<_>, Vec<_>) =
            parse(listing).partition(|file| file.role == FileRole::ChainDirectory);
        others.into_iter().for_each(|file| catalog.add_file(file));
        chains.sort_by_key(|chain| chain.number);
        let is_of_target = |id: &&u64| chains.iter().any(|it| (it.id ^ **id) & TARGET_BITS == 0);
        let last_saved =
            Vec::from_iter(ledger.identities.iter().rev().filter(is_of_target).take(2));
        let mut listings = stream::iter(chains.iter().rev())
            .map(async |chain| (chain, store.list(&format!("{}/{PREFIX}", chain.path)).await))
            .buffered(if last_saved.is_empty() { CONCURRENT_READS_MAX } else { 1 });
        let has_last_saved = |tree: &BackupTree| {
            last_saved.len() == 2 && last_saved.iter().all(|id| tree.get(**id).is_some())
        };
        while !has_last_saved(&catalog.tree)
            && let Some((chain, listing)) = listings.next().await
        {
            catalog.add_chain(chain, listing?);
        }
        if !has_last_saved(&catalog.tree) {
            let flat_backups = catalog.files.iter().filter(|(id, _)| flat::is_flat(**id));
            for node in flat::link(flat_backups.map(|(_, files)| &files[..])) {
                catalog.tree.insert(node);
            }
        }
        catalog.add_further_parents().await;
        Ok(catalog)
    }

    /// Returns whether the store has no backup, not even a damaged one.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tree.by_number().is_empty()
    }

    /// Returns the name of the full backup with the highest number.
    #[must_use]
    pub fn newest_chain(&self) -> Option<BackupName> {
        self.tree.by_number().into_iter().rfind(|node| node.is_full()).map(BackupName::of)
    }

    /// Returns the manifests of all backups by number. A damaged manifest yields an error in its
    /// place. The remains of a chain that is being deleted are left out.
    pub async fn list(&self) -> Vec<Result<Manifest, Error>> {
        let mut nodes = self.tree.by_number();
        nodes.retain(|node| self.is_open(node) || self.tree.get(node.chain).is_some());
        self.manifests(nodes).err_into().collect().await
    }

    /// Returns the backup with the highest number whose manifest is not damaged, whichever cluster
    /// has saved it.
    pub async fn last_saved(&self) -> Result<Option<Manifest>, Error> {
        self.last_intact(&self.tree.by_number()).await
    }

    /// Returns the backup with the highest number whose chain has all its files, with the right
    /// sizes. The files' content is not checked.
    pub async fn last_complete(&self) -> Result<Manifest, Error> {
        let mut first_error = None;
        for node in self.tree.by_number().into_iter().rev() {
            match self.manifest(node).await {
                Ok(backup) if self.is_complete(&backup).await? => return Ok(backup),
                Ok(Manifest { number, .. }) => first_error.get_or_insert(Error::new(format!(
                    "a file of backup {number} is missing or damaged"
                ))),
                Err(error) => first_error.get_or_insert(error.into()),
            };
        }
        // "It" in this message is the store, which the caller names.
        Err(first_error.unwrap_or_else(|| Error::new("it contains no backup".to_owned())))
    }

    /// Returns the backups that cannot be restored, because a file of their chain is missing.
    #[must_use]
    pub fn incomplete(&self) -> BTreeSet<BackupName> {
        let mut complete = BTreeSet::new();
        let mut nodes = self.tree.by_number();
        for node in &nodes {
            if (node.is_full() || node.parents.first().is_some_and(|id| complete.contains(id)))
                && self.files_of(node.id).any(TargetFile::is_data)
            {
                complete.insert(node.id);
            }
        }
        nodes.retain(|node| !complete.contains(&node.id));
        nodes.into_iter().map(BackupName::of).collect()
    }

    /// Opens the data file of a backup. If it is unusable, the error offers the backup's parent.
    pub(crate) async fn open(&self, backup: &Manifest) -> Result<BoltInput, Error> {
        // Detect a wrong private key before the download.
        self.store.decrypt_cas(backup)?;
        let point = self.parent(backup).map(|parent| RestorePoint::Backup(BackupName::of(parent)));
        self.store.open(backup).await.map_err(|error| {
            point.into_iter().fold(error, |error, it| error.or_else("the backup before".into(), it))
        })
    }

    /// Returns the backup that this one continues, if the target has it.
    pub(crate) fn parent(&self, backup: &Manifest) -> Option<&BackupNode> {
        self.tree.get(*self.tree.get(backup.id)?.parents.first()?)
    }

    /// Returns the manifests of those of these backups that can be read.
    pub(crate) async fn readable(&self, nodes: Vec<&BackupNode>) -> Vec<Manifest> {
        self.manifests(nodes).filter_map(async |read| read.ok()).collect().await
    }

    /// Returns the last of these backups whose manifest is not damaged.
    pub(crate) async fn last_intact(
        &self,
        nodes: &[&BackupNode],
    ) -> Result<Option<Manifest>, Error> {
        for node in nodes.iter().rev() {
            match self.manifest(node).await {
                Err(ReadFailure::Damaged(_)) => {}
                read => return Ok(Some(read?)),
            }
        }
        Ok(None)
    }

    /// Returns the directory of a backup's chain, or an empty string for a flat backup.
    pub(crate) fn directory(&self, node: &BackupNode) -> &str {
        self.manifest_file(node).directory()
    }

    /// Returns whether the chain of a backup may be extended.
    pub(crate) fn is_open(&self, node: &BackupNode) -> bool {
        self.files_of(node.chain).any(|file| file.role == FileRole::OpenMarker)
    }

    /// Returns whether all files that are needed to restore `last` exist, and have the expected
    /// total size.
    pub(crate) async fn is_complete(&self, last: &Manifest) -> Result<bool, Error> {
        let Some(path) = self.restore_path(last) else { return Ok(false) };
        let mut min_bytes = 0_u64;
        let mut max_bytes = 0_u64;
        for node in &path {
            // Compute a lower and an upper bound for the total size. A flat backup can have a
            // second data file from an interrupted attempt, and the listing may lack a file's size.
            let sizes = || self.files_of(node.id).filter(|it| it.is_data()).map(|it| it.bytes);
            let Some(smallest) = sizes().min() else { return Ok(false) };
            min_bytes = min_bytes.saturating_add(smallest.unwrap_or(0));
            max_bytes = max_bytes
                .saturating_add(sizes().map(|it| it.unwrap_or(u64::MAX)).fold(0, u64::max));
        }
        let snapshot_bytes = match last.encryption {
            None => last.chain.snapshot_bytes,
            // The chain records the snapshot's plaintext size, so read the encrypted size from its
            // manifest.
            Some(_) => match self.manifest(path[0]).await {
                Err(ReadFailure::Damaged(_)) => return Ok(false),
                first_manifest => first_manifest?.bytes,
            },
        };
        let expected_bytes = snapshot_bytes.saturating_add(last.chain.changes_bytes);
        Ok((min_bytes..=max_bytes).contains(&expected_bytes)
            && path.iter().all(|node| self.manifest_file(node).bytes != Some(0))
            && self.files_of(last.id).any(|file| file.path == last.file))
    }

    /// Returns the backups that a restore of `last` reads, or `None` if one is missing.
    pub(crate) fn restore_path(&self, last: &Manifest) -> Option<Vec<&BackupNode>> {
        let mut path = self.tree.restore_path(last.id)?;
        // The names of flat backups do not always show where a chain starts.
        let start = path.iter().position(|node| node.number == last.chain.first)?;
        Some(path.split_off(start))
    }

    /// Returns the manifests that are needed to restore `last`, starting with the full backup.
    pub(crate) async fn chain(&self, last: &Manifest) -> Result<Vec<Manifest>, Error> {
        let path = self.restore_path(last).ok_or_else(|| {
            let location = self.store.describe("");
            Error::new(format!("{location} lacks a backup that backup {} needs", last.number))
        })?;
        let chain: Vec<_> = self.manifests(path).try_collect().await?;
        let mut previous_sha256 = None;
        for backup in &chain {
            if backup.chain.previous_sha256.as_ref() != previous_sha256 {
                let name = self.store.describe(&backup.file);
                return Err(Error::new(format!("{name} does not continue the backup before it")));
            }
            previous_sha256 = Some(&backup.sha256);
        }
        Ok(chain)
    }

    pub(crate) fn manifests<'b>(
        &'b self,
        nodes: impl IntoIterator<Item = &'b BackupNode>,
    ) -> impl Stream<Item = Result<Manifest, ReadFailure>> + Unpin {
        stream::iter(nodes).map(|node| self.manifest(node)).buffered(CONCURRENT_READS_MAX)
    }

    pub(crate) async fn manifest(&self, node: &BackupNode) -> Result<Manifest, ReadFailure> {
        let path = &self.manifest_file(node).path;
        let invalid = |cause| Error::new(format!("{}: {cause}", self.store.describe(path)));
        let bytes = match self.store.read(path).await {
            // Another prune has deleted it since the listing.
            Err(error) if matches!(self.store.exists(path).await, Ok(false)) => {
                Err(ReadFailure::Damaged(error))
            }
            read => read.map_err(ReadFailure::Unreadable),
        };
        let backup = Manifest::decode(&bytes?).map_err(|cause| match cause {
            DecodeError::Format(_) => ReadFailure::Unreadable(invalid(cause.to_string())),
            _ => ReadFailure::Damaged(invalid(cause.to_string())),
        })?;
        let is_own_data = parse_path(&backup.file, None).is_some_and(|file| {
            file.is_data() && (file.id, file.directory()) == (node.id, self.directory(node))
        });
        if backup.number != node.number || !is_own_data {
            let error = invalid(format!("it does not describe backup {}", node.number));
            return Err(ReadFailure::Damaged(error));
        }
        Ok(Manifest { id: node.id, ..backup })
    }

    pub(crate) fn files_of(&self, id: u64) -> impl Iterator<Item = &TargetFile> {
        self.files.get(&id).into_iter().flatten()
    }

    pub(crate) fn manifest_file(&self, node: &BackupNode) -> &TargetFile {
        self.files_of(node.id).find(|file| file.is_manifest()).expect("a node has a manifest")
    }

    fn add_file(&mut self, file: TargetFile) {
        if let FileRole::TipMarker(state) = file.role {
            self.tree.mark(file.id, state);
        }
        self.files.entry(file.id).or_default().push(file);
    }

    fn add_chain(&mut self, chain: &TargetFile, listing: Vec<ListedObject>) {
        for file in parse(listing) {
            if let FileRole::Manifest { parent, index, .. } = file.role {
                let TargetFile { id, number, .. } = file;
                let parents = Vec::from_iter((parent != 0).then_some(parent));
                self.tree.insert(BackupNode { id, number, index, chain: chain.id, parents });
            }
            self.add_file(file);
        }
        self.add_file(chain.clone());
    }

    /// Adds the parents that only the manifests name, if the names leave several tips. A manifest
    /// that cannot be read leaves a second tip, which is safe.
    async fn add_further_parents(&mut self) {
        if self.tree.tips().len() <= 1 {
            return;
        }
        let mut merges = self.tree.by_number();
        merges.retain(|node| {
            let role = self.manifest_file(node).role;
            matches!(role, FileRole::Manifest { has_further_parents: true, .. })
        });
        for backup in self.readable(merges).await {
            self.tree.add_parents(backup.id, backup.extension.further_parents);
        }
    }
}

fn parse(listing: Vec<ListedObject>) -> impl Iterator<Item = TargetFile> {
    listing.into_iter().filter_map(|file| parse_path(&file.name, file.bytes))
}

fn parse_path(path: &str, bytes: Option<u64>) -> Option<TargetFile> {
    TargetFile::parse(path, bytes).or_else(|| flat::parse(path, bytes))
}
