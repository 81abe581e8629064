//! The simplest implementation of a journal, which keeps one cluster's log in memory.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use units::{ClusterId, Index, NodeId, Term};

use crate::{
    Batch, Checkpoint, CheckpointId, Error, Fault, Fence, Head, Journal, Page, Reign,
    decode_entries,
};

/// The journal of one cluster, without faults. A clone is an independent copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    head: Option<Head>,
    reigns: Vec<Reign>,
    /// The batches, keyed by their last index.
    batches: BTreeMap<Index, StoredBatch>,
    pieces: BTreeMap<(CheckpointId, u32), Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct StoredBatch {
    term: Term,
    first: Index,
    data: Bytes,
}

impl Memory {
    /// Returns the head, like [`Journal::head`], but cannot fail.
    #[must_use]
    pub fn current_head(&self) -> Option<Head> {
        self.head
    }

    /// Reads a page, like [`Journal::read`], but cannot fail.
    ///
    /// # Panics
    ///
    /// Panics if a stored batch cannot be decoded, which is a bug in the encoding.
    #[must_use]
    pub fn page(&self, first: Index, since: Term, bytes_max: usize) -> Option<Page> {
        let head = self.head?;
        let reigns = self.reigns.iter().filter(|reign| reign.term >= since).copied().collect();
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (_, batch) in self.batches.range(first..) {
            if first <= head.trimmed || bytes >= bytes_max {
                break;
            }
            bytes += batch.data.len();
            let decoded = decode_entries(batch.term, batch.first, batch.data.clone());
            let decoded = decoded.expect("a batch that this journal encoded must be decodable");
            entries.extend(decoded.into_iter().filter(|entry| entry.index >= first));
        }
        Some(Page { head, reigns, entries })
    }

    /// Returns the head if `fence`, a leader's fencing token, matches the current cluster, term and
    /// leader.
    fn check_fence(&self, fence: Fence) -> Result<Head, Error> {
        let is_current = |head: &Head| {
            (head.cluster, head.term, head.leader)
                == (fence.cluster, fence.term, Some(fence.leader))
        };
        self.head.filter(is_current).ok_or(Error::Fenced)
    }

    fn has_all_pieces(&self, checkpoint: Checkpoint) -> bool {
        (0..checkpoint.pieces).all(|number| self.pieces.contains_key(&(checkpoint.id, number)))
    }

    fn append_batch(&mut self, mut head: Head, batch: &Batch) -> Head {
        if let Some(data) = batch.encode(head.term) {
            head.bytes += data.len() as u64;
            let stored =
                StoredBatch { term: head.term, first: batch.after.next(), data: data.into() };
            self.batches.insert(batch.last(), stored);
        }
        head.beat += 1;
        head.last = batch.last();
        head.commit = head.commit.max(batch.commit);
        *self.head.insert(head)
    }
}

impl Journal for Memory {
    fn head(&mut self) -> Result<Option<Head>, Fault> {
        Ok(self.head)
    }

    fn create(&mut self, cluster: ClusterId, from: Option<Checkpoint>) -> Result<Head, Error> {
        if self.head.is_some() || from.is_some_and(|from| !self.has_all_pieces(from)) {
            return Err(Error::Fenced);
        }
        let position = from.map(|from| from.position).unwrap_or_default();
        Ok(*self.head.insert(Head {
            cluster,
            term: position.term,
            leader: None,
            beat: 0,
            last: position.index,
            commit: position.index,
            trimmed: position.index,
            bytes: 0,
            checkpoint: from,
        }))
    }

    fn acquire(&mut self, seen: &Head, term: Term, leader: NodeId) -> Result<Head, Error> {
        let compared_fields =
            |head: &Head| (head.cluster, head.term, head.leader, head.beat, head.last);
        let unchanged = self.head.filter(|head| compared_fields(head) == compared_fields(seen));
        let head = unchanged.filter(|head| head.term < term).ok_or(Error::Fenced)?;
        self.reigns.push(Reign { term, leader, first: head.last.next() });
        Ok(self.append_batch(
            Head { term, leader: Some(leader), ..head },
            &Batch::opening(term, head.last),
        ))
    }

    fn append(&mut self, fence: Fence, batch: &Batch) -> Result<Head, Error> {
        let head = self.check_fence(fence)?;
        if head.last != batch.after {
            return Err(Error::Fenced);
        }
        Ok(self.append_batch(head, batch))
    }

    fn read(&mut self, first: Index, since: Term, bytes_max: usize) -> Result<Option<Page>, Fault> {
        Ok(self.page(first, since, bytes_max))
    }

    fn put_piece(&mut self, id: CheckpointId, number: u32, data: &[u8]) -> Result<(), Fault> {
        self.pieces.insert((id, number), Bytes::copy_from_slice(data));
        Ok(())
    }

    fn put_checkpoint(&mut self, fence: Fence, checkpoint: Checkpoint) -> Result<Head, Error> {
        let mut head = self.check_fence(fence)?;
        let index = checkpoint.position.index;
        let is_older = head.checkpoint.is_some_and(|newest| index < newest.position.index);
        if is_older || index > head.last || !self.has_all_pieces(checkpoint) {
            return Err(Error::Fenced);
        }
        head.commit = head.commit.max(index);
        head.checkpoint = Some(checkpoint);
        Ok(*self.head.insert(head))
    }

    fn piece(&mut self, id: CheckpointId, number: u32) -> Result<Option<Bytes>, Fault> {
        Ok(self.pieces.get(&(id, number)).cloned())
    }

    fn trim(&mut self, fence: Fence) -> Result<Head, Error> {
        let mut head = self.check_fence(fence)?;
        head.trimmed = head.checkpoint.map_or(head.trimmed, |newest| newest.position.index);
        self.batches.retain(|last, _| *last > head.trimmed);
        self.pieces.retain(|(id, _), _| head.checkpoint.is_some_and(|newest| newest.id == *id));
        head.bytes = self.batches.values().map(|batch| batch.data.len() as u64).sum();
        Ok(*self.head.insert(head))
    }
}
