//! Members whose programs have different versions, as during the upgrade of a cluster.
//!
//! Some members start with an older program, and get a newer one at a later restart. The leader
//! raises the level by the same rule as a real one. Then it uses a command of that level. The model
//! knows the result of that command at each level.

use std::time::Duration;

use proto::etcdserverpb::{AuthDisableRequest, DowngradeVersionTestRequest};
use state::{Command, Common, Level, Version};
use units::NodeId;

use super::{World, WorldEvent};
use crate::checks::Violation;
use crate::member::{MemberEffect, MemberOutput};
use crate::workload::setup;

/// How often leaders ask the members for their versions and levels.
pub(super) const ASK_EVERY: Duration = Duration::from_secs(1);

const VERSION: Version = Version { major: 3, minor: 7, patch: 0 };

/// The levels of older programs.
const OLDER: [Level; 2] = [Level::FIRST, Level(1)];

impl World {
    /// The commands in the founders' log. If all members have the newest program, clients find
    /// users and roles. Otherwise the administrator creates them when the level allows it.
    pub(super) fn former_commands(&self) -> Vec<Command> {
        if !self.parameters.users || self.parameters.mixed {
            return Vec::new();
        }
        let newest = Common { version: VERSION, level: Level::NEWEST };
        [newest.command()].into_iter().chain(setup()).collect()
    }

    /// Gives some of the founding members an older program.
    pub(super) fn draw_program(&mut self, id: NodeId) {
        let mut random = self.root.stream("program", id.0);
        if self.parameters.mixed && random.permille(500) {
            let level = *random.pick(&OLDER);
            self.members.get_mut(&id).expect("the member exists").level = level;
        }
    }

    /// Gives some members a newer program when they restart.
    pub(super) fn replace_program(&mut self, id: NodeId) {
        let member = self.members.get_mut(&id).expect("the member exists");
        let is_replaced =
            member.incarnation > 0 && member.level < Level::NEWEST && member.random.permille(500);
        if is_replaced {
            member.level = Level::NEWEST;
            self.note("program replaced");
            self.log.add(self.now, || format!("{id} has a newer program"));
        }
    }

    /// Each leader asks all members for their levels, and proposes what follows from the answers.
    pub(super) fn compare_levels(&mut self) -> Result<(), Violation> {
        for id in self.ids() {
            if let Some((effect, what)) = self.conclude(id) {
                self.note(what);
                self.finish_step(id, MemberOutput::with_effects(Ok(vec![effect])))?;
            }
        }
        self.after(ASK_EVERY, WorldEvent::Levels);
        Ok(())
    }

    fn conclude(&self, id: NodeId) -> Option<(MemberEffect, &'static str)> {
        let running = self.members[&id].running.as_ref().filter(|running| running.leads())?;
        if self.paused(id).is_some() {
            return None;
        }
        let published = running.machine.published();
        let known: Vec<_> =
            published.members.current.keys().map(|member| self.known_by(*member, id)).collect();
        let (command, what) = match published.agreed(&known) {
            Some(common) if common.level > published.level => (common.command(), "level raised"),
            Some(common) => (common.command(), "version set"),
            // This tests the agreed level.
            None if published.level > Level::FIRST => {
                (command_of(published.level), "command of the level used")
            }
            None => return None,
        };
        let (command, by_leader_of) = (Box::new(command), running.leads_term());
        Some((MemberEffect::Propose { command, by_leader_of }, what))
    }

    /// What a member answers; `None` if it does not answer.
    fn known_by(&self, id: NodeId, asked_by: NodeId) -> Option<Common> {
        let reached = id == asked_by
            || self.network.carries(asked_by, id) && self.network.carries(id, asked_by);
        let answers = self.running(id).is_some() && self.paused(id).is_none() && reached;
        answers.then(|| Common { version: VERSION, level: self.members[&id].level })
    }

    /// The level that a member uses; the newest if it does not run.
    pub(crate) fn level_at(&self, id: NodeId) -> Level {
        let running = self.members.get(&id).and_then(|member| member.running.as_ref());
        running.map_or(Level::NEWEST, |running| running.machine.published().level)
    }

    /// Stops a member whose program is too old for the cluster. Only a removed member may be that
    /// old.
    pub(super) fn is_too_old(&mut self, id: NodeId) -> Result<(), Violation> {
        let newest = self.newest();
        if newest.voters.contains(&id) || newest.learners.contains(&id) {
            return Err(Violation(format!("the cluster uses a command unknown to {id}")));
        }
        self.members.get_mut(&id).expect("the member exists").removed = true;
        self.crash(id)
    }
}

/// A command that needs this level and changes nothing. If authentication is enabled, the last one
/// is refused, because no user sends it.
fn command_of(level: Level) -> Command {
    if level > Level(1) {
        return Command { auth_disable: Some(AuthDisableRequest {}), ..Command::default() };
    }
    let ver = VERSION.to_string();
    let downgrade_version_test = Some(DowngradeVersionTestRequest { ver });
    Command { downgrade_version_test, ..Command::default() }
}
