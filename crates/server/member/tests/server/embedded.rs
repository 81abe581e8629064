//! Tests of an embedded member's services, called in process without a socket.

use client::{Client, Get, Put, Reason};
use proto::NESTING_MAX;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{AuthenticateRequest, CompactionRequest, RequestOp, TxnRequest};
use services::Caller;

use crate::test_node::{TestNode, start, stop, within};

#[tokio::test(flavor = "multi_thread")]
async fn an_embedded_member_passes_the_services_contract_suite() {
    let node = TestNode::new("one");
    let member = start(node.solo_config(&[])).await;
    within("the suite", services::suite::read_write(member.services())).await;
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_embedded_client_needs_a_token_like_any_other() {
    let node = TestNode::new("one");
    let member = start(node.solo_config(&["--bcrypt-cost=4"])).await;
    let services = member.services();
    let client = Client::over(services.clone());
    client.put(Put::new("a", "1")).await.expect("authentication is disabled");
    client.user_add("root", Some("secret")).await.expect("the user is new");
    client.role_add("root").await.expect("the role is new");
    client.user_grant_role("root", "root").await.expect("both exist");
    client.auth_enable().await.expect("root exists");

    let error = client.put(Put::new("a", "2")).await.expect_err("it has no token");
    assert_eq!(error.reason(), Reason::UserEmpty);
    let error = client.get(Get::new("a")).await.expect_err("it has no token");
    assert_eq!(error.reason(), Reason::UserEmpty);

    // Compactions are authorized only by the API layer's per-RPC checks, not by the state machine,
    // so test them separately.
    let mut caller = Caller::default();
    let compaction = CompactionRequest { revision: 2, physical: false };
    let error = services.kv.compact(&caller, compaction).await.expect_err("it has no token");
    assert_eq!(Reason::of(error.message()), Reason::UserEmpty);
    let login = AuthenticateRequest { name: "root".into(), password: "secret".into() };
    let login = services.auth.authenticate(&caller, login).await.expect("the password is right");
    caller.token = Some(login.token.into());
    services.kv.compact(&caller, compaction).await.expect("root may compact");
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_nested_too_deeply_to_decode_is_rejected() {
    let node = TestNode::new("one");
    let member = start(node.solo_config(&["--max-txn-ops=1000"])).await;
    let nested = (0..=NESTING_MAX).fold(TxnRequest::default(), |inner, _| {
        let request = Some(Request::RequestTxn(inner));
        TxnRequest { success: vec![RequestOp { request }], ..TxnRequest::default() }
    });
    let error = member.services().kv.txn(&Caller::default(), nested).await;
    let error = error.expect_err("it is nested too deep");
    assert_eq!(Reason::of(error.message()), Reason::TooManyOperations);
    stop(member).await;
}
