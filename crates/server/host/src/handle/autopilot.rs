//! What the autopilot needs from a running member. This is not a part of the released API.

use std::sync::Arc;

use proto::autopilotpb::Registry;
use state::{Level, Member, Members, Refusal};
use tokio::sync::watch;
use units::NodeId;
use upkeep::Incident;
use upkeep::question::{Answer, Question};

use super::Handle;
use crate::error::Error;

/// How often a change of the registry is tried. Each failure means that another change has
/// succeeded, so this many machines can join at the same moment.
const ATTEMPTS_MAX: usize = 32;

#[doc(hidden)]
impl Handle {
    /// Lets `change` edit the newest registry, and stores the result unless `change` fails or
    /// changes nothing. If another change comes first, `change` is called again.
    pub async fn change_registry<T, E>(
        &self,
        mut change: impl FnMut(&mut Registry, &Arc<Members>) -> Result<T, E>,
    ) -> Result<Result<T, E>, Error> {
        for _ in 0..ATTEMPTS_MAX {
            self.linearize().await?;
            let (present, members, level) = self.peek(|state| {
                (Arc::clone(state.registry()), Arc::clone(&state.members), state.level)
            });
            let mut changed = Registry::clone(&present);
            let outcome = change(&mut changed, &members);
            if outcome.is_err() || changed == *present {
                return Ok(outcome);
            }
            if level < Level::REGISTRY {
                return Err(Error::NotCapable);
            }
            match self.execute(state::set_registry(changed)).await {
                Err(Error::Refused(Refusal::Compacted)) => {}
                done => return done.map(|_| outcome),
            }
        }
        Err(Error::TooManyRequests)
    }

    /// Stops the member after a short while, because a peer has proven its removal.
    pub fn accept_removal(&self) {
        self.0.shutdown.stop_removed();
    }

    /// Adds a learner, even while a voter is down.
    pub async fn add_spare(&self, learner: Member) -> Result<Arc<Members>, Error> {
        self.0.members.add_spare(learner).await
    }

    /// Reports each change of the members, the registry and the timeline.
    #[must_use]
    pub fn watch_cluster(&self) -> watch::Receiver<()> {
        self.0.latest.cluster_changed.subscribe()
    }

    /// The answer of a member, which may be this one; `None` if it gives none.
    pub async fn ask(&self, member: NodeId, question: Question) -> Option<Answer> {
        if member == self.identity().node {
            return self.0.answers.answer(question).await;
        }
        self.0.peers.ask(member, question).await.ok()
    }

    /// Records an incident that this member has caused.
    pub fn note(&self, incident: &Incident, reason: &str) {
        self.0.latest.events.caused(incident, reason);
    }

    /// The names of the last members whose removal this one has seen.
    #[must_use]
    pub fn former_names(&self) -> Vec<(NodeId, String)> {
        self.0.latest.events.former_names()
    }

    /// Records the changes of members and alarms from here on. The member must have caught up.
    pub fn note_changes(&self) {
        self.0.latest.events.follow_state();
    }
}
