//! Sorted files: opening them, and removing them once they are unused.

use std::collections::HashSet;
use std::fs;
use std::io::ErrorKind;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use backend::Fault;
use home::{ContentDir, allocated_bytes, is_damage};
use lsm_tree::{Cache, Checksum, DescriptorTable, Table, TableId, TreeId};
use parking_lot::Mutex;

use crate::fault::{self, catch_panic};
use crate::manifest::ManifestEntry;
use crate::placeholders::{EmptyPlaceholders, unlink_and_free};
use crate::runs::{FileStats, FileSummary};

/// The files that stay open for gets. Others are opened for each block that is not cached.
const OPEN_FILES_MAX: usize = 256;

/// The source of numbers that tell the blocks of different trees apart in a cache.
static NEXT_TREE_ID: AtomicU64 = AtomicU64::new(0);

/// The directory of a tree, and what its files share.
pub(crate) struct TreeDir {
    pub(crate) tree_id: TreeId,
    cache: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
    next_file_id: AtomicU64,
    /// The disk space of all complete files.
    files_bytes: AtomicU64,
    placeholders: Mutex<EmptyPlaceholders>,
    /// Declared last, so that the directory is removed after all files are closed.
    pub(crate) content_dir: ContentDir,
}

/// A file of records in ascending order. It never changes, and is cheap to clone.
#[derive(Clone)]
pub(crate) struct SstFile(Arc<(Table, FileGuard)>);

/// The name of a file. Dropping it frees the file, unless the manifest lists it.
pub(crate) struct FileGuard {
    pub(crate) id: TableId,
    is_in_manifest: AtomicBool,
    /// Whether an earlier manifest has listed it.
    is_obsolete: AtomicBool,
    /// The disk space of the file, once it is complete.
    disk_bytes: u64,
    dir: Arc<TreeDir>,
}

impl TreeDir {
    pub(crate) fn new(content_dir: ContentDir, cache: Arc<Cache>) -> Arc<Self> {
        let tree_id = NEXT_TREE_ID.fetch_add(1, Ordering::Relaxed);
        let descriptors = Arc::new(DescriptorTable::new(OPEN_FILES_MAX));
        let placeholders =
            Mutex::new(EmptyPlaceholders::new(content_dir.path().join("empty-table")));
        let (next_file_id, files_bytes) = Default::default();
        Arc::new(Self {
            tree_id,
            cache,
            descriptors,
            next_file_id,
            files_bytes,
            placeholders,
            content_dir,
        })
    }

    /// The disk space of the tree. It takes no longer to find out with thousands of files.
    pub(crate) fn disk_bytes(&self) -> u64 {
        // An entry that cannot be read has just been removed.
        let entries = fs::read_dir(self.content_dir.path()).into_iter().flatten().flatten();
        let others = entries.flat_map(|entry| entry.metadata()).filter(fs::Metadata::is_file);
        self.files_bytes.load(Ordering::Relaxed)
            + others.map(|it| allocated_bytes(&it)).sum::<u64>()
    }

    /// The directory of the sorted files.
    pub(crate) fn sst_dir(&self) -> PathBuf {
        self.content_dir.path().join("tables")
    }

    /// A name for a new file.
    pub(crate) fn new_file(self: &Arc<Self>) -> FileGuard {
        self.new_file_with_id(self.next_file_id.fetch_add(1, Ordering::Relaxed))
    }

    /// A name for a new file with this ID. Later names have higher ones.
    pub(crate) fn new_file_with_id(self: &Arc<Self>, id: TableId) -> FileGuard {
        self.next_file_id.fetch_max(id.saturating_add(1), Ordering::Relaxed);
        let (is_in_manifest, is_obsolete) = Default::default();
        FileGuard { id, is_in_manifest, is_obsolete, disk_bytes: 0, dir: Arc::clone(self) }
    }

    /// Opens the files of the manifest. Then removes all others, which a crash has left.
    pub(crate) fn open_files(
        self: &Arc<Self>,
        listed: &[ManifestEntry],
    ) -> Result<Vec<SstFile>, Fault> {
        let open = |listed: &ManifestEntry| {
            let name = self.new_file_with_id(listed.id);
            name.is_in_manifest.store(true, Ordering::Release);
            name.open(listed.checksum, listed.base_seqno)
        };
        let files = listed.iter().map(open).collect::<Result<_, _>>()?;
        let listed: HashSet<TableId> = listed.iter().map(|listed| listed.id).collect();
        let unreadable = |error| Fault::from(home::Fault::reading(&self.sst_dir(), &error));
        for entry in fs::read_dir(self.sst_dir()).map_err(unreadable)? {
            let path = entry.map_err(unreadable)?.path();
            let id = path.file_name().and_then(|name| name.to_str()?.parse::<TableId>().ok());
            let Some(id) = id else { continue };
            self.next_file_id.fetch_max(id.saturating_add(1), Ordering::Relaxed);
            if !listed.contains(&id) {
                fs::remove_file(&path).map_err(|error| fault::io("removing", &path, &error))?;
            }
        }
        Ok(files)
    }
}

