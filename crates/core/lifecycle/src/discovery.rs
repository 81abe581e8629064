//! Decides how a member with `--autopilot` starts if it cannot simply resume from its data.
//!
//! The bootstrap members are those in `--autopilot-founders`.
//!
//! The member asks all known machines what data they have, and decides from the responses:
//!
//! | local data | responses | decision |
//! |---|---|---|
//! | none | a cluster with a quorum lists this member's URL | take that member's place |
//! | none | a cluster with a quorum does not list the URL | join as a learner |
//! | none | all bootstrap members respond; a cluster lists it as a new voter | take that place |
//! | none | all machines are empty | the first bootstrap member bootstraps |
//! | a member's | the cluster is on another timeline | wait |
//! | a member's | the cluster lists that member | continue, with a repair |
//! | a member's | the autopilot has replaced that member | move the data aside |
//! | a member's | an operator has removed that member | exit |
//!
//! To *take a member's place* is to join with the ID that the cluster already lists for this URL.
//!
//! In all other cases the member waits. Only the first bootstrap member generates the member and
//! cluster IDs, so two clusters cannot arise. The new cluster has all bootstrap members as voters
//! from the start, so no write is acknowledged by a single disk.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use raftlog::Identity;
use recovery::Timeline;
use serde::{Deserialize, Serialize};
use state::Member;
use units::{ClusterId, NodeId};

use crate::facts::Membership;
use crate::fencing::accepts_removal;

/// The member data that a data directory contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataDirState {
    /// No member data.
    Nothing,
    /// A storage engine whose Raft log is lost.
    Engine,
    /// A Raft log with these member and cluster IDs.
    Log(Identity),
}

/// A machine's response to discovery: whether it has data, or runs a member.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MachinePresence {
    /// The machine has no data.
    Empty {
        /// The member that the machine would become. Its ID is 0.
        member: Member,
        /// The peer URLs of the bootstrap members in the machine's flags.
        founders: Vec<String>,
    },
    /// The machine may have data, but cannot add the requesting member. The text describes its
    /// state.
    Occupied(String),
    /// The machine runs a member.
    Running(ClusterReport),
}

/// A running member's description of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct ClusterReport {
    /// The cluster ID.
    pub cluster: u64,
    /// Whether a quorum has just confirmed the other fields.
    pub has_quorum: bool,
    /// Whether the member admits new machines, which it does if it runs the autopilot.
    pub admits: bool,
    /// The current members.
    pub members: Vec<Member>,
    /// The IDs of replaced members, whose machines may rejoin.
    pub replaced: Vec<u64>,
    /// The member's timeline.
    pub timeline: Timeline,
}

/// Why a machine sent no usable response.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct UnusableResponse(pub String);

/// The responses to one round of discovery, and the local facts needed to evaluate them.
#[derive(Clone, Debug)]
pub struct DiscoveryRound {
    /// The peer URLs of this member.
    pub local_urls: Vec<String>,
    /// The timeline of this member's data.
    pub timeline: Timeline,
    /// The sorted peer URLs of the bootstrap members.
    pub bootstrap_urls: Vec<String>,
    /// The response from each address, or the reason why there is none. It includes this machine's
    /// own.
    pub responses: Vec<(String, Result<MachinePresence, UnusableResponse>)>,
}

/// The outcome of a discovery round.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum JoinDecision {
    /// Start with the existing data.
    Continue,
    /// Ask the member at this address to add this one as a learner.
    JoinAsLearner(String),
    /// Bootstrap a cluster with these members.
    Bootstrap(Vec<Member>),
    /// Exit, because an operator has removed this member.
    ExitAsRemoved,
    /// Move the existing data aside, and start over as an empty machine.
    SetAside,
    /// Join with this ID, which the cluster already lists for this member's peer URL.
    JoinWithListedId(Membership, NodeId),
    /// Try again later. The text says what the member is waiting for.
    Wait(String),
}

/// Why a machine prevents a bootstrap. Each message is printed after that machine's URL.
#[derive(Debug, thiserror::Error)]
enum BootstrapBlocker {
    #[error("has other --autopilot-founders")]
    OtherBootstrapMembers,
    #[error("advertises {urls} instead")]
    OtherUrls { urls: String },
    #[error(
        "runs cluster {cluster} on another timeline, which this member joins only if you move its \
         data directory away"
    )]
    OtherTimeline { cluster: ClusterId },
    #[error("runs cluster {cluster} without a quorum")]
    NoQuorum { cluster: ClusterId },
    #[error("{0}")]
    Occupied(String),
}

