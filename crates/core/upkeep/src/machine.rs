//! Passes events to the machines, and questions to the one that answers them.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::mem;

use state::Published;
use units::{Index, Time};

use crate::beside::{Comparisons, Following, Resignation};
use crate::checks::{CompactionChecks, KeyspaceChecks, Sampling};
use crate::config::{Config, Introduction};
use crate::digest::accounts_digest;
use crate::effect::{Effect, Output, QuestionId, TaskId};
use crate::error::RepairError;
use crate::event::Event;
use crate::facts::{Facts, Pause};
use crate::io::Io;
use crate::mark::Mark;
use crate::migration::{Migration, standing};
use crate::policy::Policy;
use crate::promotion::Promotion;
use crate::question::{Answer, Question, RepairAction, RepairStep, Roster};
use crate::reconciler::{Reconciler, candidacy};
use crate::repair::{KeptStates, OnlineRepair, RepairRequests};
use crate::request_error::RequestError;
use crate::upgrade::Upgrades;
use crate::versions::{Agreement, Downgrade, Publication};

/// The upkeep of a running member.
pub struct Upkeep {
    io: Io,
    facts: Facts,
    publication: Publication,
    agreement: Agreement,
    downgrade: Downgrade,
    keyspace_checks: KeyspaceChecks,
    compaction_checks: CompactionChecks,
    sampling: Sampling,
    promotion: Promotion,
    reconciler: Reconciler,
    migration: Migration,
    upgrades: Upgrades,
    comparisons: Comparisons,
    following: Following,
    resignation: Resignation,
    repair_requests: RepairRequests,
    repair: OnlineRepair,
    kept_states: KeptStates,
    /// The request that waits for a check of the keyspaces.
    verification: Option<QuestionId>,
    /// The questions that cannot be answered yet. The owner limits their number.
    open_questions: Vec<OpenQuestion>,
    /// The answers to this member's questions to itself.
    own_answers: VecDeque<(TaskId, Answer)>,
    /// The index of the last [`Effect::AwaitIndex`].
    awaited: Option<Index>,
}

struct OpenQuestion {
    asker: Asker,
    question: Question,
    /// When the answer is [`Answer::Pending`], well before the question times out.
    until: Option<Time>,
}

#[derive(Clone, Copy)]
enum Asker {
    Peer(QuestionId),
    Itself(TaskId),
}

impl Upkeep {
    /// The upkeep of a member that starts with this state.
    #[must_use]
    pub fn new(now: Time, config: Config, state: &Published) -> Self {
        let mut upkeep = Self {
            io: Io::new(now, config.node, config.seed),
            facts: Facts {
                has_keys: true,
                config,
                state: state.closed(),
                leading: None,
                led_until: None,
                connected: BTreeMap::new(),
                replacements: 0,
                is_in_repair: false,
                members_register: false,
                accounts: Policy::of(state)
                    .compares_with_etcd
                    .then(|| accounts_digest(&state.auth)),
                introduction: Introduction::default(),
            },
            publication: Publication::Waiting(now),
            agreement: Agreement::new(state),
            downgrade: Downgrade::Pausing(Pause::default()),
            keyspace_checks: KeyspaceChecks::default(),
            compaction_checks: CompactionChecks::default(),
            sampling: Sampling::default(),
            promotion: Promotion::default(),
            reconciler: Reconciler::default(),
            migration: Migration::default(),
            upgrades: Upgrades::default(),
            comparisons: Comparisons::default(),
            following: Following::Pausing(now),
            resignation: Resignation::default(),
            repair_requests: RepairRequests::default(),
            repair: OnlineRepair::AT_START,
            kept_states: KeptStates::default(),
            verification: None,
            open_questions: Vec::new(),
            own_answers: VecDeque::new(),
            awaited: None,
        };
        upkeep.io.deadline = Some(now);
        upkeep
    }

    /// The same upkeep, for a member that registers itself in a cluster with a journal.
    #[must_use]
    pub fn with_journal(mut self) -> Self {
        self.facts.members_register = true;
        self
    }

