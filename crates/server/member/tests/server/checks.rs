//! Health checks of a member, and its own check of its data.

use std::ops::Bound;

use backend::{Batch, Direction, Projection, Step, Table};
use bytes::Bytes;
use proto::etcdserverpb::{AlarmType, CompactionRequest};
use server::{Config, Member, Parts};
use state::{Command, Refusal};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::seat::{Seat, get, get_page, listing, put, start, stop, within};

/// The status line of the response to a GET request.
async fn status(url: &str, path: &str) -> String {
    get_page(url, path).await.lines().next().unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn health_and_metrics_are_served_at_the_metrics_urls() {
    let (seat, place) = (Seat::new("one"), Seat::new("none"));
    let flag = format!("--listen-metrics-urls={}", place.client_url);
    let member = start(seat.alone(&[&flag])).await;
    for path in ["/health", "/livez", "/readyz", "/readyz/linearizable_read"] {
        assert_eq!(status(&place.client_url, path).await, "HTTP/1.1 200 OK", "{path}");
    }
    for path in ["/version", "/etcdserverpb.KV/Range"] {
        assert_eq!(status(&place.client_url, path).await, "HTTP/1.1 404 Not Found", "{path}");
    }
    stop(member).await;
    let address = place.client_url.trim_start_matches("http://");
    TcpStream::connect(address).await.expect_err("the listener is closed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_waits_for_its_cluster_is_live_but_not_ready() {
    let [seat, other, place] = ["one", "other", "none"].map(Seat::new);
    let cluster = format!("{},{}", seat.listing(), other.listing());
    let flag = format!("--listen-metrics-urls={}", place.client_url);
    let starting = tokio::spawn(Member::start(seat.config(&cluster, &[&flag])));
    let address = place.client_url.trim_start_matches("http://");
    within("the listener", async {
        while TcpStream::connect(address).await.is_err() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(status(&place.client_url, "/livez").await, "HTTP/1.1 200 OK");
    let ready = status(&place.client_url, "/readyz").await;
    assert_eq!(ready, "HTTP/1.1 503 Service Unavailable");
    starting.abort();
}

#[test]
fn metrics_are_secured_with_a_certificate_or_not_at_all() {
    let refused = Config::from_flags(["--listen-metrics-urls=https://127.0.0.1:2381"]);
    assert_eq!(
        refused.expect_err("no certificate is configured").to_string(),
        "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
    );
}

/// Changes every value that contains these bytes in a stopped member's engine, as faulty memory
/// could.
fn spoil(config: &Config, value: &[u8]) {
    let part = Parts::compiled_in().engines.get("lsm").expect("it is compiled in");
    let engine = part.open(&config.data_dir.join("member/lsm")).expect("no other process uses it");
    let mut batch = Batch::new();
    for id in 0..=u8::MAX {
        let table = Table { id, name: "any" };
        let mut visit = |key: &[u8], held: &[u8]| {
            if let Some(at) = held.windows(value.len()).position(|part| part == value) {
                let mut spoilt = held.to_vec();
                spoilt[at] ^= 1;
                batch.put(table, Bytes::copy_from_slice(key), Bytes::from(spoilt));
            }
            Step::Next
        };
        let all = (Bound::Unbounded, Bound::Unbounded);
        let scanned =
            engine.view().scan(table, all, Direction::Ascending, Projection::Records, &mut visit);
        scanned.expect("it can be read");
    }
    assert!(!batch.is_empty(), "the value is there");
    engine.write(batch).expect("there is room");
    engine.sync().expect("there is room");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_data_differs_fails_the_initial_check() {
    let seats = ["a", "b"].map(Seat::new);
    let cluster = listing(&seats);
    let config =
        |at: usize| seats[at].config(&cluster, &["--feature-gates=InitialCorruptCheck=true"]);
    let (first, second) = tokio::join!(start(config(0)), start(config(1)));
    put(&seats[1], "a", "a value to be spoilt").await;
    // Both members must have applied the put.
    get(&seats[0], "a").await;
    stop(second).await;
    // Its data equals that of the other member.
    let second = start(config(1)).await;
    stop(second).await;

    spoil(&config(1), b"a value to be spoilt");
    let refused =
        within("the refusal", Member::start(config(1))).await.err().expect("the data differs");
    assert!(refused.to_string().ends_with("found data inconsistency with peers"), "{refused}");
    stop(first).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_periodic_check_names_the_member_that_differs() {
    is_named(&["--corrupt-check-time=50ms"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_check_of_compactions_names_the_member_that_differs() {
    is_named(&["--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=50ms"]).await;
}

/// Changes a value of one of three members, and waits for its alarm.
async fn is_named(flags: &[&str]) {
    let seats = ["a", "b", "c"].map(Seat::new);
    let cluster = listing(&seats);
    let config = |at: usize| seats[at].config(&cluster, flags);
    let (a, _b, c) = tokio::join!(start(config(0)), start(config(1)), start(config(2)));
    put(&seats[2], "a", "a value to be spoilt").await;
    stop(c).await;
    spoil(&config(2), b"a value to be spoilt");
    let c = start(config(2)).await;
    let revision = c.handle().published().snapshot.revision().0;
    let compaction = Some(CompactionRequest { revision, physical: false });
    #[expect(deprecated, reason = "the released method must keep working")]
    let compact = || a.handle().propose(Command { compaction, ..Command::default() });
    // The command is refused when it has been applied before, or when the alarm is raised.
    within("the compaction", async {
        while !matches!(compact().await, Err(host::Error::Refused(_))) {}
    })
    .await;
    let mut published = a.handle().watch_published();
    let raised = published.wait_for(|state| state.alarms.any(AlarmType::Corrupt));
    let alarms = within("the alarm", raised).await.expect("it runs").alarms.of(AlarmType::Corrupt);
    let named: Vec<u64> = alarms.iter().map(|alarm| alarm.member_id).collect();
    assert_eq!(named, [c.handle().identity().node.0]);
    assert_eq!(compact().await, Err(Refusal::Corrupt.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_peer_port_answers_with_hashes() {
    let seat = Seat::new("one");
    let _member = start(seat.alone(&[])).await;
    let empty =
        r#"{"header":{"revision":1},"hash":1084519789,"compact_revision":-1,"hash_revision":1}"#;
    for (cluster, body, code, text) in [
        ("", "{}", 200, empty),
        ("", r#"{"revision":9}"#, 400, "mvcc: required revision is a future revision\n"),
        ("", "", 400, "error unmarshalling request\n"),
        ("1", "{}", 412, "cluster ID mismatch\n"),
    ] {
        let address = seat.peer_url.trim_start_matches("http://");
        let mut stream = TcpStream::connect(address).await.expect("the member listens");
        let head = format!("X-Etcd-Cluster-ID: {cluster}\r\nContent-Length: {}", body.len());
        let request = format!("GET /members/hashkv HTTP/1.0\r\n{head}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await.expect("it is sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("it is answered");
        assert!(answer.starts_with(&format!("HTTP/1.0 {code}")), "{answer}");
        assert!(answer.ends_with(&format!("\r\n{text}")), "{answer}");
    }
}
