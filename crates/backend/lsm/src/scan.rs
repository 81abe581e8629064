//! Scans merge the records of memtables and files into one order, and return the newest visible
//! version of each key.
//!
//! ```text
//!   memtables ── Memory ──┐
//!   run n     ── Run  ────┼── Scan ──► visitor
//!   run 0     ── Run  ────┘
//!                 └── Blocks (of a file, by its index) ── Unpacked (a block)
//! ```
//!
//! Sources without records in the bounds are left out. The source with the next record leads. The
//! other sources do not move meanwhile, so each step needs only one comparison, with the second
//! source, or none if there is only one source.

mod block;
mod file;
mod memory;
mod run;

use backend::{Direction, Projection, Step};
use lsm_tree::{Result, SeqNo, TreeId};

use crate::bounds::Within;
use crate::file::File;
use crate::memtable::{Memtable, Record};
use memory::Memory;
use run::Run;

/// After so many bytes, a scan upwards adds no more blocks to the cache. A read of all keys
/// would otherwise replace the blocks that requests need. A range over 100,000 small
/// values stays below this.
const CACHED_BYTES_MAX: usize = 36 << 20;

/// Receives the keys, without the table's number, and the values.
pub(crate) type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Step;

/// A merged scan of several sources.
pub(crate) struct Scan<'a> {
    within: Within,
    /// The first sequence number that is not visible.
    seqno: SeqNo,
    /// Sources that have a next record.
    sources: Vec<Source<'a>>,
    /// The source with the next record, and the source that would lead without it.
    leader: usize,
    second: Option<usize>,
}

