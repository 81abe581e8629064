//! Compares the revision and the hash of this member with those of each peer.
//!
//! Each peer hashes at its own newest revision, because etcd cannot wait for an index. This member
//! then catches up, and hashes at the same revisions. A difference counts when a later round shows
//! it again.
//!
//! etcd commits no write while it hashes, so the rest between rounds grows with the data. An idle
//! cluster is not compared again.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use proto::etcdserverpb::alarm_request::AlarmAction;
use tracing::{error, info, warn};
use units::{Index, NodeId, Revision, Time};

use super::mismatch::{Likeness, MismatchAction, verdict};
use crate::broadcast::{Broadcast, is_unknown};
use crate::effect::{Effect, Output, QuestionId, Task, TaskId};
use crate::error::TaskError;
use crate::facts::Facts;
use crate::io::Io;
use crate::mark::corrupt_alarm;
use crate::question::{Answer, Hashed, LeaseAsked, Question};

/// The shortest regular rest between two rounds.
const REST_MIN: Duration = Duration::from_secs(10);

/// The regular rest has a second for so many bytes of data. etcd hashes several hundred times as
/// much in a second.
const BYTES_PER_SECOND: u64 = 1 << 20;

/// After a doubt or a suspicion, the rest is the regular one divided by this. It doubles with each
/// round, because a peer may apply the doubtful entry later than this member.
const HASTE: u32 = 32;

/// For how long another hash or a higher revision must last. A compaction can cause one briefly.
const DIFFERS_AFTER: Duration = Duration::from_millis(500);

/// For how long a peer must stay at a lower revision. Only this tells it from a peer that lags.
const LACKS_AFTER: Duration = Duration::from_secs(5);

/// The comparisons of a member of an open cluster. Only one runs at a time.
#[derive(Default)]
pub(crate) struct Comparisons {
    /// When the last round has ended.
    ended: Time,
    /// The present rest is the regular one divided by this, if it is above 1.
    haste: u32,
    /// The applied index at which all peers were last found equal.
    verified: Option<Index>,
    /// What was found about each peer that seems to differ, and since when.
    suspects: BTreeMap<NodeId, (Sign, Time)>,
    /// The requests that wait for a result.
    waiting: Vec<QuestionId>,
    round: Round,
    phase: Phase,
}

/// What suggests that a peer differs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sign {
    /// It has another hash, or a revision that this member lacks.
    Differs,
    /// It is at this revision, although it has applied the entries of later ones.
    Lacks(i64),
}

/// What a round has gathered.
#[derive(Default)]
struct Round {
    /// This member's applied index and revision before any question.
    before: (Index, i64),
    /// Whether [`Facts::has_keys`] held at each look.
    has_keys: bool,
    etcd: BTreeSet<NodeId>,
    /// The peers that have applied all that they know to be committed.
    caught_up: BTreeSet<NodeId>,
    /// The hashes of peers that are not compared yet.
    hashes: Vec<(NodeId, Hashed)>,
    likeness: BTreeMap<NodeId, Likeness>,
    signs: BTreeMap<NodeId, Sign>,
}

/// A round goes through these phases from top to bottom.
#[derive(Default)]
enum Phase {
    #[default]
    Resting,
    ReadingState(TaskId),
    /// Its heartbeats tell a majority that this member's entries are committed.
    Linearizing(TaskId),
    AskingStandings(Broadcast),
    /// etcd answers a question about a lease when it has applied its committed entries.
    AwaitingPeers(Broadcast),
    AskingHashes(Broadcast),
    /// Afterwards this member has applied every entry that a peer had applied for its hash.
    CatchingUp(TaskId),
    ReadingStateAgain(TaskId),
    Hashing(i64, TaskId),
    Acting(TaskId),
}

impl Comparisons {
    /// Makes the next rounds follow soon.
    pub(crate) fn hurry(&mut self) {
        (self.haste, self.verified) = (2 * HASTE, None);
    }

    /// Has the request answered after a round that leaves no suspicion undecided.
    pub(crate) fn request(&mut self, id: QuestionId) {
        self.waiting.push(id);
        self.verified = None;
    }

