//! The actions of a member, recorded in order for the checks.

use std::sync::Arc;

use mvcc::Changes;
use parking_lot::Mutex;
use state::{Completion, Published};
use units::{ConfState, Entry, HardState, Index, Position, Revision, Term, Time};

use crate::checks::Violation;

/// An action of a member.
pub(crate) enum Action {
    /// As the leader of this term, it answers a keep-alive without asking a quorum.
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
    /// It begins to install a snapshot, and has persisted that it does.
    InstallStarted(Index),
    /// The engine and the log hold the snapshot durably.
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
    /// Its consensus machine requests that the log append these entries.
    Appended(Vec<Entry>),
    /// A situation to count.
    Count(&'static str),
    /// Reads see this state from now on.
    Published(Arc<Published>),
    /// As the leader of this term, it has applied all entries of earlier terms.
    LeaderReady(MemberTime, Term),
    /// A repair has replaced its data with this state.
    Repaired(Arc<Published>),
    /// As the leader, it sends the entries after `previous`, although it has applied later ones.
    SendsApplied { previous: Index, applied: Index },
    /// Its upkeep has read the status of consensus, to choose learners, at this applied index.
    StatusRead(Index),
    /// It synced its log.
    Synced,
    /// It violated an invariant.
    Violates(Violation),
    /// It wrote this to its log. `previous` is the term of the entry before, if that entry can be
    /// read.
    Written { previous: Option<Term>, entries: Vec<Entry>, hard_state: Option<HardState> },
}

/// When a member acts.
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

/// The recorded actions, shared by the member's consensus machine, log and environment.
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
