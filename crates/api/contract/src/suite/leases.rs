//! Leases, their keys and their renewals.

use futures_util::{StreamExt, TryStreamExt, stream};
use proto::Reason;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, PutRequest, RangeRequest,
};

use super::calls::{TTL_S, assert_refused, bytes, grant, put, range, read, write};
use crate::{Caller, Services};

const KEY: &str = "suite/leases/a";

pub(super) async fn check(services: &Services) {
    let (lease, caller) = (&services.lease, &Caller::default());
    let (id, other) = (grant(services, 0).await, grant(services, 0).await);
    let again = lease.lease_grant(caller, LeaseGrantRequest { ttl: TTL_S, id }).await;
    assert_refused(again, Reason::LeaseExists);
    write(services, PutRequest { lease: id, ..put(KEY, "1") }).await;
    let cached = RangeRequest { serializable: true, ..range(KEY, "") };
    assert_eq!(read(services, cached.clone()).await.count, 1);

    let time_to_live = || LeaseTimeToLiveRequest { id, keys: true };
    let found = lease.lease_time_to_live(caller, time_to_live()).await.expect("it is answered");
    assert_eq!((found.granted_ttl, found.keys), (TTL_S, vec![bytes(KEY)]));
    let listed = lease.lease_leases(caller, LeaseLeasesRequest {}).await.expect("it is answered");
    assert!(listed.leases.iter().any(|listed| listed.id == id));

    lease.lease_revoke(caller, LeaseRevokeRequest { id }).await.expect("the lease exists");
    assert_eq!(read(services, cached).await.count, 0);
    let again = lease.lease_revoke(caller, LeaseRevokeRequest { id }).await;
    assert_refused(again, Reason::LeaseNotFound);
    let found = lease.lease_time_to_live(caller, time_to_live()).await.expect("it is answered");
    assert_eq!(found.ttl, -1);

    let requests = stream::iter([other, other, id, other].map(|id| LeaseKeepAliveRequest { id }));
    let answers = lease.lease_keep_alive(caller, requests.map(Ok).boxed()).await;
    let answers: Vec<_> = answers.expect("it opens").try_collect().await.expect("it ends well");
    let answers: Vec<_> = answers.iter().map(|answer| (answer.id, answer.ttl)).collect();
    assert_eq!(answers, [(other, TTL_S), (other, TTL_S), (id, 0), (other, TTL_S)]);
}
