//! The progress of a migration from etcd to etcdd, and the operator's next step.

use client::Client;

use super::hashes::fetch_hashes;
use super::inventory::{
    ClusterInventory, InventoryEntry, MemberSoftware, MigrateError, MigrateOptions, display_name,
};
use super::state::{self, describe_outliers};
use crate::QueryError;
use crate::shell::with_flags;

/// The next step in an etcdd-only cluster. Scripts may wait for this exact text.
const NOTHING_TO_DO: &str = "nothing; to go back to etcd, run `etcdctl migrate reopen`";

/// The state of a migration, with the software and the keyspace hash of each member.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct MigrationProgress {
    /// Which software can join the cluster.
    pub state: MigrationState,
    /// The revision of the hashes.
    pub revision: i64,
    /// The members, sorted by ID.
    pub members: Vec<MemberProgress>,
    /// A message for each member that differs in its keys, revision, leases, users or roles.
    pub differences: Vec<String>,
    /// A message for each error that a member reports, or that prevented the comparison.
    pub problems: Vec<String>,
    /// The flags that direct an `etcdctl` command to this cluster.
    etcdctl_flags: Vec<String>,
}

/// Which server software a cluster's members can run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MigrationState {
    /// No responding member runs etcdd.
    EtcdOnly,
    /// Members can run etcdd, or this etcd version, such as `3.5`.
    Mixed(String),
    /// Members can run only etcdd.
    EtcddOnly,
}

/// The migration status of one member.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct MemberProgress {
    /// The member ID.
    pub id: u64,
    /// The member's name. Empty if it has never started.
    pub name: String,
    /// The software that the member runs.
    pub software: MemberSoftware,
    /// The member's keyspace hash, or the reason why there is none.
    pub hash: Result<u32, QueryError>,
    /// Whether the member is a learner.
    pub is_learner: bool,
    /// Whether the member reports itself as the leader.
    pub is_leader: bool,
}

/// Determines which software each member runs, and compares the members' data.
///
/// # Errors
///
/// Fails if the members cannot be listed, if the user is not root, or if the members' compacted
/// revisions keep differing for several seconds.
pub async fn status(
    client: &Client,
    options: &MigrateOptions,
) -> Result<MigrationProgress, MigrateError> {
    let mut inventory = ClusterInventory::collect(client, options).await?;
    inventory.find_etcdd().await?;
    MigrationProgress::from_inventory(&inventory).await
}

impl MigrationProgress {
    /// Returns whether all members that have a hash have the same one.
    #[must_use]
    pub fn has_equal_hashes(&self) -> bool {
        let mut hashes = self.members.iter().filter_map(|member| member.hash.as_ref().ok());
        let first = hashes.next();
        hashes.all(|hash| Some(hash) == first)
    }

    /// Returns whether it is safe to stop a member: all members serve, and are known to be
    /// consistent.
    #[must_use]
    pub fn is_safe(&self) -> bool {
        let is_healthy = |candidate: &MemberProgress| {
            candidate.hash.is_ok() && candidate.software != MemberSoftware::Unreachable
        };
        self.has_equal_states() && self.problems.is_empty() && self.members.iter().all(is_healthy)
    }

    /// Returns whether the comparison found no difference between the members.
    #[must_use]
    pub fn has_equal_states(&self) -> bool {
        self.has_equal_hashes() && self.differences.is_empty()
    }

    /// Returns the instruction for the operator's next step.
    #[must_use]
    pub fn next_step(&self) -> String {
        let advice = self.advice();
        if advice == NOTHING_TO_DO { advice } else { with_flags(&advice, &self.etcdctl_flags) }
    }

    fn advice(&self) -> String {
        let members = &self.members;
        if !self.has_equal_states() {
            return self.divergence_remedy();
        }
        if let Some(member) =
            members.iter().find(|candidate| candidate.software == MemberSoftware::Unreachable)
        {
            return format!(
                "start {}, and let its peers reach it; stop no other member",
                member.display_name()
            );
        }
        if let Some(problem) = self.problems.first() {
            return format!("mend this before you change another member: {problem}");
        }
        if let Some(reason) = members.iter().find_map(MemberProgress::missing_hash_message) {
            return format!("repeat this command before you change a member: {reason}");
        }
        if let Some(learner) = members.iter().find(|member| member.is_learner) {
            let name = learner.display_name();
            let id = learner.id;
            return format!("make {name} a voter: `etcdctl member promote {id:x}`");
        }
        self.next_replacement()
    }

