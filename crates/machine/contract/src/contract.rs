//! The [`StateMachine`] trait, and [`BasicContext`], through which most state machines respond to
//! commands and propose new ones.
//!
//! The machine's driver passes it a *batch* of committed entries and local requests at a time. The
//! machine applies the entries in one or more *groups*, and publishes each group to readers before
//! it applies the next.
//!
//! A state machine calls methods on a context instead of returning effects, for two reasons. The
//! etcd state machine must send watch events, publish its state and respond to commands in a fixed
//! order. Also, a list of effects would cost an allocation for each group.

use alloc::boxed::Box;
use alloc::vec::Vec;

use backend::{Records, Table};
use bytes::Bytes;
use node::{Marker, Verdict};
use units::{Entry, Index, NodeId, Position, Term, Time};

/// An iterator over the key-value records of the state at one point in time, ordered by table and
/// then by key. Entries that are applied later do not change the records.
pub type Snapshot = Box<dyn Records + Send>;

/// The log index of each applied configuration change, in order, and whether it was accepted.
pub type Verdicts = Vec<(Index, Verdict)>;

/// A deterministic state machine that applies committed entries. Only one thread uses it at a time.
///
/// Every error stops the member. So an invalid command must produce an error response rather than
/// an `Err`, or every member would stop at that command again after each restart.
pub trait StateMachine {
    /// The interface through which the machine reads the clock and emits its effects. For most
    /// machines, this is `dyn` [`BasicContext`].
    type Context: ?Sized;
    /// A fatal error, which stops the member.
    type Error;
    /// The changes of a group of entries that is applied, but not yet published to readers.
    type Group;
    /// A local request to this member's machine, which does not go through the log.
    type Request;

    /// All tables that a snapshot can contain.
    const TABLES: &'static [Table];

    /// Returns the index of the last applied entry. When a machine has just been opened, all
    /// entries up to this index must be durable.
    fn applied(&self) -> Index;

    /// Returns the term and index of the last applied entry, and the cluster configuration after
    /// it.
    fn marker(&self) -> Marker;

    /// Returns the replication floor, if there is one. This is the position of an applied entry.
    /// Entries at or before it must not be sent to peers, so a peer that lacks one receives a
    /// snapshot instead. This method must be fast, because it is called after each batch.
    fn floor(&self) -> Option<Position> {
        None
    }

    /// Applies a prefix of `entries` as one group. The machine chooses the length of the prefix,
    /// which must be at least one. The entries follow the applied index without a gap.
    ///
    /// For each configuration change in the group, records in `verdicts` whether it was accepted.
    /// The driver calls [`publish`](Self::publish) next.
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

    /// Like [`apply`](Self::apply), but lets the machine serve [urgent](Self::is_urgent) requests
    /// while it applies a slow entry. The machine may call `take_urgent` to fetch them, and must
    /// then handle every request that it fetched.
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

    /// Replaces the state with the records of a snapshot, atomically and durably. The driver then
    /// compares the machine's [marker](Self::marker) with the one that the leader sent. If they
    /// match, it calls [`publish`](Self::publish) next.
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

    /// Returns whether this request is urgent. An urgent request is handled before earlier
    /// non-urgent requests, and before queued entries that [can be
    /// overtaken](Self::can_be_overtaken).
    #[must_use]
    fn is_urgent(_request: &Self::Request) -> bool {
        false
    }

    /// Returns whether [urgent](Self::is_urgent) requests may be handled before this entry is
    /// applied. That is safe if the entry cannot change the response to any urgent request. This
    /// method must be fast, because it is called for all queued entries before each group.
    #[must_use]
    fn can_be_overtaken(_entry: &Entry) -> bool {
        false
    }

    /// Returns whether this particular urgent request may be handled before `entry`, because the
    /// entry cannot change its response. This refines [`can_be_overtaken`](Self::can_be_overtaken)
    /// for entries where that returns `false`. It is called only while a slow entry is being
    /// applied.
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

    /// Responds to the command with the request ID `request`, if its caller is waiting on this
    /// member.
    fn answer(&self, request: u64, outcome: Bytes);

    /// Proposes a command if this member is still the leader in `term`. The proposal may be
    /// dropped, and always is if it exceeds the member's command size limit.
    fn propose(&self, term: Term, command: &[u8]);

    /// Reports that the state up to this index survives a crash. The log retains all later entries.
    fn report_durable(&self, index: Index);
}
