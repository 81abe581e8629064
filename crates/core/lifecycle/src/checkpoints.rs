//! When the leader of a journal stores its state as a checkpoint, and trims the journal.
//!
//! ```text
//!   trim ──► store the pieces ──► compare with the others ──► commit ──► wait for readers ──► trim
//! ```
//!
//! The former checkpoint and the entries after it are the only other way to the state. So they stay
//! until the members have compared their data, and until no member still needs them.

use core::time::Duration;

use journal::{Checkpoint, Error, Fence, Head};
use proto::etcdserverpb::AlarmType;
use state::Published;
use tracing::warn;
use units::{Index, Term, Time, planted};

/// The pause after an attempt that has failed, in election timeouts. Each attempt can read the
/// whole state, and the journal only grows meanwhile.
const RETRY_AFTER_TIMEOUTS: u32 = 10;

/// The former checkpoint stays this many times as long as it took to store the new one. A new
/// member that has just begun to read it can finish, and then shows itself to the leader.
const READER_GRACE_FACTOR: u32 = 4;

/// A member that lags delays the trim until the journal has this many times its usual size, and for
/// at least [`LAG_GRACE_PERIOD`]. One that has not caught up by then is slower than the writes.
const GROWTH_FACTOR_MAX: u64 = 8;
const LAG_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// What a leader's state says about checkpoints.
#[derive(Clone, Copy, Debug)]
pub struct StateSummary {
    /// Its size in bytes.
    pub bytes: u64,
    /// Its applied index.
    pub applied: Index,
    /// Whether the alarm CORRUPT is active.
    pub is_corrupt: bool,
}

impl StateSummary {
    /// Summarizes a state.
    #[must_use]
    pub fn of(state: &Published) -> Self {
        let is_corrupt = state.alarms.any(AlarmType::Corrupt);
        Self { bytes: state.size(), applied: state.applied.index, is_corrupt }
    }

    /// Whether the journal has outgrown both the state and `bytes_min`. The alarm CORRUPT prevents
    /// a checkpoint, because every new member would begin with the data that may be wrong.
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

/// What the owner must do next. [`Event::Done`] follows, unless a variant names another event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Wait for an append of this member after which a checkpoint [is due](StateSummary::is_due):
    /// [`Event::Appended`].
    AwaitAppend,
    /// Report what the member knows: [`Event::Observed`].
    Observe,
    /// Wait for this time.
    Pause(Duration),
    /// Trim the journal: [`Event::Written`].
    Trim(Fence),
    /// Store the published state as pieces: [`Event::Stored`].
    Store(Fence),
    /// Compare the data of all members: [`Event::Verified`] if a majority agrees, and none differs.
    Verify,
    /// Make this the journal's checkpoint: [`Event::Written`].
    Commit(Fence, Checkpoint),
    /// Report that this checkpoint, which was begun at this time, has replaced the entries.
    Report(Checkpoint, Time),
}

/// The result of an [`Effect`].
#[derive(Clone, Debug)]
pub enum Event {
    /// The effect has no other result.
    Done,
    /// The fence of the append.
    Appended(Fence),
    /// What the member knows.
    Observed(CheckpointObservation),
    /// The result of the call.
    Written(Result<Head, Error>),
    /// The checkpoint whose pieces are stored.
    Stored(Result<Checkpoint, Error>),
    /// The members have the same data.
    Verified,
}

/// What a member with a journal knows.
#[derive(Clone, Copy, Debug)]
pub struct CheckpointObservation {
    /// The time of its clock.
    pub now: Time,
    /// The term that it leads.
    pub led_term: Option<Term>,
    /// Its state.
    pub state: StateSummary,
    /// The size of the journal's entries.
    pub journal_bytes: u64,
    /// The end of the shortest log among the peers that it hears.
    pub slowest_match: Option<Index>,
}

impl CheckpointObservation {
    /// What a member with this status and this state knows.
    #[must_use]
    pub fn of(
        now: Time,
        status: &consensus::Status,
        state: &Published,
        journal_bytes: u64,
    ) -> Self {
        let led_term = (status.leader == Some(status.id)).then_some(status.term);
        let slowest_match =
            status.peers.iter().filter(|peer| peer.active).map(|peer| peer.matched).min();
        Self { now, led_term, state: StateSummary::of(state), journal_bytes, slowest_match }
    }
}

/// Stores checkpoints while the member leads.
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
    /// The first trim removes the pieces of attempts that have failed. Its head also shows if the
    /// request is older than the last checkpoint.
    Cleaning,
    Deciding(Head),
    Storing,
    Stored(Checkpoint),
    /// With the time that the pieces took.
    Verifying(Checkpoint, Duration),
    /// The comparison has had no result. The same pieces are used after the next one.
    Unverified(Checkpoint, Duration),
    Committing(Checkpoint, Duration),
    /// Since when the leader waits for readers.
    AwaitingReaders(Checkpoint, Option<Time>),
    Trimming(Checkpoint),
}

impl CheckpointScheduler {
    /// The machine of a member that stores no checkpoint up to `bytes_min` bytes of entries.
    #[must_use]
    pub fn new(bytes_min: u64, election_timeout: Duration) -> Self {
        Self { bytes_min, election_timeout, attempt: None }
    }