    /// Handles an event, and everything that is due.
    pub fn handle(&mut self, now: Time, event: Event) {
        self.io.now = now;
        match event {
            Event::Applied(state) => {
                self.facts.learn(&state);
                self.migration.reported(state);
            }
            Event::Asked { id, question } => self.open(Asker::Peer(id), question),
            Event::CompactionHashed(revision) => self.compaction_checks.add(revision),
            Event::Compare(id) => self.comparisons.request(id),
            Event::Doubted => self.comparisons.hurry(),
            Event::Introduced(introduction) => self.facts.introduction = introduction,
            Event::Upgrade { id, action } => {
                self.upgrades.request(&mut self.io, &self.facts, id, action);
            }
            Event::Verify(id) if self.verification.is_some() => {
                self.io.effects.push_back(Effect::Answer { id, answer: None });
            }
            Event::Verify(id) => {
                self.verification = Some(id);
                self.keyspace_checks.request();
            }
            Event::Connection { peer, since: Some(since) } => {
                self.facts.connected.insert(peer, since);
            }
            Event::Connection { peer, since: None } => _ = self.facts.connected.remove(&peer),
            Event::Finished { id, result } => self.io.finished = Some((id, result)),
            Event::Leading(term) => {
                if mem::replace(&mut self.facts.leading, term).is_some() {
                    self.facts.led_until = Some(now);
                }
            }
            Event::Marked { mark, state } => {
                self.facts.learn(&state);
                match mark {
                    Mark::Compare(repair) => self.kept_states.marked(&mut self.io, repair, &state),
                    Mark::Repaired(_) => self.facts.replacements += 1,
                }
            }
            Event::Migrate { id, transition } => {
                self.migration.request(&mut self.io, id, transition);
            }
            Event::Repair(member) if !self.facts.policy().repairs => {
                let outcome = Err(RepairError::OpenCluster);
                self.io.effects.push_back(Effect::RepairEnded { member, outcome });
            }
            Event::Repair(member) => self.repair_requests.request(&mut self.io, member),
            Event::Replaced(state) => {
                self.facts.learn(&state);
                self.facts.replacements += 1;
                self.compaction_checks.clear();
                self.comparisons.restart();
            }
        }
        self.handle_timeout(now);
    }

    /// Does everything that is due.
    pub fn handle_timeout(&mut self, now: Time) {
        self.io.now = now;
        loop {
            while self.advance().is_some() {}
            self.io.finished = None;
            if let Some((id, answer)) = self.own_answers.pop_front() {
                self.io.finished = Some((id, Ok(Output::Answer(answer))));
            } else if let Some((id, question)) = self.io.own_questions.pop_front() {
                self.open(Asker::Itself(id), question);
            } else {
                break;
            }
        }
        if mem::replace(&mut self.awaited, self.io.awaited) != self.io.awaited {
            self.io.effects.extend(self.io.awaited.map(Effect::AwaitIndex));
        }
    }

    /// The next effect.
    pub fn poll(&mut self) -> Option<Effect> {
        self.io.effects.pop_front()
    }

