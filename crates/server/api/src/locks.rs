//! `v3lockpb.Lock` and `v3electionpb.Election`: locks and elections, for clients that do not
//! implement etcd's algorithms themselves.
//!
//! The algorithms are those of the crate `locks`. Their requests are made in this process with the
//! credentials of the caller, so its permissions decide.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use locks::{Keyspace, Ownership, Unfinished};
use prost::Message;
use proto::Reason;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchResponse,
};
use proto::spliced;
use proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use services::Caller;
use tokio::runtime::Handle as Runtime;
use tonic::Status;

use crate::error;
use crate::service::{Answers, Service};

/// The TTL of a lease for a caller that has none, in seconds. The lease is not renewed. etcd's
/// value.
const LEASE_TTL_S: i64 = 60;

/// What the calls for locks and elections share.
#[derive(Clone)]
pub(crate) struct Locks {
    unfinished: Unfinished,
    runtime: Runtime,
}

impl Locks {
    /// Must be called on a runtime.
    pub(crate) fn new() -> Self {
        Self { unfinished: Unfinished::default(), runtime: Runtime::current() }
    }
}

impl Service {
    pub(crate) async fn lock(
        &self,
        caller: &Caller,
        request: LockRequest,
    ) -> Result<LockResponse, Status> {
        let lease = self.lease_or_new(caller, request.lease).await?;
        let locked = locks::lock(&self.keys_of(caller), &request.name, lease).await;
        let (lock, header) = locked.map_err(failed)?;
        Ok(LockResponse { header: Some(header), key: lock.key })
    }

    pub(crate) async fn unlock(
        &self,
        caller: &Caller,
        request: UnlockRequest,
    ) -> Result<UnlockResponse, Status> {
        // As in etcd, any key can be given, and it need not exist.
        let request = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
        let deleted = self.delete_range(caller, request).await.map_err(relayed)?;
        Ok(UnlockResponse { header: deleted.header })
    }

    pub(crate) async fn campaign(
        &self,
        caller: &Caller,
        request: CampaignRequest,
    ) -> Result<CampaignResponse, Status> {
        let CampaignRequest { name, lease, value } = request;
        let lease = self.lease_or_new(caller, lease).await?;
        let won = locks::campaign(&self.keys_of(caller), &name, lease, value).await;
        let (Ownership { key, revision, lease }, header) = won.map_err(failed)?;
        let leader = Some(LeaderKey { name, key, rev: revision, lease });
        Ok(CampaignResponse { header: Some(header), leader })
    }

    pub(crate) async fn proclaim(
        &self,
        caller: &Caller,
        request: ProclaimRequest,
    ) -> Result<ProclaimResponse, Status> {
        let leader = ownership(request.leader)?;
        let proclaimed = locks::proclaim(&self.keys_of(caller), &leader, request.value).await;
        Ok(ProclaimResponse { header: Some(proclaimed.map_err(failed)?) })
    }

    pub(crate) async fn leader_of(
        &self,
        caller: &Caller,
        request: LeaderRequest,
    ) -> Result<LeaderResponse, Status> {
        locks::leader(&self.keys_of(caller), &request.name).await.map_err(failed)
    }

    pub(crate) async fn observe(
        &self,
        caller: &Caller,
        request: LeaderRequest,
    ) -> Result<Answers<LeaderResponse>, Status> {
        let observer = locks::observe(&self.keys_of(caller), &request.name);
        let leaders = stream::try_unfold(observer, |mut observer| async move {
            let leader = observer.next().await.map_err(failed)?;
            Ok(Some((leader, observer)))
        });
        Ok(leaders.boxed())
    }

    pub(crate) async fn resign(
        &self,
        caller: &Caller,
        request: ResignRequest,
    ) -> Result<ResignResponse, Status> {
        let resigned = locks::resign(&self.keys_of(caller), &ownership(request.leader)?).await;
        Ok(ResignResponse { header: Some(resigned.map_err(failed)?) })
    }
}

impl Service {
    fn keys_of(&self, caller: &Caller) -> Keys {
        Keys(Arc::new((self.clone(), caller.clone())))
    }

    /// The lease of a request, or a new one if the request has none.
    async fn lease_or_new(&self, caller: &Caller, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        self.require_user(caller).await.map_err(relayed)?;
        let request = LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 };
        Ok(self.lease_grant(caller, request).await.map_err(relayed)?.id)
    }
}

/// The keys of this member, for a caller.
#[derive(Clone)]
struct Keys(Arc<(Service, Caller)>);

impl Keyspace for Keys {
    type Error = Status;
    type Watcher = Answers<spliced::WatchResponse>;

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        let (service, caller) = &*self.0;
        Ok(unspliced(&service.begin_range(caller, &request, usize::MAX).await?.0))
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        let (service, caller) = &*self.0;
        Ok(unspliced(&service.txn(caller, request).await?))
    }

    async fn watch(&self, request: WatchCreateRequest) -> Result<Self::Watcher, Status> {
        let (service, caller) = &*self.0;
        service.watch_one(caller, request).await
    }

    async fn next(watcher: &mut Self::Watcher) -> Result<WatchResponse, Status> {
        let response = watcher.next().await.unwrap_or_else(|| Err(error::stopped()))?;
        match unspliced(&response) {
            WatchResponse { canceled: true, compact_revision: 1.., .. } => Err(error::compacted()),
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
        drop(self.0.0.locks.runtime.spawn(work));
    }

    fn unfinished(&self) -> &Unfinished {
        &self.0.0.locks.unfinished
    }
}

/// The ordinary form of a message with encoded records.
fn unspliced<M: Message + Default>(message: &impl Message) -> M {
    M::decode(&*message.encode_to_vec()).expect("both forms have the same encoding")
}

fn ownership(leader: Option<LeaderKey>) -> Result<Ownership, Status> {
    let leader = leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))?;
    let LeaderKey { key, rev, lease, .. } = leader;
    Ok(Ownership { key, revision: rev, lease })
}

fn failed(error: locks::Error<Status>) -> Status {
    match error {
        locks::Error::Keyspace(status) => relayed(status),
        error => Status::unknown(error.to_string()),
    }
}

/// The status of a request that was made for a caller. In etcd, these requests go through a client
/// in the server's process, which keeps only the text.
fn relayed(status: Status) -> Status {
    Status::unknown(status.message())
}
