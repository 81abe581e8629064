//! Tests for reclaiming storage space, and for hashes.

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DefragmentRequest, HashKvRequest, HashRequest,
    LeaseGrantRequest,
};
use tonic::Code;

use crate::test_member::{
    COMPACTED_ERROR, FUTURE_REVISION_ERROR, MEMBER, QUOTA_BYTES, TTL, TestMember, assert_refused,
    put,
};

/// Follows the three steps that etcd's documentation gives for clearing a NOSPACE alarm.
#[tokio::test(flavor = "multi_thread")]
async fn compact_defrag_and_disarm_make_a_full_member_accept_writes() {
    let server = TestMember::new().await;
    let mut kv = server.kv();
    let mut maintenance = server.maintenance();
    let mut revision = 1;
    let refused = loop {
        match kv.put(put(&format!("k{}", revision % 5), &"x".repeat(50_000))).await {
            Ok(response) => {
                revision = response.into_inner().header.expect("missing header").revision
            }
            Err(status) => break status,
        }
    };
    assert_eq!(refused.code(), Code::ResourceExhausted);
    let status = server.status().await;
    assert!(status.db_size_in_use > QUOTA_BYTES.cast_signed() * 9 / 10, "{status:?}");

    kv.compact(CompactionRequest { revision, physical: false }).await.expect("compaction failed");
    maintenance.defragment(DefragmentRequest {}).await.expect("the call failed");
    let disarm = AlarmRequest {
        member_id: MEMBER.0,
        action: AlarmAction::Deactivate.into(),
        alarm: AlarmType::Nospace.into(),
    };
    // When the put was rejected, the alarm may have been proposed but not yet applied.
    while maintenance.alarm(disarm).await.expect("the call failed").into_inner().alarms.is_empty() {
    }
    kv.put(put("after", "ok")).await.expect("writes should succeed after the alarm is cleared");
    let status = server.status().await;
    assert!(status.db_size_in_use < 300_000, "five values are left: {status:?}");
    assert!(status.db_size >= status.db_size_in_use);
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_preserves_the_hash_at_the_compacted_revision() {
    let server = TestMember::new().await;
    let mut kv = server.kv();
    let mut maintenance = server.maintenance();
    for number in 0..20 {
        kv.put(put("k", &format!("{number}"))).await.expect("put failed");
    }
    let mut hash = async |revision| {
        let hashed = maintenance.hash_kv(HashKvRequest { revision }).await?.into_inner();
        Ok::<_, tonic::Status>((hashed.hash, hashed.hash_revision, hashed.compact_revision))
    };
    let before = hash(15).await.expect("the revision exists");
    kv.compact(CompactionRequest { revision: 15, physical: true })
        .await
        .expect("compaction failed");
    assert_eq!(hash(15).await.expect("the compacted revision can be hashed"), before);
    assert_ne!(hash(16).await.expect("the revision exists").2, before.2);
    assert_refused(hash(14).await, Code::OutOfRange, COMPACTED_ERROR);
    assert_refused(hash(99).await, Code::OutOfRange, FUTURE_REVISION_ERROR);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_member_hash_covers_leases_and_compaction() {
    let server = TestMember::new().await;
    let mut lease = server.lease();
    let mut maintenance = server.maintenance();
    let mut hash = async || {
        let hashed = maintenance.hash(HashRequest {}).await.expect("hash failed");
        hashed.into_inner().hash
    };
    // The member sets the cluster version shortly after it starts, which changes the hash.
    while server.status().await.storage_version.is_empty() {}
    let before = hash().await;
    assert_eq!(hash().await, before);
    lease.lease_grant(LeaseGrantRequest { ttl: TTL, id: 7 }).await.expect("lease grant failed");
    assert_ne!(hash().await, before);
    let put = server.kv().put(put("a", "")).await.expect("put failed").into_inner();
    let before = hash().await;
    let revision = put.header.expect("missing header").revision;
    let compaction = CompactionRequest { revision, physical: true };
    server.kv().compact(compaction).await.expect("compaction failed");
    assert_ne!(hash().await, before, "a compaction should change the hash");
}
