//! Tests watch streams on which a client sends many requests at once.

use futures_util::{StreamExt, stream};
use harness::soon;
use integration::{Cluster, Server};
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
};
use tokio::runtime::Runtime;
use tonic::transport::Endpoint;

/// More requests than the state machine's queue accepts from all streams together.
const REQUESTS: usize = 20_000;

/// Creates a watcher, sends the request many times, and creates another watcher. Returns the number
/// of responses between the two creations.
fn count_responses_to_flood(request: RequestUnion) -> usize {
    let cluster = Cluster::start_server(Server::under_test(), 1, &[]);
    let url = cluster.endpoints()[0].clone();
    let create = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
    let create = RequestUnion::CreateRequest(create);
    let mut requests = vec![create.clone()];
    requests.resize(1 + REQUESTS, request);
    requests.push(create);
    let requests: Vec<_> =
        requests.into_iter().map(|one| WatchRequest { request_union: Some(one) }).collect();
    Runtime::new().expect("a runtime can be created").block_on(async {
        let endpoint = Endpoint::from_shared(url).expect("the URL is valid");
        let mut client = WatchClient::new(endpoint.connect().await.expect("the member listens"));
        let opened = client.watch(stream::iter(requests).chain(stream::pending())).await;
        let mut responses = opened.expect("it opens").into_inner();
        let mut created = 0;
        let mut others = 0;
        while created < 2 {
            let response = soon(responses.message()).await.expect("the stream has no error");
            if response.expect("the stream is open").created {
                created += 1;
            } else {
                others += 1;
            }
        }
        others
    })
}

#[test]
fn each_progress_request_of_a_flood_gets_a_response() {
    assert_eq!(
        count_responses_to_flood(RequestUnion::ProgressRequest(WatchProgressRequest {})),
        REQUESTS
    );
}

#[test]
fn a_stream_continues_after_a_flood_of_requests_that_get_no_response() {
    let unknown = WatchCancelRequest { watch_id: 77 };
    assert_eq!(count_responses_to_flood(RequestUnion::CancelRequest(unknown)), 0);
}
