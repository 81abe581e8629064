//! Tests of unary calls: which member receives a request, and when the client retries.

use std::time::Duration;

use client::{Code, Error, Get, Put, Reason};
use tonic::Status;

use crate::member::{MockMember, ScriptedReply, advance_clock, cluster, soon};

const LEARNER: &str = "etcdserver: rpc not supported for learner";

fn no_leader() -> ScriptedReply {
    ScriptedReply::Reject(Status::unavailable("etcdserver: no leader"))
}

#[tokio::test]
async fn calls_are_distributed_round_robin() {
    let (members, client) = cluster::<3>();
    for _ in 0..6 {
        client.put(Put::new("a", "1")).await.unwrap();
    }
    for member in &members {
        assert_eq!(member.methods(), ["put"; 2]);
    }
}

#[tokio::test]
async fn a_stopped_member_is_skipped() {
    let ([mut stopped, other], client) = cluster();
    stopped.shut_down();
    for _ in 0..4 {
        client.put(Put::new("a", "1")).await.unwrap();
        client.get(Get::new("a")).await.unwrap();
    }
    assert_eq!(other.methods(), ["put", "range"].repeat(4));
}

#[tokio::test]
async fn the_client_reconnects_to_a_restarted_member() {
    let ([mut member], client) = cluster();
    client.put(Put::new("a", "1")).await.unwrap();
    member.shut_down();
    let address = member.address;
    let pending_read = tokio::spawn({
        let client = client.clone();
        async move { client.get(Get::new("a")).await }
    });
    tokio::task::yield_now().await;
    let restarted = MockMember::start_at(address);
    soon(pending_read).await.unwrap().unwrap();
    assert_eq!(restarted.methods(), ["range"]);
}

#[tokio::test]
async fn a_call_without_a_timeout_can_limit_its_retries() {
    let ([mut member], client) = cluster();
    member.shut_down();
    let client = client.with_timeout(None).retrying_for(Duration::from_millis(50));
    let error = soon(client.get(Get::new("a"))).await.unwrap_err();
    assert!(matches!(error, Error::Deadline { .. }), "{error:?}");
}

#[tokio::test]
async fn a_write_that_may_have_been_executed_is_not_retried() {
    let replies = [
        ScriptedReply::Abort,
        ScriptedReply::Reject(Status::unavailable("etcdserver: request timed out")),
        ScriptedReply::Reject(Status::unavailable("etcdserver: server stopped")),
        ScriptedReply::Reject(Status::unknown("etcdserver: too many requests")),
    ];
    for reply in replies {
        let (members, client) = cluster::<2>();
        members[0].push_reply(reply);
        let error = client.put(Put::new("a", "1")).await.unwrap_err();
        let is_expected = matches!(error, Error::Refused { .. } | Error::Transport { .. });
        assert!(is_expected, "{error:?}");
        assert_eq!((members[0].methods().len(), members[1].methods().len()), (1, 0), "{error:?}");
    }
}

#[tokio::test]
async fn a_write_rejected_before_processing_is_retried_at_another_member() {
    let (members, client) = cluster::<2>();
    members[0].push_reply(no_leader());
    client.put(Put::new("a", "1")).await.unwrap();
    assert_eq!((members[0].methods().len(), members[1].methods().len()), (1, 1));
}

#[tokio::test]
async fn a_write_skips_learners_and_fails_if_all_members_are_learners() {
    let learner = || ScriptedReply::Reject(Status::failed_precondition(LEARNER));
    let (members, client) = cluster::<2>();
    members[0].push_reply(learner());
    client.put(Put::new("a", "1")).await.unwrap();
    members[0].push_reply(learner());
    members[1].push_reply(learner());
    let error = client.put(Put::new("a", "1")).await.unwrap_err();
    assert_eq!(error.to_string(), LEARNER);
}

