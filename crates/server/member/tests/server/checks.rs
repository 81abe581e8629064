//! Tests of a member's health endpoints and corruption checks.

use std::ops::Bound;

use backend::{Batch, Direction, Projection, Step, Table};
use bytes::Bytes;
use proto::etcdserverpb::{AlarmType, CompactionRequest};
use server::{Config, Member, Parts};
use state::{Command, Refusal};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::test_node::{TestNode, get, http_get, initial_cluster, put, start, stop, within};

/// Sends a GET request, and returns the status line of the response.
async fn status(url: &str, path: &str) -> String {
    http_get(url, path).await.lines().next().unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn health_and_metrics_are_served_at_the_metrics_urls() {
    let node = TestNode::new("one");
    let metrics = TestNode::new("none");
    let flag = format!("--listen-metrics-urls={}", metrics.client_url);
    let member = start(node.solo_config(&[&flag])).await;
    for path in ["/health", "/livez", "/readyz", "/readyz/linearizable_read"] {
        assert_eq!(status(&metrics.client_url, path).await, "HTTP/1.1 200 OK", "{path}");
    }
    for path in ["/version", "/etcdserverpb.KV/Range"] {
        assert_eq!(status(&metrics.client_url, path).await, "HTTP/1.1 404 Not Found", "{path}");
    }
    stop(member).await;
    let address = metrics.client_url.trim_start_matches("http://");
    TcpStream::connect(address).await.expect_err("the listener is closed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_waits_for_its_cluster_is_live_but_not_ready() {
    let [node, other, metrics] = ["one", "other", "none"].map(TestNode::new);
    let cluster = format!("{},{}", node.initial_cluster_entry(), other.initial_cluster_entry());
    let flag = format!("--listen-metrics-urls={}", metrics.client_url);
    let starting = tokio::spawn(Member::start(node.config(&cluster, &[&flag])));
    let address = metrics.client_url.trim_start_matches("http://");
    within("the listener", async {
        while TcpStream::connect(address).await.is_err() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(status(&metrics.client_url, "/livez").await, "HTTP/1.1 200 OK");
    let ready = status(&metrics.client_url, "/readyz").await;
    assert_eq!(ready, "HTTP/1.1 503 Service Unavailable");
    starting.abort();
}

#[test]
fn an_https_metrics_url_requires_a_certificate() {
    let error = Config::from_flags(["--listen-metrics-urls=https://127.0.0.1:2381"]);
    assert_eq!(
        error.expect_err("no certificate is configured").to_string(),
        "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
    );
}

/// Flips a bit in every stored value that contains `value`, as faulty memory could. The member must
/// be stopped.
fn corrupt_value(config: &Config, value: &[u8]) {
    let factory = Parts::compiled_in().engines.get("lsm").expect("it is compiled in");
    let engine = factory
        .open(&config.storage.data_dir.join("member/lsm"))
        .expect("no other process uses it");
    let mut batch = Batch::new();
    for id in 0..=u8::MAX {
        let table = Table { id, name: "any" };
        let mut visit = |key: &[u8], stored: &[u8]| {
            if let Some(at) = stored.windows(value.len()).position(|factory| factory == value) {
                let mut corrupted = stored.to_vec();
                corrupted[at] ^= 1;
                batch.put(table, Bytes::copy_from_slice(key), Bytes::from(corrupted));
            }
            Step::Next
        };
        let all = (Bound::Unbounded, Bound::Unbounded);
        let scanned =
            engine.view().scan(table, all, Direction::Ascending, Projection::Records, &mut visit);
        scanned.expect("it can be read");
    }
    assert!(!batch.is_empty(), "the value was not found");
    engine.write(batch).expect("the disk is writable");
    engine.sync().expect("the disk is writable");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_data_differs_fails_the_initial_check() {
    let nodes = ["a", "b"].map(TestNode::new);
    let cluster = initial_cluster(&nodes);
    let config =
        |at: usize| nodes[at].config(&cluster, &["--feature-gates=InitialCorruptCheck=true"]);
    let (first, second) = tokio::join!(start(config(0)), start(config(1)));
    put(&nodes[1], "a", "a value to be spoilt").await;
    // Both members must have applied the put.
    get(&nodes[0], "a").await;
    stop(second).await;
    // The check passes while the data is intact.
    let second = start(config(1)).await;
    stop(second).await;

    corrupt_value(&config(1), b"a value to be spoilt");
    let error =
        within("the failed start", Member::start(config(1))).await.err().expect("the data differs");
    assert!(error.to_string().ends_with("found data inconsistency with peers"), "{error}");
    stop(first).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_periodic_check_identifies_the_corrupt_member() {
    assert_corrupt_member_is_identified(&["--corrupt-check-time=50ms"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_compact_hash_check_identifies_the_corrupt_member() {
    assert_corrupt_member_is_identified(&[
        "--feature-gates=CompactHashCheck=true",
        "--compact-hash-check-time=50ms",
    ])
    .await;
}

/// Corrupts a value on one of three members, and waits for a CORRUPT alarm with that member's ID.
async fn assert_corrupt_member_is_identified(flags: &[&str]) {
    let nodes = ["a", "b", "c"].map(TestNode::new);
    let cluster = initial_cluster(&nodes);
    let config = |at: usize| nodes[at].config(&cluster, flags);
    let (a, _b, c) = tokio::join!(start(config(0)), start(config(1)), start(config(2)));
    put(&nodes[2], "a", "a value to be spoilt").await;
    stop(c).await;
    corrupt_value(&config(2), b"a value to be spoilt");
    let c = start(config(2)).await;
    let revision = c.host().keyspace().published().snapshot.revision().0;
    let compaction = Some(CompactionRequest { revision, physical: false });
    let compact = || a.host().keyspace().propose(Command { compaction, ..Command::default() });
    // Retry until the compaction is refused, either because it was already applied or because the
    // alarm is active.
    within("the compaction", async {
        while !matches!(compact().await, Err(host::Error::Refused(_))) {}
    })
    .await;
    let mut published = a.host().keyspace().watch_published();
    let alarm_raised = published.wait_for(|state| state.alarms.any(AlarmType::Corrupt));
    let alarms =
        within("the alarm", alarm_raised).await.expect("it runs").alarms.of(AlarmType::Corrupt);
    let corrupt_ids: Vec<u64> = alarms.iter().map(|alarm| alarm.member_id).collect();
    assert_eq!(corrupt_ids, [c.host().identity().node.0]);
    assert_eq!(compact().await, Err(Refusal::Corrupt.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_peer_port_serves_hashkv() {
    let node = TestNode::new("one");
    let _member = start(node.solo_config(&[])).await;
    let empty =
        r#"{"header":{"revision":1},"hash":1084519789,"compact_revision":-1,"hash_revision":1}"#;
    for (cluster, body, code, text) in [
        ("", "{}", 200, empty),
        ("", r#"{"revision":9}"#, 400, "mvcc: required revision is a future revision\n"),
        ("", "", 400, "error unmarshalling request\n"),
        ("1", "{}", 412, "cluster ID mismatch\n"),
    ] {
        let address = node.peer_url.trim_start_matches("http://");
        let mut stream = TcpStream::connect(address).await.expect("the member listens");
        let head = format!("X-Etcd-Cluster-ID: {cluster}\r\nContent-Length: {}", body.len());
        let request = format!("GET /members/hashkv HTTP/1.0\r\n{head}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await.expect("it is sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("the member responds");
        assert!(response.starts_with(&format!("HTTP/1.0 {code}")), "{response}");
        assert!(response.ends_with(&format!("\r\n{text}")), "{response}");
    }
}
