//! Publishes this member's name and client URLs, and maintains the cluster version.
//!
//! The leader keeps the cluster version at the highest one that all members support, and ends a
//! downgrade once it is complete. In a new cluster, it also raises the command level and assigns a
//! timeline. It does none of this in a mixed cluster, where the policy has a `pinned` version.
//!
//! Timelines need [`Level::TIMELINES`], which a new cluster reaches only once all members have
//! started. Until then, the cluster has a provisional timeline, which is dropped if a member turns
//! out not to support that level.
//!
//! Each state machine here has an `advance` method, which takes one step. It returns `None` if it
//! has to wait, and is called again after the next event, so `?` works like `.await`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use recovery::TimelineId;
use state::{Command, CommonVersion, Level, Published, Version, downgrade_to, with_timeline};
use tracing::{info, warn};
use units::{NodeId, Term, Time, injected_bug};

use crate::broadcast::{Broadcast, PeerResponses, reported_level, reported_version};
use crate::config::Config;
use crate::effect::{Task, TaskId};
use crate::facts::{LeaderTimer, UpkeepFacts};
use crate::io::TaskIo;
use crate::peer_rpc::PeerRequest;

/// The longest delay between two polls of the members' versions, which is etcd's polling interval.
/// In a new term, the first polls follow sooner, because the members of a new cluster do not start
/// at the same time.
const DELAY_MAX: Duration = Duration::from_secs(4);

/// The delay before a failed attempt is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a restored cluster counts as new after its last member has started. That is long enough
/// for a few polling rounds, but too short for an operator to upgrade a member.
const RESTORE_GRACE: Duration = Duration::from_secs(10);

/// Returns whether `state` contains the member with this name and these client URLs.
#[must_use]
pub fn lists_attributes(
    state: &Published,
    node: NodeId,
    name: &str,
    client_urls: &[String],
) -> bool {
    let member = state.members.current.get(&node);
    member.is_some_and(|member| member.name == name && member.client_urls == client_urls)
}

/// Formats a cluster version as `major.minor`, as etcd logs it.
#[must_use]
pub fn short_version(version: Version) -> String {
    format!("{}.{}", version.major, version.minor)
}

/// Builds the command that sets the cluster version and command level. If `id` is set, the command
/// also carries a timeline: the cluster's current one, or else a new one with that ID.
pub(crate) fn version_command(
    state: &Published,
    target: CommonVersion,
    id: Option<TimelineId>,
) -> Command {
    let command = target.command_at(state.level);
    match id {
        Some(id) => with_timeline(command, &state.timeline().or_id(id)),
        None => command,
    }
}

/// Returns whether the cluster has a timeline although it is below [`Level::TIMELINES`].
fn has_provisional_timeline(state: &Published) -> bool {
    state.level < Level::TIMELINES && !state.timeline().is_unknown()
}

/// Returns the current version and level, if they must be proposed again to add or drop a
/// provisional timeline. That never happens at level 0, where etcd can be a member, because etcd
/// counts such commands.
fn timeline_update(state: &Published, wants_timeline: bool) -> Option<CommonVersion> {
    let is_needed = (Level(1)..Level::TIMELINES).contains(&state.level)
        && wants_timeline != state.timeline().id.is_some();
    is_needed.then_some(CommonVersion { version: state.cluster_version?, level: state.level })
}

/// The state machine that proposes this member's name and client URLs until they are applied.
pub(crate) enum AttributePublisher {
    Waiting(Time),
    /// Waiting for a read index, which ensures that a bootstrap member has stored an entry from a
    /// leader. If its client URLs were published earlier and it crashed, it would conclude at
    /// restart that its data directory had been wiped.
    Linearizing(TaskId),
    Proposing(TaskId),
    Done,
}

impl AttributePublisher {
    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        let Config { node, name, client_urls, .. } = &facts.config;
        *self = match *self {
            Self::Done => return None,
            _ if facts.is_unregistered() => return None,
            // A restarted member with the same name and URLs has nothing to propose.
            _ if lists_attributes(&facts.state, *node, name, client_urls) => Self::Done,
            Self::Waiting(until) => {
                io.wait_until(until)?;
                if facts.state.applied.term <= Term(1) {
                    Self::Linearizing(io.run(Task::Linearize))
                } else {
                    Self::propose(io, &facts.config)
                }
            }
            Self::Linearizing(task) => match io.result(task)? {
                Ok(_) => Self::propose(io, &facts.config),
                Err(_) => Self::Waiting(io.now + RETRY_DELAY),
            },
            Self::Proposing(task) => {
                // Still not published: the proposal failed, or the cluster has not added this
                // member yet.
                drop(io.result(task)?);
                Self::Waiting(io.now + RETRY_DELAY)
            }
        };
        Some(())
    }

    fn propose(io: &mut TaskIo, config: &Config) -> Self {
        let mut command = Command::default();
        let request = command.cluster_member_attr_set.get_or_insert_default();
        request.member_id = config.node.0;
        let attributes = request.member_attributes.get_or_insert_default();
        attributes.name.clone_from(&config.name);
        attributes.client_urls.clone_from(&config.client_urls);
        Self::Proposing(io.propose(command, None))
    }
}

