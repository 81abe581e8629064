//! Detects diverged data in a mixed cluster, by comparing this member's revision and keyspace hash
//! with those of each peer.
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
use crate::peer_rpc::{HashReport, LeaseTtlQuery, PeerRequest, PeerResponse};

/// The minimum regular interval between two rounds.
const INTERVAL_MIN: Duration = Duration::from_secs(10);

/// Scales the regular interval with the data size: one second for every MiB. etcd hashes several
/// hundred MiB per second, so it spends only a small fraction of its time hashing.
const BYTES_PER_SECOND: u64 = 1 << 20;

/// The factor by which the interval shrinks after a suspected mismatch, or after an entry that etcd
/// may apply differently. The interval then doubles with each round. One early round is not enough,
/// because a peer may apply that entry later than this member.
const SPEEDUP: u32 = 32;

/// How long a different hash or a higher revision must persist before it counts as divergence. A
/// compaction can cause a brief mismatch.
const MISMATCH_GRACE: Duration = Duration::from_millis(500);

/// How long a peer must stay at the same lower revision before that counts as divergence. Only the
/// duration distinguishes a peer that lost a write from one that lags.
const LAG_GRACE: Duration = Duration::from_secs(5);

/// The state machine that compares this member's data with its peers', one round at a time.
#[derive(Default)]
pub(crate) struct PeerComparisons {
    /// When the last round ended.
    ended_at: Time,
    /// The divisor of the regular interval. Values up to 1 have no effect.
    speedup: u32,
    /// The applied index at which all peers last matched this member.
    verified_index: Option<Index>,
    /// The symptom of each peer that seems to have diverged, and when it was first seen.
    suspects: BTreeMap<NodeId, (Symptom, Time)>,
    /// The requests that are waiting for a comparison to finish.
    waiters: Vec<PeerRequestId>,
    round: ComparisonRound,
    phase: ComparisonPhase,
}

/// Evidence that a peer's data has diverged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Symptom {
    /// The peer has a different hash, or a revision that this member lacks.
    Mismatch,
    /// The peer is still at this revision, although it has applied entries that should have created
    /// later revisions.
    StuckAt(i64),
}

/// The data collected during one round.
#[derive(Default)]
struct ComparisonRound {
    /// This member's applied index and revision before it queried any peer.
    before: (Index, i64),
    /// Whether the keyspace had a live key both before and after the peers hashed. Without one,
    /// etcd's hash depends on the progress of its compaction.
    has_keys: bool,
    etcd_peers: BTreeSet<NodeId>,
    /// The peers that have applied every entry that they know to be committed.
    caught_up: BTreeSet<NodeId>,
    /// The peer hashes that have not been compared yet.
    hashes: Vec<(NodeId, HashReport)>,
    results: BTreeMap<NodeId, DataMatch>,
    symptoms: BTreeMap<NodeId, Symptom>,
}

/// The phases of a round, in order.
#[derive(Default)]
enum ComparisonPhase {
    #[default]
    Idle,
    ReadingState(TaskId),
    /// Waiting for a read index. As a side effect, the leader's heartbeats tell a majority that the
    /// entries that this member has applied are committed.
    Linearizing(TaskId),
    QueryingStatus(Broadcast),
    /// Waiting for a lease TTL request that serves as a barrier: etcd responds to it only after it
    /// has applied its committed entries.
    AwaitingPeers(Broadcast),
    QueryingHashes(Broadcast),
    /// Waiting for a read index. A peer may have been ahead of this member when it hashed, so this
    /// member must catch up.
    CatchingUp(TaskId),
    ReadingStateAgain(TaskId),
    /// Hashing the local keyspace at this revision, which a peer has reported.
    Hashing(i64, TaskId),
    /// Taking this member out of service, or raising an alarm.
    HandlingMismatch(TaskId),
}

impl PeerComparisons {
    /// Shortens the intervals before the next rounds.
    pub(crate) fn speed_up(&mut self) {
        self.speedup = 2 * SPEEDUP;
        self.verified_index = None;
    }

    /// Queues a request for a comparison. It completes after the first round in which every
    /// suspected mismatch is either confirmed or gone.
    pub(crate) fn request(&mut self, id: PeerRequestId) {
        self.waiters.push(id);
        self.verified_index = None;
    }

