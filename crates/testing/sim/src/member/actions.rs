//! The actions of a simulated member, such as commits, syncs and lease renewals. They are recorded
//! in order, and `world/checking.rs` checks them after each step.

use std::sync::Arc;

use mvcc::Changes;
use parking_lot::Mutex;
use state::{Completion, Published};
use units::{ConfState, Entry, HardState, Index, Position, Revision, Term, Time};

use crate::checks::Violation;

/// An action of a member.
pub(crate) enum Action {
    /// As the leader of this term, it acknowledges a keep-alive without confirming its leadership
    /// with a quorum.
    AcksRenewal(Term),
    /// It applied entries.
    Applied(Applied),
    /// As the leader, it committed up to this index, in this configuration.
    Committed { index: Index, term: Term, conf_state: ConfState },
    /// As the leader, it proposed an automatic compaction to this revision.
    Compacts { now: Time, to: Revision },
    /// Its engine durably holds the results of all entries up to this one.
    EngineSynced(Index),
    /// It is not the leader.
    Follows,
    /// It hashed its keyspace for a compaction.
    HashedCompaction,
    /// It starts to install a snapshot, and has persisted that intent.
    InstallStarted(Index),
    /// The snapshot is durable in the engine and the log.
    InstallDone,
    /// As the leader, it found that a lease has expired.
    LeaseExpired { at: MemberTime, lease: i64 },
    /// It renewed a lease.
    LeaseRenewed { at: MemberTime, lease: i64, ttl_s: i64 },
    /// It leads the term.
    Leads(Term),
    /// Its log was replaced by a snapshot that ends here.
    LogInstalled(Index),
    /// Its log was trimmed.
    LogTrimmed,
    /// Its consensus implementation requests that these entries be appended to the log.
    Appended(Vec<Entry>),
    /// A named situation occurred, which the run's tally counts.
    Count(&'static str),
    /// Reads see this state from now on.
    Published(Arc<Published>),
    /// As the leader of this term, it has applied all entries of earlier terms.
    LeaderReady(MemberTime, Term),
    /// A repair has replaced its data with this state.
    Repaired(Arc<Published>),
    /// As the leader, it sends the entries after `previous`, although it has applied later ones.
    SendsApplied { previous: Index, applied: Index },
    /// Its `upkeep` has read the consensus status at this applied index, to choose learners for
    /// promotion.
    StatusRead(Index),
    /// It synced its log.
    Synced,
    /// It violated an invariant.
    Violates(Violation),
    /// It wrote this to its log. `previous` is the term of the entry before, if that entry can be
    /// read.
    Written { previous: Option<Term>, entries: Vec<Entry>, hard_state: Option<HardState> },
}

/// The time of an action, by the member's clock and by its position in the log.
#[derive(Clone, Copy)]
pub(crate) struct MemberTime {
    /// The time of its own clock.
    pub(crate) now: Time,
    /// The last entry that it has published.
    pub(crate) applied: Position,
}

/// Applied entries and their results.
pub(crate) struct Applied {
    pub(crate) now: Time,
    pub(crate) entries: Vec<Entry>,
    pub(crate) events: Vec<Arc<Changes>>,
    /// The revision before these entries.
    pub(crate) before: Revision,
    pub(crate) completions: Vec<Completion>,
    pub(crate) published: Arc<Published>,
}

/// The recorded actions. The member's consensus implementation, log and environment share this
/// handle.
#[derive(Clone, Default)]
pub(crate) struct ActionLog(Arc<Mutex<Vec<Action>>>);

impl ActionLog {
    pub(crate) fn record(&self, action: Action) {
        self.0.lock().push(action);
    }

    pub(crate) fn take(&self) -> Vec<Action> {
        std::mem::take(&mut *self.0.lock())
    }
}
