//! The traits of a state machine, and of the context that most machines use.
//!
//! A machine acts on a context instead of returning effects. etcd's machine must send events,
//! publish and answer in a fixed order, and a list of effects would allocate for each group.

use alloc::boxed::Box;
use alloc::vec::Vec;

use backend::{Records, Table};
use bytes::Bytes;
use node::{Marker, Verdict};
use units::{Entry, Index, NodeId, Position, Term, Time};

/// The records of one state, table by table and in the order of keys. Entries that are applied
/// later do not change them.
pub type Snapshot = Box<dyn Records + Send>;

/// The index of each configuration change, in order, and whether it takes effect.
pub type Verdicts = Vec<(Index, Verdict)>;

/// A deterministic machine that applies committed entries. It has one owner.
///
/// Every error stops the member. A command that is invalid must therefore be answered with a
/// refusal, because every member would stop at it again after each restart.
pub trait StateMachine {
    /// The machine's clock, and the receiver of its effects. For most machines, this is
    /// `dyn` [`BasicContext`].
    type Context: ?Sized;
    /// Why the member must stop.
    type Error;
    /// The changes that are applied, but not published yet.
    type Group;
    /// Work for this member's machine alone, which does not go through the log.
    type Request;

    /// All tables that a snapshot can contain.
    const TABLES: &'static [Table];

    /// The index of the last applied entry. The state with which a machine opens must be durable.
    fn applied(&self) -> Index;

    /// The position of the last applied entry, and the configuration after it.
    fn marker(&self) -> Marker;

    /// An applied position up to which peers must not be sent entries. A peer that lacks one of
    /// them receives a snapshot. This must be quick, because it is called after each batch.
    fn floor(&self) -> Option<Position> {
        None
    }

    /// Applies the first entries as one group: at least one, and as many as the machine chooses.
    /// They follow the applied index without a gap. Adds a verdict for each configuration change in
    /// the group. The next call is [`publish`](Self::publish).
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn apply(
        &mut self,
        context: &Self::Context,
        entries: &[Entry],
        verdicts: &mut Verdicts,
    ) -> Result<Self::Group, Self::Error>;

    /// Like [`apply`](Self::apply). During an entry that takes long, the machine may call
    /// `take_urgent`, and must then handle the [urgent](Self::is_urgent) requests that it returns.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn apply_with_urgent(
        &mut self,
        context: &Self::Context,
        entries: &[Entry],
        verdicts: &mut Verdicts,
        _take_urgent: &mut dyn FnMut() -> Vec<Self::Request>,
    ) -> Result<Self::Group, Self::Error> {
        self.apply(context, entries, verdicts)
    }

    /// Makes the group's state visible to reads, and then answers its commands.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn publish(&mut self, context: &Self::Context, group: Self::Group) -> Result<(), Self::Error>;

    /// The state at the [marker](Self::marker). This must be quick, because entries wait meanwhile.
    /// Another thread reads the records.
    fn snapshot(&self) -> Snapshot;

    /// The [snapshot](Self::snapshot) for this peer.
    fn snapshot_for(&self, _context: &Self::Context, _to: NodeId) -> Snapshot {
        self.snapshot()
    }

    /// Replaces the state with the records of a snapshot, atomically and durably. The next call is
    /// [`publish`](Self::publish), if the machine then has the marker that the leader has sent.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn install(
        &mut self,
        context: &Self::Context,
        records: &mut dyn Records,
    ) -> Result<Self::Group, Self::Error>;

    /// Handles a request. It must not change the replicated state.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn handle(
        &mut self,
        context: &Self::Context,
        request: Self::Request,
    ) -> Result<(), Self::Error>;

    /// Whether this request is handled before earlier requests that are not urgent, and before
    /// waiting entries that [can be overtaken](Self::can_be_overtaken).
    #[must_use]
    fn is_urgent(_request: &Self::Request) -> bool {
        false
    }

    /// Whether every [urgent](Self::is_urgent) request has the same answer before and after this
    /// entry. This must be quick, because it is called for all waiting entries before each group.
    #[must_use]
    fn can_be_overtaken(_entry: &Entry) -> bool {
        false
    }

    /// Whether this urgent request has the same response before and after an entry that not all of
    /// them [can overtake](Self::can_be_overtaken). It is called only during long entries.
    #[must_use]
    fn can_overtake(_request: &Self::Request, _entry: &Entry) -> bool {
        false
    }

    /// Tells the machine the term that this member leads, once it has applied all entries of
    /// earlier terms. `None` means that the member does not lead, and can be repeated.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn set_leading(
        &mut self,
        _context: &Self::Context,
        _term: Option<Term>,
    ) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Follows each batch of entries and requests, for work that is cheaper once for all of them.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn end_batch(&mut self, _context: &Self::Context) -> Result<(), Self::Error> {
        Ok(())
    }

    /// The latest time at which to call [`handle_timeout`](Self::handle_timeout).
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// Handles the timers that are due, and does a short step of background work. It is also called
    /// before the deadline. A timer can change the replicated state only by proposing a command.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn handle_timeout(&mut self, _context: &Self::Context) -> Result<(), Self::Error> {
        Ok(())
    }
}

/// The context of a machine whose entries contain a [`Command`](crate::kit::Command). No method
/// blocks.
pub trait BasicContext {
    /// The time by this member's clock. It is for timers, and must not decide what an entry does.
    fn now(&self) -> Time;

    /// Sends the outcome of a command to its caller, if that waits at this member.
    fn answer(&self, request: u64, outcome: Bytes);

    /// Proposes a command if this member still leads the term. The command can be lost. It is
    /// always lost if it exceeds the member's limit for commands.
    fn propose(&self, term: Term, command: &[u8]);

    /// Reports that the state up to this index survives a crash. The log keeps all later entries.
    fn report_durable(&self, index: Index);
}
