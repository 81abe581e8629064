//! Implements the `Lock` and `Election` services on top of the KV, watch and lease services.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use locks::{Keyspace, Ownership, PendingLockRequests};
use proto::Reason;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use services::{Caller, Code, Election, Lock, Messages, Services, Status, async_trait, status};
use tokio::runtime::Handle as Runtime;

/// The TTL, in seconds, of the lease that is granted if the caller supplies none. The value is the
/// same as in etcd. The lease is not renewed.
const LEASE_TTL_S: i64 = 60;

/// Replaces the lock and election services in `services` with ones built on its KV, watch and lease
/// services.
///
/// # Panics
///
/// Panics if called outside a Tokio runtime.
#[must_use]
pub fn over(mut services: Services) -> Services {
    let locks = Arc::new(ConcurrencyService {
        services: Arc::new(services.clone()),
        pending_requests: PendingLockRequests::default(),
        runtime: Runtime::current(),
    });
    services.lock = locks.clone();
    services.election = locks;
    services
}

/// Implements both `Lock` and `Election`.
#[derive(Clone)]
struct ConcurrencyService {
    services: Arc<Services>,
    pending_requests: PendingLockRequests,
    runtime: Runtime,
}

#[async_trait]
impl Lock for ConcurrencyService {
    async fn lock(&self, caller: &Caller, request: LockRequest) -> Result<LockResponse, Status> {
        let lease = self.lease_or_new(caller, request.lease).await?;
        let locked = locks::lock(&self.keyspace_for(caller), &request.name, lease).await;
        let (lock, header) = locked.map_err(lock_error_status)?;
        Ok(LockResponse { header: Some(header), key: lock.key })
    }

    async fn unlock(
        &self,
        caller: &Caller,
        request: UnlockRequest,
    ) -> Result<UnlockResponse, Status> {
        // As in etcd, the request can delete any key, and succeeds even if the key does not exist.
        let request = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
        let deleted =
            self.services.kv.delete_range(caller, request).await.map_err(relayed_status)?;
        Ok(UnlockResponse { header: deleted.header })
    }
}

#[async_trait]
impl Election for ConcurrencyService {
    async fn campaign(
        &self,
        caller: &Caller,
        request: CampaignRequest,
    ) -> Result<CampaignResponse, Status> {
        let CampaignRequest { name, lease, value } = request;
        let lease = self.lease_or_new(caller, lease).await?;
        let won = locks::campaign(&self.keyspace_for(caller), &name, lease, value).await;
        let (Ownership { key, revision, lease }, header) = won.map_err(lock_error_status)?;
        let leader = Some(LeaderKey { name, key, rev: revision, lease });
        Ok(CampaignResponse { header: Some(header), leader })
    }

    async fn proclaim(
        &self,
        caller: &Caller,
        request: ProclaimRequest,
    ) -> Result<ProclaimResponse, Status> {
        let leader = ownership_from_leader_key(request.leader)?;
        let proclaimed = locks::proclaim(&self.keyspace_for(caller), &leader, request.value).await;
        Ok(ProclaimResponse { header: Some(proclaimed.map_err(lock_error_status)?) })
    }

    async fn leader(
        &self,
        caller: &Caller,
        request: LeaderRequest,
    ) -> Result<LeaderResponse, Status> {
        locks::leader(&self.keyspace_for(caller), &request.name).await.map_err(lock_error_status)
    }

    async fn observe(
        &self,
        caller: &Caller,
        request: LeaderRequest,
    ) -> Result<Messages<LeaderResponse>, Status> {
        let observer = locks::observe(&self.keyspace_for(caller), &request.name);
        let leaders = stream::try_unfold(observer, |mut observer| async move {
            let leader = observer.next().await.map_err(lock_error_status)?;
            Ok(Some((leader, observer)))
        });
        Ok(leaders.boxed())
    }

