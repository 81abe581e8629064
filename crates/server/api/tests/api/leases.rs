//! Tests for the `Lease` service.

use futures_util::{TryStreamExt, stream};
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, PutRequest,
};
use tonic::Code;

use crate::test_member::{TTL, TestMember, assert_refused, retry_on_apply_timeout};

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_can_be_granted_renewed_and_revoked() {
    let server = TestMember::new().await;
    let mut lease = server.lease();
    let granted = lease.lease_grant(LeaseGrantRequest { ttl: TTL, id: 0 }).await;
    let granted = granted.expect("lease grant failed").into_inner();
    assert!(granted.id > 0 && granted.ttl == TTL);
    let put = PutRequest { key: "a".into(), lease: granted.id, ..PutRequest::default() };
    server.kv().put(put).await.expect("put failed");
    let request = LeaseTimeToLiveRequest { id: granted.id, keys: true };
    let remaining = retry_on_apply_timeout(async || lease.lease_time_to_live(request).await).await;
    let remaining = remaining.expect("the call failed").into_inner();
    assert!(remaining.ttl > TTL / 2 && remaining.granted_ttl == TTL && remaining.keys == ["a"]);
    // A keep-alive for an unknown lease returns a TTL of 0.
    let ttls = retry_on_apply_timeout(async || {
        let requests = [granted.id, 99].map(|id| LeaseKeepAliveRequest { id });
        let responses = lease.lease_keep_alive(stream::iter(requests)).await?.into_inner();
        responses.map_ok(|response| response.ttl).try_collect::<Vec<_>>().await
    });
    assert_eq!(ttls.await.expect("the keep-alive stream failed"), [TTL, 0]);
    let all = lease.lease_leases(LeaseLeasesRequest {}).await.expect("the call failed");
    assert_eq!(all.into_inner().leases.len(), 1);
    let revoked = lease.lease_revoke(LeaseRevokeRequest { id: granted.id }).await;
    let header = revoked.expect("lease revoke failed").into_inner().header;
    assert_eq!(header.map(|header| header.revision), Some(3), "the key should be deleted");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_lease_requests_get_etcds_errors() {
    let server = TestMember::new().await;
    let mut lease = server.lease();
    let mut grant = async |id, ttl| lease.lease_grant(LeaseGrantRequest { ttl, id }).await;
    let granted = grant(-3, 0).await.expect("a lease ID may be negative").into_inner();
    assert_eq!((granted.id, granted.ttl), (-3, 2), "a short TTL is raised");
    grant(3, TTL).await.expect("the lease ID is unused");
    let message = "etcdserver: lease already exists";
    assert_refused(grant(3, 10).await, Code::FailedPrecondition, message);
    let message = "etcdserver: too large lease TTL";
    assert_refused(grant(4, 9_000_000_001).await, Code::OutOfRange, message);
    let message = "etcdserver: requested lease not found";
    let unknown = LeaseRevokeRequest { id: 99 };
    assert_refused(lease.lease_revoke(unknown).await, Code::NotFound, message);
    let request = LeaseTimeToLiveRequest { id: 99, keys: false };
    let remaining = retry_on_apply_timeout(async || lease.lease_time_to_live(request).await).await;
    let remaining = remaining.expect("an unknown lease is not an error").into_inner();
    assert_eq!((remaining.id, remaining.ttl, remaining.granted_ttl), (99, -1, 0));
}
