//! Decides when the leader stores its state as a checkpoint, and trims the journal.
//!
//! This applies only to `--consensus=journal`, where a checkpoint replaces the entries before it.
//! Each write carries a [`Fence`], so that it fails once another leader has taken over.
//!
//! ```text
//!   trim ──► store the chunks ──► compare with peers ──► commit ──► wait for readers ──► trim
//! ```
//!
//! If the new checkpoint is wrong, the state can be rebuilt only from the previous checkpoint and
//! the entries after it. So those are retained until the members have compared their data. They are
//! also retained for *readers*: members that are still catching up from them.

use core::time::Duration;

use journal::{Checkpoint, Error, Fence, Head};
use proto::etcdserverpb::AlarmType;
use state::Published;
use tracing::warn;
use units::{Index, Term, Time, injected_bug};

/// The delay after a failed attempt, in election timeouts. Each attempt can read the whole state,
/// and the only cost of waiting is that the journal grows.
const RETRY_DELAY_ELECTION_TIMEOUTS: u32 = 10;

/// After a commit, the previous checkpoint is retained for this multiple of the time that it took
/// to store the new one. A new member may have just started to read the previous checkpoint, and
/// the leader does not know about that member yet. The delay lets it finish.
const READER_GRACE_FACTOR: u32 = 4;

/// The trim waits for a lagging member until the journal has grown to this multiple of the size
/// that triggers a checkpoint. A member that has not caught up by then cannot keep up with the
/// writes.
const GROWTH_FACTOR_MAX: u64 = 8;
/// The trim waits at least this long for a lagging member, however large the journal is.
const LAG_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// The properties of the leader's state that decide whether a checkpoint is due.
#[derive(Clone, Copy, Debug)]
pub struct StateSummary {
    /// The size of the state, in bytes.
    pub bytes: u64,
    /// The applied index.
    pub applied: Index,
    /// Whether the CORRUPT alarm is active.
    pub is_corrupt: bool,
}

impl StateSummary {
    /// Summarizes a state.
    #[must_use]
    pub fn of(state: &Published) -> Self {
        let is_corrupt = state.alarms.any(AlarmType::Corrupt);
        Self { bytes: state.size(), applied: state.applied.index, is_corrupt }
    }

    /// Returns whether a checkpoint is due: the journal is larger than both `bytes_min` and half of
    /// the state. The CORRUPT alarm prevents a checkpoint, because every new member would start
    /// from data that may be wrong.
    #[must_use]
    pub fn is_due(self, head: &Head, bytes_min: u64) -> bool {
        head.bytes > self.threshold_bytes(bytes_min)
            && self.applied > head.trimmed
            && !self.is_corrupt
    }

    fn threshold_bytes(self, bytes_min: u64) -> u64 {
        bytes_min.max(self.bytes / 2)
    }
}

/// The action that the caller must perform next. It then reports [`Event::Done`], unless the
/// variant names another event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Wait until this member has appended to the journal and a checkpoint [is
    /// due](StateSummary::is_due). Then report [`Event::Appended`].
    AwaitAppend,
    /// Report the member's current state with [`Event::Observed`].
    Observe,
    /// Sleep for this duration.
    Pause(Duration),
    /// Trim the journal, and report [`Event::Written`].
    Trim(Fence),
    /// Write the applied state to the journal in chunks, and report [`Event::Stored`].
    Store(Fence),
    /// Compare the data of all members. Report [`Event::Verified`] if a majority agrees and no
    /// member differs.
    Verify,
    /// Make this the journal's current checkpoint, and report [`Event::Written`].
    Commit(Fence, Checkpoint),
    /// Announce that this checkpoint has replaced the entries before it. The time is when storing
    /// it started.
    Report(Checkpoint, Time),
}

/// The result of an [`Effect`].
#[derive(Clone, Debug)]
pub enum Event {
    /// The effect has completed, and has no result.
    Done,
    /// A checkpoint is due after an append with this fence.
    Appended(Fence),
    /// The member's current state.
    Observed(CheckpointObservation),
    /// The result of a trim or a commit.
    Written(Result<Head, Error>),
    /// The result of storing the chunks.
    Stored(Result<Checkpoint, Error>),
    /// The members have the same data.
    Verified,
}

/// The state of a member, as far as it matters for checkpoints.
#[derive(Clone, Copy, Debug)]
pub struct CheckpointObservation {
    /// The current time.
    pub now: Time,
    /// The current term, if this member is the leader.
    pub leader_term: Option<Term>,
    /// The member's applied state.
    pub state: StateSummary,
    /// The total size of the journal's entries.
    pub journal_bytes: u64,
    /// The lowest match index among the active peers.
    pub slowest_match: Option<Index>,
}

impl CheckpointObservation {
    /// Builds an observation from the consensus status and the applied state.
    #[must_use]
    pub fn of(
        now: Time,
        status: &consensus::Status,
        state: &Published,
        journal_bytes: u64,
    ) -> Self {
        let leader_term = (status.leader == Some(status.id)).then_some(status.term);
        let slowest_match =
            status.peers.iter().filter(|peer| peer.active).map(|peer| peer.matched).min();
        Self { now, leader_term, state: StateSummary::of(state), journal_bytes, slowest_match }
    }
}

/// The state machine that stores checkpoints while the member is the leader.
#[derive(Debug)]
pub struct CheckpointScheduler {
    bytes_min: u64,
    election_timeout: Duration,
    attempt: Option<CheckpointAttempt>,
}

#[derive(Clone, Copy, Debug)]
struct CheckpointAttempt {
    fence: Fence,
    started_at: Time,
    phase: CheckpointPhase,
}

