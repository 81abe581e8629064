//! The `etcdserverpb.Lease` service, which grants, revokes, renews and lists leases.

use std::collections::HashMap;
use std::sync::Arc;

use budget::Purpose;
use futures_util::{StreamExt, TryStreamExt, stream};
use host::LeaseKeys;
use parking_lot::RwLock;
use proto::Method;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use services::{Caller, Messages};
use state::auth::Access;
use state::permit::{self, LeasePermit};
use state::{Command, Published};
use tonic::Status;
use units::{LeaseId, injected_bug};

use crate::admission::stream_termination::StreamEndSignal;
use crate::error;
use crate::shared::identify::UserIdentity;
use crate::shared::{ApiContext, expect_outcome};
use crate::telemetry::api_metrics::{ApiMetrics, count_stream_failure};
use crate::telemetry::attributes::SpanAttributes;

/// The TTL that `LeaseTimeToLive` reports for a lease that does not exist. A keep-alive reports 0.
const NO_TTL: i64 = -1;

/// The maximum number of concurrent renewals on one keep-alive stream. A follower forwards each
/// renewal to the leader, and responses are sent in request order.
///
/// At the limit, the stream stops reading requests. This backpressure also holds back the Go
/// client, which resends each unacknowledged keep-alive every 500 ms.
const RENEWALS_IN_FLIGHT_MAX: usize = 128;

/// Handles the RPCs of the `Lease` service.
#[derive(Clone)]
pub(crate) struct LeaseService {
    pub(crate) shared: ApiContext,
    pub(crate) renewal_permits: RenewalPermitCache,
}

