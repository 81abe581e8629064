//! Tests of authentication: when the client obtains a token, and which requests carry it.

use client::{Access, Client, Credentials, Error, Get, Keys, Options, Put, Reason, Watch};
use futures_util::future::join_all;
use proto::etcdserverpb::{LeaseKeepAliveResponse, WatchResponse};
use tonic::Status;

use crate::member::{
    MockMember, RENEW_INTERVAL, ScriptedReply, TTL, advance_clock, cluster, options, response, soon,
};

const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
const OLD_AUTH_REVISION: &str = "etcdserver: revision of auth store is old";

fn user() -> Credentials {
    Credentials::User { name: "u".to_owned(), password: "secret".to_owned() }
}

fn client_with(member: &MockMember, credentials: Credentials) -> Client {
    let options = options([member.address.to_string()]);
    Client::new(Options { credentials: Some(credentials), ..options }).expect("it is an endpoint")
}

/// Returns the calls that the member received, each with its token.
fn calls(member: &MockMember) -> Vec<(&'static str, Option<String>)> {
    member.calls().into_iter().map(|call| (call.method, call.token)).collect()
}

fn call_with_token(method: &'static str, token: &str) -> (&'static str, Option<String>) {
    (method, Some(token.to_owned()))
}

#[tokio::test]
async fn concurrent_calls_share_one_authentication() {
    let member = MockMember::start();
    let client = client_with(&member, user());
    for outcome in join_all((0..10).map(|_| client.put(Put::new("a", "1")))).await {
        outcome.unwrap();
    }
    client.at(&member.address.to_string()).unwrap().get(Get::new("a")).await.unwrap();
    let mut expected = vec![("authenticate", None)];
    expected.extend((0..10).map(|_| call_with_token("put", "token-1")));
    expected.push(call_with_token("range", "token-1"));
    assert_eq!(calls(&member), expected);
}

#[tokio::test]
async fn a_write_whose_token_is_rejected_is_retried_with_a_new_token() {
    for status in [
        Status::unauthenticated(INVALID_TOKEN),
        Status::invalid_argument(OLD_AUTH_REVISION),
        Status::invalid_argument("etcdserver: user name is empty"),
    ] {
        let member = MockMember::start();
        member.push_reply(ScriptedReply::Accept);
        member.push_reply(ScriptedReply::Reject(status));
        client_with(&member, user()).put(Put::new("a", "1")).await.unwrap();
        let expected = [
            ("authenticate", None),
            call_with_token("put", "token-1"),
            ("authenticate", None),
            call_with_token("put", "token-2"),
        ];
        assert_eq!(calls(&member), expected);
    }
}

#[tokio::test]
async fn token_refreshes_are_bounded_if_a_member_rejects_every_token() {
    let member = MockMember::start();
    for _ in 0..8 {
        member.push_reply(ScriptedReply::Accept);
        member.push_reply(ScriptedReply::Reject(Status::unauthenticated(INVALID_TOKEN)));
    }
    let error = client_with(&member, user()).get(Get::new("a")).await.unwrap_err();
    assert_eq!(error.reason(), Reason::InvalidAuthToken);
    assert_eq!(member.methods(), ["authenticate", "range"].repeat(4));
}

#[tokio::test]
async fn a_fixed_token_is_sent_unchanged_and_never_refreshed() {
    let member = MockMember::start();
    let client = client_with(&member, Credentials::Token("a.b.c".to_owned()));
    client.log_in().await.unwrap();
    client.get(Get::new("a")).await.unwrap();
    member.push_reply(ScriptedReply::Reject(Status::unauthenticated(INVALID_TOKEN)));
    let error = client.get(Get::new("a")).await.unwrap_err();
    assert_eq!(error.reason(), Reason::InvalidAuthToken);
    assert_eq!(
        calls(&member),
        [call_with_token("range", "a.b.c"), call_with_token("range", "a.b.c")]
    );
}

#[tokio::test]
async fn a_malformed_token_is_rejected_when_the_client_is_created() {
    let credentials = Some(Credentials::Token("a\nb".to_owned()));
    let error = Client::new(Options { credentials, ..Options::new(["a:1"]) }).unwrap_err();
    assert!(matches!(error, Error::Credentials { .. }), "{error:?}");
}

#[tokio::test]
async fn no_token_is_sent_if_authentication_is_disabled() {
    let member = MockMember::start();
    let auth_disabled = Status::failed_precondition("etcdserver: authentication is not enabled");
    member.push_reply(ScriptedReply::Reject(auth_disabled));
    let client = client_with(&member, user());
    client.get(Get::new("a")).await.unwrap();
    client.get(Get::new("a")).await.unwrap();
    assert_eq!(calls(&member), [("authenticate", None), ("range", None), ("range", None)]);
}

#[tokio::test]
async fn a_wrong_password_is_reported() {
    let member = MockMember::start();
    let wrong = "etcdserver: authentication failed, invalid user ID or password";
    member.push_reply(ScriptedReply::Reject(Status::invalid_argument(wrong)));
    let error = client_with(&member, user()).put(Put::new("a", "1")).await.unwrap_err();
    assert_eq!((error.reason(), error.to_string()), (Reason::AuthFailed, wrong.to_owned()));
    assert_eq!(member.methods(), ["authenticate"]);
}