impl DiscoveryRound {
    /// Returns whether a quorum of this member's cluster reports that it is no longer a member.
    #[must_use]
    pub fn is_member_removed(&self, local: Identity) -> bool {
        matches!(
            self.decide(DataDirState::Log(local)),
            JoinDecision::ExitAsRemoved | JoinDecision::SetAside
        )
    }

    /// Returns whether a running cluster was forced or restored, while this member's data has no
    /// timeline to compare with that cluster's.
    pub(crate) fn has_missed_recovery(&self) -> bool {
        self.timeline.is_unknown()
            && self.running_reports().any(|(_, report)| !report.timeline.ancestors.is_empty())
    }

    /// Decides how the member starts, according to the table in the module documentation.
    pub(crate) fn decide(&self, dir_state: DataDirState) -> JoinDecision {
        let is_own_timeline = |report: &ClusterReport| {
            dir_state == DataDirState::Nothing || accepts_removal(&self.timeline, &report.timeline)
        };
        let reports_with_quorum = || {
            self.running_reports()
                .filter(|(_, report)| report.has_quorum && is_own_timeline(report))
        };
        let Some((address, report)) = reports_with_quorum().max_by_key(|(_, report)| report.admits)
        else {
            let decision = (dir_state == DataDirState::Nothing)
                .then(|| self.decide_without_quorum())
                .flatten();
            return decision.unwrap_or_else(|| JoinDecision::Wait(self.wait_message(dir_state)));
        };
        let cluster = ClusterId(report.cluster);
        let differs = |other: &ClusterReport| {
            other.cluster != cluster.0 || other.timeline.compare(&report.timeline).differs()
        };
        if let Some((other, _)) = reports_with_quorum().find(|(_, other)| differs(other)) {
            // Each `Wait` message starts with what the member is waiting for.
            return JoinDecision::Wait(format!(
                "one cluster: {address} and {other} run different ones"
            ));
        }
        match dir_state {
            DataDirState::Nothing => match self.listed_local_member(report) {
                Some(local) => join_with_listed_id(report, local),
                None => JoinDecision::JoinAsLearner(address.clone()),
            },
            DataDirState::Engine => JoinDecision::SetAside,
            DataDirState::Log(local) if local.cluster != cluster => JoinDecision::Wait(format!(
                "cluster {}: {address} runs cluster {cluster}; to join that one, move this \
                 member's data directory away",
                local.cluster
            )),
            DataDirState::Log(local)
                if report.members.iter().any(|member| member.id == local.node.0) =>
            {
                JoinDecision::Continue
            }
            DataDirState::Log(local) if report.replaced.contains(&local.node.0) => {
                JoinDecision::SetAside
            }
            DataDirState::Log(_) => JoinDecision::ExitAsRemoved,
        }
    }

    /// Decides for an empty machine when no cluster has a quorum. Returns `None` if it must wait.
    fn decide_without_quorum(&self) -> Option<JoinDecision> {
        let presences: Option<Vec<_>> =
            self.bootstrap_urls.iter().map(|url| self.presence_at(url)).collect();
        let presences = presences?;
        // Skip empty member lists. A bootstrap member that has only just joined has none yet.
        let member_lists = || {
            self.running_reports()
                .map(|(_, machine)| machine)
                .filter(|machine| !machine.members.is_empty())
        };
        if let Some(report) = member_lists().next() {
            // The new cluster needs this member's vote for its first election. Adopt the listed ID
            // only if no member has run with it, as the missing client URLs show. A member that has
            // run may already have voted.
            let local = self
                .listed_local_member(report)
                .filter(|local| local.client_urls.is_empty() && !local.is_learner)?;
            let is_agreed = member_lists()
                .all(|other| self.listed_local_member(other) == Some(local))
                && !presences.iter().any(|machine| matches!(machine, MachinePresence::Occupied(_)));
            return is_agreed.then(|| join_with_listed_id(report, local));
        }
        let is_first = self.local_urls.contains(self.bootstrap_urls.first()?);
        let members = self
            .bootstrap_urls
            .iter()
            .zip(presences)
            .map(|(url, machine)| self.bootstrap_member(url, machine));
        let members = members.collect::<Result<_, _>>().ok()?;
        // All known machines must respond, because a cluster may already exist in which other
        // machines have replaced the bootstrap members.
        let all_responded = self.responses.iter().all(|(_, response)| response.is_ok());
        (is_first && all_responded && !self.has_seen_data())
            .then_some(JoinDecision::Bootstrap(members))
    }

