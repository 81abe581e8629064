//! How far the move of a cluster has come, and its next step.

use client::Client;

use super::hashes::hashes;
use super::inventory::{
    ClusterInventory, InventoryEntry, MigrateError, MigrateOptions, Program, called,
};
use super::state::{self, odd_ones};
use crate::QueryError;
use crate::shell::addressed;

/// The next step in a closed cluster. Scripts may wait for these words.
const NOTHING: &str = "nothing; to go back to etcd, run `etcdctl migrate reopen`";

/// The programs and the hashes of all members.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Progress {
    /// Which programs can be members.
    pub state: ClusterState,
    /// The revision of the hashes.
    pub revision: i64,
    /// The members, in the order of their ids.
    pub members: Vec<MemberProgress>,
    /// A sentence for each member that differs in its keys, revision, leases, users or roles.
    pub differences: Vec<String>,
    /// A sentence for each error that a member reports, or that has prevented the comparison.
    pub problems: Vec<String>,
    /// The flags that make a command act on this cluster.
    flags: Vec<String>,
}

/// Which programs can be members of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClusterState {
    /// No member that answers runs etcdd.
    OnlyEtcd,
    /// etcdd, and etcd with this version, such as `3.5`.
    Open(String),
    /// Only etcdd.
    Closed,
}

/// The program and the hash of a member.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct MemberProgress {
    /// The id of the member.
    pub id: u64,
    /// Its name; empty if it has never started.
    pub name: String,
    /// The program that it runs.
    pub program: Program,
    /// The hash of its keys, or why there is none.
    pub hash: Result<u32, QueryError>,
    /// Whether it is a learner.
    pub is_learner: bool,
    /// Whether it says that it leads.
    pub is_leader: bool,
}

/// Finds out which program each member runs, and compares their states.
///
/// # Errors
///
/// If the members cannot be listed, if the user is not root, or if they have compacted different
/// revisions for several seconds.
pub async fn status(client: &Client, options: &MigrateOptions) -> Result<Progress, MigrateError> {
    let mut inventory = ClusterInventory::take(client, options).await?;
    inventory.find_etcdd().await?;
    Progress::of(&inventory).await
}

impl Progress {
    /// Whether all members that have a hash have the same one.
    #[must_use]
    pub fn has_equal_hashes(&self) -> bool {
        let mut hashes = self.members.iter().filter_map(|member| member.hash.as_ref().ok());
        let first = hashes.next();
        hashes.all(|hash| Some(hash) == first)
    }

    /// Whether all members serve and are known to be equal, so that one of them may be stopped.
    #[must_use]
    pub fn is_safe(&self) -> bool {
        let is_well =
            |one: &MemberProgress| one.hash.is_ok() && one.program != Program::Unreachable;
        self.has_equal_states() && self.problems.is_empty() && self.members.iter().all(is_well)
    }

    /// Whether no difference was found.
    #[must_use]
    pub fn has_equal_states(&self) -> bool {
        self.has_equal_hashes() && self.differences.is_empty()
    }

    /// What the operator does next.
    #[must_use]
    pub fn next_step(&self) -> String {
        let advice = self.advice();
        if advice == NOTHING { advice } else { addressed(&advice, &self.flags) }
    }

    fn advice(&self) -> String {
        let members = &self.members;
        if !self.has_equal_states() {
            return self.remedy();
        }
        if let Some(member) = members.iter().find(|one| one.program == Program::Unreachable) {
            return format!(
                "start {}, and let its peers reach it; stop no other member",
                member.called()
            );
        }
        if let Some(problem) = self.problems.first() {
            return format!("mend this before you change another member: {problem}");
        }
        if let Some(why) = members.iter().find_map(MemberProgress::lack_of_hash) {
            return format!("repeat this command before you change a member: {why}");
        }
        if let Some(learner) = members.iter().find(|member| member.is_learner) {
            let (called, id) = (learner.called(), learner.id);
            return format!("make {called} a voter: `etcdctl member promote {id:x}`");
        }
        self.next_replacement()
    }

