//! Answers the questions of other members.

use std::sync::Arc;
use std::time::Instant;

use hosting::RequestIdGenerator;
use journal::FaultKind;
use mvcc::HashCache;
use node::Ticket;
use proto::autopilotpb::EventList;
use proto::upgradepb::StatusResponse;
use state::Level;
use state::open::ClusterTransition;
use state::read::{cached_hash_kv, hash_kv};
use tokio::sync::{Mutex, OwnedMutexGuard};
use units::{LeaseId, NodeId, Revision};
use upkeep::peer_rpc::{
    Hashed, LeaseTtlQuery, LeaseTtlReply, PeerFeatures, PeerRequest, PeerResponse,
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

/// The highest level of versions that ask the leader for the keys of a lease. Above it, no member
/// asks for them.
const LEASE_KEYS_LEVEL_MAX: Level = Level(4);

/// Answers the questions about requests of clients and the journal. Upkeep gets the others.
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
    /// Answers a question of another member; `None` if it gets no answer.
    pub(crate) async fn serve(&self, request: PeerRequest) -> Option<PeerResponse> {
        let response = match request {
            PeerRequest::KeepAlive(id) => self.renew_lease(LeaseId(id)).await,
            PeerRequest::TimeToLive(query) => self.lease_time_to_live(query).await,
            PeerRequest::Promote(id) => {
                self.members.promote_as_leader(NodeId(id)).await.map(|_| PeerResponse::Done(()))
            }
            PeerRequest::Hash(revision) => {
                self.local_hash(Revision(revision)).await.map(PeerResponse::Hashed)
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
                PeerResponse::ReconcilerSettings(mut candidacy) => {
                    let can_save = *self.latest.saves_backups.lock();
                    candidacy.saves_backups = can_save.unwrap_or(candidacy.saves_backups);
                    Ok(PeerResponse::ReconcilerSettings(candidacy))
                }
                response => Ok(response),
            },
        };
        Some(response.unwrap_or_else(PeerResponse::from))
    }

    /// Has upkeep close or open the cluster. The inner error lists the reasons that prevent it.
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
            PeerResponse::Blocked(obstacles) => Ok(Err(obstacles.reasons)),
            _ => Err(Error::TimedOut(TimeoutCause::Unknown)),
        }
    }

    /// Has upkeep ask for the releases of the members, and perhaps raise the level.
    pub(crate) async fn upgrade(&self, action: UpgradeAction) -> Result<StatusResponse, Error> {
        let response = self.query_upkeep(|id| Event::Upgrade { id, action }).await?;
        match response.ok_or(Error::Stopped)?.into_result()? {
            PeerResponse::Releases(status) => Ok(status),
            _ => Err(Error::TimedOut(TimeoutCause::Unknown)),
        }
    }

    /// Gives upkeep an event with a new id, and waits for its answer.
    pub(crate) async fn query_upkeep(
        &self,
        event: impl FnOnce(PeerRequestId) -> Event,
    ) -> Result<Option<PeerResponse>, Error> {
        let id = self.ids.next_id();
        let response = self.queues.upkeep_requests.register(Ticket(id))?;
        self.queues.upkeep.post(event(PeerRequestId(id)));
        response.await.map_err(|_| Error::Stopped)
    }

    async fn renew_lease(&self, id: LeaseId) -> Result<PeerResponse, Error> {
        // 0 means that there is no such lease.
        Ok(PeerResponse::Renewed(self.leases.keep_alive_as_leader(id).await?.unwrap_or(0)))
    }

    async fn lease_time_to_live(
        &self,
        LeaseTtlQuery { id, keys }: LeaseTtlQuery,
    ) -> Result<PeerResponse, Error> {
        if keys && self.latest.published().level > LEASE_KEYS_LEVEL_MAX {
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

    /// A hash of this member's keyspace at the revision; 0 is the newest.
    async fn local_hash(&self, revision: Revision) -> Result<Hashed, Error> {
        self.compute_hash(revision, None).await
    }

    /// The same hash, from the previous one of this function and the changes since then.
    pub(crate) async fn cached_hash(&self, revision: Revision) -> Result<KeyspaceHash, Error> {
        // The state is taken after the lock, so the cache never sees an older one than before.
        let cache = Arc::clone(&self.hash_cache).lock_owned().await;
        self.compute_hash(revision, Some(cache)).await.map(KeyspaceHash::from_response)
    }

    async fn compute_hash(
        &self,
        revision: Revision,
        cache: Option<OwnedMutexGuard<HashCache>>,
    ) -> Result<Hashed, Error> {
        // A leader that runs etcd would raise the alarm CORRUPT.
        if self.latest.is_out_of_service() {
            return Err(Error::Unhealthy);
        }
        if let Some(saved) = self.hashes.find(revision).await {
            // The kept answer has the newest revision from the time of the compaction.
            return Ok(Hashed { newest: self.latest.published().snapshot.revision().0, ..saved });
        }
        let began = Instant::now();
        let pace = Arc::clone(&self.hashes.pace);
        let hash = self.reads.read(move |state| match cache {
            Some(mut cache) => cached_hash_kv(&pace.awaited_state(state), revision, &mut cache),
            None => hash_kv(&pace.awaited_state(state), revision),
        });
        let hash = hash.await??;
        self.metrics.hash_kv.took(began.elapsed());
        Ok(hash.into())
    }

    /// A hash of a member's keyspace at a revision; 0 is the newest.
    pub(crate) async fn hash(
        &self,
        member: NodeId,
        revision: Revision,
    ) -> Result<KeyspaceHash, Error> {
        let hash = if member == self.latest.identity.node {
            self.local_hash(revision).await?
        } else {
            match self.peers.request(member, PeerRequest::Hash(revision.0)).await? {
                PeerResponse::Hashed(hash) => hash,
                _ => return Err(Error::TimedOut(TimeoutCause::Unknown)),
            }
        };
        Ok(KeyspaceHash::from_response(hash))
    }
}
