//! Runs members with every available component (Raft log, engine, transport and consensus). One
//! component differs from the defaults at a time.

use proto::etcdserverpb::MemberAddRequest;
use proto::etcdserverpb::cluster_client::ClusterClient;
use server::{Config, Error, Member, Parts};
use tonic::Code;

use crate::test_node::{TestNode, get, http_get, put, start, start_all, stop, stop_all, within};

/// The name of the components that lose their data when the member stops.
const IN_MEMORY: &str = "memory";

/// Returns one flag for each component whose name passes `filter`.
fn component_flags(filter: impl Fn(&str) -> bool) -> Vec<String> {
    let parts = Parts::compiled_in();
    let flags = |flag: &str, names: &mut dyn Iterator<Item = &str>| {
        let names = names.filter(|name| filter(name));
        names.map(|name| format!("--{flag}={name}")).collect::<Vec<_>>()
    };
    [
        flags("raft-log", &mut parts.logs.names()),
        flags("backend", &mut parts.engines.names()),
        flags("peer-transport", &mut parts.transports.names()),
        flags("consensus", &mut parts.consensus.names()),
    ]
    .concat()
}

/// Returns the transport that the flag `choice` selects, or an empty string if the flag selects
/// another kind of component.
fn transport_name(choice: &str) -> &str {
    choice.strip_prefix("--peer-transport=").unwrap_or_default()
}

