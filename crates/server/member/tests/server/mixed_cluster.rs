//! Tests of a member that joins an etcd cluster, which makes it a mixed cluster. The tests use a
//! fake of etcd's peer HTTP endpoints.

use harness::until;
use server::Member;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::block_in_place;

use crate::test_node::{TestNode, file_names, within};

/// Starts a fake etcd with the given minor version, whose cluster lists `node` as a new member.
/// Returns the value for `--initial-cluster`.
async fn spawn_fake_etcd(node: &TestNode, minor: u16) -> String {
    let etcd = TestNode::new("etcd");
    let address = etcd.peer_url.strip_prefix("http://").expect("the URL uses plain HTTP");
    let listener = TcpListener::bind(address).await.expect("the port is free");
    let etcd_url = &etcd.peer_url;
    let member_url = &node.peer_url;
    let members =
        format!(r#"[{{"id":1,"peerURLs":["{etcd_url}"]}},{{"id":2,"peerURLs":["{member_url}"]}}]"#);
    let version = format!(r#"{{"etcdserver":"3.{minor}.9","etcdcluster":"3.{minor}.0"}}"#);
    let probing = r#"{"OK":true,"Now":"2026-01-01T00:00:00Z"}"#.to_owned();
    let endpoints = [("/members", members), ("/version", version), ("/raft/probing", probing)];
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve_connection(stream, endpoints.clone()));
        }
    });
    format!("{},{}", node.initial_cluster_entry(), etcd.initial_cluster_entry())
}

/// Responds to the HTTP requests on one connection.
async fn serve_connection(
    stream: TcpStream,
    endpoints: [(&'static str, String); 3],
) -> std::io::Result<()> {
    let (reader, mut writer) = stream.into_split();
    let mut lines = BufReader::new(reader).lines();
    let mut path = String::new();
    while let Some(line) = lines.next_line().await? {
        if let Some(rest) = line.strip_prefix("GET ") {
            path = rest.split(' ').next().unwrap_or_default().to_owned();
        } else if line.is_empty() {
            let endpoint = endpoints.iter().find(|(endpoint_path, _)| *endpoint_path == path);
            let found = endpoint.map(|(_, body)| ("200 OK", body.as_str()));
            let (status, body) = found.unwrap_or(("404 Not Found", ""));
            let head = format!("HTTP/1.1 {status}\r\nX-Etcd-Cluster-ID: c1\r\n");
            let response = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
            writer.write_all(response.as_bytes()).await?;
        }
    }
    Ok(())
}

/// A long election timeout also lengthens the probe timeout, so that probes succeed on a busy
/// machine.
const LONG_TIMEOUT: &str = "--election-timeout=50000";

#[tokio::test(flavor = "multi_thread")]
async fn joining_an_unsupported_etcd_fails_with_its_version_and_creates_no_files() {
    let node = TestNode::new("one");
    let flags = ["--initial-cluster-state=existing", LONG_TIMEOUT];
    let config = node.config(&spawn_fake_etcd(&node, 3).await, &flags);
    let error = within("the failed start", Member::start(config)).await.err();
    let error = error.expect("it is refused").to_string();
    assert!(error.contains("runs etcd 3.3.9: etcdd can run only beside"), "{error}");
    assert_eq!(file_names(node.dir.path()), [""; 0]);
}

/// The test detects mixed mode by the `member/snap/db` placeholder file, which keeps etcd from
/// starting on the directory. In an etcdd-only cluster, that file is written only after the member
/// has joined.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_joins_etcd_enters_mixed_mode_before_it_receives_an_entry() {
    let node = TestNode::new("one");
    let flags = ["--initial-cluster-state=existing", LONG_TIMEOUT];
    let config = node.config(&spawn_fake_etcd(&node, 5).await, &flags);
    let placeholder = config.storage.data_dir.join("member/snap/db");
    let starting = tokio::spawn(Member::start(config));
    block_in_place(|| until("the placeholder is written", || placeholder.exists()));
    starting.abort();
}
