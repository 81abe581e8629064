//! An in-memory journal for fault injection, which models a database primary with a synchronous
//! standby. The test chooses a fault, called a [`Mishap`], for each call.
//!
//! A write is *visible* once the primary has it, and *durable* once the standby has it.

use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;
use units::{ClusterId, Index, NodeId, Term};

use crate::{
    Batch, Checkpoint, CheckpointId, Error, Fault, FaultKind, Fence, Head, Journal, Memory, Page,
};

/// The fault to inject into a journal call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mishap {
    /// No fault: the call takes effect, and returns its result.
    #[default]
    None,
    /// The call fails, and never takes effect.
    RequestLost,
    /// The response is lost: the call fails, but a write takes effect and is durable.
    AnswerLost,
    /// The request is delayed: the call fails, and a write is queued until [`Faulty::release`].
    HeldBack,
    /// A write is executed twice, and returns the result of the first attempt. A read succeeds.
    Twice,
    /// A write fails, but is readable on the primary. It becomes durable with a later write. A read
    /// succeeds.
    NotDurable,
    /// A write fails with [`FaultKind::Full`]. A read succeeds.
    Full,
    /// The call fails with [`FaultKind::ReadOnly`].
    ReadOnly,
    /// The call fails, because there is no connection.
    Unreachable,
    /// The call reaches the old primary that the last failover replaced. That server responds to
    /// reads from its own stale data. A write can change that data, but never returns success. If
    /// there has been no failover, the call succeeds.
    Deposed,
}

/// An in-memory journal with a primary and a standby. It is deterministic.
#[derive(Clone, Debug, Default)]
pub struct Faulty {
    primary: Memory,
    standby: Memory,
    /// The writes that the primary has and the standby lacks, in order.
    unreplicated: Vec<JournalWrite>,
    delayed_writes: Vec<JournalWrite>,
    old_primary: Option<Memory>,
}

/// A connection to a [`Faulty`] journal that injects the same fault into each call.
#[derive(Debug)]
pub struct FaultyConnection<'a> {
    journal: &'a mut Faulty,
    mishap: Mishap,
}

#[derive(Clone, Debug)]
enum JournalWrite {
    Create(ClusterId, Option<Checkpoint>),
    Acquire(Head, Term, NodeId),
    Append(Fence, Batch),
    PutPiece(CheckpointId, u32, Bytes),
    PutCheckpoint(Fence, Checkpoint),
    Trim(Fence),
}

impl Faulty {
    /// Returns a connection that injects `mishap` into its calls.
    pub fn connect(&mut self, mishap: Mishap) -> FaultyConnection<'_> {
        FaultyConnection { journal: self, mishap }
    }

    /// Returns the primary's state, which is what reads see.
    #[must_use]
    pub fn visible(&self) -> &Memory {
        &self.primary
    }

    /// Returns the standby's state, which survives [`Faulty::fail_over`]. Clone it for
    /// [`Faulty::restore`].
    #[must_use]
    pub fn durable(&self) -> &Memory {
        &self.standby
    }

    /// Returns the number of writes that [`Mishap::HeldBack`] has delayed.
    #[must_use]
    pub fn held(&self) -> usize {
        self.delayed_writes.len()
    }

    /// Delivers the delayed write at position `number` (0 is the oldest) to the current primary.
    /// Returns whether its condition held. If so, the write is readable, but not yet durable.
    ///
    /// # Panics
    ///
    /// Panics if `number` is not below [`Faulty::held`].
    pub fn release(&mut self, number: usize) -> bool {
        let write = self.delayed_writes.remove(number);
        self.apply_to_primary(write).is_ok()
    }

    /// Lets the standby catch up, so that all visible writes are durable.
    ///
    /// # Panics
    ///
    /// Panics if the standby rejects a write that the primary accepted, which is a bug in this
    /// model.
    pub fn replicate(&mut self) {
        for write in self.unreplicated.drain(..) {
            write
                .apply(&mut self.standby)
                .expect("the standby must accept each write that the primary accepted");
        }
    }

    /// Promotes the standby, which rolls back the writes that are not durable.
    pub fn fail_over(&mut self) {
        self.unreplicated.clear();
        self.old_primary = Some(mem::replace(&mut self.primary, self.standby.clone()));
    }

    /// Rolls back to an earlier state, as a restore or a failover to an asynchronous standby does.
    /// This breaks the journal's guarantees, because it loses acknowledged writes.
    pub fn restore(&mut self, saved: Memory) {
        self.standby = saved;
        self.fail_over();
    }

    fn apply_to_primary(&mut self, write: JournalWrite) -> Result<Option<Head>, Error> {
        let head = write.apply(&mut self.primary)?;
        self.unreplicated.push(write);
        Ok(head)
    }

    fn apply_and_replicate(&mut self, write: JournalWrite) -> Result<Option<Head>, Error> {
        let head = self.apply_to_primary(write)?;
        self.replicate();
        Ok(head)
    }
}