async fn start_error(config: Config) -> String {
    let start_failure = Member::start(config).await.err().expect("it does not start");
    assert!(matches!(start_failure, Error::DataDir(_) | Error::Config(_)), "{start_failure}");
    start_failure.to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_durable_component_keeps_its_data_across_a_restart() {
    for choice in component_flags(|name| name != IN_MEMORY) {
        let node = TestNode::with_transport("one", transport_name(&choice));
        let config = || node.solo_config(&[&choice]);
        let member = start(config()).await;
        put(&node, "a", "1").await;
        // A handle to the stopped member must not keep its files open.
        let old_handle = member.host().clone();
        stop(member).await;
        let member = start(config()).await;
        drop(old_handle);
        assert_eq!(get(&node, "a").await.as_deref(), Some(&b"1"[..]), "{choice}");
        put(&node, "b", "2").await;
        // Dropping the member is like killing its process.
        drop(member);
        let member = within("the restart", start_when_released(&config)).await;
        assert_eq!(get(&node, "a").await.as_deref(), Some(&b"1"[..]), "{choice}");
        assert_eq!(get(&node, "b").await.as_deref(), Some(&b"2"[..]), "{choice}");
        stop(member).await;
    }
}

/// Restarts a member, retrying while its previous run still holds its addresses or files.
pub(crate) async fn start_when_released(config: &impl Fn() -> Config) -> Member {
    loop {
        match Member::start(config()).await {
            Ok(member) => return member,
            Err(error) => {
                let is_in_use = matches!(error, Error::Listen { .. })
                    || error.to_string().ends_with("is in use by another process");
                assert!(is_in_use, "{error}");
                tokio::task::yield_now().await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_replicate_with_every_component() {
    for choice in component_flags(|name| name != "solo") {
        check_replication(&choice).await;
    }
}

async fn check_replication(choice: &str) {
    let nodes = ["a", "b", "c"].map(|name| TestNode::with_transport(name, transport_name(choice)));
    let members = start_all(&nodes, &[choice]).await;
    for (node, key) in nodes.iter().zip(["x", "y", "z"]) {
        put(node, key, "v").await;
    }
    for node in &nodes {
        for key in ["x", "y", "z"] {
            assert_eq!(get(node, key).await.as_deref(), Some(&b"v"[..]), "{choice}");
        }
    }
    check_metrics(&nodes[0], choice).await;
    stop_all(members).await;
}

/// Checks that the Raft log, the engine and the transport export nonzero metrics.
async fn check_metrics(node: &TestNode, choice: &str) {
    let metrics = http_get(&node.client_url, "/metrics").await;
    let mut families =
        vec!["etcd_network_peer_sent_bytes_total", "etcd_network_peer_received_bytes_total"];
    if !choice.ends_with(IN_MEMORY) {
        families.extend([
            "etcd_disk_wal_write_bytes_total",
            "etcd_disk_wal_fsync_duration_seconds_count",
            "etcdd_engine_",
        ]);
    }
    for family in families {
        let is_nonzero = |line: &str| line.starts_with(family) && !line.ends_with(" 0");
        assert!(metrics.lines().any(is_nonzero), "{choice}: {family} is zero");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn in_memory_components_lose_data_and_prevent_a_restart_if_paired_with_durable_ones() {
    let both = ["--raft-log=memory", "--backend=memory"];
    let node = TestNode::new("one");
    for _ in 0..2 {
        let member = start(node.solo_config(&both)).await;
        assert_eq!(get(&node, "a").await, None);
        put(&node, "a", "1").await;
        stop(member).await;
    }
    for (flag, expected) in [
        ("--backend=memory", "of the backend is missing"),
        ("--raft-log=memory", "add it again with an empty data directory"),
    ] {
        let node = TestNode::new("one");
        let member = start(node.solo_config(&[flag])).await;
        put(&node, "a", "1").await;
        stop(member).await;
        let error = start_error(node.solo_config(&[flag])).await;
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_opens_only_with_the_components_that_wrote_it() {
    let node = TestNode::new("one");
    let member = start(node.solo_config(&[])).await;
    put(&node, "a", "1").await;
    stop(member).await;
    for flag in ["--raft-log=memory", "--backend=memory"] {
        let error = start_error(node.solo_config(&[flag])).await;
        assert!(error.contains("was written with --raft-log=wal --backend=lsm"), "{error}");
    }
    let member = start(node.solo_config(&["--backend=lsm"])).await;
    assert_eq!(get(&node, "a").await.as_deref(), Some(&b"1"[..]));
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn solo_consensus_rejects_additional_members() {
    let node = TestNode::new("one");
    let other = TestNode::new("two");
    let solo = ["--consensus=solo"];
    let both = format!("{},{}", node.initial_cluster_entry(), other.initial_cluster_entry());
    assert_eq!(
        start_error(node.config(&both, &solo)).await,
        "--consensus=solo supports a cluster size of at most 1, but --initial-cluster has 2 members"
    );
    let member = start(node.solo_config(&solo)).await;
    put(&node, "a", "1").await;
    let mut client = ClusterClient::new(node.connect().await);
    for is_learner in [false, true] {
        let peer_urls = vec![other.peer_url.clone()];
        let add = MemberAddRequest { peer_urls, is_learner };
        let status =
            within("a response", client.member_add(add)).await.expect_err("no member can be added");
        assert_eq!(
            (status.code(), status.message()),
            (Code::FailedPrecondition, "etcdserver: not capable")
        );
    }
    stop(member).await;
    // All consensus implementations share one log format, so each can resume from another's log.
    for consensus in ["--consensus=raft", "--consensus=solo"] {
        let member = start(node.solo_config(&[consensus])).await;
        assert_eq!(get(&node, "a").await.as_deref(), Some(&b"1"[..]));
        put(&node, "b", "2").await;
        stop(member).await;
    }
}

/// With `--consensus=solo`, the member would commit entries on its own, and diverge from its peers.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_a_larger_cluster_cannot_restart_as_solo() {
    let nodes = ["a", "b"].map(TestNode::new);
    let members = start_all(&nodes, &[]).await;
    put(&nodes[0], "a", "1").await;
    stop_all(members).await;
    // The log contains the membership, so the single-member `--initial-cluster` has no effect.
    let config = nodes[0].solo_config(&["--consensus=solo"]);
    let start_failure = Member::start(config).await.err().expect("it does not start");
    assert_eq!(
        start_failure.to_string(),
        "the cluster has 2 members, but the chosen consensus supports at most 1"
    );
}
