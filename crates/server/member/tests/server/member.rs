//! Tests of starting and stopping members, and of forming clusters.

use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::{MemberAddRequest, MemberListRequest};
use server::{Error, Member};

use crate::test_node::{
    TestNode, file_names, get, initial_cluster, put, retry_across_elections, start, start_all,
    stop, stop_all,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_member_keeps_its_data_across_a_restart() {
    let node = TestNode::new("one");
    let config = || node.solo_config(&[]);
    let member = start(config()).await;
    put(&node, "a", "1").await;
    let second = Member::start(config()).await.err().expect("the addresses are in use");
    assert!(matches!(second, Error::Listen { .. }), "{second}");
    stop(member).await;
    let member = start(config()).await;
    assert_eq!(get(&node, "a").await.as_deref(), Some(&b"1"[..]));
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incomplete_etcd_data_directory_is_not_modified() {
    let node = TestNode::new("one");
    let config = node.solo_config(&[]);
    let snap = config.storage.data_dir.join("member/snap");
    std::fs::create_dir_all(&snap).expect("it can be created");
    std::fs::write(snap.join("db"), "an etcd's").expect("it can be written");
    let error = Member::start(config.clone()).await.err().expect("the etcd data is incomplete");
    assert!(matches!(error, Error::DataDir(_)), "{error}");
    assert_eq!(file_names(&config.storage.data_dir.join("member")), ["snap"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_first_start_creates_no_files() {
    let node = TestNode::new("one");
    let other = TestNode::new("two");
    let unlisted = node.config(&other.initial_cluster_entry(), &[]);
    let both = format!("{},{}", node.initial_cluster_entry(), other.initial_cluster_entry());
    let joining = node.config(&both, &["--initial-cluster-state=existing"]);
    let member = start(other.solo_config(&[])).await;
    for (config, expected) in
        [(unlisted, "couldn't find local name"), (joining.clone(), "member count is unequal")]
    {
        let error = Member::start(config).await.err().expect("it is refused");
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!(file_names(node.dir.path()), [""; 0], "{expected}");
    }
    stop(member).await;
    let error = Member::start(joining).await.err().expect("no member responds");
    assert!(error.to_string().contains("cannot fetch cluster info"), "{error}");
    assert_eq!(file_names(node.dir.path()), [""; 0]);
}

/// Without its log, a member has no record of its votes, so it must not create a new log. That also
/// applies if the log still exists in another directory.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_an_engine_but_no_raft_log_does_not_start() {
    let node = TestNode::new("one");
    let elsewhere = node.dir.path().join("elsewhere");
    let flag = format!("--wal-dir={}", elsewhere.display());
    let member = start(node.solo_config(&[&flag])).await;
    put(&node, "a", "1").await;
    stop(member).await;

    let without_wal_dir = node.solo_config(&[]);
    let log = without_wal_dir.storage.data_dir.join("member/wal");
    let error = Member::start(without_wal_dir).await.err().expect("its log is not there");
    let expected = format!(
        "the raft log in {} is missing, although this member has stored data up to index ",
        log.display()
    );
    assert!(error.to_string().starts_with(&expected), "{error}");
    assert!(!error.to_string().contains("  "), "{error}");
    assert!(!log.exists(), "the failed start must not create a log");

    let member = start(node.solo_config(&[&flag])).await;
    assert_eq!(get(&node, "a").await.as_deref(), Some(&b"1"[..]));
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_form_a_cluster_and_a_fourth_can_join() {
    let nodes = ["a", "b", "c"].map(TestNode::new);
    let cluster = initial_cluster(&nodes);
    // The strict check would reject membership changes until all members had been connected for a
    // while.
    let mut members = start_all(&nodes, &["--strict-reconfig-check=false"]).await;
    put(&nodes[0], "k", "v").await;

    let joining = TestNode::new("d");
    let mut client = ClusterClient::new(nodes[0].connect().await);
    let peer_urls = vec![joining.peer_url.clone()];
    let add = MemberAddRequest { peer_urls, is_learner: false };
    retry_across_elections(async || match client.member_add(add.clone()).await {
        // An earlier attempt may have added the member, although it reported an error.
        Err(status) if status.message() == "etcdserver: Peer URLs already exists" => Ok(()),
        added => added.map(|added| assert_eq!(added.into_inner().members.len(), 4)),
    })
    .await;
    // After these linearizable reads, every member that the new one may query has applied the
    // change.
    for node in &nodes {
        assert_eq!(get(node, "k").await.as_deref(), Some(&b"v"[..]));
    }
    let cluster = format!("{cluster},{}", joining.initial_cluster_entry());
    let config = joining.config(&cluster, &["--initial-cluster-state=existing"]);
    members.push(start(config).await);
    assert_eq!(get(&joining, "k").await.as_deref(), Some(&b"v"[..]));
    let mut client = ClusterClient::new(joining.connect().await);
    let list = MemberListRequest { linearizable: true };
    let listed = retry_across_elections(async || client.member_list(list).await).await;
    let listed = listed.into_inner().members;
    assert!(listed.iter().all(|member| !member.name.is_empty()), "{listed:?}");

    // One member is killed, and the others continue.
    drop(members.remove(0));
    put(&nodes[1], "k", "w").await;
    assert_eq!(get(&joining, "k").await.as_deref(), Some(&b"w"[..]));
    stop_all(members).await;
}