    async fn resign(
        &self,
        caller: &Caller,
        request: ResignRequest,
    ) -> Result<ResignResponse, Status> {
        let resigned =
            locks::resign(&self.keyspace_for(caller), &ownership_from_leader_key(request.leader)?)
                .await;
        Ok(ResignResponse { header: Some(resigned.map_err(lock_error_status)?) })
    }
}

impl ConcurrencyService {
    fn keyspace_for(&self, caller: &Caller) -> CallerKeyspace {
        CallerKeyspace(Arc::new((self.clone(), caller.clone())))
    }

    /// Returns `lease`, or grants a new lease if `lease` is 0.
    async fn lease_or_new(&self, caller: &Caller, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let request = LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 };
        Ok(self.services.lease.lease_grant(caller, request).await.map_err(relayed_status)?.id)
    }
}

/// A [`Keyspace`] that sends each request to the services on behalf of one caller.
#[derive(Clone)]
struct CallerKeyspace(Arc<(ConcurrencyService, Caller)>);

impl Keyspace for CallerKeyspace {
    type Error = Status;
    type Watcher = Messages<WatchResponse>;

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        let (ConcurrencyService { services, .. }, caller) = &*self.0;
        services.kv.range(caller, request).await
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        let (ConcurrencyService { services, .. }, caller) = &*self.0;
        services.kv.txn(caller, request).await
    }

    async fn watch(&self, request: WatchCreateRequest) -> Result<Self::Watcher, Status> {
        let (ConcurrencyService { services, .. }, caller) = &*self.0;
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) };
        let requests: Messages<WatchRequest> = Box::pin(stream::iter([Ok(request)]));
        services.watch.watch(caller, requests).await
    }

    async fn next(watcher: &mut Self::Watcher) -> Result<WatchResponse, Status> {
        let response = watcher.next().await.unwrap_or_else(|| Err(status(Reason::Stopped)))?;
        match response {
            WatchResponse { canceled: true, compact_revision: 1.., .. } => {
                Err(status(Reason::Compacted))
            }
            WatchResponse { canceled: true, cancel_reason, .. } => {
                Err(Status::unknown(cancel_reason))
            }
            response => Ok(response),
        }
    }

    fn is_compacted(error: &Status) -> bool {
        Reason::of(error.message()) == Reason::Compacted
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        drop(self.0.0.runtime.spawn(work));
    }

    fn pending_requests(&self) -> &PendingLockRequests {
        &self.0.0.pending_requests
    }
}

fn ownership_from_leader_key(leader: Option<LeaderKey>) -> Result<Ownership, Status> {
    let leader = leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))?;
    let LeaderKey { key, rev, lease, .. } = leader;
    Ok(Ownership { key, revision: rev, lease })
}

fn lock_error_status(error: locks::Error<Status>) -> Status {
    match error {
        locks::Error::Keyspace(status) => relayed_status(status),
        error => Status::unknown(error.to_string()),
    }
}

/// Converts the error of an underlying request into the status for the caller. etcd makes these
/// requests through an in-process client, which keeps the message but changes the code to
/// `Unknown`. This function does the same, except for shutdown and for limits that only etcdd has.
fn relayed_status(status: Status) -> Status {
    match Reason::of(status.message()) {
        Reason::Other if status.code() == Code::ResourceExhausted => status,
        // etcd closes the connection first when it shuts down, so its clients see `Unavailable`.
        Reason::Stopped => status,
        _ => Status::unknown(status.message()),
    }
}

#[cfg(test)]
mod tests {
    use super::{Code, Reason, Status, relayed_status, status};

    #[test]
    fn only_shutdown_and_etcdd_limit_errors_keep_their_status_code() {
        assert_eq!(relayed_status(status(Reason::Stopped)).code(), Code::Unavailable);
        assert_eq!(
            relayed_status(Status::resource_exhausted("a quota")).code(),
            Code::ResourceExhausted
        );
        assert_eq!(relayed_status(status(Reason::NoSpace)).code(), Code::Unknown);
    }
}