    /// Forgets all findings, because this member's data was replaced.
    pub(crate) fn restart(&mut self) {
        let waiting = mem::take(&mut self.waiting);
        *self = Self { ended: self.ended, waiting, ..Self::default() };
    }

    pub(crate) fn advance(&mut self, io: &mut Io, facts: &Facts) -> Option<()> {
        if !facts.policy().compares_with_etcd || facts.is_out_of_service() {
            self.answer(io);
            self.restart();
            return None;
        }
        self.phase = self.step(io, facts)?.unwrap_or_else(|error| {
            warn!("error" = %error, "failed to compare the data with that of the other members");
            self.answer(io);
            self.rest(io.now)
        });
        Some(())
    }

    fn step(&mut self, io: &mut Io, facts: &Facts) -> Option<Result<Phase, TaskError>> {
        let round = &mut self.round;
        Some(match &mut self.phase {
            Phase::Resting => {
                if self.waiting.is_empty() || !self.suspects.is_empty() {
                    let regular = Duration::from_secs(facts.state.size() / BYTES_PER_SECOND);
                    io.wait_until(self.ended + regular.max(REST_MIN) / self.haste.max(1))?;
                }
                Ok(Phase::ReadingState(io.run(Task::ReportState)))
            }
            Phase::ReadingState(task) => io.result(*task)?.map(|_| {
                let before = (facts.state.applied.index, facts.state.snapshot.revision().0);
                if self.verified == Some(before.0) {
                    return self.rest(io.now);
                }
                self.round = Round { before, has_keys: facts.has_keys, ..Round::default() };
                Phase::Linearizing(io.run(Task::Linearize))
            }),
            Phase::Linearizing(task) => io.result(*task)?.map(|_| {
                Phase::AskingStandings(Broadcast::begin(io, facts.peers(), Question::Standing(())))
            }),
            Phase::AskingStandings(broadcast) => {
                let mut asked = Vec::new();
                for (id, answer) in broadcast.wait(io)? {
                    if let Ok(Answer::OutOfService(_)) = answer {
                        round.likeness.insert(id, Likeness::Void);
                    } else if answer.is_ok() || is_unknown(&answer) {
                        round.etcd.extend(is_unknown(&answer).then_some(id));
                        asked.push(id);
                    }
                }
                let question = Question::TimeToLive(LeaseAsked::default());
                Ok(Phase::AwaitingPeers(Broadcast::begin(io, asked, question)))
            }
            Phase::AwaitingPeers(broadcast) => {
                let mut answers = broadcast.wait(io)?;
                round
                    .caught_up
                    .extend(answers.iter().filter(|(_, one)| one.is_ok()).map(|(id, _)| id));
                answers.retain(|_, one| !matches!(one, Err(TaskError::Call(_))) || is_unknown(one));
                let asked = answers.into_keys();
                Ok(Phase::AskingHashes(Broadcast::begin(io, asked, Question::Hash(0))))
            }
            Phase::AskingHashes(broadcast) => {
                for (id, answer) in broadcast.wait(io)? {
                    if let Ok(Answer::Hashed(hashed)) = answer {
                        round.hashes.push((id, hashed));
                    }
                }
                Ok(Phase::CatchingUp(io.run(Task::Linearize)))
            }
            Phase::CatchingUp(task) => {
                io.result(*task)?.map(|_| Phase::ReadingStateAgain(io.run(Task::ReportState)))
            }
            Phase::ReadingStateAgain(task) => io.result(*task)?.map(|_| {
                self.round.compare_revisions(facts);
                self.hash_or_conclude(io, facts)
            }),
            Phase::Hashing(revision, task) => {
                // The revision may have been compacted meanwhile.
                let own = io.result(*task)?.ok();
                round.compare_hashes(*revision, own);
                Ok(self.hash_or_conclude(io, facts))
            }
            Phase::Acting(task) => io.result(*task)?.map(|_| {
                self.answer(io);
                self.rest(io.now)
            }),
        })
    }