enum Source<'a> {
    Memory(Memory<'a>),
    Run(Box<Run<'a>>),
}

impl<'a> Scan<'a> {
    pub(crate) fn new(within: Within, seqno: SeqNo) -> Self {
        Self { within, seqno, sources: Vec::new(), leader: 0, second: None }
    }

    pub(crate) fn add_memtable(&mut self, memtable: &'a Memtable) {
        if memtable.meets(&self.within) {
            self.sources.push(Source::Memory(Memory::open(memtable, &self.within, self.seqno)));
        }
    }

    /// Adds a run: files whose keys do not overlap.
    pub(crate) fn add_run(&mut self, files: &'a [File], tree: TreeId) -> Result<()> {
        let run = Run::open(files, tree, &self.within)?;
        self.sources.extend(run.map(|run| Source::Run(Box::new(run))));
        Ok(())
    }

    /// The same scan, which adds no further blocks to the cache.
    pub(crate) fn without_caching(mut self) -> Self {
        self.sources.iter_mut().for_each(Source::stop_caching);
        self
    }

    /// Calls the visitor with each record until it stops the scan.
    pub(crate) fn run(mut self, projection: Projection, visit: Visitor<'_>) -> Result<()> {
        self.elect();
        let mut show = |key: &[u8], value: &[u8]| match projection {
            Projection::Keys => visit(&key[1..], &[]),
            Projection::Records => visit(&key[1..], value),
        };
        match self.within.direction {
            Direction::Ascending => self.ascend(&mut show),
            Direction::Descending => self.descend(&mut show),
        }
    }

    /// Scans upwards. The newest version of a key comes first, so the first visible version is the
    /// one to return.
    fn ascend(&mut self, show: &mut impl FnMut(&[u8], &[u8]) -> Step) -> Result<()> {
        // `last` is empty at the beginning. No key in the tree is empty, because each begins with
        // the table's number.
        let mut last = Vec::new();
        let mut cacheable = Some(CACHED_BYTES_MAX);
        while let Some(record) = self.record() {
            let bytes = record.key.len() + record.value.map_or(0, <[u8]>::len);
            let mut step = Step::Next;
            if record.seqno < self.seqno && record.key != last {
                last.clear();
                last.extend_from_slice(record.key);
                if let Some(value) = record.value {
                    step = show(record.key, value);
                }
            }
            if let Some(left) = cacheable {
                cacheable = left.checked_sub(bytes);
                if cacheable.is_none() {
                    self.sources.iter_mut().for_each(Source::stop_caching);
                }
            }
            match step {
                Step::Next => self.advance()?,
                Step::Seek(to) => self.go_on(&last, &to)?,
                Step::Stop => return Ok(()),
            }
        }
        Ok(())
    }

    /// Scans downwards. The newest version of a key comes last, so a visible version is held until
    /// the next key.
    fn descend(&mut self, show: &mut impl FnMut(&[u8], &[u8]) -> Step) -> Result<()> {
        let mut held = Held::default();
        loop {
            let next = self.record();
            if next.is_none_or(|record| record.key != held.key) {
                let step = if held.is_value { show(&held.key, &held.value) } else { Step::Next };
                held.is_value = false;
                match step {
                    Step::Next => {}
                    Step::Seek(to) => {
                        self.seek(&held.key, &to)?;
                        held.key.clear();
                        continue;
                    }
                    Step::Stop => return Ok(()),
                }
            }
            let Some(record) = next else { return Ok(()) };
            if record.seqno < self.seqno {
                held.take(record);
            }
            self.advance()?;
        }
    }

    fn record(&self) -> Option<Record<'_>> {
        self.sources.get(self.leader)?.record(self.within.direction)
    }

    fn advance(&mut self) -> Result<()> {
        self.sources[self.leader].advance(&self.within)?;
        let leads_on = match self.second {
            None => self.sources[self.leader].place(self.within.direction).is_some(),
            Some(second) => self.leads(self.leader, second),
        };
        if !leads_on {
            self.elect();
        }
        Ok(())
    }

    /// Continues after the record that was just returned, where the leader still is.
    fn go_on(&mut self, last: &[u8], to: &[u8]) -> Result<()> {
        if to <= &last[1..] { self.advance() } else { self.seek(last, to) }
    }

    /// Continues with the first record at or beyond a key, if that key is ahead of the last
    /// returned record.
    fn seek(&mut self, last: &[u8], to: &[u8]) -> Result<()> {
        let mut key = Vec::with_capacity(to.len() + 1);
        key.push(last[0]);
        key.extend_from_slice(to);
        if self.within.is_before(&key) {
            return Ok(());
        }
        self.within.begin_at(key);
        if self.within.is_empty() {
            self.sources.clear();
            return Ok(());
        }
        for source in &mut self.sources {
            let place = source.place(self.within.direction);
            if place.is_some_and(|(key, _)| self.within.is_before(key)) {
                source.seek(&self.within)?;
            }
        }
        self.elect();
        Ok(())
    }

    /// Removes exhausted sources and determines the leader and the second source.
    fn elect(&mut self) {
        let direction = self.within.direction;
        self.sources.retain(|source| source.place(direction).is_some());
        (self.leader, self.second) = (0, None);
        for at in 1..self.sources.len() {
            if self.leads(at, self.leader) {
                self.second = Some(self.leader);
                self.leader = at;
            } else if self.second.is_none_or(|second| self.leads(at, second)) {
                self.second = Some(at);
            }
        }
    }

    fn leads(&self, one: usize, other: usize) -> bool {
        let direction = self.within.direction;
        let place = |at: usize| self.sources[at].place(direction);
        let (Some(one), other) = (place(one), place(other)) else { return false };
        other.is_none_or(|other| {
            // Newer versions of a key sort before older ones.
            let order = one.0.cmp(other.0).then_with(|| other.1.cmp(&one.1));
            match direction {
                Direction::Ascending => order.is_lt(),
                Direction::Descending => order.is_gt(),
            }
        })
    }
}

/// The newest visible version of a key that a downward scan has found so far.
#[derive(Default)]
struct Held {
    key: Vec<u8>,
    value: Vec<u8>,
    /// Whether the version is a value. Otherwise the key is deleted.
    is_value: bool,
}

impl Held {
    /// Replaces the held version. The record is newer if it has the same key.
    fn take(&mut self, record: Record<'_>) {
        self.key.clear();
        self.key.extend_from_slice(record.key);
        self.value.clear();
        self.value.extend_from_slice(record.value.unwrap_or_default());
        self.is_value = record.value.is_some();
    }
}

impl Source<'_> {
    fn stop_caching(&mut self) {
        if let Self::Run(run) = self {
            run.caches = false;
        }
    }

    fn record(&self, direction: Direction) -> Option<Record<'_>> {
        match self {
            Self::Memory(memory) => memory.record(),
            Self::Run(run) => run.record(direction),
        }
    }

    /// The key and the sequence number of the next record.
    fn place(&self, direction: Direction) -> Option<(&[u8], SeqNo)> {
        match self {
            Self::Memory(memory) => memory.place(),
            Self::Run(run) => run.place(direction),
        }
    }

    fn advance(&mut self, within: &Within) -> Result<()> {
        match self {
            Self::Memory(memory) => memory.advance(within),
            Self::Run(run) => run.advance(within)?,
        }
        Ok(())
    }

    fn seek(&mut self, within: &Within) -> Result<()> {
        match self {
            Self::Memory(memory) => memory.seek(within),
            Self::Run(run) => run.seek(within)?,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
