//! Reports the releases of all members, and raises the command level for an operator.
//!
//! Until the level is raised, each member can return to its former release. So it is raised only
//! if every member answers, and all know the same level.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use proto::upgradepb::{MemberRelease, StatusResponse};
use recovery::TimelineId;
use state::{CommonVersion, Level};
use units::NodeId;

use crate::broadcast::{Answers, Broadcast, is_unknown, level};
use crate::effect::{Effect, QuestionId, Task, TaskId};
use crate::error::TaskError;
use crate::event::UpgradeAction;
use crate::facts::Facts;
use crate::io::Io;
use crate::question::{Answer, Question};
use crate::request_error::RequestError;
use crate::versions::version_command;

/// The most requests that run at once. Each `doctor` makes one.
const REQUESTS_MAX: usize = 16;

/// The releases that do not name themselves, by the highest level that they know.
const UNNAMED: [(Level, &str); 3] = [(Level(0), "0.1.0"), (Level(4), "0.1.1"), (Level(8), "0.1.2")];

/// The requests of operators.
#[derive(Default)]
pub(crate) struct Upgrades(Vec<Request>);

struct Request {
    id: QuestionId,
    action: UpgradeAction,
    phase: Phase,
}

/// A request goes through these phases from top to bottom.
enum Phase {
    /// A member that lags must not overlook a new member. Only `Finish` needs this, so that a
    /// cluster without a quorum has a status.
    Linearizing(TaskId),
    AskingLevels(Broadcast),
    AskingReleases(Answers, Broadcast),
    Proposing(TaskId, StatusResponse),
}

impl Upgrades {
    /// Begins a request, or refuses it if too many run.
    pub(crate) fn request(
        &mut self,
        io: &mut Io,
        facts: &Facts,
        id: QuestionId,
        action: UpgradeAction,
    ) {
        if self.0.len() == REQUESTS_MAX {
            let answer = Some(RequestError::TooManyRequests.into());
            return io.effects.push_back(Effect::Answer { id, answer });
        }
        let phase = match action {
            UpgradeAction::Finish => Phase::Linearizing(io.run(Task::Linearize)),
            UpgradeAction::Status => ask_levels(io, facts),
        };
        self.0.push(Request { id, action, phase });
    }

    pub(crate) fn advance(&mut self, io: &mut Io, facts: &Facts) -> Option<()> {
        let mut requests = self.0.iter_mut().enumerate();
        let (at, ended) = requests.find_map(|(at, one)| Some((at, one.wait(io, facts)?)))?;
        let answer = Some(match ended {
            Ok(status) => Answer::Releases(status),
            Err(TaskError::Request(error)) => error.into(),
            // A fault of the engine stops the member.
            Err(_) => RequestError::Stopped.into(),
        });
        io.effects.push_back(Effect::Answer { id: self.0.remove(at).id, answer });
        Some(())
    }
}

impl Request {
    /// Waits until the request has ended.
    fn wait(&mut self, io: &mut Io, facts: &Facts) -> Option<Result<StatusResponse, TaskError>> {
        loop {
            self.phase = match &mut self.phase {
                Phase::Linearizing(task) => match io.result(*task)? {
                    Ok(_) => ask_levels(io, facts),
                    Err(error) => return Some(Err(error)),
                },
                Phase::AskingLevels(broadcast) => {
                    let levels = broadcast.wait(io)?;
                    let answered = facts.members().filter(|id| level(&levels, *id).is_some());
                    let broadcast = Broadcast::begin(io, answered, Question::Release(()));
                    Phase::AskingReleases(levels, broadcast)
                }
                Phase::AskingReleases(levels, broadcast) => {
                    let mut status = status(facts, levels, &broadcast.wait(io)?);
                    let (level, present) = (facts.config.supported.level, facts.state.level);
                    let is_due = self.action == UpgradeAction::Finish && level > present;
                    let version = facts.state.cluster_version;
                    let Some(version) = version.filter(|_| is_due && status.obstacles.is_empty())
                    else {
                        return Some(Ok(status));
                    };
                    (status.level, status.waiting) = (level.0.into(), Vec::new());
                    let id = (level >= Level::TIMELINES).then(|| TimelineId(io.draw_id()));
                    let command =
                        version_command(&facts.state, CommonVersion { version, level }, id);
                    Phase::Proposing(io.propose_urgently(command), status)
                }
                Phase::Proposing(task, status) => {
                    return Some(io.result(*task)?.map(|_| status.clone()));
                }
            };
        }
    }
}

fn ask_levels(io: &mut Io, facts: &Facts) -> Phase {
    Phase::AskingLevels(Broadcast::begin(io, facts.members(), Question::Level(())))
}

fn status(facts: &Facts, levels: &Answers, releases: &Answers) -> StatusResponse {
    let (mut status, own) = (StatusResponse::default(), facts.config.supported.level);
    status.level = facts.state.level.0.into();
    for (id, member) in &facts.state.members.current {
        let mut row = MemberRelease::default();
        (row.id, row.name) = (id.0, member.name.clone());
        let known = level(levels, *id);
        row.known_level = known.map_or(0, |level| level.0.into());
        row.release = release(facts, known, releases.get(id));
        if facts.state.level < own && facts.policy().pinned.is_none() {
            status.obstacles.extend(obstacle(facts, *id, known));
        }
        status.members.push(row);
    }
    if facts.policy().pinned.is_some() {
        let open = "the cluster is open for etcd: `etcdctl migrate finish` raises its level";
        status.obstacles.push(open.into());
    } else if facts.state.cluster_version.is_none() {
        status.obstacles.push("the cluster has just been founded: repeat the command".into());
    } else {
        status.waiting = facts.state.level.later_features().map(String::from).collect();
    }
    status
}

fn release(
    facts: &Facts,
    known: Option<Level>,
    answer: Option<&Result<Answer, TaskError>>,
) -> String {
    match answer {
        Some(Ok(Answer::Release(release))) => release.clone(),
        // In an open cluster, the level does not tell the program.
        Some(answer) if is_unknown(answer) && facts.policy().has_only_etcdd => {
            let unnamed = UNNAMED.iter().find(|(level, _)| Some(*level) == known);
            unnamed.map_or("unknown", |(_, release)| release).to_string()
        }
        _ => String::new(),
    }
}

/// Why a member that knows this level prevents the end of the upgrade.
fn obstacle(facts: &Facts, id: NodeId, known: Option<Level>) -> Option<String> {
    let (called, own) = (facts.called(id), facts.config.supported.level);
    match known {
        None => Some(format!("{called} does not answer: start it, or check its network")),
        Some(known) if known < own => Some(format!("{called} runs an older release: upgrade it")),
        Some(known) if known > own => Some(format!(
            "{called} runs a newer release than {}: upgrade that member",
            facts.called(facts.config.node)
        )),
        Some(_) => None,
    }
}
