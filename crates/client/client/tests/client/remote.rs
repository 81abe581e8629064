//! Tests of `Client::remote`, which exposes a cluster as a `Services` implementation for proxies.

use std::time::Duration;

use client::{Code, Credentials};
use futures_util::{StreamExt, stream};
use prost::Message;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    LeaseKeepAliveRequest, PutRequest, RangeRequest, RangeResponse, WatchCreateRequest,
    WatchRequest,
};
use proto::mvccpb::KeyValue;
use proto::v3lockpb::LockRequest;
use services::{Caller, Messages};
use tokio::sync::mpsc;
use tonic::Status;

use crate::member::{
    MockMember, RecordedCall, ScriptedReply, advance_clock, cluster, response, soon,
};

/// A timeout so long that only [`advance_clock`] makes it expire.
const HOUR: Duration = Duration::from_secs(3600);

/// Returns a sender, and the request stream that it feeds.
fn requests<Q: Send + 'static>() -> (mpsc::UnboundedSender<Result<Q, Status>>, Messages<Q>) {
    let (sender, mut receiver) = mpsc::unbounded_channel::<Result<Q, Status>>();
    (sender, stream::poll_fn(move |context| receiver.poll_recv(context)).boxed())
}

async fn until_called(member: &MockMember) {
    soon(async {
        while member.calls().is_empty() {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_call_carries_the_callers_token_and_never_the_clients() {
    let ([member], client) = cluster();
    let remote = client.with_credentials(Credentials::Token("proxy".into())).unwrap().remote();
    let mut caller = Caller::default();
    remote.kv.put(&caller, PutRequest::default()).await.unwrap();
    caller.token = Some("user".into());
    caller.requires_leader = true;
    remote.kv.put(&caller, PutRequest::default()).await.unwrap();
    caller.token = Some("two\nlines".into());
    let status = remote.kv.put(&caller, PutRequest::default()).await.unwrap_err();
    assert_eq!(status.code(), Code::Unauthenticated);
    let anonymous =
        RecordedCall { method: "put", leader_required: false, has_timeout: true, token: None };
    let user =
        RecordedCall { leader_required: true, token: Some("user".into()), ..anonymous.clone() };
    assert_eq!(member.calls(), [anonymous, user]);
}

#[tokio::test]
async fn a_members_status_is_forwarded_and_a_write_is_not_retried() {
    for code in [Code::Unavailable, Code::DeadlineExceeded, Code::PermissionDenied] {
        let (members, client) = cluster::<2>();
        members[0].push_reply(ScriptedReply::Reject(Status::new(code, "the member's text")));
        let remote = client.remote();
        let caller = Caller::default();
        let status = remote.kv.put(&caller, PutRequest::default()).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (code, "the member's text"));
        assert_eq!(members[1].methods(), [""; 0]);
    }
}

#[tokio::test]
async fn a_read_is_retried_and_its_records_stay_encoded() {
    let (members, client) = cluster::<2>();
    let record = KeyValue { key: "a".into(), ..KeyValue::default() };
    let range_response = RangeResponse { kvs: vec![record.clone()], ..RangeResponse::default() };
    members[0].push_reply(ScriptedReply::Abort);
    members[1].push_reply(ScriptedReply::Message(range_response.encode_to_vec()));
    let remote = client.remote();
    let caller = Caller::default();
    let range = remote.kv.range_spliced(&caller, RangeRequest::default()).await.unwrap();
    assert_eq!(range.first.kvs.last(), Some(&record.encode_to_vec()[..]));
}

#[tokio::test]
async fn an_unreachable_cluster_is_unavailable_for_calls_streams_and_locks() {
    let ([mut member], client) = cluster();
    member.shut_down();
    let remote = client.with_timeout(Some(Duration::from_millis(50))).remote();
    let caller = Caller::default();
    let statuses = [
        soon(remote.kv.put(&caller, PutRequest::default())).await.err(),
        soon(remote.kv.range_stream(&caller, RangeRequest::default())).await.err(),
        soon(remote.watch.watch(&caller, requests().1)).await.err(),
        soon(remote.lock.lock(&caller, LockRequest::default())).await.err(),
    ];
    for status in statuses {
        let status = status.expect("the call fails");
        assert_eq!(status.code(), Code::Unavailable);
        assert!(status.message().starts_with("the cluster is unreachable"), "{status}");
    }
}

#[tokio::test]
async fn a_timed_out_call_is_unavailable_unless_the_caller_set_the_timeout() {
    for (timeout, code) in [(None, Code::Unavailable), (Some(HOUR), Code::DeadlineExceeded)] {
        let ([member], client) = cluster();
        member.push_reply(ScriptedReply::Hang);
        let remote = client.with_timeout(Some(HOUR)).remote();
        let mut caller = Caller::default();
        caller.timeout = timeout;
        let put = tokio::spawn(async move { remote.kv.put(&caller, PutRequest::default()).await });
        until_called(&member).await;
        advance_clock(HOUR * 2).await;
        assert_eq!(soon(put).await.unwrap().unwrap_err().code(), code);
    }
}

#[tokio::test]
async fn a_lock_waits_for_longer_than_the_timeout() {
    let ([mut member], client) = cluster();
    member.push_reply(ScriptedReply::Hang);
    let remote = client.with_timeout(Some(HOUR)).remote();
    let lock = tokio::spawn({
        let remote = remote.clone();
        let caller = Caller::default();
        async move { remote.lock.lock(&caller, LockRequest::default()).await }
    });
    until_called(&member).await;
    advance_clock(HOUR * 2).await;
    soon(remote.kv.put(&Caller::default(), PutRequest::default())).await.unwrap();
    assert!(!lock.is_finished() && !member.calls()[0].has_timeout);
    member.shut_down();
    assert_eq!(soon(lock).await.unwrap().unwrap_err().code(), Code::Unavailable);
}

#[tokio::test]
async fn an_open_stream_has_no_timeout() {
    let ([member], client) = cluster();
    let remote = client.remote();
    let caller = Caller::default();
    let chunks = remote.kv.range_stream(&caller, RangeRequest::default()).await.unwrap();
    assert_eq!(soon(chunks.count()).await, 2);
    assert!(!member.calls()[0].has_timeout);
}

#[tokio::test]
async fn a_stream_skips_a_stopped_member_and_ends_when_its_own_member_stops() {
    let ([mut stopped, mut member], client) = cluster();
    stopped.shut_down();
    let (sender, requests) = requests();
    let create = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
    let request_union = Some(RequestUnion::CreateRequest(create.clone()));
    sender.send(Ok(WatchRequest { request_union })).unwrap();
    let remote = client.remote();
    let caller = Caller::default();
    let mut responses = soon(remote.watch.watch(&caller, requests)).await.unwrap();
    let mut stream = member.watch_stream().await;
    assert_eq!(stream.accept_create(3, 7).await, create);
    assert!(soon(responses.next()).await.unwrap().unwrap().created);
    stream.respond(response(3, 8));
    assert_eq!(soon(responses.next()).await.unwrap().unwrap(), response(3, 8));
    member.shut_down();
    assert_eq!(soon(responses.next()).await.unwrap().unwrap_err().code(), Code::Unavailable);
    assert!(soon(responses.next()).await.is_none());
}

#[tokio::test]
async fn an_error_in_the_request_stream_ends_the_call() {
    let ([_member], client) = cluster();
    let (sender, requests) = requests::<LeaseKeepAliveRequest>();
    let remote = client.remote();
    let caller = Caller::default();
    let mut responses = soon(remote.lease.lease_keep_alive(&caller, requests)).await.unwrap();
    sender.send(Err(Status::invalid_argument("malformed"))).unwrap();
    assert_eq!(soon(responses.next()).await.unwrap().unwrap_err().message(), "malformed");
    assert!(soon(responses.next()).await.is_none());
}

#[tokio::test]
async fn dropping_the_response_stream_cancels_the_call() {
    let ([mut member], client) = cluster();
    let (sender, requests) = requests::<WatchRequest>();
    let remote = client.remote();
    let caller = Caller::default();
    let responses = soon(remote.watch.watch(&caller, requests)).await.unwrap();
    let stream = member.watch_stream().await;
    drop(responses);
    soon(sender.closed()).await;
    soon(stream.responses.closed()).await;
}