    /// When [`handle_timeout`](Self::handle_timeout) must be called.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        self.io.deadline
    }

    /// Lets one machine take a step. If all of them wait, `io` has learned what they wait for.
    fn advance(&mut self) -> Option<()> {
        // The answers come first, because a question can begin work that the machines continue.
        (self.io.deadline, self.io.awaited) = (None, None);
        self.answer_questions();
        self.answer_verification();
        self.facts.is_in_repair = self.repair.outcome().is_none();
        let (io, facts) = (&mut self.io, &self.facts);
        (self.repair.advance(io, facts))
            .or_else(|| self.repair_requests.advance(io, facts))
            .or_else(|| self.kept_states.advance(io))
            .or_else(|| self.sampling.advance(io, facts))
            .or_else(|| self.keyspace_checks.advance(io, facts))
            .or_else(|| self.compaction_checks.advance(io, facts))
            .or_else(|| {
                self.promotion.advance(io, facts, &mut self.keyspace_checks, &self.reconciler)
            })
            .or_else(|| {
                (!self.promotion.is_changing() || self.reconciler.is_waiting())
                    .then(|| self.reconciler.advance(io, facts))?
            })
            .or_else(|| self.migration.advance(io, facts))
            .or_else(|| self.upgrades.advance(io, facts))
            .or_else(|| self.comparisons.advance(io, facts))
            .or_else(|| self.following.advance(io, facts))
            .or_else(|| self.resignation.advance(io, facts))
            .or_else(|| self.publication.advance(io, facts))
            .or_else(|| self.agreement.advance(io, facts))
            .or_else(|| self.downgrade.advance(io, facts))
    }

    fn answer_verification(&mut self) {
        let Some(id) = self.verification else { return };
        let Some(confirmed) = self.keyspace_checks.confirmed() else { return };
        let is_confirmed = confirmed.is_ok_and(|members| members.contains(&self.io.node));
        let answer = is_confirmed.then_some(Answer::Done(()));
        self.io.effects.push_back(Effect::Answer { id, answer });
        self.verification = None;
    }

    fn open(&mut self, asker: Asker, question: Question) {
        let until = match question {
            // The proposal of a mark has a timeout of its own, and its question is not repeated.
            Question::Repair(step) if step.action() == RepairAction::Mark => None,
            _ => Some(self.io.now + self.facts.config.request_timeout / 4),
        };
        self.open_questions.push(OpenQuestion { asker, question, until });
    }

    fn answer_questions(&mut self) {
        for open in mem::take(&mut self.open_questions) {
            let pending = |io: &mut Io| io.wait_until(open.until?).map(|()| Answer::Pending(()));
            let answer = match self.answer(open.question) {
                Reply::Never => None,
                Reply::Now(answer) => Some(answer),
                Reply::Later => match pending(&mut self.io) {
                    None => {
                        self.open_questions.push(open);
                        continue;
                    }
                    pending => pending,
                },
            };
            match open.asker {
                Asker::Peer(id) => self.io.effects.push_back(Effect::Answer { id, answer }),
                Asker::Itself(id) => {
                    let answer = answer.expect("a member knows its own questions");
                    self.own_answers.push_back((id, answer));
                }
            }
        }
    }

    fn answer(&mut self, question: Question) -> Reply {
        let supported = self.facts.policy().pinned.unwrap_or(self.facts.config.supported);
        let answer = match question {
            Question::Version(()) => Some(Answer::Version(supported.version.to_string())),
            Question::Level(()) => Some(Answer::Level(supported.level.0.into())),
            Question::Release(()) => Some(Answer::Release(self.facts.introduction.release.clone())),
            Question::Standing(()) => Some(match self.facts.state.out_of_service() {
                // The reason can name a key.
                Some(reason) => Answer::OutOfService(format!("since entry {}", reason.index)),
                None => Answer::Standing(standing(&self.facts)),
            }),
            Question::Candidacy(()) => Some(Answer::Candidacy(candidacy(&self.io, &self.facts))),
            Question::Sample(_) if self.facts.is_out_of_service() => {
                Some(RequestError::Unhealthy.into())
            }
            Question::Sample(sample) => self.sampling.answer(&self.io, &self.facts, sample),
            Question::Repair(step) => {
                let Ok(action) = RepairAction::try_from(step.action) else { return Reply::Never };
                let failed = |error: RepairError| Answer::RepairFailed(error.to_string());
                self.answer_step(action, step).map(|answer| answer.unwrap_or_else(failed))
            }
            // The owner answers these itself: requests of clients, its probes and its journal.
            Question::KeepAlive(_)
            | Question::TimeToLive(_)
            | Question::Promote(_)
            | Question::Hash(_)
            | Question::Probe(())
            | Question::Events(())
            | Question::Features(())
            | Question::JournalFull(()) => return Reply::Never,
        };
        answer.map_or(Reply::Later, Reply::Now)
    }

    /// Waits until this member has done its share of a repair.
    fn answer_step(
        &mut self,
        action: RepairAction,
        step: RepairStep,
    ) -> Option<Result<Answer, RepairError>> {
        let (io, facts, kept) = (&mut self.io, &self.facts, &mut self.kept_states);
        Some(match action {
            RepairAction::Begin | RepairAction::Roster | RepairAction::Prepare
                if !facts.policy().repairs =>
            {
                Err(RepairError::OpenCluster)
            }
            RepairAction::Begin => self.repair.begin(io, facts).map(Answer::Done),
            RepairAction::Outcome => self.repair.outcome()?.clone().map(Answer::Done),
            RepairAction::Roster => Ok(Answer::Roster(Roster::of(&facts.state.members))),
            RepairAction::Prepare => kept.prepare(io, facts, step),
            RepairAction::Mark => kept.mark(io, step)?,
            RepairAction::Digest => kept.digest(io, step)?,
            RepairAction::Send => kept.send(io, step)?,
            RepairAction::Chunk => Err(RepairError::OldProtocol),
            RepairAction::Release => Ok(kept.release(step)),
        })
    }
}

/// When a question is answered.
enum Reply {
    Now(Answer),
    Later,
    Never,
}

impl pipeline::Owner for Upkeep {
    type Work = Event;

    fn deadline(&self) -> Option<Time> {
        Self::deadline(self)
    }
}