    /// Takes the result of the last effect, and returns the next effect.
    ///
    /// # Panics
    ///
    /// When the event does not belong to that effect.
    pub fn next(&mut self, event: Event) -> Effect {
        let Some(CheckpointAttempt { fence, started_at, phase }) = self.attempt.take() else {
            let Event::Appended(fence) = event else { return Effect::AwaitAppend };
            self.attempt = Some(CheckpointAttempt {
                fence,
                started_at: Time::ZERO,
                phase: CheckpointPhase::Cleaning,
            });
            return Effect::Trim(fence);
        };
        let retry_pause = Effect::Pause(self.election_timeout * RETRY_AFTER_TIMEOUTS);
        let (phase, effect) = match (phase, event) {
            // The next leader stores its own checkpoint.
            (_, Event::Written(Err(Error::Fenced)) | Event::Stored(Err(Error::Fenced))) => {
                return Effect::AwaitAppend;
            }
            (_, Event::Observed(obs)) if obs.led_term != Some(fence.term) => {
                return Effect::AwaitAppend;
            }
            (
                _,
                Event::Written(Err(Error::Unknown(fault)))
                | Event::Stored(Err(Error::Unknown(fault))),
            ) => {
                warn!("error" = %fault, "failed to store a checkpoint; retrying");
                return retry_pause;
            }
            (CheckpointPhase::Cleaning, Event::Written(Ok(head))) => {
                (CheckpointPhase::Deciding(head), Effect::Observe)
            }
            (CheckpointPhase::Deciding(head), Event::Observed(obs)) => {
                if !obs.state.is_due(&head, self.bytes_min) {
                    return Effect::AwaitAppend;
                }
                self.attempt = Some(CheckpointAttempt {
                    fence,
                    started_at: obs.now,
                    phase: CheckpointPhase::Storing,
                });
                return Effect::Store(fence);
            }
            (CheckpointPhase::Storing, Event::Stored(Ok(stored))) => {
                (CheckpointPhase::Stored(stored), Effect::Observe)
            }
            // Storing can take minutes. An alarm that was raised meanwhile may be about this state.
            (
                CheckpointPhase::Stored(_) | CheckpointPhase::Unverified(..),
                Event::Observed(obs),
            ) if obs.state.is_corrupt => {
                return Effect::AwaitAppend;
            }
            (CheckpointPhase::Stored(stored), Event::Observed(obs)) => {
                (CheckpointPhase::Verifying(stored, obs.now.since(started_at)), Effect::Verify)
            }
            (CheckpointPhase::Unverified(stored, took), Event::Observed(_)) => {
                (CheckpointPhase::Verifying(stored, took), Effect::Verify)
            }
            (CheckpointPhase::Verifying(stored, took), Event::Done)
                if !planted!(CheckpointUnverified) =>
            {
                warn!("the members have not confirmed the state of a checkpoint; retrying");
                (CheckpointPhase::Unverified(stored, took), retry_pause)
            }
            (CheckpointPhase::Verifying(stored, took), _) => {
                (CheckpointPhase::Committing(stored, took), Effect::Commit(fence, stored))
            }
            (CheckpointPhase::Committing(stored, took), Event::Written(Ok(_))) => (
                CheckpointPhase::AwaitingReaders(stored, None),
                Effect::Pause(took * READER_GRACE_FACTOR),
            ),
            (
                CheckpointPhase::Unverified(..) | CheckpointPhase::AwaitingReaders(..),
                Event::Done,
            ) => (phase, Effect::Observe),
            (CheckpointPhase::AwaitingReaders(stored, since), Event::Observed(obs)) => {
                let since = since.unwrap_or(obs.now);
                let pause = Effect::Pause(self.election_timeout / 4);
                if self.must_wait_for_reader(&obs, stored, since) {
                    (CheckpointPhase::AwaitingReaders(stored, Some(since)), pause)
                } else {
                    (CheckpointPhase::Trimming(stored), Effect::Trim(fence))
                }
            }
            (CheckpointPhase::Trimming(stored), Event::Written(Ok(_))) => {
                return Effect::Report(stored, started_at);
            }
            (phase, event) => unreachable!("{event:?} cannot follow {phase:?}"),
        };
        self.attempt = Some(CheckpointAttempt { fence, started_at, phase });
        effect
    }

    /// Whether a member would have to start again with the new checkpoint. Under lasting writes,
    /// that could repeat forever.
    fn must_wait_for_reader(
        &self,
        obs: &CheckpointObservation,
        stored: Checkpoint,
        since: Time,
    ) -> bool {
        let bytes_max = obs.state.threshold_bytes(self.bytes_min).saturating_mul(GROWTH_FACTOR_MAX);
        let can_wait = obs.journal_bytes <= bytes_max || obs.now.since(since) < LAG_GRACE_PERIOD;
        let lags =
            obs.slowest_match.is_some_and(|slowest_match| slowest_match < stored.position.index);
        lags && can_wait && !planted!(TrimPassesReader)
    }
}