/// A member identifies such a client by its certificate.
#[tokio::test]
async fn a_client_without_credentials_retries_after_an_auth_revision_change() {
    let ([member], client) = cluster();
    member.push_reply(ScriptedReply::Reject(Status::invalid_argument(OLD_AUTH_REVISION)));
    client.put(Put::new("a", "1")).await.unwrap();
    assert_eq!(calls(&member), [("put", None), ("put", None)]);
}

#[tokio::test]
async fn reopened_streams_use_a_new_token() {
    let mut member = MockMember::start();
    let client = client_with(&member, user());
    let (watcher, ()) = tokio::join!(client.watch(Watch::new("a")), async {
        let mut stream = member.watch_stream().await;
        assert_eq!(stream.token.as_deref(), Some("token-1"));
        stream.accept_create(0, 10).await;
        stream.fail(Status::unavailable("etcdserver: server stopped"));
        let mut stream = member.watch_stream().await;
        assert_eq!(stream.token.as_deref(), Some("token-2"));
        stream.accept_create(0, 10).await;
    });
    drop(watcher.unwrap());

    let (keeper, ()) = tokio::join!(client.keep_alive(7), async {
        member.keep_alive_stream().await.renew(2 * TTL).await;
    });
    let mut keeper = keeper.unwrap();
    advance_clock(2 * RENEW_INTERVAL).await;
    let stream = member.keep_alive_stream().await;
    assert_eq!(stream.token.as_deref(), Some("token-2"));
    stream.fail(Status::unauthenticated(INVALID_TOKEN));
    let stream = member.keep_alive_stream().await;
    assert_eq!(stream.token.as_deref(), Some("token-3"));
    stream.respond(LeaseKeepAliveResponse { header: None, id: 7, ttl: TTL });
    assert_eq!(soon(keeper.renewed()).await.unwrap().ttl, TTL);
}

/// The member checks the stream's token for each new watch, and reports a rejection in a watch
/// response instead of a gRPC status.
#[tokio::test]
async fn a_watch_whose_token_is_rejected_moves_to_a_new_stream() {
    let mut member = MockMember::start();
    let client = client_with(&member, user());
    let rejected = |why: &str| WatchResponse {
        created: true,
        canceled: true,
        cancel_reason: format!("rpc error: code = Unauthenticated desc = {why}"),
        ..response(-1, 10)
    };
    let (watcher, ()) = tokio::join!(client.watch(Watch::new("a")), async {
        let mut stream = member.watch_stream().await;
        stream.next_request().await;
        stream.respond(rejected(INVALID_TOKEN));
        let mut stream = member.watch_stream().await;
        assert_eq!(stream.token.as_deref(), Some("token-2"));
        stream.accept_create(0, 10).await;
    });
    watcher.unwrap();
    let (watcher, ()) = tokio::join!(client.watch(Watch::new("a")), async {
        let mut stream = member.watch_stream().await;
        stream.next_request().await;
        stream.respond(rejected("etcdserver: permission denied"));
    });
    assert_eq!(watcher.unwrap_err().reason(), Reason::PermissionDenied);
}

#[tokio::test]
async fn every_auth_method_calls_the_matching_rpc() {
    let ([member], client) = cluster();
    client.auth_enable().await.unwrap();
    client.auth_disable().await.unwrap();
    client.auth_status().await.unwrap();
    assert_eq!(client.authenticate("u", "secret").await.unwrap().token, "token-1");
    client.users().await.unwrap();
    client.user("u").await.unwrap();
    client.user_add("u", Some("secret")).await.unwrap();
    client.user_delete("u").await.unwrap();
    client.user_change_password("u", "secret").await.unwrap();
    client.user_grant_role("u", "r").await.unwrap();
    client.user_revoke_role("u", "r").await.unwrap();
    client.roles().await.unwrap();
    client.role("r").await.unwrap();
    client.role_add("r").await.unwrap();
    client.role_delete("r").await.unwrap();
    client.role_grant_permission("r", Access::Readwrite, Keys::prefix("a")).await.unwrap();
    client.role_revoke_permission("r", Keys::prefix("a")).await.unwrap();
    let expected = [
        "auth_enable",
        "auth_disable",
        "auth_status",
        "authenticate",
        "user_list",
        "user_get",
        "user_add",
        "user_delete",
        "user_change_password",
        "user_grant_role",
        "user_revoke_role",
        "role_list",
        "role_get",
        "role_add",
        "role_delete",
        "role_grant_permission",
        "role_revoke_permission",
    ];
    assert_eq!(member.methods(), expected);
}

#[tokio::test]
async fn debug_output_contains_no_secret() {
    let member = MockMember::start();
    let client = client_with(&member, user());
    client.log_in().await.unwrap();
    let debug_output = format!("{:?} {client:?}", user());
    assert!(debug_output.contains("User { name: \"u\", .. }"), "{debug_output}");
    let token = Credentials::Token("secret".to_owned());
    let debug_output =
        format!("{debug_output} {token:?} {:?}", client_with(&member, token.clone()));
    assert!(
        !debug_output.contains("secret") && !debug_output.contains("token-1"),
        "{debug_output}"
    );
}
