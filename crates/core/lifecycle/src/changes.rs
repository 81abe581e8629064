//! Checks whether a membership change is safe. The rules and their order match etcd's strict
//! reconfiguration check.

use core::time::Duration;

use state::{Member, MemberChange, Members};
use tracing::warn;
use units::{NodeId, injected_bug};
use upkeep::{HEALTHY_AFTER, RequestError};

/// The settings that decide which membership changes an operator may request.
#[derive(Clone, Copy, Debug)]
pub struct ReconfigRules {
    /// Whether `--strict-reconfig-check` is enabled.
    pub is_strict: bool,
    /// The largest cluster size that the consensus implementation supports.
    pub members_max: Option<usize>,
    /// Whether members add themselves at startup and there are no learners, as with
    /// `--consensus=journal`.
    pub members_self_register: bool,
}

impl ReconfigRules {
    /// Checks a membership change. `connected_for` returns how long the local member has been
    /// connected to the given member: `None` if it is not connected, and [`Duration::MAX`] for the
    /// local member itself.
    ///
    /// # Errors
    ///
    /// Returns an error if the change could cost the cluster its quorum, or if the consensus
    /// implementation does not support it.
    pub fn check(
        self,
        change: &MemberChange,
        members: &Members,
        connected_for: impl Fn(NodeId) -> Option<Duration>,
    ) -> Result<(), RequestError> {
        self.check_supported(change, members)?;
        if !self.is_strict {
            return Ok(());
        }
        let is_healthy = |voter: &&Member| connected_for(NodeId(voter.id)) >= Some(HEALTHY_AFTER);
        let voter_count = members.voters();
        let healthy_count = voters(members).filter(is_healthy).count();
        // A member counts as started once it has published its name.
        let count_started = |except: Option<NodeId>| {
            voters(members)
                .filter(|listed| Some(NodeId(listed.id)) != except && !listed.name.is_empty())
                .count()
        };
        let (enough_started, is_healthy) = match change {
            // A new voter raises the quorum immediately, but cannot vote until it has started. As
            // an exception, a single voter may add a second one, although the cluster has no quorum
            // until the new voter starts.
            MemberChange::Add(member) => (
                member.is_learner
                    || count_started(None) >= quorum(voter_count + 1).min(voter_count),
                voter_count <= 1
                    || healthy_count >= quorum(voter_count + 1)
                    || injected_bug!(AdditionUnchecked),
            ),
            // The learner counts as started, because it has nearly all of the leader's log.
            MemberChange::Promote { .. } => {
                (count_started(None) + 1 >= quorum(voter_count + 1), true)
            }
            // The last voter cannot be removed, because `quorum(0)` is 1. Removing a disconnected
            // member is safe, because the cluster already works without it. A connected member is
            // included in `healthy_count`, so that count must exceed the new quorum.
            MemberChange::Remove { id } if voters(members).any(|voter| voter.id == id.0) => (
                count_started(Some(*id)) >= quorum(voter_count - 1),
                connected_for(*id).is_none() || healthy_count > quorum(voter_count - 1),
            ),
            MemberChange::Remove { .. } | MemberChange::Update { .. } => (true, true),
        };
        match (enough_started, is_healthy) {
            (false, _) => Err(RequestError::NotEnoughStarted),
            (true, false) => Err(RequestError::Unhealthy),
            (true, true) => Ok(()),
        }
    }

    fn check_supported(self, change: &MemberChange, members: &Members) -> Result<(), RequestError> {
        let is_full = self.members_max.is_some_and(|max| members.current.len() >= max);
        match change {
            MemberChange::Add(_) if self.members_self_register => {
                warn!(
                    "cannot add a member: with a journal, each member registers itself at its start"
                );
            }
            MemberChange::Add(_) if is_full => {
                // In this message, the "part" is the consensus implementation.
                let max = self.members_max;
                warn!(max, "cannot add a member: the part chosen by --consensus allows no more");
            }
            MemberChange::Promote { .. } if self.members_self_register => {}
            _ => return Ok(()),
        }
        Err(RequestError::NotCapable)
    }
}

fn voters(members: &Members) -> impl Iterator<Item = &Member> {
    members.current.values().filter(|member| !member.is_learner)
}

/// Returns the size of a majority of `voters`.
fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}