#[derive(Clone, Copy, Debug)]
enum CheckpointPhase {
    /// The first trim removes the chunks of failed attempts. The head that it returns also shows
    /// whether a newer checkpoint has made this attempt unnecessary.
    Cleaning,
    /// The member's state is being compared with this head, to confirm that a checkpoint is due.
    Deciding(Head),
    Storing,
    Stored(Checkpoint),
    /// The members are comparing their data. The duration is how long storing the chunks took.
    Verifying(Checkpoint, Duration),
    /// The comparison was inconclusive, and is retried for the same chunks.
    Unverified(Checkpoint, Duration),
    /// The checkpoint is being made the journal's current one.
    Committing(Checkpoint, Duration),
    /// The checkpoint is committed, and the trim waits for lagging members since the given time.
    AwaitingReaders(Checkpoint, Option<Time>),
    Trimming(Checkpoint),
}

impl CheckpointScheduler {
    /// Creates the state machine. It stores no checkpoint while the journal has at most `bytes_min`
    /// bytes of entries.
    #[must_use]
    pub fn new(bytes_min: u64, election_timeout: Duration) -> Self {
        Self { bytes_min, election_timeout, attempt: None }
    }

    /// Takes the result of the last effect, and returns the next effect.
    ///
    /// # Panics
    ///
    /// Panics if the event is not a possible result of the last effect.
    pub fn next(&mut self, event: Event) -> Effect {
        use {CheckpointPhase::*, Error::Unknown};
        let Some(CheckpointAttempt { fence, started_at, phase }) = self.attempt.take() else {
            let Event::Appended(fence) = event else { return Effect::AwaitAppend };
            self.attempt =
                Some(CheckpointAttempt { fence, started_at: Time::ZERO, phase: Cleaning });
            return Effect::Trim(fence);
        };
        let retry_pause = Effect::Pause(self.election_timeout * RETRY_DELAY_ELECTION_TIMEOUTS);
        let (phase, effect) = match (phase, event) {
            // Leadership was lost. The next leader stores its own checkpoint.
            (_, Event::Written(Err(Error::Fenced)) | Event::Stored(Err(Error::Fenced))) => {
                return Effect::AwaitAppend;
            }
            (_, Event::Observed(obs)) if obs.leader_term != Some(fence.term) => {
                return Effect::AwaitAppend;
            }
            (_, Event::Written(Err(Unknown(fault))) | Event::Stored(Err(Unknown(fault)))) => {
                warn!("error" = %fault, "failed to store a checkpoint; retrying");
                return retry_pause;
            }
            (Cleaning, Event::Written(Ok(head))) => (Deciding(head), Effect::Observe),
            (Deciding(head), Event::Observed(obs)) => {
                if !obs.state.is_due(&head, self.bytes_min) {
                    return Effect::AwaitAppend;
                }
                self.attempt =
                    Some(CheckpointAttempt { fence, started_at: obs.now, phase: Storing });
                return Effect::Store(fence);
            }
            (Storing, Event::Stored(Ok(stored))) => (Stored(stored), Effect::Observe),
            // Storing can take minutes, and a CORRUPT alarm raised meanwhile may concern the stored
            // state.
            (Stored(_) | Unverified(..), Event::Observed(obs)) if obs.state.is_corrupt => {
                return Effect::AwaitAppend;
            }
            (Stored(stored), Event::Observed(obs)) => {
                (Verifying(stored, obs.now.since(started_at)), Effect::Verify)
            }
            (Unverified(stored, took), Event::Observed(_)) => {
                (Verifying(stored, took), Effect::Verify)
            }
            (Verifying(stored, took), Event::Done) if !injected_bug!(CheckpointUnverified) => {
                warn!("the members have not confirmed the state of a checkpoint; retrying");
                (Unverified(stored, took), retry_pause)
            }
            (Verifying(stored, took), _) => {
                (Committing(stored, took), Effect::Commit(fence, stored))
            }
            (Committing(stored, took), Event::Written(Ok(_))) => {
                (AwaitingReaders(stored, None), Effect::Pause(took * READER_GRACE_FACTOR))
            }
            (Unverified(..) | AwaitingReaders(..), Event::Done) => (phase, Effect::Observe),
            (AwaitingReaders(stored, since), Event::Observed(obs)) => {
                let since = since.unwrap_or(obs.now);
                let pause = Effect::Pause(self.election_timeout / 4);
                if self.must_wait_for_reader(&obs, stored, since) {
                    (AwaitingReaders(stored, Some(since)), pause)
                } else {
                    (Trimming(stored), Effect::Trim(fence))
                }
            }
            (Trimming(stored), Event::Written(Ok(_))) => {
                return Effect::Report(stored, started_at);
            }
            (phase, event) => unreachable!("{event:?} cannot follow {phase:?}"),
        };
        self.attempt = Some(CheckpointAttempt { fence, started_at, phase });
        effect
    }

    /// Returns whether the trim should wait for a lagging member. If its entries were trimmed, that
    /// member would have to start over from the new checkpoint. Under sustained writes, that could
    /// repeat forever.
    fn must_wait_for_reader(
        &self,
        obs: &CheckpointObservation,
        checkpoint: Checkpoint,
        waiting_since: Time,
    ) -> bool {
        let bytes_max = obs.state.threshold_bytes(self.bytes_min).saturating_mul(GROWTH_FACTOR_MAX);
        let can_wait =
            obs.journal_bytes <= bytes_max || obs.now.since(waiting_since) < LAG_GRACE_PERIOD;
        let is_lagging = obs
            .slowest_match
            .is_some_and(|slowest_match| slowest_match < checkpoint.position.index);
        is_lagging && can_wait && !injected_bug!(TrimPassesReader)
    }
}
