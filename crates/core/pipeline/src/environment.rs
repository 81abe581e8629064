//! The interface between the pipeline and the program that runs it.

use node::{Marker, SpoolTicket};
use state::Machine;
use units::Time;
use upkeep::TaskError;

use crate::apply::Applier;
use crate::effect::Effect;
use crate::log::LogWriter;
use crate::order::Orderer;
use crate::queue::{Owner, Queue};

/// The environment of one member: its queues, its clock, and the implementation of each [`Effect`].
pub trait Environment {
    /// The reason why a member must stop.
    type StopReason: From<backend::Fault> + From<raftlog::Fault> + From<state::Halt>;
    /// The queue through which an owner receives work.
    type Queue<O: Owner>: Queue<O>;

    /// The queue of the node's owner.
    fn orderer(&self) -> &Self::Queue<Orderer>;

    /// The queue of the log's owner.
    fn log_writer(&self) -> &Self::Queue<LogWriter>;

    /// The queue of the state machine's owner.
    fn applier(&self) -> &Self::Queue<Applier>;

    /// The time by this member's clock.
    fn now(&self) -> Time;

    /// Which work the orderer's thread may do inline.
    fn inline(&self) -> Inline;

    /// The number of requests in flight from this member's own clients. Requests that peers forward
    /// do not count, because a leader without clients handles them one by one.
    fn requests_in_flight(&self) -> usize;

    /// Whether a client of this member waits for new entries: for an answer, or as a watcher.
    fn awaits_entries(&self) -> bool {
        self.requests_in_flight() > 0
    }

    /// Whether a client of this member waits for the answer to the command with this request id.
    /// Records are read only for such answers.
    fn awaits_answer(&self, _request: u64) -> bool {
        true
    }

    /// Carries out the effect. Must not block, because that would delay all other work of this
    /// member.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn perform(&self, effect: Effect<'_>) -> Result<(), Self::StopReason>;

    /// Durably replaces the engine's content with a received snapshot, and opens the state machine
    /// again. Before that, it persists the snapshot's index, because the log installs the snapshot
    /// later.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn install(&self, spool: SpoolTicket, marker: &Marker) -> Result<Machine, Self::StopReason>;

    /// Adds an event to the queue of [`Upkeep`](upkeep::Upkeep).
    fn notify_upkeep(&self, event: upkeep::Event);

    /// Carries out an effect of upkeep, without blocking. The pipeline itself carries out
    /// `AwaitIndex`, `HoldLog` and `ReleaseLog`, and the tasks `Replace`, `ReportState` and
    /// `Status`.
    fn perform_upkeep(&self, effect: upkeep::Effect);

    /// Lets the copy of a repair [`replay`](crate::replay) the log up to `current`, durably
    /// replaces the engine's content with it, and opens the state machine again. After an inner
    /// error, nothing has changed.
    ///
    /// # Errors
    ///
    /// When the member must stop.
    fn replace_with_copy(
        &self,
        current: &Marker,
    ) -> Result<Result<Machine, TaskError>, Self::StopReason>;
}

/// Which work the orderer's thread may do inline, instead of waking the owner's thread. At low load
/// this saves a context switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inline {
    /// Applying entries.
    pub apply: bool,
    /// Writing the log, unless this member leads other voters: they must not wait for the leader's
    /// disk.
    pub keep: bool,
}

impl Inline {
    /// All work is left to the owners' threads.
    pub const NOTHING: Self = Self { apply: false, keep: false };
}
