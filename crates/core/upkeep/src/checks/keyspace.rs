//! Compares the stored keyspaces of all members at the leader's newest revision.
//!
//! etcd gives no samples, so in an open cluster it is asked for the hash of `HashKV` instead.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use proto::etcdserverpb::AlarmType;
use proto::etcdserverpb::alarm_request::AlarmAction;
use state::Members;
use tracing::{info, warn};
use units::{NodeId, planted};

use super::raising::Raising;
use super::verdict::{Moment, UNKNOWN, comparable, evaluate, hashes, settled, take_etcd};
use crate::broadcast::Broadcast;
use crate::effect::{Task, TaskId};
use crate::error::TaskError;
use crate::facts::{Facts, Pause};
use crate::io::Io;
use crate::mark::corrupt_alarm;
use crate::question::{Hashed, Question, Sample};

/// How often a check compares again to find the member that differs. An election or a repair can
/// spoil a comparison.
const REPETITIONS_MAX: usize = 3;

/// The members that have answered a check, if all of them agree and include a majority of the
/// voters, and there is no alarm CORRUPT. Otherwise it is empty.
type Confirmed = Result<Vec<NodeId>, TaskError>;

/// The regular checks, and those that a promotion or a checkpoint requests. One runs at a time.
#[derive(Default)]
pub(crate) struct KeyspaceChecks {
    pause: Pause,
    is_requested: bool,
    /// The result of the requested check.
    confirmed: Option<Confirmed>,
    /// The comparison with which a check begins.
    first: Option<FirstComparison>,
    /// The search for the member that differs, if that comparison has named [`UNKNOWN`].
    search: Option<Search>,
    /// The proposal that clears the alarm for [`UNKNOWN`].
    clearing: Option<TaskId>,
}

struct FirstComparison {
    comparison: Comparison,
    is_requested: bool,
    /// Whether the alarm for [`UNKNOWN`] was raised before.
    was_raised: bool,
    replacements: u64,
}

/// The alarm for [`UNKNOWN`] has stopped the writes, so all intact members give the same answer.
/// That alarm is cleared once the differing ones among the suspects have their own alarms or are
/// repaired, because it would otherwise outlast their repair.
struct Search {
    suspects: Vec<NodeId>,
    /// The number of replacements before the difference was found.
    replacements: u64,
    repetitions: usize,
    comparison: Option<Comparison>,
}

impl KeyspaceChecks {
    /// Requests a check that begins after this call.
    pub(crate) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Waits for the result of the requested check.
    pub(crate) fn confirmed(&mut self) -> Option<Confirmed> {
        self.confirmed.take()
    }

    pub(crate) fn advance(&mut self, io: &mut Io, facts: &Facts) -> Option<()> {
        if let Some(task) = self.clearing {
            if let Err(error) = io.result(task)? {
                warn!("error" = %error, "failed to check hash KV");
            }
            self.clearing = None;
        } else if let Some(first) = &mut self.first {
            let found = first.comparison.wait(io, facts)?;
            let first = self.first.take()?;
            let confirmed = found.map(|found| self.conclude(io, facts, &first, found));
            match confirmed {
                _ if first.is_requested => self.confirmed = Some(confirmed),
                Err(error) => warn!("error" = %error, "failed to check hash KV"),
                Ok(_) => {}
            }
        } else if let Some(search) = &mut self.search {
            if let Some(comparison) = &mut search.comparison {
                match comparison.wait(io, facts)? {
                    Ok(found) if search.is_ended_by(&found, facts) => self.clearing = clear(io),
                    Ok(_) => {}
                    Err(error) => warn!("error" = %error, "failed to find the member that differs"),
                }
                search.comparison = None;
            } else if search.repetitions == REPETITIONS_MAX || !facts.has_alarm(UNKNOWN) {
                self.search = None;
            } else if facts.is_in_repair {
                return None;
            } else {
                search.repetitions += 1;
                search.comparison = Some(Comparison::begin(io));
            }
        } else {
            let is_requested = mem::take(&mut self.is_requested);
            if !is_requested {
                self.pause.wait(io, facts, facts.config.checks.keyspace)?;
            }
            let (was_raised, replacements) = (facts.has_alarm(UNKNOWN), facts.replacements);
            let comparison = Comparison::begin(io);
            self.first =
                Some(FirstComparison { comparison, is_requested, was_raised, replacements });
        }
        Some(())
    }

    /// Acts on the first comparison of a check. Returns the members that it confirms.
    fn conclude(
        &mut self,
        io: &mut Io,
        facts: &Facts,
        first: &FirstComparison,
        found: Findings,
    ) -> Vec<NodeId> {
        let everyone: Vec<NodeId> = found.members.current.keys().copied().collect();
        if first.was_raised && found.has_named_among(&everyone) {
            self.clearing = clear(io);
        } else if !first.was_raised && found.named == [UNKNOWN] {
            let (suspects, replacements) = (found.answered.clone(), first.replacements);
            self.search = Some(Search { suspects, replacements, repetitions: 0, comparison: None });
        }
        let is_confirmed = found.named.is_empty()
            && found.members.is_majority(|id| found.answered.contains(&id))
            && !facts.state.alarms.any(AlarmType::Corrupt);
        if is_confirmed { found.answered } else { Vec::new() }
    }
}

impl Search {
    fn is_ended_by(&self, found: &Findings, facts: &Facts) -> bool {
        let is_repaired = facts.replacements != self.replacements;
        is_repaired && found.is_equal_among(&self.suspects) || found.has_named_among(&self.suspects)
    }
}

fn clear(io: &mut Io) -> Option<TaskId> {
    Some(io.propose_urgently(corrupt_alarm(AlarmAction::Deactivate, UNKNOWN)))
}

