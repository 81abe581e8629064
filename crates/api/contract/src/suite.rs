//! The conformance tests that every implementation of `Services` must pass. They panic on failure.
//!
//! The tests use only keys under `suite/`, and assume nothing about other keys or the initial
//! revision. They compact the history, and require authentication to be disabled. They have no
//! timeouts, so the caller should set one.

mod calls;
mod leases;
mod reads;
mod watches;
mod writes;

use proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest};

use self::calls::{delete, operation_put, put, txn};
use crate::{Caller, Services};

/// Tests an implementation that accepts writes. No other client may write during the test.
pub async fn read_write(services: Services) {
    fill(&services).await;
    reads::check(&services).await;
    reads::check_transactions(&services, reads::Nesting::Nested).await;
    writes::check(&services).await;
    leases::check(&services).await;
    watches::check(&services).await;
}

/// Writes the data that [`read_only`] expects.
pub async fn fill(services: &Services) {
    reads::fill(services).await;
}

/// Tests a read-only implementation that contains the data written by [`fill`].
pub async fn read_only(services: Services) {
    let kv = &services.kv;
    let lease = &services.lease;
    let caller = &Caller::default();
    let revision = reads::check(&services).await;
    let key = "suite/data/a";
    let put_request = || put("suite/data/a", "changed");
    let nested_put = || txn(vec![calls::operation_txn(txn(vec![operation_put(key, "changed")]))]);
    let compact = CompactionRequest { revision, physical: false };
    let accepted = [
        kv.put(caller, put_request()).await.is_ok(),
        kv.put_spliced(caller, put_request()).await.is_ok(),
        kv.delete_range(caller, delete(key, "")).await.is_ok(),
        kv.delete_range_spliced(caller, delete(key, "")).await.is_ok(),
        kv.txn(caller, nested_put()).await.is_ok(),
        kv.txn_spliced(caller, nested_put()).await.is_ok(),
        kv.compact(caller, compact).await.is_ok(),
        lease.lease_grant(caller, LeaseGrantRequest { ttl: 60, id: 0 }).await.is_ok(),
        lease.lease_revoke(caller, LeaseRevokeRequest { id: reads::LEASE }).await.is_ok(),
    ];
    assert_eq!(accepted, [false; 9], "a read-only implementation must reject every write");
    assert_eq!(reads::check(&services).await, revision);
}
