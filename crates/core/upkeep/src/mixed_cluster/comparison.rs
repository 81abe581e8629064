//! Detects diverged data in a mixed cluster (one with etcd members), by comparing this member's
//! revision and keyspace hash with those of each peer.
//!
//! Each peer hashes at its own latest revision, because etcd's hash request cannot wait for a Raft
//! index. This member then catches up, and hashes at the same revisions. A mismatch counts only if
//! a later round finds it again.
//!
//! etcd commits no writes while it hashes, so the interval between rounds grows with the data size.
//! An idle cluster is not compared again.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use proto::etcdserverpb::alarm_request::AlarmAction;
use tracing::{error, info, warn};
use units::{Index, NodeId, Revision, Time};

use super::mismatch::{DataMatch, MismatchAction, decide_action};
use crate::broadcast::{Broadcast, PeerResponses, is_unsupported};
use crate::effect::{Effect, PeerRequestId, Task, TaskId, TaskOutput};
use crate::error::TaskError;
use crate::facts::UpkeepFacts;
use crate::io::TaskIo;
use crate::mark::corrupt_alarm;
use crate::peer_rpc::{Hashed, LeaseTtlQuery, PeerRequest, PeerResponse};

/// The minimum regular interval between two rounds.
const INTERVAL_MIN: Duration = Duration::from_secs(10);

/// The regular interval is one second for this many bytes of data. etcd hashes several hundred
/// times as much per second.
const BYTES_PER_SECOND: u64 = 1 << 20;

/// The factor by which the interval shrinks after a suspected mismatch, or after an entry that etcd
/// may apply differently. The interval then doubles with each round. One early round is not enough,
/// because a peer may apply that entry later than this member.
const SPEEDUP: u32 = 32;

/// How long a different hash or a higher revision must persist before it counts. A compaction can
/// cause one briefly.
const MISMATCH_GRACE: Duration = Duration::from_millis(500);

/// How long a peer must stay at the same lower revision before it counts. Only the duration
/// distinguishes a peer that lost a write from one that lags.
const LAG_GRACE: Duration = Duration::from_secs(5);

/// The state machine that compares this member's data with its peers', one round at a time.
#[derive(Default)]
pub(crate) struct PeerComparisons {
    /// When the last round ended.
    ended_at: Time,
    /// The divisor of the regular interval. Values up to 1 have no effect.
    speedup: u32,
    /// The applied index at which all peers last matched this member.
    verified: Option<Index>,
    /// The symptom of each peer that seems to have diverged, and when it was first seen.
    suspects: BTreeMap<NodeId, (Symptom, Time)>,
    /// The requests that are waiting for a comparison to finish.
    waiting: Vec<PeerRequestId>,
    round: ComparisonRound,
    phase: ComparisonPhase,
}

/// Evidence that a peer's data has diverged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Symptom {
    /// The peer has a different hash, or a revision that this member lacks.
    Mismatch,
    /// The peer is at this revision, although it has applied the entries that create later ones.
    StuckAt(i64),
}

/// The data collected during one round.
#[derive(Default)]
struct ComparisonRound {
    /// This member's applied index and revision before it queried any peer.
    before: (Index, i64),
    /// Whether [`UpkeepFacts::has_keys`] was true both before and after the peers hashed.
    has_keys: bool,
    etcd_peers: BTreeSet<NodeId>,
    /// The peers that have applied every entry that they know to be committed.
    caught_up: BTreeSet<NodeId>,
    /// The peer hashes that have not been compared yet.
    hashes: Vec<(NodeId, Hashed)>,
    results: BTreeMap<NodeId, DataMatch>,
    symptoms: BTreeMap<NodeId, Symptom>,
}

/// The phases of a round, in order.
#[derive(Default)]
enum ComparisonPhase {
    #[default]
    Idle,
    ReadingState(TaskId),
    /// Waiting for a read index. Its heartbeats tell a majority that this member's entries are
    /// committed.
    Linearizing(TaskId),
    QueryingStatus(Broadcast),
    /// Waiting for a lease TTL request that serves as a barrier: etcd responds to it only after it
    /// has applied its committed entries.
    AwaitingPeers(Broadcast),
    QueryingHashes(Broadcast),
    /// Waiting for a read index, so that this member has applied every entry that a peer had
    /// applied when it hashed.
    CatchingUp(TaskId),
    ReadingStateAgain(TaskId),
    Hashing(i64, TaskId),
    Acting(TaskId),
}

impl PeerComparisons {
    /// Shortens the intervals before the next rounds.
    pub(crate) fn speed_up(&mut self) {
        (self.speedup, self.verified) = (2 * SPEEDUP, None);
    }

    /// Queues a request, which completes after a round that leaves no suspected mismatch undecided.
    pub(crate) fn request(&mut self, id: PeerRequestId) {
        self.waiting.push(id);
        self.verified = None;
    }