#[tokio::test]
async fn a_read_is_retried_after_any_transient_failure() {
    let replies = [
        ScriptedReply::Abort,
        ScriptedReply::Reject(Status::unavailable("etcdserver: leader changed")),
        ScriptedReply::Reject(Status::unavailable("etcdserver: request timed out")),
        no_leader(),
    ];
    let (members, client) = cluster::<2>();
    for reply in replies {
        members[0].push_reply(reply);
    }
    members[1].push_reply(no_leader());
    for _ in 0..4 {
        client.get(Get::new("a")).await.unwrap();
    }
}

#[tokio::test]
async fn a_non_transient_rejection_is_not_retried() {
    let (members, client) = cluster::<2>();
    members[0].push_reply(ScriptedReply::Reject(Status::out_of_range(
        "etcdserver: mvcc: required revision has been compacted",
    )));
    let error = client.get(Get::new("a").revision(1)).await.unwrap_err();
    assert_eq!(error.reason(), Reason::Compacted);
    assert!(matches!(error, Error::Refused { code: Code::OutOfRange, .. }), "{error:?}");
    assert_eq!(members[1].methods(), [""; 0]);
}

#[tokio::test]
async fn after_a_timeout_the_next_call_goes_to_another_member() {
    // The client avoids the member for only a second. On a slow machine, two calls can take longer,
    // so repeat the scenario.
    let mut attempts = 1;
    while calls_after_a_timeout().await != [1, 2] {
        assert!(attempts < 20, "the member is not avoided");
        attempts += 1;
    }
}

/// Makes three calls, of which the first times out. Returns how many calls each of the two members
/// received.
async fn calls_after_a_timeout() -> [usize; 2] {
    let (members, client) = cluster::<2>();
    members[0].push_reply(ScriptedReply::Hang);
    let limit = Duration::from_secs(3600);
    let limited = client.with_timeout(Some(limit));
    let call = tokio::spawn(async move { limited.get(Get::new("a")).await });
    soon(async {
        while members[0].calls().is_empty() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    advance_clock(limit).await;
    let reply = soon(call).await.expect("it does not panic");
    assert_eq!(reply.expect_err("it times out"), Error::Deadline { last: None });
    for _ in 0..2 {
        client.get(Get::new("a")).await.expect("it is answered");
    }
    assert!(members[0].calls()[0].has_timeout, "the request lacks the timeout");
    members.map(|member| member.calls().len())
}

#[tokio::test]
async fn a_timeout_includes_the_last_connect_error() {
    let ([mut member], client) = cluster();
    member.shut_down();
    let client = client.with_timeout(Some(Duration::from_millis(200)));
    let mut error = Error::Deadline { last: None };
    soon(async {
        // On a slow machine, the call can time out before its first attempt has failed.
        while matches!(error, Error::Deadline { last: None }) {
            error = client.put(Put::new("a", "1")).await.unwrap_err();
        }
    })
    .await;
    let Error::Deadline { last: Some(last) } = &error else { panic!("{error:?}") };
    assert!(matches!(**last, Error::Connect { .. }), "{last:?}");
    assert_eq!(error.to_string(), "context deadline exceeded");
}

#[tokio::test]
async fn requiring_leader_sets_the_hasleader_header() {
    let ([member], client) = cluster();
    client.get(Get::new("a")).await.unwrap();
    client.requiring_leader().get(Get::new("a")).await.unwrap();
    let required: Vec<bool> = member.calls().iter().map(|call| call.leader_required).collect();
    assert_eq!(required, [false, true]);
}

#[tokio::test]
async fn range_stream_chunks_are_merged_into_one_response() {
    let ([member], client) = cluster();
    member.push_reply(no_leader());
    let stream = client.get_stream(Get::new("a")).await.unwrap();
    let reply = stream.collect().await.unwrap();
    let keys: Vec<&[u8]> = reply.kvs.iter().map(|kv| &kv.key[..]).collect();
    assert_eq!((keys, reply.count, reply.header.unwrap().revision), (vec![&b"a"[..], b"b"], 2, 7));
}