impl LeaseService {
    pub(crate) async fn lease_grant(
        &self,
        caller: &Caller,
        mut request: LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse, Status> {
        self.require_memory_for_lease()?;
        if request.id == 0 {
            request.id = self.generate_lease_id();
        }
        let _span = caller.traces.step("lease_grant", || request.attributes());
        let command = Command { lease_grant: Some(request), ..Command::default() };
        let mut response =
            expect_outcome!(self.shared.propose_fairly(caller, command).await?, LeaseGrant);
        self.shared.fill_header(&mut response.header);
        Ok(response)
    }

    pub(crate) async fn lease_revoke(
        &self,
        caller: &Caller,
        request: LeaseRevokeRequest,
    ) -> Result<LeaseRevokeResponse, Status> {
        let _span = caller.traces.step("lease_revoke", || LeaseId(request.id).attributes());
        let header = self.shared.identify(caller).await?.header();
        let command = Command { header, lease_revoke: Some(request), ..Command::default() };
        // With `urgent_revocations`, a revocation bypasses the fair queue in which client writes
        // wait under load.
        let outcome = if self.shared.handle.config().urgent_revocations {
            self.shared.propose(command).await?
        } else {
            self.shared.propose_fairly(caller, command).await?
        };
        let mut response = expect_outcome!(outcome, LeaseRevoke);
        self.shared.fill_header(&mut response.header);
        Ok(response)
    }

    pub(crate) async fn lease_keep_alive(
        &self,
        caller: &Caller,
        requests: Messages<LeaseKeepAliveRequest>,
    ) -> Result<Messages<LeaseKeepAliveResponse>, Status> {
        let end_signal = self.shared.terminator.signal_for(caller);
        let metrics = Arc::clone(&self.shared.metrics);
        let diverted = self.shared.diversion.divert_stream(Method::LeaseLeaseKeepAlive, caller);
        let incoming = KeepAliveRequests { end_signal, requests, metrics };
        let incoming = stream::try_unfold(incoming, |mut incoming| async move {
            Ok(incoming.next().await?.map(|id| (id, incoming)))
        });
        let call = Arc::new((self.clone(), caller.clone()));
        let responses = incoming
            .map_ok(move |id| {
                let call = Arc::clone(&call);
                async move {
                    let (service, caller) = &*call;
                    let renewed = service.renew(caller, id).await;
                    let path = Method::LeaseLeaseKeepAlive.path();
                    let request = LeaseKeepAliveRequest { id: id.0 };
                    if renewed.is_err()
                        && let Some(mut record) = service.shared.audit(path, caller, &request)
                    {
                        record.finish(&renewed);
                    }
                    renewed
                }
            })
            .try_buffered(RENEWALS_IN_FLIGHT_MAX)
            .boxed();
        // The stream ends at the first failed renewal.
        let responses =
            stream::try_unfold((responses, diverted), |(mut responses, mut diverted)| async {
                let response = tokio::select! {
                    response = responses.try_next() => response?,
                    status = &mut diverted => return Err(status),
                };
                Ok(response.map(|response| (response, (responses, diverted))))
            });
        Ok(responses.boxed())
    }

    pub(crate) async fn lease_time_to_live(
        &self,
        caller: &Caller,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Status> {
        let LeaseTimeToLiveRequest { id, keys } = request;
        let identity = self.shared.identify(caller).await?;
        let keys = if keys { LeaseKeys::Named } else { LeaseKeys::Omitted };
        let lease_info = self
            .shared
            .keyspace
            .time_to_live(LeaseId(id), keys)
            .await
            .map_err(error::from_host_error)?;
        let mut response = LeaseTimeToLiveResponse { id, ttl: NO_TTL, ..Default::default() };
        if let Some(lease_info) = lease_info {
            let auth = &self.shared.keyspace.published().auth;
            // Check the permission for the keys that the leader returned. This member may be
            // lagging, so its own list of the lease's keys may be incomplete.
            let readable = lease_info
                .keys
                .iter()
                .try_for_each(|key| auth.check(identity.caller(), Access::Read, key, &[]));
            readable.map_err(|refusal| error::from_refusal(refusal.into()))?;
            response.ttl = lease_info.remaining_s;
            response.granted_ttl = lease_info.ttl_s;
            response.keys = lease_info.keys;
        }
        response.header = Some(self.shared.header());
        Ok(response)
    }

    pub(crate) async fn lease_leases(
        &self,
        caller: &Caller,
        _: LeaseLeasesRequest,
    ) -> Result<LeaseLeasesResponse, Status> {
        let identity = self.shared.identify(caller).await?;
        let mut ids = self.shared.keyspace.leases().await.map_err(error::from_host_error)?;
        // Only root can access every key. For other users, check the keys attached to each lease.
        if self.shared.keyspace.published().auth.check_root(identity.user()).is_err() {
            let flow = self.shared.queues.flow(caller, identity.user());
            let permitted = move |state: &Published| {
                for id in &ids {
                    let checked = permit::lease(state, identity.caller(), Access::Read, *id)?;
                    if let Err(refusal) = checked {
                        return Ok(Err(refusal));
                    }
                }
                Ok(Ok(ids))
            };
            ids = self.shared.read_fairly(flow, permitted).await?;
        }
        let leases = ids.into_iter().map(|LeaseId(id)| LeaseStatus { id }).collect();
        Ok(LeaseLeasesResponse { header: Some(self.shared.header()), leases })
    }

    /// Rejects a new lease if leases have used up their share of the memory budget.
    fn require_memory_for_lease(&self) -> Result<(), Status> {
        let memory = self.shared.handle.memory();
        let bytes_max = memory.lease_bytes_max();
        if memory.used(Purpose::Lease) < bytes_max {
            return Ok(());
        }
        memory.count_refusal(Purpose::Lease, bytes_max);
        Err(Status::resource_exhausted(format!(
            "etcdserver: leases would take more than {bytes_max} bytes, their share of \
             --memory-limit; revoke some, or raise the limit"
        )))
    }

    /// Generates a positive lease ID. Like a request ID, it is unique across the cluster.
    fn generate_lease_id(&self) -> i64 {
        loop {
            let id = (self.shared.keyspace.next_id() & i64::MAX.unsigned_abs()).cast_signed();
            if id != 0 {
                return id;
            }
        }
    }
}

/// The incoming half of a keep-alive stream.
struct KeepAliveRequests {
    requests: Messages<LeaseKeepAliveRequest>,
    end_signal: StreamEndSignal,
    metrics: Arc<ApiMetrics>,
}

impl KeepAliveRequests {
    /// Returns the lease ID of the next request, or `None` once the client has finished sending.
    async fn next(&mut self) -> Result<Option<LeaseId>, Status> {
        // Waiting on the end signal registers a waker, which costs more than a renewal. A busy
        // stream never reaches that branch of the biased `select!`, so it checks the signal here.
        self.end_signal.check()?;
        let request = tokio::select! {
            biased;
            request = self.requests.try_next() => request,
            status = self.end_signal.wait() => return Err(status),
        };
        let failure_count = &self.metrics.keep_alive_failures;
        let request = request.map_err(|status| count_stream_failure(status, failure_count))?;
        Ok(request.map(|request| LeaseId(request.id)))
    }
}

impl LeaseService {
    async fn renew(&self, caller: &Caller, id: LeaseId) -> Result<LeaseKeepAliveResponse, Status> {
        let _span = caller.traces.step("lease_renew", || id.attributes());
        let identity = self.shared.require_user(caller).await?;
        self.require_renewable(identity, id).await?;
        // Build the header before renewing. Otherwise the lease could be revoked in between, and
        // the response would report a live lease at a revision at which its keys are already
        // deleted.
        let header = Some(self.shared.header());
        if injected_bug!(ApiRenewsLocally) {
            return Ok(LeaseKeepAliveResponse { header, id: id.0, ttl: 1 });
        }
        let renewed = self.shared.keyspace.keep_alive(id).await;
        // A TTL of 0 means that the lease does not exist.
        let ttl = renewed.map_err(error::from_host_error)?.unwrap_or(0);
        Ok(LeaseKeepAliveResponse { header, id: id.0, ttl })
    }

    /// Fails unless the user may write every key that is attached to the lease.
    async fn require_renewable(&self, identity: UserIdentity, id: LeaseId) -> Result<(), Status> {
        let published = self.shared.keyspace.published();
        let is_root = published.auth.check_root(identity.user()).is_ok();
        if is_root || self.renewal_permits.contains(&published, &identity, id) {
            return Ok(());
        }
        drop(published);
        let user = identity.user().into();
        let check =
            move |state: &Published| permit::lease(state, identity.caller(), Access::Write, id);
        self.renewal_permits.insert(id, user, Box::pin(self.shared.read(check)).await?);
        Ok(())
    }
}

/// Caches which user may renew which lease. Keep-alives are frequent, and without the cache each
/// one would have to read and check all keys of its lease.
#[derive(Clone, Default)]
pub(crate) struct RenewalPermitCache(Arc<RwLock<RenewalPermits>>);

/// Maps a lease to a user name and a permit. The permit records that the user had write access to
/// all keys of the lease.
type RenewalPermits = HashMap<LeaseId, (Box<str>, LeasePermit)>;

/// The maximum number of leases in the cache, with one user each. A full cache takes about 20 MB,
/// and is cleared on the next insert.
const CACHED_PERMITS_MAX: usize = 1 << 18;

impl RenewalPermitCache {
    /// Returns whether the user has a cached permit for this lease that is still valid.
    fn contains(&self, published: &Published, identity: &UserIdentity, id: LeaseId) -> bool {
        let permits = self.0.read();
        permits.get(&id).is_some_and(|(user, permit)| {
            **user == *identity.user() && permit.is_valid(published, identity.caller())
        })
    }

    fn insert(&self, id: LeaseId, user: Box<str>, permit: LeasePermit) {
        let mut permits = self.0.write();
        if permits.len() >= CACHED_PERMITS_MAX {
            permits.clear();
        }
        permits.insert(id, (user, permit));
    }
}
