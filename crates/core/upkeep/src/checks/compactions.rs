//! Compares the hashes that the compactions have left on all members.
//!
//! A round compares the compactions after the last verified one, the newest first, until one
//! differs or is the same on all members.
//!
//! etcd gives no samples, so in an open cluster it is asked for `HashKV` at the compacted revision.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;

use state::{Members, Refusal};
use tracing::{info, warn};
use units::{NodeId, Revision};

use super::raising::Raising;
use super::verdict::{Content, Contents, Moment, differing, hashes, take_etcd};
use crate::broadcast::{Answers, Broadcast};
use crate::effect::{Task, TaskId};
use crate::error::TaskError;
use crate::facts::{Facts, Pause};
use crate::io::Io;
use crate::question::{Answer, Hashed, Question, Sample};
use crate::request_error::RequestError;

/// How many hashes of compactions a member keeps. The oldest one is dropped first. etcd's number.
pub const COMPACTION_HASHES_MAX: usize = 10;

/// The regular checks of compactions.
#[derive(Default)]
pub(crate) struct CompactionChecks {
    pause: Pause,
    /// The compactions that this member has a hash of, and that are not verified.
    unverified: BTreeSet<Revision>,
    /// How many compactions this round has compared.
    checked: usize,
    phase: Phase,
}

#[derive(Default)]
enum Phase {
    #[default]
    Pausing,
    /// The newest compaction below this revision is compared next.
    ReadingState(Revision, TaskId),
    Hashing(Revision, Moment, Arc<Members>, Broadcast),
    AskingEtcd(Revision, Moment, Arc<Members>, Contents, Broadcast),
    Raising(Raising),
}

impl CompactionChecks {
    /// Adds a compaction that this member has a hash of.
    pub(crate) fn add(&mut self, revision: Revision) {
        self.unverified.insert(revision);
        if self.unverified.len() > COMPACTION_HASHES_MAX {
            self.unverified.pop_first();
        }
    }

    /// Forgets all compactions, because the data that their hashes cover was replaced.
    pub(crate) fn clear(&mut self) {
        self.unverified.clear();
    }

    pub(crate) fn advance(&mut self, io: &mut Io, facts: &Facts) -> Option<()> {
        let next = match &mut self.phase {
            Phase::Pausing => {
                self.pause.wait(io, facts, facts.config.checks.compactions)?;
                info!("local-member-id" = %io.node, "starting compact hash check");
                self.checked = 0;
                Some(Phase::ReadingState(Revision(i64::MAX), io.run(Task::ReportState)))
            }
            Phase::ReadingState(below, task) => {
                let newest = self.unverified.range(..*below).next_back();
                io.result(*task)?.ok().and(newest).map(|&at| {
                    self.checked += 1;
                    let (check, index) = (io.draw_id(), facts.state.applied.index.0);
                    let sample = Sample { check, index, revision: at.0, of_compaction: true };
                    let broadcast = Broadcast::begin(io, facts.members(), Question::Sample(sample));
                    Phase::Hashing(
                        at,
                        Moment::of(facts),
                        Arc::clone(&facts.state.members),
                        broadcast,
                    )
                })
            }
            Phase::Hashing(at, before, members, broadcast) => {
                let mut answers = broadcast.wait(io)?;
                let broadcast =
                    Broadcast::begin(io, take_etcd(facts, &mut answers), Question::Hash(at.0));
                let hashes = hashes(io.node, at.0, answers).into_iter();
                let contents: Contents = hashes.map(|(id, one)| (id, Content::of(one))).collect();
                Some(Phase::AskingEtcd(*at, *before, Arc::clone(members), contents, broadcast))
            }
            Phase::AskingEtcd(at, before, members, contents, broadcast) => {
                let answers = broadcast.wait(io)?;
                let (contents, lacking) = with_etcd(contents.clone(), io.node, *at, answers);
                let (named, peers) = (differing(&contents, members), contents.len().max(1) - 1);
                if !named.is_empty() {
                    let message = "Detected compaction hash mismatch";
                    Some(Phase::Raising(Raising::new(*before, (contents, named), message)))
                } else if contents.len() + lacking == members.current.len() {
                    log_equal(*at, peers, lacking);
                    self.unverified.retain(|revision| revision > at);
                    None
                } else {
                    warn!(
                        "number-of-peers-checked" = peers,
                        "revision" = at.0,
                        "skipped revision in compaction hash check; was not able to check all peers"
                    );
                    Some(Phase::ReadingState(*at, io.run(Task::ReportState)))
                }
            }
            Phase::Raising(raising) => {
                raising.finish(io, facts)?;
                None
            }
        };
        if next.is_none() {
            info!("number-of-hashes-checked" = self.checked, "finished compaction hash check");
        }
        self.phase = next.unwrap_or_default();
        Some(())
    }
}

/// Adds the answers of etcd to the samples. Also returns how many of its members lack the hash of
/// this compaction: etcd forgets it when it restarts, and older releases keep none.
fn with_etcd(
    mut contents: Contents,
    node: NodeId,
    at: Revision,
    mut answers: Answers,
) -> (Contents, usize) {
    let (own, asked) = (contents.get(&node).map(|own| own.compacted), answers.len());
    answers.retain(|_, answer| match answer {
        Ok(Answer::Hashed(hashed)) => Some(hashed.compacted) == own,
        Err(TaskError::Request(RequestError::Refused(Refusal::Compacted))) => false,
        _ => true,
    });
    let lacking = asked - answers.len();
    for (id, hashed) in hashes(node, at.0, answers) {
        // Before 3.6, etcd does not name the revision.
        contents.insert(id, Content::of(Hashed { revision: at.0, ..hashed }));
    }
    (contents, lacking)
}

fn log_equal(at: Revision, peers: usize, lacking: usize) {
    let checked = if lacking == 0 { "whole cluster" } else { "all members that have it" };
    info!(
        "number-of-peers-checked" = peers,
        "revision" = at.0,
        "successfully checked hash on {checked}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_counts_only_if_it_has_the_hash_of_the_compaction() {
        let own = Hashed { hash: 1, revision: 10, compacted: 3, newest: 12 };
        let answer = |compacted| Ok(Answer::Hashed(Hashed { revision: 0, compacted, ..own }));
        let refused = |refusal| Err(TaskError::Request(RequestError::Refused(refusal)));
        let answers =
            [answer(3), answer(10), refused(Refusal::Compacted), refused(Refusal::Future)];
        let answers: Answers = (2..).map(NodeId).zip(answers).collect();
        let of = |id| (NodeId(id), Content::of(own));
        let found = with_etcd(Contents::from([of(1)]), NodeId(1), Revision(10), answers);
        assert_eq!(found, (Contents::from([of(1), of(2)]), 2));
    }
}
