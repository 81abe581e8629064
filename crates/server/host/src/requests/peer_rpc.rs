//! Serves the peer RPCs of other members. Local requests for hashes, migrations and upgrades use
//! the same code.
//!
//! Many requests are passed on to `upkeep`. Some depend on the cluster's command level.

use std::sync::Arc;
use std::time::Instant;

use hosting::RequestIdGenerator;
use journal::FaultKind;
use mvcc::HashCache;
use node::Ticket;
use proto::autopilotpb::EventList;
use proto::upgradepb::StatusResponse;
use state::Level;
use state::mixed::ClusterTransition;
use state::read::{cached_hash_kv, hash_kv};
use tokio::sync::{Mutex, OwnedMutexGuard};
use units::{LeaseId, NodeId, Revision};
use upkeep::peer_rpc::{
    HashReport, LeaseTtlQuery, LeaseTtlReply, PeerFeatures, PeerRequest, PeerResponse,
};
use upkeep::{Event, PeerRequestId, UpgradeAction};

use super::{LeaseKeys, LeaseRequests, MembershipChanges};
use crate::config::Config;
use crate::disks::{BlockingReads, CompactionHashes, ImageSnapshots, KeyspaceHash};
use crate::error::{Error, TimeoutCause};
use crate::latest::LatestState;
use crate::monitoring::Metrics;
use crate::peers::PeerNetwork;
use crate::queues::WorkQueues;

/// Serves peer RPCs. It handles forwarded client requests and queries about this member's status
/// itself, and passes all others to `upkeep`.
pub(crate) struct PeerRpcService {
    pub(crate) config: Arc<Config>,
    pub(crate) ids: Arc<RequestIdGenerator>,
    pub(crate) images: Arc<ImageSnapshots>,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) queues: Arc<WorkQueues>,
    pub(crate) peers: Arc<PeerNetwork>,
    pub(crate) hashes: Arc<CompactionHashes>,
    pub(crate) hash_cache: Arc<Mutex<HashCache>>,
    pub(crate) reads: Arc<BlockingReads>,
    pub(crate) leases: Arc<LeaseRequests>,
    pub(crate) members: Arc<MembershipChanges>,
}

impl PeerRpcService {
    /// Serves a peer RPC. Returns `None` if no response is to be sent.
    pub(crate) async fn serve(&self, request: PeerRequest) -> Option<PeerResponse> {
        let response = match request {
            PeerRequest::KeepAlive(id) => self.renew_lease(LeaseId(id)).await,
            PeerRequest::TimeToLive(query) => self.lease_time_to_live(query).await,
            PeerRequest::Promote(id) => {
                self.members.promote_as_leader(NodeId(id)).await.map(|_| PeerResponse::Done(()))
            }
            PeerRequest::Hash(revision) => {
                self.local_hash(Revision(revision)).await.map(PeerResponse::HashReport)
            }
            PeerRequest::JournalFull(()) => Ok(PeerResponse::JournalFull(
                self.latest.journal_refusal() == Some(FaultKind::Full),
            )),
            PeerRequest::Probe(()) => {
                Ok(PeerResponse::Probe(self.latest.probe.lock().report.into()))
            }
            PeerRequest::Events(()) => Ok(PeerResponse::Events(proto::message!(EventList {
                events: self.latest.events.list()
            }))),
            PeerRequest::Features(()) => Ok(PeerResponse::Features(PeerFeatures {
                image_format: self.images.format().unwrap_or_default().to_owned(),
                checks_compactions: self.config.checks.compactions.is_some(),
            })),
            _ => match self.query_upkeep(|id| Event::PeerRequest { id, request }).await.ok()?? {
                // Whether backups can be saved may have changed since startup, so report the
                // current value.
                PeerResponse::ReconcilerSettings(mut settings) => {
                    let can_save = *self.latest.saves_backups.lock();
                    settings.saves_backups = can_save.unwrap_or(settings.saves_backups);
                    Ok(PeerResponse::ReconcilerSettings(settings))
                }
                response => Ok(response),
            },
        };
        Some(response.unwrap_or_else(PeerResponse::from))
    }

    /// Converts a mixed cluster into an etcdd-only cluster, or back, through `upkeep`. The inner
    /// error lists the reasons why the transition is not possible.
    pub(crate) async fn migrate(
        &self,
        transition: ClusterTransition,
    ) -> Result<Result<(), Vec<String>>, Error> {
        if !self.latest.policy.can_admit_etcd && matches!(transition, ClusterTransition::Reopen(_))
        {
            return Err(Error::NotCapable);
        }
        let response = self.query_upkeep(|id| Event::Migrate { id, transition }).await?;
        match response.ok_or(Error::Stopped)?.into_result()? {
            PeerResponse::Done(()) => Ok(Ok(())),
            PeerResponse::Blocked(blockers) => Ok(Err(blockers.reasons)),
            _ => Err(Error::TimedOut(TimeoutCause::Unknown)),
        }
    }

