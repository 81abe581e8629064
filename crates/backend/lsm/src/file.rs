//! Manages the LSM tree's sorted (SST) files: allocates their IDs, opens them, and deletes them
//! once neither the manifest nor a reader needs them. `lsm-tree` calls such a file a `Table`.

use std::collections::HashSet;
use std::fs;
use std::io::ErrorKind;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use backend::Fault;
use home::{ContentDir, allocated_bytes, is_damage};
use lsm_tree::table::Block;
use lsm_tree::{Cache, Checksum, DescriptorTable, Table, TableId, TreeId};
use parking_lot::Mutex;

use crate::archive::check_section_count;
use crate::fault::{self, catch_panic};
use crate::manifest::ManifestEntry;
use crate::placeholders::{EmptyPlaceholders, unlink_and_free};
use crate::runs::{FileStats, FileSummary};

/// The number of file descriptors that stay open for point lookups. Other files are reopened on
/// each block cache miss.
const OPEN_FILES_MAX: usize = 256;

/// The highest offset for the sequence numbers of a file. No tree gets near it, and the numbers of
/// later writes cannot overflow.
const BASE_SEQNO_MAX: u64 = 1 << 62;

/// Allocates tree IDs, which keep the blocks of different trees apart in a shared cache.
static NEXT_TREE_ID: AtomicU64 = AtomicU64::new(0);

/// A tree's directory, with the caches and counters that its files share.
pub(crate) struct TreeDir {
    pub(crate) tree_id: TreeId,
    cache: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
    next_file_id: AtomicU64,
    /// The disk usage of all finished SST files.
    sst_bytes: AtomicU64,
    /// The empty files that stand in for obsolete ones until they are unlinked.
    placeholders: Mutex<EmptyPlaceholders>,
    /// The directory itself. Declared last, so that it is removed after all files are closed.
    pub(crate) content_dir: ContentDir,
}

/// An open, immutable file of sorted records. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SstFile(Arc<(Table, FileGuard, OnceLock<Block>)>);

/// Owns an SST file's path. Dropping the guard deletes the file, unless the manifest lists it.
pub(crate) struct FileGuard {
    pub(crate) id: TableId,
    is_in_manifest: AtomicBool,
    /// Whether a merge has removed the file from the manifest.
    is_obsolete: AtomicBool,
    /// The file's disk usage, or 0 while it is being written.
    disk_bytes: u64,
    dir: Arc<TreeDir>,
}

impl TreeDir {
    pub(crate) fn new(content_dir: ContentDir, cache: Arc<Cache>) -> Arc<Self> {
        let tree_id = NEXT_TREE_ID.fetch_add(1, Ordering::Relaxed);
        let descriptors = Arc::new(DescriptorTable::new(OPEN_FILES_MAX));
        let placeholders =
            Mutex::new(EmptyPlaceholders::new(content_dir.path().join("empty-table")));
        let (next_file_id, sst_bytes) = Default::default();
        Arc::new(Self {
            tree_id,
            cache,
            descriptors,
            next_file_id,
            sst_bytes,
            placeholders,
            content_dir,
        })
    }

    /// Returns the tree's disk usage. SST files are tracked by a counter, so this stays cheap with
    /// thousands of them.
    pub(crate) fn disk_bytes(&self) -> u64 {
        // Ignore unreadable entries, which were deleted concurrently.
        let entries = fs::read_dir(self.content_dir.path()).into_iter().flatten().flatten();
        let other_files = entries.flat_map(|entry| entry.metadata()).filter(fs::Metadata::is_file);
        self.sst_bytes.load(Ordering::Relaxed)
            + other_files.map(|metadata| allocated_bytes(&metadata)).sum::<u64>()
    }

    /// Returns the directory that holds the SST files.
    pub(crate) fn sst_dir(&self) -> PathBuf {
        self.content_dir.path().join("tables")
    }

    /// Allocates an ID for a new file. The caller creates the file.
    pub(crate) fn new_file(self: &Arc<Self>) -> FileGuard {
        self.new_file_with_id(self.next_file_id.fetch_add(1, Ordering::Relaxed))
    }

    /// Reserves the given file ID. IDs that are allocated later are higher.
    pub(crate) fn new_file_with_id(self: &Arc<Self>, id: TableId) -> FileGuard {
        self.next_file_id.fetch_max(id.saturating_add(1), Ordering::Relaxed);
        let (is_in_manifest, is_obsolete) = Default::default();
        FileGuard { id, is_in_manifest, is_obsolete, disk_bytes: 0, dir: Arc::clone(self) }
    }

