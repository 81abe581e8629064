//! The [`StateMachine`] trait, and [`BasicContext`], through which most state machines respond to
//! commands and propose new ones.
//!
//! A state machine calls methods on a context instead of returning effects. etcd's machine must
//! send events, publish and respond in a fixed order, and a list of effects would cost an
//! allocation for each group of entries.

use alloc::boxed::Box;
use alloc::vec::Vec;

use backend::{Records, Table};
use bytes::Bytes;
use node::{Marker, Verdict};
use units::{Entry, Index, NodeId, Position, Term, Time};

/// The records of one state, ordered by table and then by key. Entries that are applied later do
/// not change them.
pub type Snapshot = Box<dyn Records + Send>;

/// The index of each configuration change, in order, and whether it takes effect.
pub type Verdicts = Vec<(Index, Verdict)>;

/// A deterministic state machine that applies committed entries. Only one thread uses it at a time.
///
/// Every error stops the member. So an invalid command must produce an error response rather than
/// an `Err`, or every member would stop at that command again after each restart.
pub trait StateMachine {
    /// The machine's clock, and the receiver of its effects. For most machines, this is `dyn`
    /// [`BasicContext`].
    type Context: ?Sized;
    /// A fatal error, which stops the member.
    type Error;
    /// The changes of a group of entries that is applied, but not yet published to readers.
    type Group;
    /// A local request to this member's machine, which does not go through the log.
    type Request;

    /// All tables that a snapshot can contain.
    const TABLES: &'static [Table];

    /// Returns the index of the last applied entry. The state with which a machine opens must be
    /// durable.
    fn applied(&self) -> Index;

    /// Returns the position of the last applied entry, and the configuration after it.
    fn marker(&self) -> Marker;

    /// Returns an applied position at or before which entries must not be sent to peers. A peer
    /// that lacks such an entry receives a snapshot instead. This must be fast, because it is
    /// called after each batch.
    fn floor(&self) -> Option<Position> {
        None
    }

    /// Applies a prefix of `entries` as one group. The machine chooses its length, which is at
    /// least one. The entries follow the applied index without a gap.
    ///
    /// Adds a verdict for each configuration change in the group. The next call is
    /// [`publish`](Self::publish).
    ///
    /// # Errors
    ///
    /// Returns an error if the member must stop.
    fn apply(
        &mut self,
        context: &Self::Context,
        entries: &[Entry],
        verdicts: &mut Verdicts,
    ) -> Result<Self::Group, Self::Error>;

    /// Like [`apply`](Self::apply), but during a slow entry the machine may call `take_urgent`. It
    /// must then handle the [urgent](Self::is_urgent) requests that this returns.
    ///
    /// # Errors
    ///
    /// Returns an error if the member must stop.
    fn apply_with_urgent(
        &mut self,
        context: &Self::Context,
        entries: &[Entry],
        verdicts: &mut Verdicts,
        _take_urgent: &mut dyn FnMut() -> Vec<Self::Request>,
    ) -> Result<Self::Group, Self::Error> {
        self.apply(context, entries, verdicts)
    }

    /// Makes the group's state visible to reads, and then responds to its commands.
    ///
    /// # Errors
    ///
    /// Returns an error if the member must stop.
    fn publish(&mut self, context: &Self::Context, group: Self::Group) -> Result<(), Self::Error>;

    /// Returns the state at the [marker](Self::marker). This must be fast, because no entries are
    /// applied meanwhile. Another thread reads the records.
    fn snapshot(&self) -> Snapshot;

    /// Returns the [snapshot](Self::snapshot) to send to a specific peer.
    fn snapshot_for(&self, _context: &Self::Context, _to: NodeId) -> Snapshot {
        self.snapshot()
    }

    /// Replaces the state with the records of a snapshot, atomically and durably. If the machine's
    /// marker then matches the one that the leader sent, the next call is
    /// [`publish`](Self::publish).
    ///
    /// # Errors
    ///
    /// Returns an error if the member must stop.
    fn install(
        &mut self,
        context: &Self::Context,
        records: &mut dyn Records,
    ) -> Result<Self::Group, Self::Error>;

    /// Handles a local request. It must not change the replicated state.
    ///
    /// # Errors
    ///
    /// Returns an error if the member must stop.
    fn handle(
        &mut self,
        context: &Self::Context,
        request: Self::Request,
    ) -> Result<(), Self::Error>;

    /// Returns whether this request is handled ahead of earlier non-urgent requests, and of queued
    /// entries that [can be overtaken](Self::can_be_overtaken).
    #[must_use]
    fn is_urgent(_request: &Self::Request) -> bool {
        false
    }

    /// Returns whether every [urgent](Self::is_urgent) request has the same response before and
    /// after this entry. This must be fast, because it is called for all queued entries before each
    /// group.
    #[must_use]
    fn can_be_overtaken(_entry: &Entry) -> bool {
        false
    }

    /// Returns whether this particular urgent request has the same response before and after an
    /// entry for which [`can_be_overtaken`](Self::can_be_overtaken) is false. It is called only
    /// while a slow entry is being applied.
    #[must_use]
    fn can_overtake(_request: &Self::Request, _entry: &Entry) -> bool {
        false
    }

    /// Notifies the machine of a leadership change. `Some(term)` means that this member is the
    /// leader in that term, and has applied all entries of earlier terms. `None` means that it is
    /// not the leader, and may be passed repeatedly.
    ///
    /// # Errors
    ///
    /// Returns an error if the member must stop.
    fn set_leading(
        &mut self,
        _context: &Self::Context,
        _term: Option<Term>,
    ) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Runs after each batch of entries and requests, for work that is cheaper to do once per
    /// batch.
    ///
    /// # Errors
    ///
    /// Returns an error if the member must stop.
    fn end_batch(&mut self, _context: &Self::Context) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Returns the latest time at which [`handle_timeout`](Self::handle_timeout) must be called.
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// Handles the timers that are due, and does a short slice of background work. It may also be
    /// called before the deadline. A timer can change the replicated state only by proposing a
    /// command.
    ///
    /// # Errors
    ///
    /// Returns an error if the member must stop.
    fn handle_timeout(&mut self, _context: &Self::Context) -> Result<(), Self::Error> {
        Ok(())
    }
}

/// The context of a machine whose entries contain a [`Command`](crate::kit::Command). No method
/// blocks.
pub trait BasicContext {
    /// Returns the time on this member's clock. It is meant for timers, and must not influence how
    /// an entry is applied.
    fn now(&self) -> Time;

    /// Sends a command's outcome to the caller, if the caller is waiting on this member.
    fn answer(&self, request: u64, outcome: Bytes);

    /// Proposes a command if this member is still the leader in `term`. The proposal may be
    /// dropped, and always is if it exceeds the member's command size limit.
    fn propose(&self, term: Term, command: &[u8]);

    /// Reports that the state up to this index survives a crash. The log retains all later entries.
    fn report_durable(&self, index: Index);
}
