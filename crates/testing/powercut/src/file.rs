//! A simulated file, with separate cached and durable contents, and the rules for which unsynced
//! writes survive a power cut.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use crate::loss::LossModel;

/// The unit in which the kernel writes files, and in which space is allocated.
pub(crate) const PAGE_BYTES: u64 = 4096;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// The most unsynced changes per file. Older changes become durable without a sync, which limits
/// their memory to 256 MiB per file.
const UNSYNCED_MAX: usize = 1 << 16;

/// A copy-on-write page, shared between images.
type Page = Arc<[u8; PAGE_BYTES as usize]>;

#[derive(Clone, Default)]
pub(crate) struct File {
    cached: Content,
    durable: Content,
    /// The changes that turn `durable` into `cached`.
    unsynced: VecDeque<Change>,
    /// The number of pages that `fallocate` has reserved.
    reserved: u64,
}

/// The content of a sparse file. Missing pages read as zeros.
#[derive(Clone, Default)]
struct Content {
    pages: BTreeMap<u64, Page>,
    length: u64,
}

#[derive(Clone)]
enum Change {
    Page(u64, Page),
    Extend(u64),
    Truncate(u64),
}

impl File {
    pub(crate) fn length(&self) -> u64 {
        self.cached.length
    }

    /// Returns the space that the file uses. Writes consume reserved pages before they use more
    /// space.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.reserved.max(self.cached.pages.len() as u64) * PAGE_BYTES
    }

    /// Returns the additional space that a write would use.
    pub(crate) fn growth_bytes(&self, offset: u64, bytes: usize) -> u64 {
        let pages = &self.cached.pages;
        let new =
            page_ranges(offset, bytes).filter(|(number, _)| !pages.contains_key(number)).count();
        ((pages.len() + new) as u64 * PAGE_BYTES).saturating_sub(self.used_bytes())
    }

    pub(crate) fn read(&self, offset: u64, bytes_max: u32) -> Vec<u8> {
        let mut bytes =
            vec![0; self.length().saturating_sub(offset).min(bytes_max.into()) as usize];
        let mut done = 0;
        for (number, range) in page_ranges(offset, bytes.len()) {
            if let Some(page) = self.cached.pages.get(&number) {
                bytes[done..][..range.len()].copy_from_slice(&page[range.clone()]);
            }
            done += range.len();
        }
        bytes
    }

    pub(crate) fn write(&mut self, offset: u64, mut bytes: &[u8]) {
        for (number, range) in page_ranges(offset, bytes.len()) {
            let (chunk, rest) = bytes.split_at(range.len());
            let mut page = self.cached.page(number);
            let end = range.end as u64;
            Arc::make_mut(&mut page)[range].copy_from_slice(chunk);
            self.change(Change::Page(number, page));
            self.extend(number * PAGE_BYTES + end);
            bytes = rest;
        }
    }

    pub(crate) fn extend(&mut self, length: u64) {
        if length > self.length() {
            self.change(Change::Extend(length));
        }
    }

    pub(crate) fn set_length(&mut self, length: u64) {
        self.reserved = self.reserved.min(length.div_ceil(PAGE_BYTES));
        if length < self.length() {
            self.change(Change::Truncate(length));
        }
        self.extend(length);
    }

    pub(crate) fn reserve(&mut self, bytes: u64) {
        self.reserved = self.reserved.max(bytes.div_ceil(PAGE_BYTES));
    }

    pub(crate) fn sync(&mut self) {
        self.unsynced.drain(..).for_each(|change| self.durable.apply(&change));
    }

    /// Returns the file as it would be after a power cut.
    pub(crate) fn after_power_cut(&self, loss: &mut LossModel) -> Self {
        let mut content = self.durable.clone();
        let survival_rate = loss.page_survival_rate();
        // A file system persists length changes in order, but independently of the pages.
        let recorded =
            if survival_rate > 0.0 { loss.surviving_prefix(self.unsynced.len()) } else { 0 };
        for (position, change) in self.unsynced.iter().enumerate() {
            match change {
                Change::Page(..) if loss.happens(survival_rate) => content.apply(change),
                Change::Page(number, page) if loss.happens(survival_rate) => {
                    content.tear(*number, page, loss);
                }
                Change::Extend(_) | Change::Truncate(_) if position < recorded => {
                    content.apply(change);
                }
                // This truncation is lost. Later writes went to new blocks, so they are lost too.
                Change::Truncate(_) => break,
                Change::Page(..) | Change::Extend(_) => {}
            }
        }
        content.apply(&Change::Truncate(content.length));
        let reserved = self.reserved.min(content.length.div_ceil(PAGE_BYTES));
        Self { cached: content.clone(), durable: content, unsynced: VecDeque::new(), reserved }
    }

    fn change(&mut self, change: Change) {
        self.cached.apply(&change);
        self.unsynced.push_back(change);
        if self.unsynced.len() > UNSYNCED_MAX {
            self.durable.apply(&self.unsynced.pop_front().expect("there are many changes"));
        }
    }
}

impl Content {
    fn page(&self, number: u64) -> Page {
        self.pages.get(&number).cloned().unwrap_or_else(|| Arc::new([0; _]))
    }

    fn apply(&mut self, change: &Change) {
        match *change {
            Change::Page(number, ref page) => drop(self.pages.insert(number, Arc::clone(page))),
            Change::Extend(length) => self.length = length,
            Change::Truncate(length) => {
                self.length = length;
                self.pages.split_off(&length.div_ceil(PAGE_BYTES));
                if let Some(last) = self.pages.get_mut(&(length / PAGE_BYTES)) {
                    Arc::make_mut(last)[(length % PAGE_BYTES) as usize..].fill(0);
                }
            }
        }
    }

    /// Simulates a torn write, in which only some sectors of a page reach the disk.
    fn tear(&mut self, number: u64, new: &Page, loss: &mut LossModel) {
        let mut page = self.page(number);
        let sectors = Arc::make_mut(&mut page).chunks_mut(SECTOR_BYTES);
        for (sector, new) in sectors.zip(new.chunks(SECTOR_BYTES)).filter(|_| loss.happens(0.5)) {
            sector.copy_from_slice(new);
        }
        self.pages.insert(number, page);
    }
}

/// Splits a byte range of a file into page numbers, each with the range within that page.
fn page_ranges(offset: u64, bytes: usize) -> impl Iterator<Item = (u64, Range<usize>)> {
    let end = offset + bytes as u64;
    (offset / PAGE_BYTES..end.div_ceil(PAGE_BYTES)).map(move |number| {
        let within = |at: u64| at.saturating_sub(number * PAGE_BYTES).min(PAGE_BYTES) as usize;
        (number, within(offset)..within(end))
    })
}
