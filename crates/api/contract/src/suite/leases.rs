//! Conformance tests for leases: granting, attached keys, revocation and keep-alives.

use futures_util::{StreamExt, TryStreamExt, stream};
use proto::Reason;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, PutRequest, RangeRequest,
};

use super::calls::{TTL_S, assert_rejected, bytes, grant, put, range, read, write};
use crate::{Caller, Services};

const KEY: &str = "suite/leases/a";

pub(super) async fn check(services: &Services) {
    let lease = &services.lease;
    let caller = &Caller::default();
    let id = grant(services, 0).await;
    let other_id = grant(services, 0).await;
    let repeated = lease.lease_grant(caller, LeaseGrantRequest { ttl: TTL_S, id }).await;
    assert_rejected(repeated, Reason::LeaseExists);
    write(services, PutRequest { lease: id, ..put(KEY, "1") }).await;
    let serializable_read = RangeRequest { serializable: true, ..range(KEY, "") };
    assert_eq!(read(services, serializable_read.clone()).await.count, 1);

    let time_to_live = || LeaseTimeToLiveRequest { id, keys: true };
    let ttl_response = lease
        .lease_time_to_live(caller, time_to_live())
        .await
        .expect("the lease query must succeed");
    assert_eq!((ttl_response.granted_ttl, ttl_response.keys), (TTL_S, vec![bytes(KEY)]));
    let listed = lease
        .lease_leases(caller, LeaseLeasesRequest {})
        .await
        .expect("the lease query must succeed");
    assert!(listed.leases.iter().any(|listed| listed.id == id));

    lease.lease_revoke(caller, LeaseRevokeRequest { id }).await.expect("the lease exists");
    assert_eq!(read(services, serializable_read).await.count, 0);
    let repeated = lease.lease_revoke(caller, LeaseRevokeRequest { id }).await;
    assert_rejected(repeated, Reason::LeaseNotFound);
    let ttl_response = lease
        .lease_time_to_live(caller, time_to_live())
        .await
        .expect("the lease query must succeed");
    assert_eq!(ttl_response.ttl, -1);

    let requests =
        stream::iter([other_id, other_id, id, other_id].map(|id| LeaseKeepAliveRequest { id }));
    let responses = lease.lease_keep_alive(caller, requests.map(Ok).boxed()).await;
    let responses: Vec<_> = responses
        .expect("the stream must open")
        .try_collect()
        .await
        .expect("no keep-alive may fail");
    let responses: Vec<_> = responses.iter().map(|response| (response.id, response.ttl)).collect();
    assert_eq!(responses, [(other_id, TTL_S), (other_id, TTL_S), (id, 0), (other_id, TTL_S)]);
}
