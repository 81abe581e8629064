//! Scans a memtable.

use lsm_tree::SeqNo;

use super::Record;
use crate::bounds::Within;
use crate::memtable::{Memtable, Node, Version};

/// The number of records that a seek skips one by one before it searches for the key. A search
/// costs as much as about ten steps.
const SEEK_STEPS: u32 = 10;

/// A scan of a memtable. It returns the newest visible version of each key.
pub(super) struct Memory<'a> {
    memtable: &'a Memtable,
    /// The first sequence number that is not visible.
    seqno: SeqNo,
    current: Option<(&'a Node, &'a Version)>,
}

impl<'a> Memory<'a> {
    pub(super) fn open(memtable: &'a Memtable, within: &Within, seqno: SeqNo) -> Self {
        let mut this = Self { memtable, seqno, current: None };
        this.go_to(memtable.start(within), within);
        this
    }

    pub(super) fn record(&self) -> Option<Record<'_>> {
        let (node, version) = self.current?;
        Some(Record { key: &node.key, seqno: version.seqno, value: version.value.as_deref() })
    }

    pub(super) fn place(&self) -> Option<(&[u8], SeqNo)> {
        self.current.map(|(node, version)| (&*node.key, version.seqno))
    }

    pub(super) fn advance(&mut self, within: &Within) {
        let next = self.current.and_then(|(node, _)| self.memtable.step(node, within.direction));
        self.go_to(next, within);
    }

    /// Moves forward to the new beginning of the bounds.
    pub(super) fn seek(&mut self, within: &Within) {
        for _ in 0..SEEK_STEPS {
            if self.current.is_none_or(|(node, _)| !within.is_before(&node.key)) {
                return;
            }
            self.advance(within);
        }
        self.go_to(self.memtable.start(within), within);
    }

    /// Moves to this key, or to the next one that has a visible version.
    fn go_to(&mut self, mut next: Option<&'a Node>, within: &Within) {
        self.current = None;
        while let Some(node) = next.filter(|node| !within.is_beyond(&node.key)) {
            if let Some(version) = self.memtable.version(node, self.seqno) {
                self.current = Some((node, version));
                return;
            }
            next = self.memtable.step(node, within.direction);
        }
    }
}
