//! Client methods for leases. When a lease expires or is revoked, its attached keys are deleted.

use std::sync::Arc;

use futures_util::stream;
use proto::Reason;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::call::send;
use crate::client::Client;
use crate::error::Error;
use crate::incoming::{ResponseStream, keep_open};
use crate::keeper::Keeper;
use crate::pool::PoolMember;

impl Client {
    /// Grants a lease with this TTL, in seconds. If `id` is 0, the cluster chooses the lease ID.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn grant(&self, ttl_s: i64, id: i64) -> Result<LeaseGrantResponse, Error> {
        let request = LeaseGrantRequest { ttl: ttl_s, id };
        self.call(request, send!(lease.lease_grant)).await
    }

    /// Revokes a lease. The keys attached to it are deleted.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn revoke(&self, id: i64) -> Result<LeaseRevokeResponse, Error> {
        self.call(LeaseRevokeRequest { id }, send!(lease.lease_revoke)).await
    }

    /// Returns the remaining TTL of a lease, in seconds. The TTL is −1 if the lease does not exist.
    /// It is also negative while an expired lease is waiting to be revoked.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn time_to_live(&self, id: i64) -> Result<LeaseTimeToLiveResponse, Error> {
        self.send_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).await
    }

    /// Returns the remaining TTL of a lease, and the keys attached to it.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn time_to_live_with_keys(&self, id: i64) -> Result<LeaseTimeToLiveResponse, Error> {
        self.send_time_to_live(LeaseTimeToLiveRequest { id, keys: true }).await
    }

    async fn send_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        self.call(request, send!(lease.lease_time_to_live)).await
    }

    /// Lists all leases.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn leases(&self) -> Result<LeaseLeasesResponse, Error> {
        self.call(LeaseLeasesRequest {}, send!(lease.lease_leases)).await
    }

    /// Renews a lease once.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Refused`] with [`Reason::LeaseNotFound`] if the lease has expired or was
    /// revoked. Also fails if the request fails.
    pub async fn keep_alive_once(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        let renew = |member: Arc<PoolMember>, caller, request: LeaseKeepAliveRequest| async move {
            let (requests, _guard) = keep_open(stream::iter([Ok(request)]));
            let opening = member.services.lease.lease_keep_alive(&caller, requests);
            let mut responses = ResponseStream::new(opening.await?);
            let first = responses.message().await?;
            // `Unavailable` makes `call` retry at another member.
            let closed_early =
                || Status::unavailable("the keep-alive stream closed without an answer");
            first.ok_or_else(closed_early)
        };
        let response = self.call(LeaseKeepAliveRequest { id }, renew).await?;
        if response.ttl <= 0 {
            return Err(Error::refused(Code::NotFound, Reason::LeaseNotFound));
        }
        Ok(response)
    }

    /// Renews a lease immediately, and then periodically until the returned [`Keeper`] is dropped.
    ///
    /// # Errors
    ///
    /// Fails like [`Client::keep_alive_once`] if the first renewal fails.
    pub async fn keep_alive(&self, id: i64) -> Result<Keeper, Error> {
        let requested_at = Instant::now();
        let first = self.keep_alive_once(id).await?;
        Ok(Keeper::spawn(self.clone(), requested_at, first))
    }
}
