//! The files and directories of the simulated disk. Each has durable content and unsynced changes,
//! of which a crash keeps a random subset.
//!
//! A damaged sector also keeps its correct content, so that the damage can be detected and undone.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use super::HiddenFailures;

/// The unit that the disk writes atomically.
pub(super) const SECTOR_BYTES: u64 = 512;

/// The number of sectors in a page, the unit that most file systems write at once.
const PAGE_SECTORS: u64 = 8;

type SectorBytes = [u8; SECTOR_BYTES as usize];

const ZEROS: SectorBytes = [0; SECTOR_BYTES as usize];

/// The content of a sector.
#[derive(Clone)]
pub(super) struct Sector {
    /// The content that reads return.
    actual: SectorBytes,
    /// The content without the damage, or `None` if the sector is not damaged.
    intended: Option<Box<SectorBytes>>,
}

#[derive(Clone)]
pub(super) enum Inode {
    Directory(DirectoryData),
    File(FileData),
}

impl Inode {
    pub(super) fn file(&self) -> Option<&FileData> {
        match self {
            Self::Directory(_) => None,
            Self::File(content) => Some(content),
        }
    }

    pub(super) fn file_mut(&mut self) -> Option<&mut FileData> {
        match self {
            Self::Directory(_) => None,
            Self::File(content) => Some(content),
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct DirectoryData {
    /// The current directory entries, as a map from name to inode number.
    pub(super) names: BTreeMap<String, u64>,
    /// The directory entries as of the last sync.
    pub(super) durable: BTreeMap<String, u64>,
    /// The changes that turn the durable names into the current ones.
    pub(super) unsynced: Vec<DirectoryChange>,
}

/// Removes a name, adds a name for a file or directory, or does both atomically.
#[derive(Clone)]
pub(super) struct DirectoryChange {
    pub(super) removed: Option<String>,
    pub(super) added: Option<(String, u64)>,
}

#[derive(Clone, Default)]
pub(super) struct FileData {
    pub(super) len: u64,
    durable_len: u64,
    durable: BTreeMap<u64, Sector>,
    /// Sectors that are written and not synced.
    dirty: BTreeMap<u64, Sector>,
    /// Sectors whose sync failed. Reads still return them, but they are never written back.
    failed_sync: BTreeMap<u64, Sector>,
    pub(super) locked_by: Option<u64>,
    pub(super) handles: u64,
}

impl DirectoryData {
    pub(super) fn apply_change(&mut self, change: DirectoryChange) {
        change.apply(&mut self.names);
        self.unsynced.push(change);
    }

    pub(super) fn persist(&mut self) {
        self.durable = self.names.clone();
        self.unsynced.clear();
    }

    pub(super) fn crash(&mut self, random: &mut DiskRng, hidden_failures: &mut HiddenFailures) {
        let mut lost = 0;
        for change in self.unsynced.drain(..) {
            if random.coin_flip() {
                change.apply(&mut self.durable);
                hidden_failures.names_reordered += mem::take(&mut lost);
            } else {
                hidden_failures.names_lost += 1;
                lost += 1;
            }
        }
        self.names = self.durable.clone();
    }
}

impl DirectoryChange {
    fn apply(&self, names: &mut BTreeMap<String, u64>) {
        if let Some(name) = &self.removed {
            names.remove(name);
        }
        if let Some((name, inode)) = &self.added {
            names.insert(name.clone(), *inode);
        }
    }
}

impl Sector {
    fn zeros() -> Self {
        Self { actual: ZEROS, intended: None }
    }

    fn new(actual: SectorBytes, intended: SectorBytes) -> Self {
        Self { actual, intended: (actual != intended).then(|| Box::new(intended)) }
    }

    fn intended(&self) -> &SectorBytes {
        self.intended.as_deref().unwrap_or(&self.actual)
    }

    /// Returns whether reads of both sectors return the same bytes.
    pub(super) fn reads_same_as(&self, other: &Self) -> bool {
        self.actual == other.actual
    }

    /// Writes bytes, which also clears any damage in the overwritten range.
    fn write(&mut self, bytes: &[u8], at: usize) {
        self.actual[at..at + bytes.len()].copy_from_slice(bytes);
        if let Some(mut intended) = self.intended.take() {
            intended[at..at + bytes.len()].copy_from_slice(bytes);
            *self = Self::new(self.actual, *intended);
        }
    }

    /// Damages a byte by flipping bits.
    fn flip_bits(&mut self, bits: u8, at: usize) {
        let mut actual = self.actual;
        let intended = *self.intended();
        actual[at] ^= bits;
        *self = Self::new(actual, intended);
    }
}

impl FileData {
    /// Flips bits in a byte, both on disk and in the page cache. Returns `false` if the file has no
    /// such byte.
    pub(super) fn flip_bits(&mut self, offset: u64, bits: u8) -> bool {
        if offset >= self.len {
            return false;
        }
        let sector = sector_of(offset);
        let sector_offset = offset_in_sector(offset);
        self.durable.entry(sector).or_insert_with(Sector::zeros);
        for layer in self.layers_mut() {
            if let Some(content) = layer.get_mut(&sector) {
                content.flip_bits(bits, sector_offset);
            }
        }
        true
    }

    /// Returns whether any sector is damaged, on disk or in the page cache.
    pub(super) fn is_damaged(&self) -> bool {
        let end = self.len.max(self.durable_len).div_ceil(SECTOR_BYTES);
        let layers = [&self.durable, &self.dirty, &self.failed_sync];
        let mut sectors = layers.into_iter().flat_map(|layer| layer.range(..end));
        sectors.any(|(_, content)| content.intended.is_some())
    }

    /// Repairs every damaged sector.
    pub(super) fn repair_damage(&mut self) {
        for content in self.layers_mut().into_iter().flat_map(BTreeMap::values_mut) {
            *content = Sector { actual: *content.intended(), intended: None };
        }
    }

    /// Accepts the current content of every sector as correct, so that none counts as damaged.
    pub(super) fn forget_damage(&mut self) {
        for content in self.layers_mut().into_iter().flat_map(BTreeMap::values_mut) {
            content.intended = None;
        }
    }

    /// Returns the three maps that can contain a version of a sector.
    fn layers_mut(&mut self) -> [&mut BTreeMap<u64, Sector>; 3] {
        [&mut self.durable, &mut self.dirty, &mut self.failed_sync]
    }

    /// Returns the newest version of a sector, which is the one that reads see.
    pub(super) fn sector(&self, sector: u64) -> Sector {
        let layers = [&self.dirty, &self.failed_sync, &self.durable];
        let found = layers.into_iter().find_map(|layer| layer.get(&sector));
        found.cloned().unwrap_or_else(Sector::zeros)
    }

    pub(super) fn read(&self, buffer: &mut [u8], offset: u64) -> usize {
        let end = self.len.min(offset + buffer.len() as u64);
        let mut at = offset;
        let mut bytes_read = 0;
        while at < end {
            let sector_offset = offset_in_sector(at);
            let chunk_len = (SECTOR_BYTES - sector_offset as u64).min(end - at) as usize;
            let content = self.sector(sector_of(at));
            buffer[bytes_read..bytes_read + chunk_len]
                .copy_from_slice(&content.actual[sector_offset..sector_offset + chunk_len]);
            at += chunk_len as u64;
            bytes_read += chunk_len;
        }
        bytes_read
    }

    pub(super) fn write(&mut self, bytes: &[u8], offset: u64, random: &mut DiskRng) {
        let mut at = offset;
        let mut rest = bytes;
        while !rest.is_empty() {
            let sector = at / SECTOR_BYTES;
            let sector_offset = offset_in_sector(at);
            let chunk_len = (SECTOR_BYTES as usize - sector_offset).min(rest.len());
            let mut content = self.sector(sector);
            content.write(&rest[..chunk_len], sector_offset);
            self.failed_sync.remove(&sector);
            let old_content = self.dirty.insert(sector, content);
            // The cache may write a sector back at any time before the next sync.
            if let Some(old_content) = old_content.filter(|_| random.below(4) == 0) {
                self.durable.insert(sector, old_content);
            }
            at += chunk_len as u64;
            rest = &rest[chunk_len..];
        }
        self.len = self.len.max(at);
    }

    /// Restores a sector's old content, as if the last write had skipped it.
    pub(super) fn undo_write(&mut self, sector: u64, old_content: &Sector) {
        let intended = *self.sector(sector).intended();
        self.failed_sync.remove(&sector);
        self.dirty.insert(sector, Sector::new(old_content.actual, intended));
    }

    /// Overwrites a sector with data that was intended for another one.
    pub(super) fn overwrite_misdirected(&mut self, sector: u64, content: &Sector) {
        let intended = *self.sector(sector).intended();
        for layer in [&mut self.dirty, &mut self.failed_sync] {
            layer.remove(&sector);
        }
        self.durable.insert(sector, Sector::new(content.actual, intended));
    }

    /// Sets the file's length. A truncated range reads as zeros if the file grows again, but a
    /// crash may restore its content.
    pub(super) fn set_length(&mut self, len: u64) {
        let layers = [&self.durable, &self.dirty, &self.failed_sync];
        let last_sector = len / SECTOR_BYTES;
        let truncated_sectors: BTreeSet<u64> = layers
            .iter()
            .flat_map(|layer| layer.range(last_sector..))
            .map(|(sector, _)| *sector)
            .collect();
        for sector in truncated_sectors.into_iter().filter(|_| len < self.len) {
            let kept_bytes = if sector == last_sector { offset_in_sector(len) } else { 0 };
            let mut content = self.sector(sector);
            content.write(&ZEROS[kept_bytes..], kept_bytes);
            self.failed_sync.remove(&sector);
            self.dirty.insert(sector, content);
        }
        self.len = len;
    }

    /// Persists the dirty sectors for which `keep` returns `true`, and the length if `keep_length`
    /// returns `true`.
    pub(super) fn persist(
        &mut self,
        mut keep: impl FnMut(u64) -> bool,
        keep_length: impl FnOnce() -> bool,
    ) {
        for (sector, content) in mem::take(&mut self.dirty) {
            if keep(sector) {
                self.durable.insert(sector, content);
            } else {
                self.dirty.insert(sector, content);
            }
        }
        if keep_length() {
            self.durable_len = self.len;
        }
    }

    /// Makes a random selection of the unsynced sectors durable, as a crash does: sector by sector
    /// or page by page.
    pub(super) fn persist_random_subset(&mut self, random: &mut DiskRng) {
        let sectors_per_unit = if random.coin_flip() { 1 } else { PAGE_SECTORS };
        let mut last = None;
        let keep = |sector: u64| match last {
            Some((page, is_kept)) if page == sector / sectors_per_unit => is_kept,
            _ => last.insert((sector / sectors_per_unit, random.coin_flip())).1,
        };
        self.persist(keep, || false);
        if random.coin_flip() {
            self.durable_len = self.len;
        }
    }

    /// Simulates a failed sync. The sectors that were not written stop being dirty, so no later
    /// sync writes them. Returns whether there are such sectors.
    pub(super) fn fail_sync(&mut self, random: &mut DiskRng) -> bool {
        self.persist_random_subset(random);
        let failed_sync = mem::take(&mut self.dirty);
        let has_dropped = !failed_sync.is_empty();
        self.failed_sync.extend(failed_sync);
        has_dropped
    }

    pub(super) fn crash(&mut self, random: &mut DiskRng, hidden_failures: &mut HiddenFailures) {
        let unsynced = self.dirty.len();
        let durable_len = self.durable_len;
        self.persist_random_subset(random);
        hidden_failures.writes_lost += u64::from(unsynced > 0 && self.dirty.len() == unsynced);
        hidden_failures.writes_torn +=
            u64::from(!self.dirty.is_empty() && self.dirty.len() < unsynced);
        let keeps_length = self.durable_len == self.len;
        hidden_failures.lengths_lost += u64::from(!keeps_length && durable_len < self.len);
        hidden_failures.truncations_undone += u64::from(!keeps_length && durable_len > self.len);
        self.dirty.clear();
        self.failed_sync.clear();
        self.len = self.durable_len;
        self.durable.retain(|sector, _| sector * SECTOR_BYTES < self.durable_len);
        if let Some(last) = self.durable.get_mut(&(self.len / SECTOR_BYTES)) {
            let kept_bytes = offset_in_sector(self.len);
            last.write(&ZEROS[kept_bytes..], kept_bytes);
        }
    }

    /// Closes all handles and releases the lock.
    pub(super) fn close(&mut self) {
        self.locked_by = None;
        self.handles = 0;
    }
}

/// Returns how many bytes of a write at `offset` take effect if it fails after `bytes` bytes.
/// Sectors are written completely or not at all.
pub(super) fn whole_sector_prefix(offset: u64, bytes: u64) -> u64 {
    let end = offset + bytes;
    (end - end % SECTOR_BYTES).saturating_sub(offset)
}

/// Returns the number of the sector that contains the byte at `offset`.
pub(super) fn sector_of(offset: u64) -> u64 {
    offset / SECTOR_BYTES
}

fn offset_in_sector(offset: u64) -> usize {
    (offset % SECTOR_BYTES) as usize
}

/// SplitMix64: a small generator that yields the same numbers on every platform.
#[derive(Clone)]
pub(super) struct DiskRng(pub(super) u64);

impl DiskRng {
    pub(super) fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }

    pub(super) fn coin_flip(&mut self) -> bool {
        self.below(2) == 0
    }
}