    /// Returns the instruction to replace the next member. A mixed cluster may be migrating in
    /// either direction, so the instruction covers both.
    fn next_replacement(&self) -> String {
        // Replace the leader last, so that there is only one election.
        let next_member_running = |runs: fn(&MemberSoftware) -> bool| {
            let running = self.members.iter().filter(|member| runs(&member.software));
            running.min_by_key(|member| member.is_leader).map(MemberProgress::display_name)
        };
        let forward_step = match (
            &self.state,
            next_member_running(|software| matches!(software, MemberSoftware::Etcd(_))),
        ) {
            (MigrationState::EtcddOnly, _) => return NOTHING_TO_DO.to_owned(),
            (MigrationState::EtcdOnly, Some(member)) => {
                format!("run `etcdctl migrate check`, then replace {member} with etcdd")
            }
            (_, Some(member)) => format!("replace {member} with etcdd"),
            (_, None) => "run `etcdctl migrate finish`".to_owned(),
        };
        match next_member_running(|software| *software == MemberSoftware::Etcdd) {
            Some(member) => format!("{forward_step}; to go back to etcd instead, convert {member}"),
            None => format!("{forward_step}; to stay on etcd instead, do nothing"),
        }
    }

    pub(super) async fn from_inventory(inventory: &ClusterInventory) -> Result<Self, MigrateError> {
        let hashes = fetch_hashes(inventory).await?;
        let hashed = inventory.members.iter().zip(&hashes.by_member);
        let (hashed, hash_values): (Vec<_>, Vec<u32>) =
            hashed.filter_map(|(member, hash)| Some((member, *hash.as_ref().ok()?))).unzip();
        let mut differences = describe_outliers(&hashed, &hash_values, "keys");
        let mut problems: Vec<String> =
            inventory.members.iter().flat_map(reported_errors).collect();
        // Compare the remaining state only if every responding member has a leader, because the
        // comparison needs linearizable reads.
        if inventory.connections().all(|connection| connection.status.leader != 0) {
            match state::find_differences(inventory).await {
                Ok(state_differences) => differences.extend(state_differences),
                Err(reason) => problems.push(reason.to_string()),
            }
        }
        let state = match (&inventory.etcdd_member, &inventory.joinable_etcd_version) {
            (None, _) => oldest_etcd_version(inventory)
                .map_or(MigrationState::EtcdOnly, MigrationState::Mixed),
            (Some(_), Some(version)) => MigrationState::Mixed(version.clone()),
            (Some(_), None) => MigrationState::EtcddOnly,
        };
        let members = inventory.members.iter().zip(hashes.by_member).map(|(member, hash)| {
            let id = member.list_entry.id;
            MemberProgress {
                id,
                name: member.list_entry.name.clone(),
                software: member.software.clone(),
                hash,
                is_learner: member.list_entry.is_learner,
                is_leader: member
                    .connection
                    .as_ref()
                    .is_some_and(|candidate| candidate.status.leader == id),
            }
        });
        let revision = hashes.revision;
        let etcdctl_flags = inventory.etcdctl_flags.clone();
        Ok(Self {
            state,
            revision,
            members: members.collect(),
            differences,
            problems,
            etcdctl_flags,
        })
    }

    /// Returns the reasons why the migration must not be finished, as found by comparing the
    /// members. Members that are unreachable or still run etcd are not listed, because the server
    /// checks for those itself.
    pub(super) fn reasons_not_to_finish(&self) -> Vec<String> {
        let mismatch = (!self.has_equal_hashes())
            .then(|| format!("the hashes differ at revision {}", self.revision));
        let etcdd_members =
            self.members.iter().filter(|member| member.software == MemberSoftware::Etcdd);
        let messages = self.differences.iter().chain(&self.problems).cloned();
        mismatch
            .into_iter()
            .chain(messages)
            .chain(etcdd_members.filter_map(MemberProgress::missing_hash_message))
            .collect()
    }

