//! Authentication: when the client gets a token, and with which requests it sends the token.

use client::{Access, Client, Credentials, Error, Get, Keys, Options, Put, Reason, Watch};
use futures_util::future::join_all;
use proto::etcdserverpb::{LeaseKeepAliveResponse, WatchResponse};
use tonic::Status;

use crate::member::{Answer, Member, RENEWAL, TTL, cluster, options, response, skip, soon};

const INVALID: &str = "etcdserver: invalid auth token";
const OLD: &str = "etcdserver: revision of auth store is old";

fn user() -> Credentials {
    Credentials::User { name: "u".to_owned(), password: "secret".to_owned() }
}

fn client_with(member: &Member, credentials: Credentials) -> Client {
    let options = options([member.address.to_string()]);
    Client::new(Options { credentials: Some(credentials), ..options }).expect("it is an endpoint")
}

/// The calls that the member received, each with its token.
fn calls(member: &Member) -> Vec<(&'static str, Option<String>)> {
    member.calls().into_iter().map(|call| (call.method, call.token)).collect()
}

fn with(method: &'static str, token: &str) -> (&'static str, Option<String>) {
    (method, Some(token.to_owned()))
}

#[tokio::test]
async fn concurrent_calls_share_one_authentication() {
    let member = Member::start();
    let client = client_with(&member, user());
    for outcome in join_all((0..10).map(|_| client.put(Put::new("a", "1")))).await {
        outcome.unwrap();
    }
    client.at(&member.address.to_string()).unwrap().get(Get::new("a")).await.unwrap();
    let mut expected = vec![("authenticate", None)];
    expected.extend((0..10).map(|_| with("put", "token-1")));
    expected.push(with("range", "token-1"));
    assert_eq!(calls(&member), expected);
}

#[tokio::test]
async fn a_write_whose_token_is_rejected_is_sent_with_a_new_one() {
    for status in [
        Status::unauthenticated(INVALID),
        Status::invalid_argument(OLD),
        Status::invalid_argument("etcdserver: user name is empty"),
    ] {
        let member = Member::start();
        member.will(Answer::Accept);
        member.will(Answer::Refuse(status));
        client_with(&member, user()).put(Put::new("a", "1")).await.unwrap();
        let expected = [
            ("authenticate", None),
            with("put", "token-1"),
            ("authenticate", None),
            with("put", "token-2"),
        ];
        assert_eq!(calls(&member), expected);
    }
}

#[tokio::test]
async fn a_member_that_rejects_every_token_is_not_asked_for_ever() {
    let member = Member::start();
    for _ in 0..8 {
        member.will(Answer::Accept);
        member.will(Answer::Refuse(Status::unauthenticated(INVALID)));
    }
    let error = client_with(&member, user()).get(Get::new("a")).await.unwrap_err();
    assert_eq!(error.reason(), Reason::InvalidAuthToken);
    assert_eq!(member.methods(), ["authenticate", "range"].repeat(4));
}

#[tokio::test]
async fn a_given_token_is_sent_as_it_is() {
    let member = Member::start();
    let client = client_with(&member, Credentials::Token("a.b.c".to_owned()));
    client.log_in().await.unwrap();
    client.get(Get::new("a")).await.unwrap();
    member.will(Answer::Refuse(Status::unauthenticated(INVALID)));
    let error = client.get(Get::new("a")).await.unwrap_err();
    assert_eq!(error.reason(), Reason::InvalidAuthToken);
    assert_eq!(calls(&member), [with("range", "a.b.c"), with("range", "a.b.c")]);
}

#[tokio::test]
async fn a_token_that_no_request_can_contain_is_refused_at_once() {
    let credentials = Some(Credentials::Token("a\nb".to_owned()));
    let error = Client::new(Options { credentials, ..Options::new(["a:1"]) }).unwrap_err();
    assert!(matches!(error, Error::Credentials { .. }), "{error:?}");
}

#[tokio::test]
async fn without_authentication_there_is_no_token() {
    let member = Member::start();
    let off = Status::failed_precondition("etcdserver: authentication is not enabled");
    member.will(Answer::Refuse(off));
    let client = client_with(&member, user());
    client.get(Get::new("a")).await.unwrap();
    client.get(Get::new("a")).await.unwrap();
    assert_eq!(calls(&member), [("authenticate", None), ("range", None), ("range", None)]);
}