/// The leader's state machine that keeps the cluster version at the highest one that all members
/// support. In a new cluster, it does the same with the command level.
#[derive(Default)]
pub(crate) struct VersionMonitor {
    restored: RestoreState,
    /// The last timeline ID that this member has seen. If the cluster becomes mixed and then
    /// etcdd-only again, this ID is reused, because a lagging member may still have it.
    timeline: Option<TimelineId>,
    /// The term of the last round.
    term: Term,
    /// The delay before the next round.
    interval: Duration,
    /// The members that the last round queried.
    queried: Vec<NodeId>,
    phase: MonitorPhase,
}

/// Whether this member started from a restored snapshot. A restored cluster counts as new for a
/// while, even if its command level is one that an established cluster would have.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum RestoreState {
    #[default]
    No,
    /// Some members have not started yet.
    Starting,
    /// All members have started, and the cluster counts as new until this time.
    GraceUntil(Time),
}

#[derive(Default)]
enum MonitorPhase {
    #[default]
    Idle,
    QueryingVersions(Broadcast),
    QueryingLevels(PeerResponses, Broadcast),
    /// Proposing the command. Holds the cluster version if it changes.
    Proposing(TaskId, Option<Version>),
    Pausing(Time),
}

impl VersionMonitor {
    /// Creates the monitor for a member that starts with this state.
    pub(crate) fn new(state: &Published) -> Self {
        let members = &state.members.current;
        // A restore stores the members without client URLs, in the first term.
        let is_restored = state.applied.term == Term(1)
            && !members.is_empty()
            && members.values().all(|member| member.client_urls.is_empty());
        let restored = if is_restored { RestoreState::Starting } else { RestoreState::No };
        Self { restored, ..Self::default() }
    }

    /// Starts the grace period of a restored cluster once every member has published its URLs.
    fn start_restore_grace(&mut self, now: Time, facts: &UpkeepFacts) {
        let mut members = facts.state.members.current.values();
        if self.restored == RestoreState::Starting
            && members.all(|member| !member.client_urls.is_empty())
        {
            self.restored = RestoreState::GraceUntil(now + RESTORE_GRACE);
        }
    }