    fn hash_or_conclude(&mut self, io: &mut Io, facts: &Facts) -> Phase {
        if let Some((_, Hashed { newest, .. })) = self.round.hashes.first() {
            return Phase::Hashing(*newest, io.run(Task::HashAsEtcd(Revision(*newest))));
        }
        let is_undecided = self.weigh_signs(io.now, facts);
        let Round { likeness, etcd, before: (index, _), .. } = &self.round;
        let different = likeness.iter().filter(|(_, one)| **one == Likeness::Different);
        let different = listed(different.map(|(id, _)| *id));
        let skipped = listed(facts.peers().filter(|id| !likeness.contains_key(id)));
        if is_undecided {
            self.hurry();
            return self.rest(io.now);
        }
        if !different.is_empty() {
            error!(
                "remote-peer-ids" = different,
                "found data inconsistency with peers; see `etcdctl migrate status`"
            );
        } else if skipped.is_empty() {
            self.verified = Some(*index).filter(|_| self.haste <= 1);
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
        match verdict(io.node, &facts.state.members, likeness, etcd) {
            MismatchAction::LeaveService => {
                let why = format!("at which its data differs from that of the members {different}");
                return Phase::Acting(io.run(Task::LeaveService(why)));
            }
            MismatchAction::Alarm(ids) => {
                if let Some(id) = ids.into_iter().find(|id| !facts.has_alarm(*id)) {
                    let alarm = corrupt_alarm(AlarmAction::Activate, id);
                    return Phase::Acting(io.propose_urgently(alarm));
                }
            }
            MismatchAction::Serve => {}
        }
        self.answer(io);
        self.rest(io.now)
    }

    /// Counts the peers whose signs have lasted as different. Returns whether others have signs.
    fn weigh_signs(&mut self, now: Time, facts: &Facts) -> bool {
        let Round { likeness, signs, .. } = &mut self.round;
        self.suspects.retain(|id, _| signs.contains_key(id) && facts.peers().any(|one| one == *id));
        let mut is_undecided = false;
        for (&id, &sign) in &*signs {
            let suspect = self.suspects.entry(id).or_insert((sign, now));
            if suspect.0 != sign {
                *suspect = (sign, now);
                // A peer that has moved on only lags. It must not delay a start, or cause haste.
                if sign != Sign::Differs {
                    continue;
                }
            }
            let needed = if sign == Sign::Differs { DIFFERS_AFTER } else { LACKS_AFTER };
            if now.since(suspect.1) >= needed {
                likeness.insert(id, Likeness::Different);
            } else {
                is_undecided = true;
            }
        }
        is_undecided
    }

    fn rest(&mut self, now: Time) -> Phase {
        (self.ended, self.haste) = (now, self.haste / 2);
        Phase::Resting
    }

    fn answer(&mut self, io: &mut Io) {
        let done = |id| Effect::Answer { id, answer: Some(Answer::Done(())) };
        io.effects.extend(self.waiting.drain(..).map(done));
    }
}

impl Round {
    /// Notes the peers that are ahead, and drops the hashes that cannot be compared.
    fn compare_revisions(&mut self, facts: &Facts) {
        let snapshot = &facts.state.snapshot;
        self.has_keys &= facts.has_keys;
        self.hashes.retain(|(id, hashed)| {
            if hashed.newest > snapshot.revision().0 {
                self.signs.insert(*id, Sign::Differs);
                return false;
            }
            // Before the first compaction, the compacted revision is -1 or 0.
            hashed.compacted.max(0) == snapshot.compacted().0.max(0)
        });
    }

    /// Compares the hashes of the peers at this revision with the output of [`Task::HashAsEtcd`].
    fn compare_hashes(&mut self, revision: i64, own: Option<Output>) {
        let peers = self.hashes.extract_if(.., |(_, hashed)| hashed.newest == revision);
        for (id, hashed) in peers.collect::<Vec<_>>() {
            let Some(Output::Hashed(own)) = &own else { continue };
            if own.compacted.max(0) != hashed.compacted.max(0) {
                continue;
            }
            if own.hash != hashed.hash {
                if self.has_keys || own.compacted <= 0 {
                    self.signs.insert(id, Sign::Differs);
                }
            } else if revision >= self.before.1 {
                self.likeness.insert(id, Likeness::Equal);
            } else if self.caught_up.contains(&id) {
                self.signs.insert(id, Sign::Lacks(revision));
            }
        }
    }
}

fn listed(ids: impl Iterator<Item = NodeId>) -> String {
    ids.map(|id| id.to_string()).collect::<Vec<_>>().join(",")
}