    /// Returns the member that the machine at `url` would become, or the reason why it prevents a
    /// bootstrap.
    fn bootstrap_member(
        &self,
        url: &String,
        presence: &MachinePresence,
    ) -> Result<Member, BootstrapBlocker> {
        match presence {
            MachinePresence::Empty { founders, .. } if *founders != self.bootstrap_urls => {
                Err(BootstrapBlocker::OtherBootstrapMembers)
            }
            MachinePresence::Empty { member, .. } if !member.peer_urls.contains(url) => {
                Err(BootstrapBlocker::OtherUrls { urls: member.peer_urls.join(",") })
            }
            MachinePresence::Empty { member, .. } => Ok(member.clone()),
            MachinePresence::Occupied(description) => {
                Err(BootstrapBlocker::Occupied(description.clone()))
            }
            MachinePresence::Running(report) if report.has_quorum => {
                Err(BootstrapBlocker::OtherTimeline { cluster: ClusterId(report.cluster) })
            }
            MachinePresence::Running(report) => {
                Err(BootstrapBlocker::NoQuorum { cluster: ClusterId(report.cluster) })
            }
        }
    }

    /// Describes what the member is waiting for, with each machine's response.
    fn wait_message(&self, dir_state: DataDirState) -> String {
        let describe = |(url, response): &(String, Result<MachinePresence, UnusableResponse>)| {
            match response {
                Ok(MachinePresence::Empty { .. }) if !self.bootstrap_urls.contains(url) => {
                    format!("{url} is empty")
                }
                Ok(presence) => match self.bootstrap_member(url, presence) {
                    Ok(_) => format!("{url} is empty"),
                    Err(reason) => format!("{url} {reason}"),
                },
                Err(error) => format!("{url} does not answer ({error})"),
            }
        };
        let reason = match self.bootstrap_urls.first() {
            Some(first) if dir_state == DataDirState::Nothing && !self.has_seen_data() => {
                format!("{first} to found the cluster, when all machines are empty")
            }
            _ if self.running_reports().next().is_some() => {
                "a cluster with a quorum; if that is lost for \
                good, use --force-new-cluster on one member with data, or restore a backup"
                    .into()
            }
            _ => "a cluster with a quorum; if that is lost for good, restore a backup".into(),
        };
        format!("{reason}: {}", self.responses.iter().map(describe).collect::<Vec<_>>().join("; "))
    }

    fn has_seen_data(&self) -> bool {
        let mut responses = self.responses.iter().flat_map(|(_, response)| response);
        responses.any(|presence| !matches!(presence, MachinePresence::Empty { .. }))
    }

    fn presence_at(&self, url: &str) -> Option<&MachinePresence> {
        self.responses.iter().find(|(address, _)| address == url)?.1.as_ref().ok()
    }

    fn running_reports(&self) -> impl Iterator<Item = (&String, &ClusterReport)> {
        self.responses.iter().filter_map(|(address, response)| match response {
            Ok(MachinePresence::Running(report)) => Some((address, report)),
            _ => None,
        })
    }

    fn listed_local_member<'a>(&self, report: &'a ClusterReport) -> Option<&'a Member> {
        report
            .members
            .iter()
            .find(|member| member.peer_urls.iter().any(|url| self.local_urls.contains(url)))
    }
}

