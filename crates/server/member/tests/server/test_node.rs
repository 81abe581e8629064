//! Shared test fixtures: the addresses and directory of a member, and helpers that start, stop and
//! call it.

use std::ops::{Deref, DerefMut};
use std::path::Path;

use futures_util::future::try_join_all;
use harness::MemberSetup;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{MemberAddRequest, PutRequest, RangeRequest};
use server::{Config, Member};
use tls::Connector;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

pub(crate) use harness::within;

/// The name, addresses and temporary directory of a member that runs in this process.
pub(crate) struct TestNode {
    setup: MemberSetup,
    /// The TLS connector for clients, if the member uses TLS.
    pub(crate) connector: Option<Connector>,
}

impl Deref for TestNode {
    type Target = MemberSetup;

    fn deref(&self) -> &MemberSetup {
        &self.setup
    }
}

impl DerefMut for TestNode {
    fn deref_mut(&mut self) -> &mut MemberSetup {
        &mut self.setup
    }
}

impl TestNode {
    pub(crate) fn new(name: &str) -> Self {
        Self { setup: MemberSetup::new(name), connector: None }
    }

    /// Creates a node with HTTPS URLs, whose clients use `connector`.
    pub(crate) fn with_tls(name: &str, connector: Connector) -> Self {
        let mut setup = MemberSetup::new(name);
        for url in [&mut setup.client_url, &mut setup.peer_url] {
            *url = url.replacen("http", "https", 1);
        }
        Self { setup, connector: Some(connector) }
    }

    /// Creates a node whose peer URL has the scheme of the named transport.
    pub(crate) fn with_transport(name: &str, transport: &str) -> Self {
        let mut node = Self::new(name);
        if transport == "quic" {
            node.peer_url = node.peer_url.replacen("http", "quic", 1);
        }
        node
    }

    pub(crate) fn config(&self, cluster: &str, extra_flags: &[&str]) -> Config {
        let flags = self.flags(cluster);
        let flags = flags.iter().map(String::as_str).chain(extra_flags.iter().copied());
        Config::from_flags(flags).expect("the flags are valid")
    }

    /// Returns the configuration for a single-member cluster.
    pub(crate) fn solo_config(&self, extra_flags: &[&str]) -> Config {
        self.config(&self.initial_cluster_entry(), extra_flags)
    }

    pub(crate) async fn connect(&self) -> Channel {
        let endpoint = Endpoint::from_shared(self.client_url.clone()).expect("it is a URL");
        let connected = match &self.connector {
            Some(connector) => endpoint.connect_with_connector(connector.clone()).await,
            None => endpoint.connect().await,
        };
        connected.expect("the member listens")
    }
}

/// Returns the value of `--initial-cluster` for these nodes.
pub(crate) fn initial_cluster(nodes: &[TestNode]) -> String {
    nodes.iter().map(|node| node.initial_cluster_entry()).collect::<Vec<_>>().join(",")
}

pub(crate) async fn start(config: Config) -> Member {
    within("the member", Member::start(config)).await.expect("it starts")
}

/// Starts the members of a new cluster, each with `extra_flags`.
pub(crate) async fn start_all(nodes: &[TestNode], extra_flags: &[&str]) -> Vec<Member> {
    let cluster = initial_cluster(nodes);
    start_together(nodes.iter().map(|node| node.config(&cluster, extra_flags))).await
}

/// Starts members concurrently, because each of them waits for a majority.
pub(crate) async fn start_together(configs: impl IntoIterator<Item = Config>) -> Vec<Member> {
    let starting = configs.into_iter().map(|config| tokio::spawn(start(config)));
    try_join_all(starting).await.expect("they start")
}

pub(crate) async fn stop(member: Member) {
    within("the stop", member.stop()).await.expect("it stops cleanly");
}

pub(crate) async fn stop_all(members: impl IntoIterator<Item = Member>) {
    for member in members {
        stop(member).await;
    }
}

pub(crate) async fn put(node: &TestNode, key: &'static str, value: &'static str) {
    let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    let mut client = KvClient::new(node.connect().await);
    retry_across_elections(async || client.put(put.clone()).await).await;
}

pub(crate) async fn get(node: &TestNode, key: &'static str) -> Option<Vec<u8>> {
    let range = RangeRequest { key: key.into(), ..RangeRequest::default() };
    let mut client = KvClient::new(node.connect().await);
    let found = retry_across_elections(async || client.range(range.clone()).await).await;
    found.into_inner().kvs.first().map(|kv| kv.value.to_vec())
}

/// Sends a `MemberAdd` request for a voter with the given peer URL.
pub(crate) async fn add_voter(node: &TestNode, peer_url: &str) -> Result<(), Status> {
    let add = MemberAddRequest { peer_urls: vec![peer_url.to_owned()], is_learner: false };
    let mut client = ClusterClient::new(node.connect().await);
    within("a response", client.member_add(add)).await.map(drop)
}

/// Retries a call that fails during a leader change, because the old leader drops requests.
pub(crate) async fn retry_across_elections<T>(
    mut call: impl AsyncFnMut() -> Result<T, Status>,
) -> T {
    within("a response", async {
        loop {
            let status = match call().await {
                Ok(response) => return response,
                Err(status) => status,
            };
            let is_transient = matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded);
            assert!(is_transient, "{status}");
        }
    })
    .await
}

/// Sends a GET request, and returns the raw response, including its headers.
pub(crate) async fn http_get(url: &str, path: &str) -> String {
    let address = url.strip_prefix("http://").expect("the URL uses plain HTTP");
    let mut stream = TcpStream::connect(address).await.expect("the member listens");
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("it is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("the member responds");
    response
}

pub(crate) fn file_names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).expect("the directory exists");
    let name = |entry: std::fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    entries.map(|entry| name(entry.expect("it can be read"))).collect()
}