    /// Queries the members for their releases through `upkeep`, and raises the command level if
    /// `action` requests that.
    pub(crate) async fn upgrade(&self, action: UpgradeAction) -> Result<StatusResponse, Error> {
        let response = self.query_upkeep(|id| Event::Upgrade { id, action }).await?;
        match response.ok_or(Error::Stopped)?.into_result()? {
            PeerResponse::Releases(status) => Ok(status),
            _ => Err(Error::TimedOut(TimeoutCause::Unknown)),
        }
    }

    /// Sends `upkeep` an event with a new request ID, and waits for its response.
    pub(crate) async fn query_upkeep(
        &self,
        make_event: impl FnOnce(PeerRequestId) -> Event,
    ) -> Result<Option<PeerResponse>, Error> {
        let id = self.ids.next_id();
        let response = self.queues.upkeep_requests.register(Ticket(id))?;
        self.queues.upkeep.post(make_event(PeerRequestId(id)));
        response.await.map_err(|_| Error::Stopped)
    }

    async fn renew_lease(&self, id: LeaseId) -> Result<PeerResponse, Error> {
        // A TTL of 0 means that there is no such lease.
        Ok(PeerResponse::Renewed(self.leases.keep_alive_as_leader(id).await?.unwrap_or(0)))
    }

    async fn lease_time_to_live(
        &self,
        LeaseTtlQuery { id, keys }: LeaseTtlQuery,
    ) -> Result<PeerResponse, Error> {
        // Only etcd asks for the keys, and the caller might not be a member.
        if keys && self.latest.published().level > Level::FIRST {
            return Err(Error::NotCapable);
        }
        let keys = if keys { LeaseKeys::Named } else { LeaseKeys::Omitted };
        let ttl = self.leases.time_to_live_as_leader(LeaseId(id), keys).await?;
        Ok(PeerResponse::TimeToLive(ttl.map_or_else(LeaseTtlReply::default, |ttl| LeaseTtlReply {
            exists: true,
            remaining_s: ttl.remaining_s,
            ttl_s: ttl.ttl_s,
            keys: ttl.keys,
        })))
    }

    /// Returns the hash of this member's keyspace at a revision; 0 means the latest.
    async fn local_hash(&self, revision: Revision) -> Result<HashReport, Error> {
        self.compute_hash(revision, None).await
    }

    /// Like [`local_hash`](Self::local_hash), but incremental: it reads only the changes since the
    /// previous call.
    pub(crate) async fn cached_hash(&self, revision: Revision) -> Result<KeyspaceHash, Error> {
        // Take the lock before the state is read, so that the cache sees states in increasing
        // order.
        let cache = Arc::clone(&self.hash_cache).lock_owned().await;
        self.compute_hash(revision, Some(cache)).await.map(KeyspaceHash::from_response)
    }

    async fn compute_hash(
        &self,
        revision: Revision,
        cache: Option<OwnedMutexGuard<HashCache>>,
    ) -> Result<HashReport, Error> {
        // A member that is out of service has data that is known to differ. Return no hash, because
        // a leader that runs etcd would raise the CORRUPT alarm.
        if self.latest.is_out_of_service() {
            return Err(Error::Unhealthy);
        }
        if let Some(saved) = self.hashes.find(revision).await {
            // This hash was saved by a compaction. Its `newest` field is the latest revision at
            // that time, so update it.
            return Ok(HashReport {
                newest: self.latest.published().snapshot.revision().0,
                ..saved
            });
        }
        let started = Instant::now();
        let pace = Arc::clone(&self.hashes.pace);
        let hash = self.reads.read(move |state| match cache {
            Some(mut cache) => cached_hash_kv(&pace.awaited_state(state), revision, &mut cache),
            None => hash_kv(&pace.awaited_state(state), revision),
        });
        let hash = hash.await??;
        self.metrics.hash_kv.took(started.elapsed());
        Ok(hash.into())
    }

    /// Returns the hash of any member's keyspace at a revision; 0 means the latest.
    pub(crate) async fn hash(
        &self,
        member: NodeId,
        revision: Revision,
    ) -> Result<KeyspaceHash, Error> {
        let hash = if member == self.latest.identity.node {
            self.local_hash(revision).await?
        } else {
            match self.peers.request(member, PeerRequest::Hash(revision.0)).await? {
                PeerResponse::HashReport(hash) => hash,
                _ => return Err(Error::TimedOut(TimeoutCause::Unknown)),
            }
        };
        Ok(KeyspaceHash::from_response(hash))
    }
}