    /// Returns the next step if the members' data differs. While any member runs etcd, the majority
    /// cannot be trusted, because all members that run the same software can be wrong in the same
    /// way.
    fn divergence_remedy(&self) -> String {
        if self.state == MigrationState::EtcddOnly {
            return "run `etcdctl member repair ID` for each member that differs".to_owned();
        }
        "save a snapshot of each member; then remove the members with wrong data, and add them \
         again with empty directories"
            .to_owned()
    }
}

/// Returns a message for each error in a member's status.
fn reported_errors(member: &InventoryEntry) -> impl Iterator<Item = String> {
    let errors = member.connection.iter().flat_map(|connection| &connection.status.errors);
    errors.map(|error| {
        let error = error.trim().replace(char::is_control, " ");
        format!("{} reports: {error}", display_name(member.list_entry.id, &member.list_entry.name))
    })
}

impl MemberProgress {
    fn display_name(&self) -> String {
        display_name(self.id, &self.name)
    }

    fn missing_hash_message(&self) -> Option<String> {
        let reason = self.hash.as_ref().err()?;
        Some(format!("{} has no hash ({reason})", self.display_name()))
    }
}

/// Returns the oldest etcd minor version among the members, or `None` if no member runs etcdd. This
/// is used if the members that run etcdd are out of service (they serve no clients), and so cannot
/// report which etcd version may join.
fn oldest_etcd_version(inventory: &ClusterInventory) -> Option<String> {
    inventory.members.iter().find(|member| member.software == MemberSoftware::Etcdd)?;
    let [major, minor, _] =
        inventory.members.iter().filter_map(|candidate| candidate.software.release()).min()?;
    Some(format!("{major}.{minor}"))
}

#[cfg(test)]
mod tests {
    use super::{MemberProgress, MemberSoftware, MigrationProgress, MigrationState};

    /// Returns a mixed cluster that member 1 leads. The first `etcd_count` members run etcd.
    fn cluster(etcd_count: u64) -> MigrationProgress {
        let member = |id| MemberProgress {
            id,
            name: format!("m{id}"),
            software: if id <= etcd_count {
                MemberSoftware::Etcd("3.6.14".to_owned())
            } else {
                MemberSoftware::Etcdd
            },
            hash: Ok(7),
            is_learner: false,
            is_leader: id == 1,
        };
        let state = MigrationState::Mixed("3.6".to_owned());
        let members = (1..=3).map(member).collect();
        let etcdctl_flags = vec!["--endpoints=a".to_owned()];
        MigrationProgress {
            state,
            revision: 9,
            members,
            differences: vec![],
            problems: vec![],
            etcdctl_flags,
        }
    }

    #[test]
    fn the_leader_is_replaced_last_and_then_the_migration_is_finished() {
        let before = MigrationProgress { state: MigrationState::EtcdOnly, ..cluster(3) };
        assert!(before.next_step().contains("migrate check"));
        assert!(cluster(2).next_step().starts_with("replace member 2 (m2) with etcdd;"));
        assert!(cluster(1).next_step().starts_with("replace member 1 (m1) with etcdd;"));
        assert!(cluster(0).next_step().contains("migrate finish"));
        assert!(cluster(0).reasons_not_to_finish().is_empty());
        let after = MigrationProgress { state: MigrationState::EtcddOnly, ..cluster(0) };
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
        assert_eq!(progress.reasons_not_to_finish(), ["member 3 (m3) has no hash (it is behind)"]);
        progress.members[2].software = MemberSoftware::Unreachable;
        assert!(progress.next_step().starts_with("start member 3 (m3)"));
        progress.members[1].hash = Ok(8);
        assert!(!progress.has_equal_hashes());
        assert!(progress.next_step().starts_with("save a snapshot"));
        assert_eq!(progress.reasons_not_to_finish(), ["the hashes differ at revision 9"]);
    }
}
