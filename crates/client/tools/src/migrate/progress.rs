//! How far the move of a cluster has come, and its next step.

use client::Client;

use super::hashes::hashes;
use super::survey::{MigrateError, MigrateOptions, Program, Survey, called};

/// The programs and the hashes of all members.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// Which programs can be members.
    pub state: ClusterState,
    /// The revision of the hashes.
    pub revision: i64,
    /// The members, in the order of their ids.
    pub members: Vec<MemberProgress>,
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
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberProgress {
    /// The id of the member.
    pub id: u64,
    /// Its name; empty if it has never started.
    pub name: String,
    /// The program that it runs.
    pub program: Program,
    /// The hash of its keys, or why there is none.
    pub hash: Result<u32, String>,
    /// Whether it is a learner.
    pub is_learner: bool,
    /// Whether it says that it leads.
    pub is_leader: bool,
}

/// Finds out which program each member runs, and gets their hashes at one revision.
///
/// # Errors
///
/// If the members cannot be listed, if the user is not root, or if they have compacted different
/// revisions for several seconds.
pub async fn status(client: &Client, options: &MigrateOptions) -> Result<Progress, MigrateError> {
    let mut survey = Survey::take(client, options).await?;
    survey.find_etcdd().await?;
    Progress::of(&survey).await
}

impl Progress {
    /// Whether all members that have a hash have the same one.
    #[must_use]
    pub fn has_equal_hashes(&self) -> bool {
        let mut hashes = self.members.iter().filter_map(|member| member.hash.as_ref().ok());
        let first = hashes.next();
        hashes.all(|hash| Some(hash) == first)
    }

    /// What the operator does next.
    #[must_use]
    pub fn next_step(&self) -> String {
        let members = &self.members;
        if !self.has_equal_hashes() {
            return self.remedy();
        }
        if let Some(member) = members.iter().find(|one| one.program == Program::Unreachable) {
            return format!("start {}, or remove it; stop no other member", member.called());
        }
        if let Some(why) = members.iter().find_map(MemberProgress::lack_of_hash) {
            return format!("repeat this command before you change a member: {why}");
        }
        if let Some(learner) = members.iter().find(|member| member.is_learner) {
            let (called, id) = (learner.called(), learner.id);
            return format!("make {called} a voter: etcdctl member promote {id:x}");
        }
        // The leader comes last, so that there is only one election.
        let etcds = members.iter().filter(|member| matches!(member.program, Program::Etcd(_)));
        match (&self.state, etcds.min_by_key(|member| member.is_leader)) {
            (ClusterState::Closed, _) => {
                "nothing; to go back to etcd, run `etcdctl migrate reopen`".to_owned()
            }
            (ClusterState::OnlyEtcd, Some(member)) => {
                format!("run `etcdctl migrate check`, then replace {} with etcdd", member.called())
            }
            (_, Some(member)) => format!("replace {} with etcdd", member.called()),
            (_, None) => "run `etcdctl migrate finish`; until then, etcd can come back".to_owned(),
        }
    }

    pub(super) async fn of(survey: &Survey) -> Result<Self, MigrateError> {
        let hashes = hashes(survey).await?;
        let state = match (&survey.etcdd, &survey.open) {
            (None, _) => ClusterState::OnlyEtcd,
            (Some(_), Some(version)) => ClusterState::Open(version.clone()),
            (Some(_), None) => ClusterState::Closed,
        };
        let members = survey.members.iter().zip(hashes.of_members).map(|(member, hash)| {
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
        Ok(Self { state, revision: hashes.revision, members: members.collect() })
    }

    /// Why the cluster must not be closed, as far as the hashes tell. The cluster itself refuses
    /// members that are unreachable or run etcd.
    pub(super) fn obstacles_to_finish(&self) -> Vec<String> {
        let differ = (!self.has_equal_hashes())
            .then(|| format!("the hashes differ at revision {}", self.revision));
        let etcdds = self.members.iter().filter(|member| member.program == Program::Etcdd);
        differ.into_iter().chain(etcdds.filter_map(MemberProgress::lack_of_hash)).collect()
    }

    /// The next step if hashes differ. While etcd is a member, a majority proves nothing, because
    /// all members that run one program can be wrong in the same way.
    fn remedy(&self) -> String {
        if self.state == ClusterState::Closed {
            return "run `etcdctl member repair` for each member that differs from the majority"
                .to_owned();
        }
        "save a snapshot of each member; then remove the members with wrong data, and add them \
         again with empty directories"
            .to_owned()
    }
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
        Progress { state, revision: 9, members: (1..=3).map(member).collect() }
    }

    #[test]
    fn the_leader_is_replaced_last_and_then_the_cluster_is_closed() {
        let before = Progress { state: ClusterState::OnlyEtcd, ..cluster(3) };
        assert!(before.next_step().contains("migrate check"));
        assert_eq!(cluster(2).next_step(), "replace member 2 (m2) with etcdd");
        assert_eq!(cluster(1).next_step(), "replace member 1 (m1) with etcdd");
        assert!(cluster(0).next_step().contains("migrate finish"));
        assert!(cluster(0).obstacles_to_finish().is_empty());
        let after = Progress { state: ClusterState::Closed, ..cluster(0) };
        assert!(after.next_step().starts_with("nothing"));
    }

    #[test]
    fn no_member_is_replaced_while_another_one_needs_attention() {
        let mut progress = cluster(1);
        progress.members[2].is_learner = true;
        assert!(progress.next_step().ends_with("etcdctl member promote 3"));
        progress.members[2].hash = Err("it is behind".to_owned());
        assert!(progress.has_equal_hashes());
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