#[tokio::test]
async fn a_wrong_password_is_reported() {
    let member = Member::start();
    let wrong = "etcdserver: authentication failed, invalid user ID or password";
    member.will(Answer::Refuse(Status::invalid_argument(wrong)));
    let error = client_with(&member, user()).put(Put::new("a", "1")).await.unwrap_err();
    assert_eq!((error.reason(), error.to_string()), (Reason::AuthFailed, wrong.to_owned()));
    assert_eq!(member.methods(), ["authenticate"]);
}

/// The member recognizes the user of this client by a certificate.
#[tokio::test]
async fn a_client_without_credentials_tries_again_if_users_have_changed() {
    let ([member], client) = cluster();
    member.will(Answer::Refuse(Status::invalid_argument(OLD)));
    client.put(Put::new("a", "1")).await.unwrap();
    assert_eq!(calls(&member), [("put", None), ("put", None)]);
}

#[tokio::test]
async fn streams_that_are_opened_again_have_a_new_token() {
    let mut member = Member::start();
    let client = client_with(&member, user());
    let (watcher, ()) = tokio::join!(client.watch(Watch::new("a")), async {
        let mut peer = member.watch_stream().await;
        assert_eq!(peer.token.as_deref(), Some("token-1"));
        peer.begin(0, 10).await;
        peer.fail(Status::unavailable("etcdserver: server stopped"));
        let mut peer = member.watch_stream().await;
        assert_eq!(peer.token.as_deref(), Some("token-2"));
        peer.begin(0, 10).await;
    });
    drop(watcher.unwrap());

    let (keeper, ()) = tokio::join!(client.keep_alive(7), async {
        member.keep_alive_stream().await.renew(2 * TTL).await;
    });
    let mut keeper = keeper.unwrap();
    skip(2 * RENEWAL).await;
    let peer = member.keep_alive_stream().await;
    assert_eq!(peer.token.as_deref(), Some("token-2"));
    peer.fail(Status::unauthenticated(INVALID));
    let peer = member.keep_alive_stream().await;
    assert_eq!(peer.token.as_deref(), Some("token-3"));
    peer.answer(LeaseKeepAliveResponse { header: None, id: 7, ttl: TTL });
    assert_eq!(soon(keeper.renewed()).await.unwrap().ttl, TTL);
}

/// The member checks the token of a stream for each new watch on it, and rejects the watch in a
/// response.
#[tokio::test]
async fn a_watch_whose_token_is_rejected_moves_to_a_new_stream() {
    let mut member = Member::start();
    let client = client_with(&member, user());
    let rejected = |why: &str| WatchResponse {
        created: true,
        canceled: true,
        cancel_reason: format!("rpc error: code = Unauthenticated desc = {why}"),
        ..response(-1, 10)
    };
    let (watcher, ()) = tokio::join!(client.watch(Watch::new("a")), async {
        let mut peer = member.watch_stream().await;
        peer.union().await;
        peer.answer(rejected(INVALID));
        let mut peer = member.watch_stream().await;
        assert_eq!(peer.token.as_deref(), Some("token-2"));
        peer.begin(0, 10).await;
    });
    watcher.unwrap();
    let (watcher, ()) = tokio::join!(client.watch(Watch::new("a")), async {
        let mut peer = member.watch_stream().await;
        peer.union().await;
        peer.answer(rejected("etcdserver: permission denied"));
    });
    assert_eq!(watcher.unwrap_err().reason(), Reason::PermissionDenied);
}

#[tokio::test]
async fn every_call_of_the_service_reaches_its_method() {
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
    let member = Member::start();
    let client = client_with(&member, user());
    client.log_in().await.unwrap();
    let shown = format!("{:?} {client:?}", user());
    assert!(shown.contains("User { name: \"u\", .. }"), "{shown}");
    let token = Credentials::Token("secret".to_owned());
    let shown = format!("{shown} {token:?} {:?}", client_with(&member, token.clone()));
    assert!(!shown.contains("secret") && !shown.contains("token-1"), "{shown}");
}
