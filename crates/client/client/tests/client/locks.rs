//! Tests of sessions, locks and elections: which keys a session creates, and when it deletes them.

use client::{Client, Error, Lost, Session};
use prost::Message;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    LeaseGrantResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse,
};
use proto::mvccpb::KeyValue;

use crate::member::{MockMember, RENEW_INTERVAL, ScriptedReply, TTL, advance_clock, cluster, soon};

/// Starts a member, a client, and a session with lease ID 7.
async fn start() -> (MockMember, Client, Session) {
    let ([mut member], client) = cluster();
    let grant = LeaseGrantResponse { id: 7, ttl: TTL, ..LeaseGrantResponse::default() };
    member.push_reply(ScriptedReply::Message(grant.encode_to_vec()));
    let (session, ()) = tokio::join!(client.session(TTL), async {
        member.keep_alive_stream().await.renew(TTL).await;
    });
    let session = session.expect("the member grants the lease");
    (member, client, session)
}

fn key(name: &'static str, create_revision: i64) -> KeyValue {
    KeyValue { key: name.into(), create_revision, ..KeyValue::default() }
}

fn range(kvs: Vec<KeyValue>) -> RangeResponse {
    let header = Some(ResponseHeader { revision: 9, ..ResponseHeader::default() });
    RangeResponse { header, kvs, ..RangeResponse::default() }
}

/// Returns the reply to the transaction that creates a session's key at `revision`. `first` is the
/// oldest key, which holds the lock.
fn create_reply(revision: i64, first: KeyValue) -> ScriptedReply {
    let operation = |response| ResponseOp { response: Some(response) };
    let response = TxnResponse {
        header: Some(ResponseHeader { revision, ..ResponseHeader::default() }),
        succeeded: true,
        responses: vec![
            operation(Response::ResponsePut(Default::default())),
            operation(Response::ResponseRange(range(vec![first]))),
        ],
    };
    ScriptedReply::Message(response.encode_to_vec())
}

fn success_reply() -> ScriptedReply {
    let response = TxnResponse { succeeded: true, ..TxnResponse::default() };
    ScriptedReply::Message(response.encode_to_vec())
}

#[tokio::test]
async fn a_dropped_lock_is_released_before_the_session_takes_it_again() {
    let (member, _, session) = start().await;
    member.push_reply(create_reply(5, key("a/7", 5)));
    let lock = session.lock("a").await.unwrap();
    assert_eq!((&lock.key()[..], lock.revision()), (&b"a/7"[..], 5));
    assert!(session.try_lock("a").await.unwrap().is_none());

    member.push_reply(success_reply());
    member.push_reply(create_reply(8, key("a/7", 8)));
    drop(lock);
    let lock = soon(session.lock("a")).await.unwrap();
    assert_eq!(lock.revision(), 8);
    member.push_reply(success_reply());
    lock.release().await.unwrap();
    assert_eq!(member.methods(), ["lease_grant", "txn", "txn", "txn", "txn"]);
}

#[tokio::test]
async fn a_call_that_stops_waiting_leaves_the_queue() {
    let (mut member, _, session) = start().await;
    member.push_reply(create_reply(5, key("a/3", 4)));
    let keys = range(vec![key("a/7", 5), key("a/3", 4)]);
    member.push_reply(ScriptedReply::Message(keys.encode_to_vec()));
    tokio::select! {
        lock = session.lock("a") => panic!("the lock is free: {lock:?}"),
        _watches = member.watch_stream() => {}
    }
    member.push_reply(success_reply());
    member.push_reply(create_reply(8, key("a/7", 8)));
    assert_eq!(soon(session.lock("a")).await.unwrap().revision(), 8);
    assert_eq!(member.methods()[..5], ["lease_grant", "txn", "range", "txn", "txn"]);
}

#[tokio::test]
async fn a_lock_that_another_session_holds_is_not_taken() {
    let (member, _, session) = start().await;
    member.push_reply(create_reply(5, key("a/3", 4)));
    member.push_reply(success_reply());
    assert!(session.try_lock("a").await.unwrap().is_none());
    assert_eq!(member.methods(), ["lease_grant", "txn", "txn"]);
}

#[tokio::test]
async fn a_lost_lock_is_reported() {
    let (member, _, session) = start().await;
    member.push_reply(create_reply(5, key("a/7", 5)));
    let lock = session.lock("a").await.unwrap();
    // No reply is scripted, so the transaction gets the default response, whose comparison failed.
    let error = lock.release().await.unwrap_err();
    assert!(matches!(error, Error::NotOwner { .. }), "{error:?}");
    assert_eq!(error.to_string(), "mutex: lock has already been released");
}

#[tokio::test]
async fn a_leader_proclaims_and_resigns() {
    let (member, client, session) = start().await;
    assert_eq!(client.leader("e").await.unwrap(), None);
    member.push_reply(create_reply(5, key("e/7", 5)));
    let leadership = session.campaign("e", "here").await.unwrap();
    assert_eq!(leadership.key(), "e/7");
    member.push_reply(success_reply());
    leadership.proclaim("there").await.unwrap();
    let error = leadership.proclaim("lost").await.unwrap_err();
    assert_eq!(error.to_string(), "election: not leader");
    leadership.resign().await.unwrap();

    member.push_reply(ScriptedReply::Message(range(vec![key("e/3", 4)]).encode_to_vec()));
    let leader = client.observe("e").next().await.unwrap();
    assert_eq!(leader.kv, Some(key("e/3", 4)));
}

#[tokio::test]
async fn a_session_ends_when_it_is_closed() {
    let (mut member, _, session) = start().await;
    assert_eq!(session.lease(), 7);
    let other = session.clone();
    session.close().await.unwrap();
    assert_eq!(member.methods(), ["lease_grant", "lease_revoke"]);
    advance_clock(RENEW_INTERVAL).await;
    let mut stream = member.keep_alive_stream().await;
    stream.renew(0).await;
    assert_eq!(soon(other.lost()).await, Lost::Ended);
}