    /// Returns whether the command level may be raised without an operator's request.
    fn may_raise(&self, now: Time, facts: &UpkeepFacts) -> bool {
        facts.state.is_new()
            || self.restored == RestoreState::Starting
            || matches!(self.restored, RestoreState::GraceUntil(end) if now < end)
    }

    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        use MonitorPhase::*;
        self.start_restore_grace(io.now, facts);
        self.timeline = facts.state.timeline().id.or(self.timeline);
        let may_raise = self.may_raise(io.now, facts);
        self.phase = match &mut self.phase {
            Idle => {
                // Until `leader_term` is set, this leader may not have applied the latest version
                // and level.
                let term = facts
                    .leader_term
                    .filter(|_| facts.policy().pinned.is_none() && !facts.is_unregistered())?;
                self.queried = facts.members().collect();
                let is_new = mem::replace(&mut self.term, term) != term;
                self.interval = if is_new { RETRY_DELAY } else { DELAY_MAX.min(self.interval * 2) };
                let broadcast = Broadcast::start(io, facts.members(), PeerRequest::Version(()));
                QueryingVersions(broadcast)
            }
            QueryingVersions(broadcast) => {
                let versions = broadcast.wait(io)?;
                let can_raise = may_raise && facts.config.supported.level > facts.state.level;
                let needs_levels = can_raise || has_provisional_timeline(&facts.state);
                let queried = facts
                    .members()
                    .filter(|id| needs_levels && reported_version(&versions, *id).is_some());
                let broadcast = Broadcast::start(io, queried, PeerRequest::Level(()));
                QueryingLevels(versions, broadcast)
            }
            QueryingLevels(versions, broadcast) => {
                let levels = broadcast.wait(io)?;
                let versions = mem::take(versions);
                self.decide(io, facts, &versions, &levels)
            }
            Proposing(task, new) => {
                match (io.result(*task)?, new.map(short_version)) {
                    (Ok(_), Some(to)) => {
                        info!("cluster-version" = to, "cluster version is updated")
                    }
                    (Ok(_), None) => {}
                    (Err(error), _) => warn!("error" = %error, "failed to update cluster version"),
                }
                Pausing(io.now + self.interval)
            }
            Pausing(until) => {
                // Poll again at once if a member expired: it may have been the only silent one.
                let has_expired = facts.has_journal
                    && self.queried.iter().any(|id| facts.state.members.removed.contains(id));
                if facts.leader_term == Some(self.term) && !has_expired {
                    io.wait_until(*until)?;
                }
                Idle
            }
        };
        Some(())
    }

    /// Proposes the version, level or timeline that the members' responses allow, or pauses.
    fn decide(
        &self,
        io: &mut TaskIo,
        facts: &UpkeepFacts,
        versions: &PeerResponses,
        levels: &PeerResponses,
    ) -> MonitorPhase {
        let may_raise = self.may_raise(io.now, facts);
        // Later leaders create no timeline ID while a member is down: it may have a dropped one.
        let is_first =
            facts.state.cluster_version.is_none() || may_raise && self.restored != RestoreState::No;
        let supported = |id| {
            let was_queried = levels.contains_key(&id) && may_raise;
            let level = if was_queried { reported_level(levels, id)? } else { facts.state.level };
            Some(CommonVersion { version: reported_version(versions, id)?, level })
        };
        // A provisional timeline needs the support of every member that responded. A member of a
        // lower level would ignore it, and might propose a different one later.
        let known = levels.keys().filter_map(|id| reported_level(levels, *id));
        let wants_timeline = (is_first || has_provisional_timeline(&facts.state))
            && known.min() >= Some(Level::TIMELINES);
        // A member that was added during this round has no response, so nothing is raised.
        let agreed = facts.state.agreed(&Vec::from_iter(facts.members().map(supported)));
        let update = timeline_update(&facts.state, wants_timeline);
        match agreed.or(update) {
            Some(common) => self.propose(io, facts, common, wants_timeline),
            None => MonitorPhase::Pausing(io.now + self.interval),
        }
    }

    /// Proposes a cluster version and command level, and logs the same messages as etcd.
    fn propose(
        &self,
        io: &mut TaskIo,
        facts: &UpkeepFacts,
        target: CommonVersion,
        wants_timeline: bool,
    ) -> MonitorPhase {
        let previous = facts.state.cluster_version;
        let to = short_version(target.version);
        let new_version = Some(target.version).filter(|version| Some(*version) != previous);
        match previous.map(short_version) {
            None => {
                info!("cluster-version" = to, "setting up initial cluster version using v3 API")
            }
            Some(from) if new_version.is_some() => {
                info!("from" = from, "to" = to, "updating cluster version using v3 API");
            }
            Some(_) => {}
        }
        let id = self.timeline.unwrap_or_else(|| TimelineId(io.next_id()));
        let id = (wants_timeline || target.level >= Level::TIMELINES).then_some(id);
        let command = version_command(&facts.state, target, id);
        MonitorPhase::Proposing(io.propose(command, Some(self.term)), new_version)
    }
}

/// The leader's state machine that ends an enabled downgrade once all members run its target
/// version.
pub(crate) enum DowngradeMonitor {
    Pausing(LeaderTimer),
    QueryingVersions(Term, Broadcast),
    Proposing(TaskId),
}

impl DowngradeMonitor {
    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        let target = facts.state.downgrade.filter(|_| facts.policy().pinned.is_none());
        let is_target = |version: Version| Some(version.without_patch()) == target;
        let next = match self {
            Self::Pausing(timer) => {
                let term = timer.wait(io, facts, facts.config.checks.downgrade)?;
                is_target(facts.config.supported.version).then(|| {
                    Self::QueryingVersions(
                        term,
                        Broadcast::start(io, facts.members(), PeerRequest::Version(())),
                    )
                })
            }
            Self::QueryingVersions(term, broadcast) => {
                let versions = broadcast.wait(io)?;
                let is_done = facts
                    .members()
                    .all(|id| reported_version(&versions, id).is_some_and(is_target));
                (is_done || injected_bug!(DowngradeEndsEarly)).then(|| {
                    let target = facts.config.supported.version.without_patch();
                    info!("cluster-version" = %target, "the cluster has been downgraded");
                    Self::Proposing(io.propose(downgrade_to(None), Some(*term)))
                })
            }
            Self::Proposing(task) => {
                if let Err(error) = io.result(*task)? {
                    warn!("error" = %error, "failed to cancel downgrade");
                }
                None
            }
        };
        *self = next.unwrap_or(Self::Pausing(LeaderTimer::default()));
        Some(())
    }
}
