//! Tests of `Client::over`, which calls a `Services` implementation in process, without a socket.

use std::sync::Arc;

use client::{Client, Code, Credentials, Error, Get, Put, Reason};
use futures_util::{StreamExt, TryStreamExt, stream};
use proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    PutRequest, PutResponse, WatchRequest, WatchResponse,
};
use services::{Auth, Caller, Kv, Lease, Messages, Services, Status, Watch, async_trait};

use crate::member::{RENEW_INTERVAL, TTL, advance_clock, response, soon};

/// A minimal `Services` implementation that accepts puts only from the user `app`. It reads a
/// stream's requests only while its responses are being polled.
struct StubServices;

#[async_trait]
impl Kv for StubServices {
    async fn put(&self, caller: &Caller, _request: PutRequest) -> Result<PutResponse, Status> {
        match caller.token.as_deref() {
            Some("token of app") => Ok(PutResponse::default()),
            _ => Err(services::status(Reason::UserEmpty)),
        }
    }
}

#[async_trait]
impl Auth for StubServices {
    async fn authenticate(
        &self,
        _caller: &Caller,
        request: AuthenticateRequest,
    ) -> Result<AuthenticateResponse, Status> {
        Ok(AuthenticateResponse { header: None, token: format!("token of {}", request.name) })
    }
}

#[async_trait]
impl Watch for StubServices {
    async fn watch(
        &self,
        _caller: &Caller,
        requests: Messages<WatchRequest>,
    ) -> Result<Messages<WatchResponse>, Status> {
        let responses = requests.zip(stream::iter(0..)).flat_map(|(_, id)| {
            let created = WatchResponse { created: true, ..response(id, 7) };
            stream::iter([created, response(id, 8)])
        });
        Ok(responses.map(Ok).boxed())
    }
}

#[async_trait]
impl Lease for StubServices {
    async fn lease_keep_alive(
        &self,
        _caller: &Caller,
        requests: Messages<LeaseKeepAliveRequest>,
    ) -> Result<Messages<LeaseKeepAliveResponse>, Status> {
        let renewal =
            |LeaseKeepAliveRequest { id }| LeaseKeepAliveResponse { header: None, id, ttl: TTL };
        Ok(requests.map_ok(renewal).boxed())
    }
}

fn stub_client() -> Client {
    let mut services = Services::default();
    services.kv = Arc::new(StubServices);
    services.auth = Arc::new(StubServices);
    services.watch = Arc::new(StubServices);
    services.lease = Arc::new(StubServices);
    Client::over(services).with_timeout(None)
}

#[tokio::test]
async fn derived_clients_call_the_services_with_their_own_credentials() {
    let anonymous = stub_client();
    let user = Credentials::User { name: "app".into(), password: "secret".into() };
    let app = anonymous.with_credentials(user).unwrap();
    for client in [app.at("ignored").unwrap(), app.separate(Vec::new()).unwrap(), app] {
        client.with_timeout(None).put(Put::new("a", "1")).await.unwrap();
    }
    let error = anonymous.put(Put::new("a", "1")).await.unwrap_err();
    assert_eq!(error.reason(), Reason::UserEmpty);
    let malformed = anonymous.with_credentials(Credentials::Token("two\nlines".into()));
    assert!(matches!(malformed, Err(Error::Credentials { .. })));
}

#[tokio::test]
async fn a_missing_rpc_returns_unimplemented() {
    let error = stub_client().get(Get::new("a")).await.unwrap_err();
    assert!(matches!(error, Error::Refused { code: Code::Unimplemented, .. }), "{error:?}");
}

#[tokio::test]
async fn several_watches_share_an_in_process_stream() {
    let client = stub_client();
    let mut first = soon(client.watch(client::Watch::new("a"))).await.unwrap();
    let mut second = soon(client.watch(client::Watch::new("b"))).await.unwrap();
    assert_eq!(soon(first.next()).await, Some(Ok(response(0, 8))));
    assert_eq!(soon(second.next()).await, Some(Ok(response(1, 8))));
}

#[tokio::test]
async fn a_keeper_renews_its_lease() {
    let client = stub_client();
    let mut keeper = soon(client.keep_alive(5)).await.unwrap();
    for _ in 0..2 {
        advance_clock(RENEW_INTERVAL).await;
        assert_eq!(soon(keeper.renewed()).await.unwrap().id, 5);
    }
}
