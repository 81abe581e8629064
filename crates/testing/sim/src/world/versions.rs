//! Simulates members that run different releases, as during a rolling upgrade or a downgrade.
//!
//! A release has an etcd version and a command level. Some members start with an older release, and
//! get a newer one at a later restart. The leader's `upkeep` raises the cluster's version and
//! level. During a downgrade, members restart with the previous version. The model knows the result
//! of each command at each level.

use proto::etcdserverpb::{AuthDisableRequest, DowngradeVersionTestRequest};
use state::{Command, CommonVersion, Level, Published, Version, downgrade_to};
use units::NodeId;

use super::World;
use crate::checks::{Violation, ensure};
use crate::member::NEWEST;
use crate::workload::auth_setup;

/// The version before the newest one.
const PREVIOUS: Version = Version { major: 3, minor: 6, patch: 0 };

/// Older releases, oldest first. A run uses those of one row. No etcdd cluster has the previous
/// version at the first level, because that combination stands for etcd's own rules of that
/// version.
const OLDER_RELEASES: [[CommonVersion; 2]; 2] = [
    [CommonVersion { level: Level::FIRST, ..NEWEST }, CommonVersion { level: Level(1), ..NEWEST }],
    [
        CommonVersion { version: PREVIOUS, level: Level(1) },
        CommonVersion { level: Level(1), ..NEWEST },
    ],
];

impl World {
    /// Returns the commands in the bootstrap log. If all members run the newest release, these
    /// create the users and roles of runs with auth. Otherwise the administrator creates them once
    /// the level allows it.
    pub(super) fn initial_commands(&self) -> Vec<Command> {
        let [oldest, _] = self.older_releases();
        // A leader sets the first level if its peers' responses about their levels are lost.
        if self.parameters.mixed_versions && oldest.version == PREVIOUS {
            return vec![oldest.command()];
        }
        match (self.parameters.mixed_versions, self.parameters.users) {
            (false, true) => [NEWEST.command()].into_iter().chain(auth_setup()).collect(),
            (false, false) if self.parameters.failover.at_newest_level => vec![NEWEST.command()],
            _ => Vec::new(),
        }
    }

    /// Randomly gives a bootstrap member an older release, in runs with mixed versions.
    pub(super) fn draw_release(&mut self, id: NodeId) {
        let mut random = self.root.stream("program", id.0);
        if self.parameters.mixed_versions && random.permille(500) {
            let older = self.older_releases();
            self.members.get_mut(&id).expect("the member exists").release = *random.pick(&older);
        }
    }

    fn older_releases(&self) -> [CommonVersion; 2] {
        *self.root.stream("older programs", 0).pick(&OLDER_RELEASES)
    }

    /// Sometimes upgrades a restarting member to the newest release. During a downgrade, gives it
    /// the previous version.
    pub(super) fn update_release(&mut self, id: NodeId) {
        let is_downgraded = self.awaits_downgrade(id);
        let member = self.members.get_mut(&id).expect("the member exists");
        let is_old = self.parameters.mixed_versions
            && member.incarnation > 0
            && member.release.level < Level::NEWEST;
        member.release = if is_downgraded {
            CommonVersion { version: PREVIOUS, ..member.release }
        } else if is_old && member.random.permille(500) {
            NEWEST
        } else {
            return;
        };
        self.log.add(self.now, || format!("{id} has the program {}", member.release));
        self.count("program replaced");
    }

    /// Decides whether a member starts with failover handling, which binds proposals to a term.
    /// That needs no command level, so a member can lose it again at a later restart.
    pub(super) fn draw_term_binding(&mut self, id: NodeId) {
        let permille = self.parameters.failover.unbound_permille;
        let mut random = self.root.stream("binding", id.0 << 16 | self.members[&id].incarnation);
        if permille > 0 {
            self.member(id).binds_proposals = !random.permille(permille);
        }
        if !self.members[&id].binds_proposals {
            self.count("start without binding");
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
            self.propose(id, downgrade_to(Some(PREVIOUS)), None)?;
        } else if self.awaits_downgrade(id) {
            self.kill(id)?;
            self.start(id)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Returns whether the cluster has lowered its version for a downgrade, and the member still
    /// runs the newer one.
    pub(crate) fn awaits_downgrade(&self, id: NodeId) -> bool {
        let is_lowered =
            |state: &Published| [state.downgrade, state.cluster_version] == [Some(PREVIOUS); 2];
        self.newest_state.as_deref().is_some_and(is_lowered)
            && self.members[&id].release.version != PREVIOUS
    }

    /// Has a member propose a command that requires its current command level.
    pub(crate) fn propose_at_level(&mut self, id: NodeId) -> Result<(), Violation> {
        let level = self.level_at(id);
        if level == Level::FIRST {
            return Ok(());
        }
        self.count("command of the level used");
        self.propose(id, command_for(level), None)
    }

    /// Checks the newest state of the cluster. All members must support its version and its command
    /// level, and a downgrade must not end before it is complete.
    pub(super) fn check_versions(&mut self, state: &Published) -> Result<(), Violation> {
        let was_enabled = self.newest_state.as_ref().is_some_and(|it| it.downgrade.is_some());
        let has_ended = was_enabled && state.downgrade.is_none();
        for id in state.members.current.keys() {
            let CommonVersion { version, level } = self.members[id].release;
            ensure!(state.level <= level, "the level is {}, but {id} has {level}", state.level);
            // A member that was added later can have joined while the leader's decision was in
            // flight, so check only the bootstrap members.
            if id.0 <= self.parameters.members as u64 {
                let used = state.cluster_version;
                ensure!(used <= Some(version), "the version is {used:?}, but {id} has {version}");
                ensure!(
                    !has_ended || version == PREVIOUS,
                    "a downgrade ends while {id} has {version}"
                );
            }
        }
        if has_ended {
            self.count("downgrade ended");
        }
        if self.newest_state.as_ref().is_some_and(|previous| previous.level < state.level) {
            self.count("level raised");
        }
        Ok(())
    }

    /// Returns a member's current command level, or the newest level if it is not running.
    pub(crate) fn level_at(&self, id: NodeId) -> Level {
        let running = self.members.get(&id).and_then(|member| member.running.as_ref());
        running.map_or(Level::NEWEST, |running| running.store.published().level)
    }

    /// Stops a member whose release is too old for the cluster. Only a removed member may be that
    /// old.
    pub(super) fn stop_too_old(&mut self, id: NodeId) -> Result<(), Violation> {
        let newest = self.newest_conf();
        if newest.voters.contains(&id) || newest.learners.contains(&id) {
            return Err(Violation(format!("the cluster uses a command unknown to {id}")));
        }
        self.members.get_mut(&id).expect("the member exists").removed = true;
        self.crash(id)
    }
}

/// Returns a command that requires this level and changes nothing. If authentication is enabled,
/// the `auth_disable` command is refused, because it names no user.
fn command_for(level: Level) -> Command {
    if level > Level(1) {
        return Command { auth_disable: Some(AuthDisableRequest {}), ..Command::default() };
    }
    let ver = NEWEST.version.to_string();
    let downgrade_version_test = Some(DowngradeVersionTestRequest { ver });
    Command { downgrade_version_test, ..Command::default() }
}