    /// Discards all findings, for example because this member's data was replaced.
    pub(crate) fn reset(&mut self) {
        let waiting = mem::take(&mut self.waiting);
        *self = Self { ended_at: self.ended_at, waiting, ..Self::default() };
    }

    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        if !facts.policy().compares_with_etcd || facts.is_out_of_service() {
            self.complete_requests(io);
            self.reset();
            return None;
        }
        self.phase = self.step(io, facts)?.unwrap_or_else(|error| {
            warn!("error" = %error, "failed to compare the data with that of the other members");
            self.complete_requests(io);
            self.end_round(io.now)
        });
        Some(())
    }

    fn step(
        &mut self,
        io: &mut TaskIo,
        facts: &UpkeepFacts,
    ) -> Option<Result<ComparisonPhase, TaskError>> {
        use ComparisonPhase::*;
        let round = &mut self.round;
        Some(match &mut self.phase {
            Idle => {
                if self.waiting.is_empty() || !self.suspects.is_empty() {
                    let regular = Duration::from_secs(facts.state.size() / BYTES_PER_SECOND);
                    io.wait_until(self.ended_at + regular.max(INTERVAL_MIN) / self.speedup.max(1))?;
                }
                Ok(ReadingState(io.run(Task::ReportState)))
            }
            ReadingState(task) => io.result(*task)?.map(|_| {
                let before = (facts.state.applied.index, facts.state.snapshot.revision().0);
                if self.verified == Some(before.0) {
                    return self.end_round(io.now);
                }
                let has_keys = facts.has_keys;
                self.round = ComparisonRound { before, has_keys, ..ComparisonRound::default() };
                Linearizing(io.run(Task::Linearize))
            }),
            Linearizing(task) => io.result(*task)?.map(|_| {
                QueryingStatus(Broadcast::start(io, facts.peers(), PeerRequest::Status(())))
            }),
            QueryingStatus(broadcast) => {
                let peers = round.record_statuses(broadcast.wait(io)?);
                let request = PeerRequest::TimeToLive(LeaseTtlQuery::default());
                Ok(AwaitingPeers(Broadcast::start(io, peers, request)))
            }
            AwaitingPeers(broadcast) => {
                let mut responses = broadcast.wait(io)?;
                round
                    .caught_up
                    .extend(responses.iter().filter(|(_, one)| one.is_ok()).map(|(id, _)| id));
                responses.retain(|_, one| {
                    !matches!(one, Err(TaskError::Call(_))) || is_unsupported(one)
                });
                let peers = responses.into_keys();
                Ok(QueryingHashes(Broadcast::start(io, peers, PeerRequest::Hash(0))))
            }
            QueryingHashes(broadcast) => {
                for (id, response) in broadcast.wait(io)? {
                    if let Ok(PeerResponse::Hashed(hashed)) = response {
                        round.hashes.push((id, hashed));
                    }
                }
                Ok(CatchingUp(io.run(Task::Linearize)))
            }
            CatchingUp(task) => {
                io.result(*task)?.map(|_| ReadingStateAgain(io.run(Task::ReportState)))
            }
            ReadingStateAgain(task) => io.result(*task)?.map(|_| {
                self.round.compare_revisions(facts);
                self.hash_or_conclude(io, facts)
            }),
            Hashing(revision, task) => {
                // The revision may have been compacted meanwhile.
                let own = io.result(*task)?.ok();
                round.compare_hashes(*revision, own);
                Ok(self.hash_or_conclude(io, facts))
            }
            Acting(task) => io.result(*task)?.map(|_| {
                self.complete_requests(io);
                self.end_round(io.now)
            }),
        })
    }

    /// Starts the local hash for the next peer revision. If none is left, acts on the round's
    /// results.
    fn hash_or_conclude(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> ComparisonPhase {
        if let Some((_, Hashed { newest, .. })) = self.round.hashes.first() {
            return ComparisonPhase::Hashing(*newest, io.run(Task::HashAsEtcd(Revision(*newest))));
        }
        let is_undecided = self.confirm_symptoms(io.now, facts);
        let ComparisonRound { results, etcd_peers, before: (index, _), .. } = &self.round;
        let different = results.iter().filter(|(_, one)| **one == DataMatch::Different);
        let different = join_ids(different.map(|(id, _)| *id));
        let skipped = join_ids(facts.peers().filter(|id| !results.contains_key(id)));
        if is_undecided {
            self.speed_up();
            return self.end_round(io.now);
        }
        if !different.is_empty() {
            error!(
                "remote-peer-ids" = different,
                "found data inconsistency with peers; see `etcdctl migrate status`"
            );
        } else if skipped.is_empty() {
            self.verified = Some(*index).filter(|_| self.speedup <= 1);
            if !self.waiting.is_empty() {
                info!(
                    "local-member-id" = %io.node,
                    "initial corruption checking passed; no corruption"
                );
            }
        } else if !self.waiting.is_empty() {
            warn!(
                "remote-peer-ids" = skipped,
                "the data was not compared with these members; run `etcdctl migrate status`"
            );
        }
        match decide_action(io.node, &facts.state.members, results, etcd_peers) {
            MismatchAction::LeaveService => {
                let reason =
                    format!("at which its data differs from that of the members {different}");
                return ComparisonPhase::Acting(io.run(Task::LeaveService(reason)));
            }
            MismatchAction::Alarm(ids) => {
                if let Some(id) = ids.into_iter().find(|id| !facts.has_alarm(*id)) {
                    let alarm = corrupt_alarm(AlarmAction::Activate, id);
                    return ComparisonPhase::Acting(io.propose_urgently(alarm));
                }
            }
            MismatchAction::Serve => {}
        }
        self.complete_requests(io);
        self.end_round(io.now)
    }

    /// Marks a peer as different once its symptom has outlasted the grace period. Returns whether
    /// any peer is still undecided.
    fn confirm_symptoms(&mut self, now: Time, facts: &UpkeepFacts) -> bool {
        let ComparisonRound { results, symptoms, .. } = &mut self.round;
        self.suspects
            .retain(|id, _| symptoms.contains_key(id) && facts.peers().any(|one| one == *id));
        let mut is_undecided = false;
        for (&id, &symptom) in &*symptoms {
            let suspect = self.suspects.entry(id).or_insert((symptom, now));
            if suspect.0 != symptom {
                *suspect = (symptom, now);
                // A peer whose revision advances only lags. It must not delay startup or cause
                // extra rounds.
                if symptom != Symptom::Mismatch {
                    continue;
                }
            }
            let needed = if symptom == Symptom::Mismatch { MISMATCH_GRACE } else { LAG_GRACE };
            if now.since(suspect.1) >= needed {
                results.insert(id, DataMatch::Different);
            } else {
                is_undecided = true;
            }
        }
        is_undecided
    }

    fn end_round(&mut self, now: Time) -> ComparisonPhase {
        (self.ended_at, self.speedup) = (now, self.speedup / 2);
        ComparisonPhase::Idle
    }

    fn complete_requests(&mut self, io: &mut TaskIo) {
        let done = |id| Effect::Respond { id, response: Some(PeerResponse::Done(())) };
        io.effects.extend(self.waiting.drain(..).map(done));
    }
}