fn join_with_listed_id(report: &ClusterReport, local: &Member) -> JoinDecision {
    let cluster = ClusterId(report.cluster);
    let members = report.members.clone();
    JoinDecision::JoinWithListedId(
        Membership { cluster, members, first_revision: None },
        NodeId(local.id),
    )
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec;

    use super::*;

    /// Builds a round as seen by machine `own`. Each letter describes one machine, starting with
    /// machine 1. The first three machines are both the bootstrap members and the current members.
    ///
    /// - `e`: empty
    /// - `f`: empty, but its flags list different bootstrap members
    /// - `s`: silent
    /// - `o`: occupied
    /// - `n`: runs a new cluster
    /// - `q`: runs a cluster with a quorum
    /// - `l`: runs a cluster that has lost its quorum
    fn round(own: u64, letters: &str) -> DiscoveryRound {
        let bootstrap_urls: Vec<String> = (1..=3).map(|id| id.to_string()).collect();
        let response = |(id, letter): (u64, char)| {
            let member = |id: u64| Member {
                id,
                peer_urls: vec![id.to_string()],
                is_learner: false,
                name: id.to_string(),
                client_urls: "ql".contains(letter).then(|| id.to_string()).into_iter().collect(),
            };
            let members = (1..=3).map(member).collect();
            let has_quorum = letter == 'q';
            let response = match letter {
                'e' => Ok(MachinePresence::Empty {
                    member: member(id),
                    founders: bootstrap_urls.clone(),
                }),
                'f' => Ok(MachinePresence::Empty { member: member(id), founders: vec![] }),
                's' => Err(UnusableResponse("timeout".into())),
                'o' => Ok(MachinePresence::Occupied("has data".into())),
                _ => Ok(MachinePresence::Running(ClusterReport {
                    cluster: 7,
                    has_quorum,
                    admits: true,
                    members,
                    replaced: vec![8],
                    timeline: "a".parse().unwrap(),
                })),
            };
            (id.to_string(), response)
        };
        let responses = (1..).zip(letters.chars()).map(response).collect();
        DiscoveryRound {
            local_urls: vec![own.to_string()],
            timeline: Timeline::default(),
            bootstrap_urls,
            responses,
        }
    }

    #[test]
    fn only_the_first_bootstrap_member_bootstraps_and_only_if_all_are_empty() {
        let letters = ['e', 's', 'o', 'f', 'n', 'q', 'l'];
        let mut bootstrappers = Vec::new();
        for number in 0..7_usize.pow(4) {
            let word: String =
                [1, 7, 49, 343].iter().map(|divisor| letters[number / divisor % 7]).collect();
            let bootstraps = |own: &u64| {
                matches!(
                    round(*own, &word).decide(DataDirState::Nothing),
                    JoinDecision::Bootstrap(_)
                )
            };
            bootstrappers.extend((1..=4).filter(bootstraps).map(|own| format!("{own} {word}")));
        }
        assert_eq!(bootstrappers, ["1 eeee", "1 eeef"]);
    }

    #[test]
    fn no_data_is_repaired_or_set_aside_for_another_timeline() {
        let round = DiscoveryRound { timeline: "b".parse().unwrap(), ..round(2, "qoq") };
        let logs = [2, 8, 9].map(|id| Identity { node: NodeId(id), cluster: ClusterId(7) });
        for dir_state in logs.map(DataDirState::Log).into_iter().chain([DataDirState::Engine]) {
            assert!(matches!(round.decide(dir_state), JoinDecision::Wait(_)), "{dir_state:?}");
        }
    }

    #[test]
    fn a_member_trusts_only_a_quorum_or_responses_from_all_bootstrap_members() {
        let log = |node, cluster| {
            DataDirState::Log(Identity { node: NodeId(node), cluster: ClusterId(cluster) })
        };
        for (own, letters, dir_state, expected) in [
            (2, "nee", DataDirState::Nothing, "JoinWithListedId"),
            (2, "nes", DataDirState::Nothing, "Wait"),
            (2, "nel", DataDirState::Nothing, "Wait"),
            (2, "lee", DataDirState::Nothing, "Wait"),
            (2, "qes", DataDirState::Nothing, "JoinWithListedId"),
            (4, "sqse", DataDirState::Nothing, "JoinAsLearner"),
            (2, "qoq", log(2, 7), "Continue"),
            (2, "qoq", log(8, 7), "SetAside"),
            (2, "lol", log(8, 7), "Wait"),
            (2, "qoq", log(8, 6), "Wait"),
            (2, "qoq", log(9, 7), "ExitAsRemoved"),
        ] {
            let decision = format!("{:?}", round(own, letters).decide(dir_state));
            assert!(
                decision.starts_with(expected),
                "{own} in {letters} with {dir_state:?}: {decision}"
            );
        }
    }
}
