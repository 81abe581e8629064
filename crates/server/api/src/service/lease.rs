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
/// renewal to the leader, and responses are sent in request order. Flow control holds back further
/// requests, which also stops the Go client from resending each one every 500 ms until it gets a
/// response.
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
            request.id = self.fresh_lease_id();
        }
        let _step = caller.traces.step("lease_grant", || request.attributes());
        let command = Command { lease_grant: Some(request), ..Command::default() };
        let mut response =
            expect_outcome!(self.shared.propose_for(caller, command).await?, LeaseGrant);
        self.shared.fill_header(&mut response.header);
        Ok(response)
    }

    pub(crate) async fn lease_revoke(
        &self,
        caller: &Caller,
        request: LeaseRevokeRequest,
    ) -> Result<LeaseRevokeResponse, Status> {
        let _step = caller.traces.step("lease_revoke", || LeaseId(request.id).attributes());
        let header = self.shared.identify(caller).await?.header();
        let command = Command { header, lease_revoke: Some(request), ..Command::default() };
        let outcome = if self.shared.handle.config().urgent_revocations {
            self.shared.propose(command).await?
        } else {
            self.shared.propose_for(caller, command).await?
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
        let (end, metrics) =
            (self.shared.terminator.signal_for(caller), Arc::clone(&self.shared.metrics));
        let diverted = self.shared.diversion.divert_stream(Method::LeaseLeaseKeepAlive, caller);
        let incoming = KeepAliveRequests { end, requests, metrics };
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
                    let (path, request) =
                        (Method::LeaseLeaseKeepAlive.path(), LeaseKeepAliveRequest { id: id.0 });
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
        let found =
            self.shared.handle.time_to_live(LeaseId(id), keys).await.map_err(error::of_host)?;
        let mut response = LeaseTimeToLiveResponse { id, ttl: NO_TTL, ..Default::default() };
        if let Some(found) = found {
            let auth = &self.shared.handle.published().auth;
            // Check the keys that the leader returned, because this member may not know yet that
            // they are attached to the lease.
            let readable = found
                .keys
                .iter()
                .try_for_each(|key| auth.check(identity.caller(), Access::Read, key, &[]));
            readable.map_err(|refusal| error::of_refusal(refusal.into()))?;
            response.ttl = found.remaining_s;
            response.granted_ttl = found.ttl_s;
            response.keys = found.keys;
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
        let mut ids = self.shared.handle.leases().await.map_err(error::of_host)?;
        // Only root can access every key. For other users, check the keys attached to each lease.
        if self.shared.handle.published().auth.check_root(identity.user()).is_err() {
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
            ids = self.shared.read_for(flow, permitted).await?;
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
    fn fresh_lease_id(&self) -> i64 {
        loop {
            let id = (self.shared.handle.draw_id() & i64::MAX.unsigned_abs()).cast_signed();
            if id != 0 {
                return id;
            }
        }
    }
}

/// The incoming half of a keep-alive stream.
struct KeepAliveRequests {
    requests: Messages<LeaseKeepAliveRequest>,
    end: StreamEndSignal,
    metrics: Arc<ApiMetrics>,
}

impl KeepAliveRequests {
    /// Returns the lease ID of the next request, or `None` once the client has finished sending.
    async fn next(&mut self) -> Result<Option<LeaseId>, Status> {
        // Registering for the end signal costs more than a renewal, so a busy stream only polls it
        // here.
        self.end.check()?;
        let request = tokio::select! {
            biased;
            request = self.requests.try_next() => request,
            status = self.end.wait() => return Err(status),
        };
        let broken = &self.metrics.keep_alive_failures;
        let request = request.map_err(|status| count_stream_failure(status, broken))?;
        Ok(request.map(|request| LeaseId(request.id)))
    }
}

impl LeaseService {
    async fn renew(&self, caller: &Caller, id: LeaseId) -> Result<LeaseKeepAliveResponse, Status> {
        let _step = caller.traces.step("lease_renew", || id.attributes());
        let identity = self.shared.require_user(caller).await?;
        self.require_renewable(identity, id).await?;
        // Build the header before renewing, so that its revision is not later than a deletion that
        // the client may have missed.
        let header = Some(self.shared.header());
        if injected_bug!(ApiRenewsLocally) {
            return Ok(LeaseKeepAliveResponse { header, id: id.0, ttl: 1 });
        }
        let renewed = self.shared.handle.keep_alive(id).await;
        // A TTL of 0 means that the lease does not exist.
        let ttl = renewed.map_err(error::of_host)?.unwrap_or(0);
        Ok(LeaseKeepAliveResponse { header, id: id.0, ttl })
    }

    /// Fails unless the user may write every key that is attached to the lease.
    async fn require_renewable(&self, identity: UserIdentity, id: LeaseId) -> Result<(), Status> {
        let published = self.shared.handle.published();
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

/// Maps a lease to a user that was found to have write access to all its keys.
type RenewalPermits = HashMap<LeaseId, (Box<str>, LeasePermit)>;

/// The maximum number of cached leases, with one user each, which take about 20 MB. A full cache is
/// cleared.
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