    /// Discards all findings, for example because this member's data was replaced.
    pub(crate) fn reset(&mut self) {
        let waiters = mem::take(&mut self.waiters);
        *self = Self { ended_at: self.ended_at, waiters, ..Self::default() };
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

    /// Completes the current phase, and returns the next one.
    fn step(
        &mut self,
        io: &mut TaskIo,
        facts: &UpkeepFacts,
    ) -> Option<Result<ComparisonPhase, TaskError>> {
        use ComparisonPhase::*;
        let round = &mut self.round;
        Some(match &mut self.phase {
            Idle => {
                if self.waiters.is_empty() || !self.suspects.is_empty() {
                    let regular = Duration::from_secs(facts.state.size() / BYTES_PER_SECOND);
                    io.wait_until(self.ended_at + regular.max(INTERVAL_MIN) / self.speedup.max(1))?;
                }
                Ok(ReadingState(io.run(Task::ReportState)))
            }
            ReadingState(task) => io.result(*task)?.map(|_| {
                let before = (facts.state.applied.index, facts.state.snapshot.revision().0);
                if self.verified_index == Some(before.0) {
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
                    .extend(responses.iter().filter(|(_, reply)| reply.is_ok()).map(|(id, _)| id));
                responses.retain(|_, reply| {
                    !matches!(reply, Err(TaskError::Call(_))) || is_unsupported(reply)
                });
                let peers = responses.into_keys();
                Ok(QueryingHashes(Broadcast::start(io, peers, PeerRequest::Hash(0))))
            }
            QueryingHashes(broadcast) => {
                for (id, response) in broadcast.wait(io)? {
                    if let Ok(PeerResponse::HashReport(report)) = response {
                        round.hashes.push((id, report));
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
            HandlingMismatch(task) => io.result(*task)?.map(|_| {
                self.complete_requests(io);
                self.end_round(io.now)
            }),
        })
    }

    /// Starts the local hash for the next peer revision. If none is left, acts on the round's
    /// results.
    fn hash_or_conclude(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> ComparisonPhase {
        if let Some((_, HashReport { newest, .. })) = self.round.hashes.first() {
            return ComparisonPhase::Hashing(*newest, io.run(Task::HashAsEtcd(Revision(*newest))));
        }
        let is_undecided = self.confirm_symptoms(io.now, facts);
        let ComparisonRound { results, etcd_peers, before: (index, _), .. } = &self.round;
        let different = results.iter().filter(|(_, result)| **result == DataMatch::Different);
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
            self.verified_index = (self.speedup <= 1).then_some(*index);
            if !self.waiters.is_empty() {
                info!(
                    "local-member-id" = %io.node,
                    "initial corruption checking passed; no corruption"
                );
            }
        } else if !self.waiters.is_empty() {
            warn!(
                "remote-peer-ids" = skipped,
                "the data was not compared with these members; run `etcdctl migrate status`"
            );
        }
        match decide_action(io.node, &facts.state.members, results, etcd_peers) {
            MismatchAction::LeaveService => {
                // The reason is displayed after "since entry N, ".
                let reason =
                    format!("at which its data differs from that of the members {different}");
                return ComparisonPhase::HandlingMismatch(io.run(Task::LeaveService(reason)));
            }
            MismatchAction::Alarm(ids) => {
                if let Some(id) = ids.into_iter().find(|id| !facts.has_alarm(*id)) {
                    let alarm = corrupt_alarm(AlarmAction::Activate, id);
                    return ComparisonPhase::HandlingMismatch(io.propose_urgently(alarm));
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
            .retain(|id, _| symptoms.contains_key(id) && facts.peers().any(|peer| peer == *id));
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
            let grace_period =
                if symptom == Symptom::Mismatch { MISMATCH_GRACE } else { LAG_GRACE };
            if now.since(suspect.1) >= grace_period {
                results.insert(id, DataMatch::Different);
            } else {
                is_undecided = true;
            }
        }
        is_undecided
    }

    fn end_round(&mut self, now: Time) -> ComparisonPhase {
        self.ended_at = now;
        self.speedup /= 2;
        ComparisonPhase::Idle
    }

    /// Responds to all requests that are waiting for a comparison.
    fn complete_requests(&mut self, io: &mut TaskIo) {
        let done = |id| Effect::Respond { id, response: Some(PeerResponse::Done(())) };
        io.effects.extend(self.waiters.drain(..).map(done));
    }
}

impl ComparisonRound {
    /// Records which peers are out of service (they vote, but do not serve their data), and which
    /// run etcd. Returns the peers that can be compared.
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
        let keys = &facts.state.snapshot;
        self.has_keys &= facts.has_keys;
        self.hashes.retain(|(id, report)| {
            if report.newest > keys.revision().0 {
                self.symptoms.insert(*id, Symptom::Mismatch);
                return false;
            }
            // Before the first compaction, the compacted revision is -1 or 0.
            report.compacted.max(0) == keys.compacted().0.max(0)
        });
    }

    /// Compares the peer hashes at `revision` with `own`, the output of [`Task::HashAsEtcd`].
    fn compare_hashes(&mut self, revision: i64, own: Option<TaskOutput>) {
        let peers = self.hashes.extract_if(.., |(_, report)| report.newest == revision);
        for (id, report) in peers.collect::<Vec<_>>() {
            let Some(TaskOutput::HashReport(own)) = &own else { continue };
            if own.compacted.max(0) != report.compacted.max(0) {
                continue;
            }
            if own.hash != report.hash {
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