    /// Names the next member to replace. The state of a mixed cluster does not show in which
    /// direction it is being migrated, so this gives the step for each.
    fn next_replacement(&self) -> String {
        // The leader comes last, so that there is only one election.
        let next_running = |runs: fn(&Program) -> bool| {
            let running = self.members.iter().filter(|member| runs(&member.program));
            running.min_by_key(|member| member.is_leader).map(MemberProgress::called)
        };
        let forward = match (&self.state, next_running(|it| matches!(it, Program::Etcd(_)))) {
            (ClusterState::Closed, _) => return NOTHING.to_owned(),
            (ClusterState::OnlyEtcd, Some(member)) => {
                format!("run `etcdctl migrate check`, then replace {member} with etcdd")
            }
            (_, Some(member)) => format!("replace {member} with etcdd"),
            (_, None) => "run `etcdctl migrate finish`".to_owned(),
        };
        match next_running(|it| *it == Program::Etcdd) {
            Some(member) => format!("{forward}; to go back to etcd instead, convert {member}"),
            None => format!("{forward}; to stay on etcd instead, do nothing"),
        }
    }

    pub(super) async fn of(inventory: &ClusterInventory) -> Result<Self, MigrateError> {
        let hashes = hashes(inventory).await?;
        let hashed = inventory.members.iter().zip(&hashes.of_members);
        let (hashed, values): (Vec<_>, Vec<u32>) =
            hashed.filter_map(|(member, hash)| Some((member, *hash.as_ref().ok()?))).unzip();
        let mut differences = odd_ones(&hashed, &values, "keys");
        let mut problems: Vec<String> = inventory.members.iter().flat_map(reported).collect();
        // Without a leader, no member can show that it is up to date.
        if inventory.contacts().all(|contact| contact.status.leader != 0) {
            match state::differences(inventory).await {
                Ok(found) => differences.extend(found),
                Err(why) => problems.push(why.to_string()),
            }
        }
        let state = match (&inventory.etcdd, &inventory.open) {
            (None, _) => open_version(inventory).map_or(ClusterState::OnlyEtcd, ClusterState::Open),
            (Some(_), Some(version)) => ClusterState::Open(version.clone()),
            (Some(_), None) => ClusterState::Closed,
        };
        let members = inventory.members.iter().zip(hashes.of_members).map(|(member, hash)| {
            let id = member.listed.id;
            MemberProgress {
                id,
                name: member.listed.name.clone(),
                program: member.program.clone(),
                hash,
                is_learner: member.listed.is_learner,
                is_leader: member.contact.as_ref().is_some_and(|one| one.status.leader == id),
            }
        });
        let (revision, flags) = (hashes.revision, inventory.flags.clone());
        Ok(Self { state, revision, members: members.collect(), differences, problems, flags })
    }

    /// Why the cluster must not be closed, as far as the comparison tells. The cluster itself
    /// refuses members that are unreachable or run etcd.
    pub(super) fn obstacles_to_finish(&self) -> Vec<String> {
        let differ = (!self.has_equal_hashes())
            .then(|| format!("the hashes differ at revision {}", self.revision));
        let etcdds = self.members.iter().filter(|member| member.program == Program::Etcdd);
        let found = self.differences.iter().chain(&self.problems).cloned();
        differ
            .into_iter()
            .chain(found)
            .chain(etcdds.filter_map(MemberProgress::lack_of_hash))
            .collect()
    }

    /// The next step if hashes differ. While etcd is a member, a majority proves nothing, because
    /// all members that run one program can be wrong in the same way.
    fn remedy(&self) -> String {
        if self.state == ClusterState::Closed {
            return "run `etcdctl member repair ID` for each member that differs".to_owned();
        }
        "save a snapshot of each member; then remove the members with wrong data, and add them \
         again with empty directories"
            .to_owned()
    }
}

