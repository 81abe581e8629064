//! The methods of [`Handle`] that the autopilot needs. They are not in the stable API.
//!
//! The autopilot joins machines to the cluster, issues certificates and schedules backups. Its
//! replicated state is called the *registry*. Several methods check the cluster's command
//! [`Level`], which says which replicated features are enabled.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::UNIX_EPOCH;

use lifecycle::fencing::DataExtent;
use proto::autopilotpb::Registry;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use raftlog::ReadError;
use state::{Command, Level, Member, Members, OwnCommand, Refusal};
use tokio::sync::watch;
use tracing::warn;
use units::{Index, NodeId};
use upkeep::Incident;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

use super::Handle;
use crate::data_extent::{data_extent, logged_memberships};
use crate::error::Error;

/// The maximum number of attempts to change the registry. An attempt is retried only if another
/// change has won, so this many machines can join at the same moment.
const ATTEMPTS_MAX: usize = 32;

impl Handle {
    /// Updates the registry with a compare-and-swap. `change` edits the latest registry, and the
    /// result is stored unless `change` fails or changes nothing. If a concurrent update wins,
    /// `change` is called again.
    pub async fn change_registry<T, E>(
        &self,
        mut change: impl FnMut(&mut Registry, &Arc<Members>) -> Result<T, E>,
    ) -> Result<Result<T, E>, Error> {
        for _ in 0..ATTEMPTS_MAX {
            self.linearize().await?;
            let (current, members, level) = self.peek(|state| {
                (Arc::clone(state.registry()), Arc::clone(&state.members), state.level)
            });
            let mut updated = Registry::clone(&current);
            let change_result = change(&mut updated, &members);
            if change_result.is_err() || updated == *current {
                return Ok(change_result);
            }
            if level < Level::REGISTRY {
                return Err(Error::NotCapable);
            }
            match self.execute(OwnCommand::SetRegistry(Box::new(updated)).into()).await {
                Err(Error::Refused(Refusal::RegistryChanged)) => {}
                result => return result.map(|_| change_result),
            }
        }
        Err(Error::TooManyRequests)
    }

    /// Whether the cluster can revoke certificates that the registry does not list. Such
    /// certificates exist because a restore from a backup loses recent registry records, and
    /// because a cluster that is restored as a drill issues certificates with the same CA.
    #[must_use]
    pub fn can_revoke_unlisted(&self) -> bool {
        self.peek(|state| {
            !state.registry().machines.is_empty() && state.level >= Level::SHARED_SETTINGS
        })
    }

    /// Revokes the certificates of `user` that the registry does not list. Returns `false` if the
    /// registry has no room for another revoked name.
    pub async fn revoke_unlisted(&self, user: &str) -> Result<bool, Error> {
        // A certificate's common name has 1 to 64 bytes, so a user with a longer or empty name
        // cannot have a certificate.
        if !self.can_revoke_unlisted() || !(1..=64).contains(&user.len()) {
            return Ok(true);
        }
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
        let update = self.change_registry(|registry, _| Ok(registry.revoke_user(user, now)));
        update.await?.inspect(|is_revoked| {
            if !is_revoked {
                warn!("user-name" = user, "too many revoked names to revoke unlisted certificates");
            }
        })
    }

    /// Sets whether this member can save backups. The member reports this to its peers, so that
    /// another member takes over if it cannot.
    pub fn set_saves_backups(&self, can_save: bool) {
        *self.0.latest.saves_backups.lock() = Some(can_save);
    }

    /// Records that this member was repaired at startup, by clearing its CORRUPT alarm. A running
    /// member does the same at the end of a repair. The next backup then starts a new backup chain,
    /// instead of building on backups from before the repair.
    pub async fn record_repair(&self) {
        if self.peek(|state| state.level < Level::BACKUPS) {
            return;
        }
        let (action, alarm) = (AlarmAction::Deactivate.into(), AlarmType::Corrupt.into());
        let alarm_request = AlarmRequest { action, member_id: self.identity().node.0, alarm };
        let result =
            self.execute(Command { alarm: Some(alarm_request), ..Command::default() }).await;
        if let Err(error) = result {
            warn!("error" = %error, "failed to mark the backups from before this member's repair");
        }
    }

    /// Returns how many times a snapshot or a repair has replaced this member's data since startup.
    #[must_use]
    pub fn data_replacements(&self) -> u64 {
        self.0.latest.data_replacements.load(Ordering::Acquire)
    }

    /// Stops the member after a grace period, because a peer has proven that this member was
    /// removed from the cluster.
    pub fn accept_removal(&self) {
        self.0.shutdown.stop_removed();
    }

    /// Measures how recent the member's data is; see [`data_extent()`]. Returns `None` once the log
    /// is closed. This blocks on disk I/O.
    pub fn data_extent(&self, index: Index) -> Option<Result<DataExtent, ReadError>> {
        self.0.stores.with(|open| data_extent(&self.published(), &*open.reader, index))
    }

    /// Returns the applied member list, and the list after each unapplied membership entry. Returns
    /// `None` once the log is closed. This blocks on disk I/O.
    pub fn logged_memberships(&self) -> Option<Result<Vec<Arc<Members>>, ReadError>> {
        let learners_max = self.0.config.state.learners_max;
        self.0
            .stores
            .with(|open| logged_memberships(&self.published(), &*open.reader, learners_max))
    }

    /// Adds a learner, even while a voter is down.
    pub async fn add_spare_learner(&self, learner: Member) -> Result<Arc<Members>, Error> {
        self.0.members.add_spare_learner(learner).await
    }

    /// Subscribes to changes of the membership, the registry and the timeline (the ID of the
    /// cluster's history), and to authentication being enabled or disabled.
    #[must_use]
    pub fn watch_cluster(&self) -> watch::Receiver<()> {
        self.0.latest.cluster_changed.subscribe()
    }

    /// Sends a peer request to `member`, which may be this member. Returns `None` if there is no
    /// response.
    pub async fn query_member(&self, member: NodeId, request: PeerRequest) -> Option<PeerResponse> {
        if member == self.identity().node {
            return self.0.peer_rpc.serve(request).await;
        }
        self.0.peers.request(member, request).await.ok()
    }

    /// Adds an event that this member has caused, such as a membership change, to its log of
    /// cluster events.
    pub fn record_incident(&self, incident: &Incident, reason: &str) {
        self.0.latest.events.record_caused(incident, reason);
    }

    /// Returns the names of the members whose removal this member has seen most recently.
    #[must_use]
    pub fn removed_member_names(&self) -> Vec<(NodeId, String)> {
        self.0.latest.events.removed_member_names()
    }

    /// Starts recording membership and alarm changes as cluster events. The member must have caught
    /// up, or it would record old changes as it replays them.
    pub fn start_recording_changes(&self) {
        self.0.latest.events.start_recording_changes();
    }
}