    /// Opens the files that the manifest lists, and then deletes all others, which a crash left
    /// behind.
    pub(crate) fn open_files(
        self: &Arc<Self>,
        listed: &[ManifestEntry],
    ) -> Result<Vec<SstFile>, Fault> {
        let open = |listed: &ManifestEntry| {
            let guard = self.new_file_with_id(listed.id);
            guard.is_in_manifest.store(true, Ordering::Release);
            let file = guard.open(listed.checksum, listed.base_seqno)?;
            // Other members have intact files with the same names, but with other records.
            match listed.created_ns.is_none_or(|created_ns| created_ns == file.created_ns()) {
                true => Ok(file),
                false => Err(fault::corrupt(&file.path, "it belongs to another database")),
            }
        };
        let files = listed.iter().map(open).collect::<Result<_, Fault>>()?;
        let listed: HashSet<TableId> = listed.iter().map(|listed| listed.id).collect();
        let to_fault = |error| Fault::from(home::Fault::reading(&self.sst_dir(), &error));
        for entry in fs::read_dir(self.sst_dir()).map_err(to_fault)? {
            let path = entry.map_err(to_fault)?.path();
            let id = path.file_name().and_then(|guard| guard.to_str()?.parse::<TableId>().ok());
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

    /// Opens the finished file for reading. `base_seqno` is added to the sequence numbers of its
    /// records.
    pub(crate) fn open(mut self, checksum: Checksum, base_seqno: u64) -> Result<SstFile, Fault> {
        let path = self.path();
        let TreeDir { tree_id, cache, descriptors, .. } = &*self.dir;
        if base_seqno > BASE_SEQNO_MAX {
            return Err(fault::corrupt(&path, "its sequence numbers are too high"));
        }
        let cache = Arc::clone(cache);
        let descriptors = Some(Arc::clone(descriptors));
        // Do not pin the filter or the index in memory. The block cache holds their hot partitions.
        let recover = || {
            check_section_count(fs::File::open(&path)?)?;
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
                let metadata = fs::metadata(&path)
                    .map_err(|io_error| home::Fault::reading(&path, &io_error))?;
                // Some file systems report the blocks of a new file only seconds later.
                self.disk_bytes = allocated_bytes(&metadata).max(metadata.len());
                self.dir.sst_bytes.fetch_add(self.disk_bytes, Ordering::Relaxed);
                Ok(SstFile(Arc::new((table, self, OnceLock::new()))))
            }
            // The ID that is stored in the file does not match the file's name.
            Ok(Ok(table)) => Err(fault::corrupt(&path, format!("it is the file {}", table.id()))),
            // The trailer is read with a seek backwards from the end. That fails with
            // `InvalidInput` if the file is shorter than a trailer.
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
            // If this fails, the file is deleted the next time the tree is opened.
            unlink_and_free(&path, || drop(fs::remove_file(&path)));
        }
        self.dir.sst_bytes.fetch_sub(self.disk_bytes, Ordering::Relaxed);
    }
}

impl SstFile {
    /// Returns the place where scans keep the top level of a partitioned index. With long keys, it
    /// can be too large for the block cache, and each scan would have to read it again.
    pub(crate) fn partition_list(&self) -> &OnceLock<Block> {
        &self.0.2
    }

    /// Returns the file's manifest entry.
    pub(crate) fn manifest_entry(&self) -> ManifestEntry {
        ManifestEntry {
            id: self.id(),
            checksum: self.checksum(),
            base_seqno: self.global_seqno(),
            created_ns: Some(self.created_ns()),
        }
    }

    /// Returns the creation time that is stored in the file.
    pub(crate) fn created_ns(&self) -> u64 {
        u64::try_from(u128::from(self.metadata.created_at)).unwrap_or(u64::MAX)
    }

    /// Marks the file as listed in the manifest, so that dropping it does not delete it.
    pub(crate) fn mark_in_manifest(&self) {
        self.0.1.is_in_manifest.store(true, Ordering::Release);
    }

    /// Marks the file for deletion once its last reader drops it.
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
        let records = self.metadata.item_count;
        let tombstones = self.metadata.tombstone_count;
        FileStats { bytes: self.metadata.file_size, records, tombstones }
    }
}