impl Mishap {
    fn fault(self) -> Fault {
        let (kind, detail) = match self {
            Self::Full => (FaultKind::Full, "no space is left"),
            Self::ReadOnly => (FaultKind::ReadOnly, "writes are turned off"),
            Self::Unreachable => (FaultKind::Unreachable, "the connection is refused"),
            _ => (FaultKind::Unreachable, "the call has timed out"),
        };
        Fault::new(kind, detail)
    }
}

impl JournalWrite {
    /// Applies the write, and returns the new head. Returns `None` if a checkpoint chunk is stored
    /// before the cluster exists.
    fn apply(&self, memory: &mut Memory) -> Result<Option<Head>, Error> {
        match self {
            Self::Create(cluster, from) => memory.create(*cluster, *from).map(Some),
            Self::Acquire(seen, term, leader) => memory.acquire(seen, *term, *leader).map(Some),
            Self::Append(fence, batch) => memory.append(*fence, batch).map(Some),
            Self::PutPiece(id, number, data) => {
                memory.put_piece(*id, *number, data)?;
                Ok(memory.current_head())
            }
            Self::PutCheckpoint(fence, checkpoint) => {
                memory.put_checkpoint(*fence, *checkpoint).map(Some)
            }
            Self::Trim(fence) => memory.trim(*fence).map(Some),
        }
    }
}

impl FaultyConnection<'_> {
    fn server_for_reads(&mut self) -> Result<&mut Memory, Fault> {
        let Faulty { primary, old_primary, .. } = &mut *self.journal;
        match self.mishap {
            Mishap::None | Mishap::Twice | Mishap::NotDurable | Mishap::Full => Ok(primary),
            Mishap::Deposed => Ok(old_primary.as_mut().unwrap_or(primary)),
            Mishap::RequestLost
            | Mishap::AnswerLost
            | Mishap::HeldBack
            | Mishap::ReadOnly
            | Mishap::Unreachable => Err(self.mishap.fault()),
        }
    }

    fn write(&mut self, write: JournalWrite) -> Result<Option<Head>, Error> {
        let journal = &mut *self.journal;
        match self.mishap {
            Mishap::None => return journal.apply_and_replicate(write),
            Mishap::Twice => {
                let first = journal.apply_and_replicate(write.clone());
                let _duplicate = journal.apply_and_replicate(write);
                return first;
            }
            Mishap::AnswerLost => {
                let _lost = journal.apply_and_replicate(write);
            }
            Mishap::HeldBack => journal.delayed_writes.push(write),
            // A fenced write does not wait for the standby, so the caller gets its real result.
            Mishap::NotDurable => {
                journal.apply_to_primary(write)?;
            }
            Mishap::Deposed => {
                let Some(old_primary) = &mut journal.old_primary else {
                    return journal.apply_and_replicate(write);
                };
                write.apply(old_primary)?;
            }
            Mishap::RequestLost | Mishap::Full | Mishap::ReadOnly | Mishap::Unreachable => {}
        }
        Err(self.mishap.fault().into())
    }

    fn write_returning_head(&mut self, write: JournalWrite) -> Result<Head, Error> {
        self.write(write).map(|head| head.expect("every write except put_piece must return a head"))
    }
}

impl Journal for FaultyConnection<'_> {
    fn head(&mut self) -> Result<Option<Head>, Fault> {
        self.server_for_reads()?.head()
    }

    fn create(&mut self, cluster: ClusterId, from: Option<Checkpoint>) -> Result<Head, Error> {
        self.write_returning_head(JournalWrite::Create(cluster, from))
    }

    fn acquire(&mut self, seen: &Head, term: Term, leader: NodeId) -> Result<Head, Error> {
        self.write_returning_head(JournalWrite::Acquire(*seen, term, leader))
    }

    fn append(&mut self, fence: Fence, batch: &Batch) -> Result<Head, Error> {
        self.write_returning_head(JournalWrite::Append(fence, batch.clone()))
    }

    fn read(&mut self, first: Index, since: Term, bytes_max: usize) -> Result<Option<Page>, Fault> {
        self.server_for_reads()?.read(first, since, bytes_max)
    }

    fn put_piece(&mut self, id: CheckpointId, number: u32, data: &[u8]) -> Result<(), Fault> {
        match self.write(JournalWrite::PutPiece(id, number, Bytes::copy_from_slice(data))) {
            Ok(_) => Ok(()),
            Err(Error::Unknown(fault)) => Err(fault),
            Err(Error::Fenced) => unreachable!("storing a piece has no condition"),
        }
    }

    fn put_checkpoint(&mut self, fence: Fence, checkpoint: Checkpoint) -> Result<Head, Error> {
        self.write_returning_head(JournalWrite::PutCheckpoint(fence, checkpoint))
    }

    fn piece(&mut self, id: CheckpointId, number: u32) -> Result<Option<Bytes>, Fault> {
        self.server_for_reads()?.piece(id, number)
    }

    fn trim(&mut self, fence: Fence) -> Result<Head, Error> {
        self.write_returning_head(JournalWrite::Trim(fence))
    }
}
