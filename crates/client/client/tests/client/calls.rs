//! Calls: which member receives a request, and when the client retries.

use std::time::Duration;

use client::{Code, Error, Get, Put, Reason};
use tonic::Status;

use crate::member::{Answer, Member, cluster, skip, soon};

const LEARNER: &str = "etcdserver: rpc not supported for learner";

fn no_leader() -> Answer {
    Answer::Refuse(Status::unavailable("etcdserver: no leader"))
}

#[tokio::test]
async fn members_are_asked_in_turn() {
    let (members, client) = cluster::<3>();
    for _ in 0..6 {
        client.put(Put::new("a", "1")).await.unwrap();
    }
    for member in &members {
        assert_eq!(member.methods(), ["put"; 2]);
    }
}

#[tokio::test]
async fn a_member_that_is_away_is_passed_over() {
    let ([mut away, other], client) = cluster();
    away.vanish();
    for _ in 0..4 {
        client.put(Put::new("a", "1")).await.unwrap();
        client.get(Get::new("a")).await.unwrap();
    }
    assert_eq!(other.methods(), ["put", "range"].repeat(4));
}

#[tokio::test]
async fn a_member_that_comes_back_is_connected_to_again() {
    let ([mut member], client) = cluster();
    client.put(Put::new("a", "1")).await.unwrap();
    member.vanish();
    let address = member.address;
    let meanwhile = tokio::spawn({
        let client = client.clone();
        async move { client.get(Get::new("a")).await }
    });
    tokio::task::yield_now().await;
    let again = Member::start_at(address);
    soon(meanwhile).await.unwrap().unwrap();
    assert_eq!(again.methods(), ["range"]);
}

#[tokio::test]
async fn a_call_without_a_timeout_can_limit_its_retries() {
    let ([mut member], client) = cluster();
    member.vanish();
    let client = client.with_timeout(None).retrying_for(Duration::from_millis(50));
    let error = soon(client.get(Get::new("a"))).await.unwrap_err();
    assert!(matches!(error, Error::Deadline { .. }), "{error:?}");
}

#[tokio::test]
async fn a_write_that_may_have_been_done_is_not_repeated() {
    let answers = [
        Answer::Vanish,
        Answer::Refuse(Status::unavailable("etcdserver: request timed out")),
        Answer::Refuse(Status::unavailable("etcdserver: server stopped")),
        Answer::Refuse(Status::unknown("etcdserver: too many requests")),
    ];
    for answer in answers {
        let (members, client) = cluster::<2>();
        members[0].will(answer);
        let error = client.put(Put::new("a", "1")).await.unwrap_err();
        let said = matches!(error, Error::Refused { .. } | Error::Transport { .. });
        assert!(said, "{error:?}");
        assert_eq!((members[0].methods().len(), members[1].methods().len()), (1, 0), "{error:?}");
    }
}

#[tokio::test]
async fn a_write_that_was_not_looked_at_goes_to_another_member() {
    let (members, client) = cluster::<2>();
    members[0].will(no_leader());
    client.put(Put::new("a", "1")).await.unwrap();
    assert_eq!((members[0].methods().len(), members[1].methods().len()), (1, 1));
}

#[tokio::test]
async fn learners_are_used_only_without_voters() {
    let learner = || Answer::Refuse(Status::failed_precondition(LEARNER));
    let (members, client) = cluster::<2>();
    members[0].will(learner());
    client.put(Put::new("a", "1")).await.unwrap();
    members[0].will(learner());
    members[1].will(learner());
    let error = client.put(Put::new("a", "1")).await.unwrap_err();
    assert_eq!(error.to_string(), LEARNER);
}

#[tokio::test]
async fn a_read_is_repeated_after_any_failure() {
    let answers = [
        Answer::Vanish,
        Answer::Refuse(Status::unavailable("etcdserver: leader changed")),
        Answer::Refuse(Status::unavailable("etcdserver: request timed out")),
        no_leader(),
    ];
    let (members, client) = cluster::<2>();
    for answer in answers {
        members[0].will(answer);
    }
    members[1].will(no_leader());
    for _ in 0..4 {
        client.get(Get::new("a")).await.unwrap();
    }
}

#[tokio::test]
async fn a_refusal_is_final() {
    let (members, client) = cluster::<2>();
    members[0].will(Answer::Refuse(Status::out_of_range(
        "etcdserver: mvcc: required revision has been compacted",
    )));
    let error = client.get(Get::new("a").revision(1)).await.unwrap_err();
    assert_eq!(error.reason(), Reason::Compacted);
    assert!(matches!(error, Error::Refused { code: Code::OutOfRange, .. }), "{error:?}");
    assert_eq!(members[1].methods(), [""; 0]);
}

#[tokio::test]
async fn after_a_timeout_the_next_call_goes_to_another_member() {
    // The client avoids the member for a second. On a slow machine, two calls can take longer.
    let mut attempts = 1;
    while calls_after_a_timeout().await != [1, 2] {
        assert!(attempts < 20, "the member is not avoided");
        attempts += 1;
    }
}

/// The number of calls that two members receive, if the first of three calls times out.
async fn calls_after_a_timeout() -> [usize; 2] {
    let (members, client) = cluster::<2>();
    members[0].will(Answer::Silence);
    let limit = Duration::from_secs(3600);
    let limited = client.with_timeout(Some(limit));
    let calling = tokio::spawn(async move { limited.get(Get::new("a")).await });
    soon(async {
        while members[0].calls().is_empty() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    skip(limit).await;
    let answer = soon(calling).await.expect("it does not panic");
    assert_eq!(answer.expect_err("it times out"), Error::Deadline { last: None });
    for _ in 0..2 {
        client.get(Get::new("a")).await.expect("it is answered");
    }
    assert!(members[0].calls()[0].with_timeout, "the request lacks the timeout");
    members.map(|member| member.calls().len())
}

#[tokio::test]
async fn a_timeout_without_members_names_the_reason() {
    let ([mut member], client) = cluster();
    member.vanish();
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
async fn a_leader_is_required_if_it_is_asked_for() {
    let ([member], client) = cluster();
    client.get(Get::new("a")).await.unwrap();
    client.requiring_leader().get(Get::new("a")).await.unwrap();
    let required: Vec<bool> = member.calls().iter().map(|call| call.leader_required).collect();
    assert_eq!(required, [false, true]);
}

#[tokio::test]
async fn the_chunks_of_a_stream_are_one_answer() {
    let ([member], client) = cluster();
    member.will(no_leader());
    let stream = client.get_stream(Get::new("a")).await.unwrap();
    let answer = stream.collect().await.unwrap();
    let keys: Vec<&[u8]> = answer.kvs.iter().map(|kv| &kv.key[..]).collect();
    assert_eq!(
        (keys, answer.count, answer.header.unwrap().revision),
        (vec![&b"a"[..], b"b"], 2, 7)
    );
}
