//! Tests of validating `--initial-cluster` against the other flags, and against a running cluster.

use lifecycle::{Event, Membership};
use state::Member;
use units::{ClusterId, NodeId};

use super::{initial_cluster, match_members};
use crate::Config;

/// Builds the configuration of a member that advertises [`LOCAL_URL`], unless `extra_flags`
/// overrides that.
fn config(name: &str, cluster: &str, extra_flags: &[&str]) -> Config {
    let flags =
        ["--name", name, "--initial-cluster", cluster, "--initial-advertise-peer-urls", LOCAL_URL];
    Config::from_flags(flags.iter().chain(extra_flags).copied()).expect("the flags are valid")
}

fn member(id: u64, url: &str, client_urls: &[&str]) -> Member {
    let client_urls = client_urls.iter().map(|url| (*url).to_owned()).collect();
    let peer_urls = vec![url.to_owned()];
    Member { id, peer_urls, is_learner: false, name: String::new(), client_urls }
}

const LOCAL_URL: &str = "http://127.0.0.1:1";

#[tokio::test]
async fn bootstrap_members_compute_the_same_cluster() {
    let cluster = format!("b=http://127.0.0.1:2,a={LOCAL_URL}");
    // URL schemes are case-insensitive.
    let uppercase = cluster.replace("http", "HTTP");
    let one = initial_cluster(&config("a", &uppercase, &[])).await;
    let advertised = ["--initial-advertise-peer-urls=http://127.0.0.1:2"];
    let two = initial_cluster(&config("b", &cluster, &advertised)).await;
    let (Ok(one), Ok(two)) = (one, two) else { panic!("both configurations are valid") };
    assert_eq!((one.identity.cluster, &one.members), (two.identity.cluster, &two.members));
    assert_ne!(one.identity.node, two.identity.node);
    assert!(one.members.is_sorted_by_key(|member| member.id));
}

#[tokio::test]
async fn inconsistent_flags_are_rejected_with_etcds_errors() {
    let error_for = async |name, cluster: &str, advertised: &str| {
        let config = config(name, cluster, &["--initial-advertise-peer-urls", advertised]);
        initial_cluster(&config).await.expect_err("the flags are inconsistent").to_string()
    };
    assert_eq!(
        error_for("x", "a=http://127.0.0.1:1", LOCAL_URL).await,
        "couldn't find local name \"x\" in the initial cluster configuration"
    );
    assert_eq!(
        error_for("a", "a=http://127.0.0.1:2", LOCAL_URL).await,
        "--initial-cluster has a=http://127.0.0.1:2 but missing from \
         --initial-advertise-peer-urls=http://127.0.0.1:1 \
         (resolved urls: \"http://127.0.0.1:1\" != \"http://127.0.0.1:2\")"
    );
    assert_eq!(
        error_for("a", &format!("a={LOCAL_URL},a={LOCAL_URL}"), LOCAL_URL).await,
        "failed to resolve http://127.0.0.1:1 to match \
         --initial-cluster=a=http://127.0.0.1:1 \
         (len([\"http://127.0.0.1:1\"]) != len([\"http://127.0.0.1:1\" \"http://127.0.0.1:1\"]))"
    );
    assert_eq!(
        error_for("a", &format!("a={LOCAL_URL}"), &format!("{LOCAL_URL},http://127.0.0.1:2")).await,
        "--initial-advertise-peer-urls has http://127.0.0.1:2 but missing from \
         --initial-cluster=a=http://127.0.0.1:1,a=http://127.0.0.1:2"
    );
    assert_eq!(
        error_for("a", &format!("a={LOCAL_URL},b={LOCAL_URL}"), LOCAL_URL).await,
        "initial cluster a=http://127.0.0.1:1,b=http://127.0.0.1:1 has duplicate url"
    );
}

#[tokio::test]
async fn host_names_are_resolved_before_urls_are_compared() {
    let arguments = ["--initial-advertise-peer-urls", "http://localhost:1"];
    initial_cluster(&config("a", &format!("a={LOCAL_URL}"), &arguments))
        .await
        .expect("it is the same address");
}

#[tokio::test]
async fn a_member_finds_itself_in_an_existing_cluster() {
    let url = "http://127.0.0.1:2";
    let members = vec![member(9, url, &["http://127.0.0.1:3"]), member(7, LOCAL_URL, &[])];
    let run_match = async |cluster: String| {
        let membership =
            Membership { cluster: ClusterId(0xc1), members: members.clone(), first_revision: None };
        let config = config("a", &cluster, &["--initial-cluster-state=existing"]);
        let Event::MembersMatched { local_id, mismatch, .. } =
            match_members(&config, membership).await
        else {
            panic!("expected `Event::MembersMatched`")
        };
        (local_id, mismatch.unwrap_or_default())
    };
    assert_eq!(run_match(format!("a={LOCAL_URL},b={url}")).await, (Some(NodeId(7)), String::new()));

    let (local_id, error) = run_match(format!("a={LOCAL_URL},b={url},c=http://127.0.0.1:9")).await;
    assert!(local_id == Some(NodeId(7)) && error.ends_with("member count is unequal"), "{error}");
    let (local_id, error) = run_match(format!("a=http://127.0.0.1:9,b={url}")).await;
    // The error message of etcd 3.7.
    let expected = format!(
        "error validating peerURLs {{ClusterID:c1 Members:[&{{ID:9 \
         RaftAttributes:{{PeerURLs:[{url}] IsLearner:false}} Attributes:{{Name: \
         ClientURLs:[http://127.0.0.1:3]}}}} &{{ID:7 RaftAttributes:{{PeerURLs:[{LOCAL_URL}] \
         IsLearner:false}} Attributes:{{Name: ClientURLs:[]}}}}] RemovedMemberIDs:[]}}: PeerURLs: \
         no match found for existing member (7, [{LOCAL_URL}]), last resolver error (resolved \
         urls: \"{LOCAL_URL}\" != "
    );
    assert!(local_id.is_none() && error.starts_with(&expected), "{error}\n{expected}");
}
