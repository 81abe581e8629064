//! Members whose programs have different versions, as during an upgrade or a downgrade.
//!
//! Some members start with an older program, and get a newer one at a later restart. The upkeep of
//! the leader raises the version and the level. During a downgrade, members restart with the
//! version before. The model knows the result of each command at each level.

use proto::etcdserverpb::{AuthDisableRequest, DowngradeVersionTestRequest};
use state::{Command, CommonVersion, Level, Published, Version, downgrade_to};
use units::NodeId;

use super::World;
use crate::checks::{Violation, ensure};
use crate::member::NEWEST;
use crate::workload::setup;

/// The version before the newest one.
const FORMER: Version = Version { major: 3, minor: 6, patch: 0 };

/// Older programs, the oldest first. A run has those of one row. No cluster of etcdd has the former
/// version at the first level, because that combination stands for etcd's rules of that version.
const OLDER: [[CommonVersion; 2]; 2] = [
    [CommonVersion { level: Level::FIRST, ..NEWEST }, CommonVersion { level: Level(1), ..NEWEST }],
    [
        CommonVersion { version: FORMER, level: Level(1) },
        CommonVersion { level: Level(1), ..NEWEST },
    ],
];

impl World {
    /// The commands in the founders' log. If all members have the newest program, clients find
    /// users and roles. Otherwise the administrator creates them when the level allows it.
    pub(super) fn former_commands(&self) -> Vec<Command> {
        let [oldest, _] = self.older_programs();
        // A leader sets the first level if it misses the answers about levels.
        if self.parameters.mixed && oldest.version == FORMER {
            return vec![oldest.command()];
        }
        match (self.parameters.mixed, self.parameters.users) {
            (false, true) => [NEWEST.command()].into_iter().chain(setup()).collect(),
            (false, false) if self.parameters.failover.at_newest_level => vec![NEWEST.command()],
            _ => Vec::new(),
        }
    }

    /// Gives some of the founding members an older program.
    pub(super) fn draw_program(&mut self, id: NodeId) {
        let mut random = self.root.stream("program", id.0);
        if self.parameters.mixed && random.permille(500) {
            let older = self.older_programs();
            self.members.get_mut(&id).expect("the member exists").program = *random.pick(&older);
        }
    }

    fn older_programs(&self) -> [CommonVersion; 2] {
        *self.root.stream("older programs", 0).pick(&OLDER)
    }

    /// Gives some members a newer program when they restart, and all the former one during a
    /// downgrade.
    pub(super) fn replace_program(&mut self, id: NodeId) {
        let is_downgraded = self.awaits_downgrade(id);
        let member = self.members.get_mut(&id).expect("the member exists");
        let is_old =
            self.parameters.mixed && member.incarnation > 0 && member.program.level < Level::NEWEST;
        member.program = if is_downgraded {
            CommonVersion { version: FORMER, ..member.program }
        } else if is_old && member.random.permille(500) {
            NEWEST
        } else {
            return;
        };
        self.log.add(self.now, || format!("{id} has the program {}", member.program));
        self.note("program replaced");
    }

    /// Decides whether a member starts with the rules for a lost leader, in the runs in which
    /// some do not. They need no level, so a member can lose them again at a later start.
    pub(super) fn draw_binding(&mut self, id: NodeId) {
        let permille = self.parameters.failover.unbound_permille;
        let mut random = self.root.stream("binding", id.0 << 16 | self.members[&id].incarnation);
        if permille > 0 {
            self.member(id).binds = !random.permille(permille);
        }
        if !self.members[&id].binds {
            self.note("start without binding");
            self.log.add(self.now, || format!("{id} binds no proposals"));
        }
    }

    /// Enables a downgrade, or restarts the member for the one that is enabled. Returns whether
    /// either is possible.
    pub(crate) fn downgrade(&mut self, id: NodeId) -> Result<bool, Violation> {
        let Some(state) = self.newest_state.as_ref() else { return Ok(false) };
        let is_newest =
            (state.cluster_version, state.level) == (Some(NEWEST.version), NEWEST.level);
        if is_newest && state.downgrade.is_none() {
            self.propose(id, downgrade_to(Some(FORMER)), None)?;
        } else if self.awaits_downgrade(id) {
            self.kill(id)?;
            self.start(id)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Whether the cluster has lowered its version, and the member has not.
    pub(crate) fn awaits_downgrade(&self, id: NodeId) -> bool {
        let is_lowered =
            |state: &Published| [state.downgrade, state.cluster_version] == [Some(FORMER); 2];
        self.newest_state.as_deref().is_some_and(is_lowered)
            && self.members[&id].program.version != FORMER
    }

    /// Has a member propose a command that needs the level that it uses.
    pub(crate) fn use_level(&mut self, id: NodeId) -> Result<(), Violation> {
        let level = self.level_at(id);
        if level == Level::FIRST {
            return Ok(());
        }
        self.note("command of the level used");
        self.propose(id, command_of(level), None)
    }

    /// Checks the newest state of the cluster. All members must support its version and its level,
    /// and a downgrade must not end before it is complete.
    pub(super) fn check_programs(&mut self, state: &Published) -> Result<(), Violation> {
        let was_enabled = self.newest_state.as_ref().is_some_and(|it| it.downgrade.is_some());
        let has_ended = was_enabled && state.downgrade.is_none();
        for id in state.members.current.keys() {
            let CommonVersion { version, level } = self.members[id].program;
            ensure!(state.level <= level, "the level is {}, but {id} has {level}", state.level);
            // A later member can have joined while the leader's decision was on its way.
            if id.0 <= self.parameters.members as u64 {
                let used = state.cluster_version;
                ensure!(used <= Some(version), "the version is {used:?}, but {id} has {version}");
                ensure!(
                    !has_ended || version == FORMER,
                    "a downgrade ends while {id} has {version}"
                );
            }
        }
        if has_ended {
            self.note("downgrade ended");
        }
        if self.newest_state.as_ref().is_some_and(|former| former.level < state.level) {
            self.note("level raised");
        }
        Ok(())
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
    let ver = NEWEST.version.to_string();
    let downgrade_version_test = Some(DowngradeVersionTestRequest { ver });
    Command { downgrade_version_test, ..Command::default() }
}
