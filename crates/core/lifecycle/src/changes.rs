//! Whether a change of members is safe. The rules and their order are etcd's.

use core::time::Duration;

use state::{Member, MemberChange, Members};
use tracing::warn;
use units::{NodeId, planted};
use upkeep::{HEALTHY_AFTER, RequestError};

/// The settings that decide which changes an operator may request.
#[derive(Clone, Copy, Debug)]
pub struct ReconfigRules {
    /// `--strict-reconfig-check`
    pub is_strict: bool,
    /// The most members that the consensus supports.
    pub members_max: Option<usize>,
    /// Whether each member adds itself, and none is a learner.
    pub members_self_register: bool,
}

impl ReconfigRules {
    /// Checks a change. `connected_for` says for how long the checking member has been connected to
    /// a member; for itself, that is [`Duration::MAX`].
    ///
    /// # Errors
    ///
    /// When the change could cost the cluster its quorum, or the consensus does not support it.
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
        let (count, healthy) = (members.voters(), voters(members).filter(is_healthy).count());
        // A member that has started has published its name.
        let started = |except: Option<NodeId>| {
            voters(members)
                .filter(|other| Some(NodeId(other.id)) != except && !other.name.is_empty())
                .count()
        };
        let (enough_started, is_healthy) = match change {
            // A new voter raises the quorum at once, but counts only after it has started. A single
            // voter may add a second one, although the cluster has no quorum until then.
            MemberChange::Add(member) => (
                member.is_learner || started(None) >= quorum(count + 1).min(count),
                count <= 1 || healthy >= quorum(count + 1) || planted!(AdditionUnchecked),
            ),
            // The learner counts as started, because it has nearly all of the leader's log.
            MemberChange::Promote { .. } => (started(None) + 1 >= quorum(count + 1), true),
            // The last voter cannot be removed, because `quorum(0)` is 1. The cluster already works
            // without a member that is not connected. One that is connected is among the healthy.
            MemberChange::Remove { id } if voters(members).any(|voter| voter.id == id.0) => (
                started(Some(*id)) >= quorum(count - 1),
                connected_for(*id).is_none() || healthy > quorum(count - 1),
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

/// A majority of this many voters.
fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}