/// Asks all members for a hash of their keyspaces, and raises the alarm if the hashes differ.
enum Comparison {
    Beginning(TaskId),
    Hashing(Round, Broadcast),
    AskingEtcd(Round, Broadcast),
    /// Afterwards this member has applied every entry that another one had applied for its hash.
    Linearizing(Round, TaskId),
    ReadingState(Round, TaskId),
    Raising(Arc<Members>, Raising),
}

/// What a comparison has gathered.
#[derive(Clone)]
struct Round {
    before: Moment,
    /// Whether a key existed at that moment.
    has_keys: bool,
    members: Arc<Members>,
    hashes: Vec<(NodeId, Hashed)>,
    /// The hashes of members that give no samples.
    of_etcd: Vec<(NodeId, Hashed)>,
}

impl Comparison {
    fn begin(io: &mut Io) -> Self {
        Self::Beginning(io.run(Task::ReportState))
    }

    /// Waits until the comparison has ended.
    fn wait(&mut self, io: &mut Io, facts: &Facts) -> Option<Result<Findings, TaskError>> {
        loop {
            let next = match self {
                Self::Beginning(task) => io.result(*task)?.map(|_| {
                    let (before, members) = (Moment::of(facts), Arc::clone(&facts.state.members));
                    let (index, revision) = (facts.state.applied.index.0, before.revision);
                    let index = if planted!(HashBeforeApplied) { 0 } else { index };
                    let sample =
                        Sample { check: io.draw_id(), index, revision, of_compaction: false };
                    let broadcast = Broadcast::begin(io, facts.members(), Question::Sample(sample));
                    let (has_keys, hashes, of_etcd) = (facts.has_keys, Vec::new(), Vec::new());
                    Self::Hashing(Round { before, has_keys, members, hashes, of_etcd }, broadcast)
                }),
                Self::Hashing(round, broadcast) => {
                    let (mut answers, revision) = (broadcast.wait(io)?, round.before.revision);
                    let silent = take_etcd(facts, &mut answers);
                    round.hashes = hashes(io.node, revision, answers);
                    let broadcast = Broadcast::begin(io, silent, Question::Hash(revision));
                    Ok(Self::AskingEtcd(round.clone(), broadcast))
                }
                Self::AskingEtcd(round, broadcast) => {
                    round.of_etcd = hashes(io.node, round.before.revision, broadcast.wait(io)?);
                    Ok(Self::Linearizing(round.clone(), io.run(Task::Linearize)))
                }
                Self::Linearizing(round, task) => io
                    .result(*task)?
                    .map(|_| Self::ReadingState(round.clone(), io.run(Task::ReportState))),
                Self::ReadingState(round, task) => io.result(*task)?.map(|_| {
                    let Round { before, has_keys, members, mut hashes, of_etcd } = round.clone();
                    let after = Moment::of(facts);
                    let of_etcd = settled(comparable(before, after, &of_etcd), &hashes, has_keys);
                    hashes.extend(of_etcd);
                    let verdict = evaluate(before, after, &hashes, &members);
                    Self::Raising(members, Raising::new(before, verdict, "found hash mismatch"))
                }),
                Self::Raising(members, raising) => {
                    raising.finish(io, facts)?;
                    let answered: Vec<NodeId> = raising.contents.keys().copied().collect();
                    let peers = answered.iter().filter(|id| **id != io.node).count();
                    info!("number-of-peers-checked" = peers, "finished peer corruption check");
                    let (named, alarmed) = (raising.named.clone(), raising.alarmed.clone());
                    let members = Arc::clone(members);
                    return Some(Ok(Findings { members, answered, named, alarmed }));
                }
            };
            match next {
                Ok(next) => *self = next,
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

/// The result of one comparison.
struct Findings {
    members: Arc<Members>,
    /// The members whose hashes were compared.
    answered: Vec<NodeId>,
    /// The members that differ, or [`UNKNOWN`].
    named: Vec<NodeId>,
    /// The named members that have an alarm.
    alarmed: Vec<NodeId>,
}

impl Findings {
    /// Whether all these members have answered, and no member differs.
    fn is_equal_among(&self, suspects: &[NodeId]) -> bool {
        self.named.is_empty() && self.covers(suspects)
    }

    /// Whether all these members have answered, some member differs from a majority, and each such
    /// member has an alarm.
    fn has_named_among(&self, suspects: &[NodeId]) -> bool {
        let has_named = !self.named.is_empty() && self.named != [UNKNOWN];
        has_named && self.alarmed == self.named && self.covers(suspects)
    }

    fn covers(&self, suspects: &[NodeId]) -> bool {
        suspects.iter().all(|id| self.answered.contains(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_explained_only_by_answers_of_all_suspects() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let explained = |answered, named, alarmed| {
            let (answered, named, alarmed) = (ids(answered), ids(named), ids(alarmed));
            let found = Findings { members: Arc::default(), answered, named, alarmed };
            (found.has_named_among(&ids(&[1, 2])), found.is_equal_among(&ids(&[1, 2])))
        };
        assert_eq!(explained(&[1, 2, 3], &[2], &[2]), (true, false));
        assert_eq!(explained(&[1, 2], &[], &[]), (false, true));
        assert_eq!(explained(&[1, 2, 3], &[0], &[0]), (false, false));
        assert_eq!(explained(&[1, 2, 3, 4, 5], &[2, 3], &[2]), (false, false));
        assert_eq!(explained(&[1, 3, 4, 5], &[3], &[3]), (false, false));
        assert_eq!(explained(&[1, 3], &[], &[]), (false, false));
    }
}
