//! Compares the hashes that the compactions have left on all members.
//!
//! A round compares the compactions after the last verified one, the newest first, until one
//! differs or is the same on all members.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;

use state::Members;
use tracing::{info, warn};
use units::Revision;

use super::raising::Raising;
use super::verdict::{Content, Contents, Moment, differing, hashes};
use crate::effect::{Task, TaskId};
use crate::facts::{Facts, Pause};
use crate::io::Io;
use crate::question::{Question, Sample};
use crate::survey::Survey;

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
    Hashing(Revision, Moment, Arc<Members>, Survey),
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
                    let survey = Survey::begin(io, facts.members(), Question::Sample(sample));
                    Phase::Hashing(at, Moment::of(facts), Arc::clone(&facts.state.members), survey)
                })
            }
            Phase::Hashing(at, before, members, survey) => {
                let hashes = hashes(io.node, at.0, survey.wait(io)?).into_iter();
                let contents: Contents = hashes.map(|(id, one)| (id, Content::of(one))).collect();
                let (named, peers) = (differing(&contents, members), contents.len().max(1) - 1);
                if !named.is_empty() {
                    let message = "Detected compaction hash mismatch";
                    Some(Phase::Raising(Raising::new(*before, (contents, named), message)))
                } else if contents.len() == members.current.len() {
                    info!(
                        "number-of-peers-checked" = peers,
                        "revision" = at.0,
                        "successfully checked hash on whole cluster"
                    );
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