/// A sentence for each error in the status of a member.
fn reported(member: &InventoryEntry) -> impl Iterator<Item = String> {
    let errors = member.contact.iter().flat_map(|contact| &contact.status.errors);
    errors.map(|error| {
        let error = error.trim().replace(char::is_control, " ");
        format!("{} reports: {error}", called(member.listed.id, &member.listed.name))
    })
}

impl MemberProgress {
    fn called(&self) -> String {
        called(self.id, &self.name)
    }

    fn lack_of_hash(&self) -> Option<String> {
        let why = self.hash.as_ref().err()?;
        Some(format!("{} has no hash ({why})", self.called()))
    }
}

/// The version of the members that run etcd, if a member runs etcdd but is out of service.
fn open_version(inventory: &ClusterInventory) -> Option<String> {
    inventory.members.iter().find(|member| member.program == Program::Etcdd)?;
    let [major, minor, _] =
        inventory.members.iter().filter_map(|one| one.program.release()).min()?;
    Some(format!("{major}.{minor}"))
}

#[cfg(test)]
mod tests {
    use super::{ClusterState, MemberProgress, Program, Progress};

    /// An open cluster in which the first member leads. The first `etcds` members run etcd.
    fn cluster(etcds: u64) -> Progress {
        let member = |id| MemberProgress {
            id,
            name: format!("m{id}"),
            program: if id <= etcds { Program::Etcd("3.6.14".to_owned()) } else { Program::Etcdd },
            hash: Ok(7),
            is_learner: false,
            is_leader: id == 1,
        };
        let state = ClusterState::Open("3.6".to_owned());
        let (members, flags) = ((1..=3).map(member).collect(), vec!["--endpoints=a".to_owned()]);
        Progress { state, revision: 9, members, differences: vec![], problems: vec![], flags }
    }

    #[test]
    fn the_leader_is_replaced_last_and_then_the_cluster_is_closed() {
        let before = Progress { state: ClusterState::OnlyEtcd, ..cluster(3) };
        assert!(before.next_step().contains("migrate check"));
        assert!(cluster(2).next_step().starts_with("replace member 2 (m2) with etcdd;"));
        assert!(cluster(1).next_step().starts_with("replace member 1 (m1) with etcdd;"));
        assert!(cluster(0).next_step().contains("migrate finish"));
        assert!(cluster(0).obstacles_to_finish().is_empty());
        let after = Progress { state: ClusterState::Closed, ..cluster(0) };
        assert!(after.next_step().starts_with("nothing"));
    }

    #[test]
    fn a_mixed_cluster_also_names_the_next_step_of_a_rollback() {
        let back = "; to go back to etcd instead, convert member";
        assert!(cluster(0).next_step().ends_with(&format!("{back} 2 (m2)")));
        assert!(cluster(2).next_step().ends_with(&format!("{back} 3 (m3)")));
        assert!(cluster(3).next_step().ends_with("; to stay on etcd instead, do nothing"));
    }

    #[test]
    fn no_member_is_replaced_while_another_one_needs_attention() {
        let mut progress = cluster(1);
        progress.members[2].is_learner = true;
        assert!(progress.next_step().ends_with("etcdctl --endpoints=a member promote 3`"));
        assert!(progress.is_safe());
        progress.members[2].hash = Err(crate::QueryError::other("it is behind"));
        assert!(progress.has_equal_hashes() && !progress.is_safe());
        assert!(progress.next_step().starts_with("repeat this command"));
        assert_eq!(progress.obstacles_to_finish(), ["member 3 (m3) has no hash (it is behind)"]);
        progress.members[2].program = Program::Unreachable;
        assert!(progress.next_step().starts_with("start member 3 (m3)"));
        progress.members[1].hash = Ok(8);
        assert!(!progress.has_equal_hashes());
        assert!(progress.next_step().starts_with("save a snapshot"));
        assert_eq!(progress.obstacles_to_finish(), ["the hashes differ at revision 9"]);
    }
}