impl FileGuard {
    pub(crate) fn path(&self) -> PathBuf {
        self.dir.sst_dir().join(self.id.to_string())
    }

    /// Opens the complete file. `base_seqno` is added to the sequence numbers of its records.
    pub(crate) fn open(mut self, checksum: Checksum, base_seqno: u64) -> Result<SstFile, Fault> {
        let (path, TreeDir { tree_id, cache, descriptors, .. }) = (self.path(), &*self.dir);
        let (cache, descriptors) = (Arc::clone(cache), Some(Arc::clone(descriptors)));
        // Neither filter nor index stays in memory. The cache holds the sections that are used.
        let recover = || {
            Table::recover(
                path.clone(),
                checksum,
                base_seqno,
                *tree_id,
                cache,
                descriptors,
                false,
                false,
            )
        };
        match catch_panic(recover) {
            Ok(Ok(table)) if table.id() == self.id => {
                let metadata =
                    fs::metadata(&path).map_err(|it| home::Fault::reading(&path, &it))?;
                // Some file systems report the blocks of a new file only seconds later.
                self.disk_bytes = allocated_bytes(&metadata).max(metadata.len());
                self.dir.files_bytes.fetch_add(self.disk_bytes, Ordering::Relaxed);
                Ok(SstFile(Arc::new((table, self))))
            }
            Ok(Ok(table)) => Err(fault::corrupt(&path, format!("it is the file {}", table.id()))),
            // The tree seeks to the trailer, which lies before the beginning of such a file.
            Ok(Err(lsm_tree::Error::Io(error))) if error.kind() == ErrorKind::InvalidInput => {
                Err(fault::corrupt(&path, "it is too short"))
            }
            Ok(Err(lsm_tree::Error::Io(error))) if !is_damage(&error) => {
                Err(home::Fault::reading(&path, &error).into())
            }
            Ok(Err(error)) => Err(fault::corrupt(&path, fault::describe(&error))),
            Err(panic) => Err(fault::corrupt(&path, panic)),
        }
    }
}

impl Drop for FileGuard {
    fn drop(&mut self) {
        self.dir.descriptors.remove_for_table(&(self.dir.tree_id, self.id).into());
        let path = self.path();
        if *self.is_obsolete.get_mut() {
            self.dir.placeholders.lock().replace_with_empty(&path);
        } else if !*self.is_in_manifest.get_mut() {
            // If this fails, the next opening of the tree removes the file.
            unlink_and_free(&path, || drop(fs::remove_file(&path)));
        }
        self.dir.files_bytes.fetch_sub(self.disk_bytes, Ordering::Relaxed);
    }
}

impl SstFile {
    /// The file's entry in a manifest.
    pub(crate) fn manifest_entry(&self) -> ManifestEntry {
        ManifestEntry { id: self.id(), checksum: self.checksum(), base_seqno: self.global_seqno() }
    }

    /// Keeps the file on the disk, because a manifest lists it.
    pub(crate) fn keep(&self) {
        self.0.1.is_in_manifest.store(true, Ordering::Release);
    }

    /// Lets the file be removed with its last reader.
    pub(crate) fn mark_obsolete(&self) {
        self.0.1.is_obsolete.store(true, Ordering::Release);
        self.0.1.is_in_manifest.store(false, Ordering::Release);
    }
}

impl Deref for SstFile {
    type Target = Table;

    fn deref(&self) -> &Table {
        &self.0.0
    }
}

impl FileSummary for SstFile {
    fn first_key(&self) -> &[u8] {
        self.metadata.key_range.min()
    }

    fn last_key(&self) -> &[u8] {
        self.metadata.key_range.max()
    }

    fn stats(&self) -> FileStats {
        let (records, deletions) = (self.metadata.item_count, self.metadata.tombstone_count);
        FileStats { bytes: self.metadata.file_size, records, tombstones: deletions }
    }
}
