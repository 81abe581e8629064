//! Tests for membership changes, member status and alarms.

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, DefragmentRequest, HashKvRequest, MemberAddRequest,
    MemberListRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    MoveLeaderRequest,
};
use proto::health::HealthCheckRequest;
use proto::health::health_client::HealthClient;
use tonic::{Code, Status};

use crate::test_member::{
    InProcessChannel, MEMBER, QUOTA_BYTES, TestMember, assert_refused, put, within,
};

#[tokio::test(flavor = "multi_thread")]
async fn members_can_be_listed_added_and_removed() {
    let server = TestMember::new().await;
    let mut cluster = server.cluster();
    let response = cluster.member_list(MemberListRequest { linearizable: true }).await;
    let response = response.expect("the call failed").into_inner();
    let member = &response.members[0];
    assert_eq!((member.id, member.name.as_str()), (MEMBER.0, "one"));
    assert_eq!(member.client_urls, ["http://127.0.0.1:2379"]);
    let header = response.header.expect("missing header");
    assert_eq!((header.member_id, header.revision), (MEMBER.0, 0));

    let add = |url: &str| MemberAddRequest { peer_urls: vec![url.to_owned()], is_learner: true };
    let message = "etcdserver: given member URLs are invalid";
    assert_refused(cluster.member_add(add("nonsense")).await, Code::InvalidArgument, message);
    let message = "etcdserver: given member URLs are invalid (quic://127.0.0.1:9: this cluster \
                 needs peer URLs with http:// or https://)";
    let quic_url = "quic://127.0.0.1:9";
    assert_refused(cluster.member_add(add(quic_url)).await, Code::InvalidArgument, message);
    for other in ["http://127.0.0.1:9", "nonsense"] {
        let peer_urls = vec![other.to_owned(), quic_url.to_owned()];
        let update = MemberUpdateRequest { id: MEMBER.0, peer_urls };
        assert_refused(cluster.member_update(update).await, Code::InvalidArgument, message);
    }
    let message = "etcdserver: Peer URLs already exists";
    let duplicate = add("http://127.0.0.1:2380");
    assert_refused(cluster.member_add(duplicate).await, Code::FailedPrecondition, message);
    let added = cluster.member_add(add("http://127.0.0.1:9")).await.expect("member add failed");
    let added = added.into_inner();
    let learner = added.member.expect("missing member");
    assert!(learner.is_learner && added.members.len() == 2);
    let message = "etcdserver: too many learner members in cluster";
    let second = add("http://127.0.0.1:8");
    assert_refused(cluster.member_add(second).await, Code::FailedPrecondition, message);
    assert_refused(
        cluster.member_promote(MemberPromoteRequest { id: learner.id }).await,
        Code::FailedPrecondition,
        "etcdserver: can only promote a learner member which is in sync with leader",
    );
    let remove = MemberRemoveRequest { id: learner.id };
    let removed = cluster.member_remove(remove).await;
    assert_eq!(removed.expect("member remove failed").into_inner().members.len(), 1);
    let message = "etcdserver: member not found";
    assert_refused(cluster.member_remove(remove).await, Code::NotFound, message);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_reports_its_status() {
    let server = TestMember::new().await;
    let mut maintenance = server.maintenance();
    let status = server.status().await;
    assert_eq!((status.version.as_str(), status.leader), ("3.7.5", MEMBER.0));
    assert!(status.raft_index >= status.raft_applied_index && status.raft_applied_index > 0);
    assert_eq!((status.errors.len(), status.is_learner), (0, false));
    assert_eq!(status.db_size_quota, QUOTA_BYTES.cast_signed());
    assert!(status.downgrade_info.is_some());
    let hashed = maintenance.hash_kv(HashKvRequest { revision: 0 }).await.expect("hash failed");
    // These are the values that etcd returns for an empty store.
    let hashed = hashed.into_inner();
    assert_eq!((hashed.hash, hashed.compact_revision), (1_084_519_789, -1));
    let defragmented = maintenance.defragment(DefragmentRequest {}).await.expect("the call failed");
    assert_eq!(defragmented.into_inner().header, None);
    assert_refused(
        maintenance.move_leader(MoveLeaderRequest { target_id: 5 }).await,
        Code::FailedPrecondition,
        "etcdserver: bad leader transferee",
    );
    let mut health = HealthClient::new(server.channel());
    let mut check = async |service: &str| {
        health.check(HealthCheckRequest { service: service.to_owned() }).await
    };
    assert_eq!(check("").await.expect("the call failed").into_inner().status, 1);
    assert_refused(check("x").await, Code::NotFound, "unknown service");
}

/// Waits for the first alarm. A member that exceeds its quota while applying a command keeps the
/// changes, responds with `NoSpace`, and only then raises the alarm.
async fn first_alarm(maintenance: &mut MaintenanceClient<InProcessChannel>) -> AlarmMember {
    loop {
        let alarms = maintenance.alarm(AlarmRequest::default()).await.expect("the call failed");
        if let Some(alarm) = alarms.into_inner().alarms.first() {
            return *alarm;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_over_its_quota_raises_nospace_and_rejects_writes() {
    let server = TestMember::new().await;
    let fill = async || {
        for number in 0..100 {
            server.kv().put(put(&format!("k{number}"), &"x".repeat(50_000))).await?;
        }
        Ok::<(), Status>(())
    };
    let message = "etcdserver: mvcc: database space exceeded";
    assert_refused(fill().await, Code::ResourceExhausted, message);
    let mut maintenance = server.maintenance();
    let alarm = within("an alarm", first_alarm(&mut maintenance)).await;
    assert_eq!((alarm.member_id, alarm.alarm), (MEMBER.0, AlarmType::Nospace.into()));
    let status = server.status().await;
    assert_eq!(status.errors, [format!("memberID:{} alarm:NOSPACE", MEMBER.0)]);
    let unknown_alarm =
        AlarmRequest { action: AlarmAction::Activate.into(), member_id: 0, alarm: 9 };
    maintenance.alarm(unknown_alarm).await.expect("any kind of alarm is accepted");
    let status = server.status().await;
    assert_eq!(status.errors[0], "alarm:9", "a member ID of 0 should be omitted");
}
