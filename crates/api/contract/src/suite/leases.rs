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
    let (lease, caller) = (&services.lease, &Caller::default());
    let (id, other) = (grant(services, 0).await, grant(services, 0).await);
    let again = lease.lease_grant(caller, LeaseGrantRequest { ttl: TTL_S, id }).await;
    assert_rejected(again, Reason::LeaseExists);
    write(services, PutRequest { lease: id, ..put(KEY, "1") }).await;
    let serializable_read = RangeRequest { serializable: true, ..range(KEY, "") };
    assert_eq!(read(services, serializable_read.clone()).await.count, 1);

    let time_to_live = || LeaseTimeToLiveRequest { id, keys: true };
    let found = lease.lease_time_to_live(caller, time_to_live()).await.expect("it is answered");
    assert_eq!((found.granted_ttl, found.keys), (TTL_S, vec![bytes(KEY)]));
    let listed = lease.lease_leases(caller, LeaseLeasesRequest {}).await.expect("it is answered");
    assert!(listed.leases.iter().any(|listed| listed.id == id));

    lease.lease_revoke(caller, LeaseRevokeRequest { id }).await.expect("the lease exists");
    assert_eq!(read(services, serializable_read).await.count, 0);
    let again = lease.lease_revoke(caller, LeaseRevokeRequest { id }).await;
    assert_rejected(again, Reason::LeaseNotFound);
    let found = lease.lease_time_to_live(caller, time_to_live()).await.expect("it is answered");
    assert_eq!(found.ttl, -1);

    let requests = stream::iter([other, other, id, other].map(|id| LeaseKeepAliveRequest { id }));
    let responses = lease.lease_keep_alive(caller, requests.map(Ok).boxed()).await;
    let responses: Vec<_> = responses.expect("it opens").try_collect().await.expect("it ends well");
    let responses: Vec<_> = responses.iter().map(|response| (response.id, response.ttl)).collect();
    assert_eq!(responses, [(other, TTL_S), (other, TTL_S), (id, 0), (other, TTL_S)]);
}