impl ComparisonRound {
    /// Records which peers are out of service or run etcd. Returns those that can be compared.
    fn record_statuses(&mut self, responses: PeerResponses) -> Vec<NodeId> {
        let mut peers = Vec::new();
        for (id, response) in responses {
            if let Ok(PeerResponse::OutOfService(_)) = response {
                self.results.insert(id, DataMatch::OutOfService);
            } else if response.is_ok() || is_unsupported(&response) {
                self.etcd_peers.extend(is_unsupported(&response).then_some(id));
                peers.push(id);
            }
        }
        peers
    }

    /// Flags the peers that are ahead of this member, and drops the hashes that cannot be compared.
    fn compare_revisions(&mut self, facts: &UpkeepFacts) {
        let snapshot = &facts.state.snapshot;
        self.has_keys &= facts.has_keys;
        self.hashes.retain(|(id, hashed)| {
            if hashed.newest > snapshot.revision().0 {
                self.symptoms.insert(*id, Symptom::Mismatch);
                return false;
            }
            // Before the first compaction, the compacted revision is -1 or 0.
            hashed.compacted.max(0) == snapshot.compacted().0.max(0)
        });
    }

    /// Compares the peer hashes at `revision` with `own`, the output of [`Task::HashAsEtcd`].
    fn compare_hashes(&mut self, revision: i64, own: Option<TaskOutput>) {
        let peers = self.hashes.extract_if(.., |(_, hashed)| hashed.newest == revision);
        for (id, hashed) in peers.collect::<Vec<_>>() {
            let Some(TaskOutput::Hashed(own)) = &own else { continue };
            if own.compacted.max(0) != hashed.compacted.max(0) {
                continue;
            }
            if own.hash != hashed.hash {
                if self.has_keys || own.compacted <= 0 {
                    self.symptoms.insert(id, Symptom::Mismatch);
                }
            } else if revision >= self.before.1 {
                self.results.insert(id, DataMatch::Equal);
            } else if self.caught_up.contains(&id) {
                self.symptoms.insert(id, Symptom::StuckAt(revision));
            }
        }
    }
}

fn join_ids(ids: impl Iterator<Item = NodeId>) -> String {
    ids.map(|id| id.to_string()).collect::<Vec<_>>().join(",")
}
