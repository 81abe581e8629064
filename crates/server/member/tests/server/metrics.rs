//! Compares the metrics of running members with the list of etcd's metrics.

use std::alloc::System;
use std::collections::{BTreeMap, BTreeSet};

use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    AlarmRequest, AuthRoleAddRequest, CompactionRequest, DefragmentRequest, DeleteRangeRequest,
    HashKvRequest, HashRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
    MemberAddRequest, MemberPromoteRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use server::{Member, ProfiledAllocator};
use tonic::Streaming;
use tonic::transport::Channel;

use crate::test_node::{TestNode, http_get, put, retry_across_elections, start, stop, within};

/// All metric families of etcd 3.7, one per line: a mark, the name, the type, the labels, the
/// bucket bounds and the help text. The mark is `+` if the family must be nonzero after this test's
/// workload, and `0` if it may stay zero.
const ETCD_METRICS: &str = include_str!("metrics.txt");

#[global_allocator]
static ALLOCATOR: ProfiledAllocator<System> = ProfiledAllocator(System);

/// A metric family, as parsed from `/metrics`.
#[derive(Debug, Default)]
struct MetricFamily {
    kind: String,
    help: String,
    /// The label names, excluding `le`.
    labels: BTreeSet<String>,
    /// The finite upper bounds of the buckets.
    bounds: Vec<f64>,
    /// The sum of all samples, except those of buckets.
    sum: f64,
}

/// Parses an HTTP response in the Prometheus text format.
fn parse_families(exposition: &str) -> BTreeMap<String, MetricFamily> {
    let mut families = BTreeMap::<String, MetricFamily>::new();
    let mut name = String::new();
    let (_, body) = exposition.split_once("\r\n\r\n").expect("a body follows the headers");
    for line in body.lines() {
        if let Some(line) = line.strip_prefix("# HELP ") {
            let (family_name, help) = line.split_once(' ').expect("a text follows");
            family_name.clone_into(&mut name);
            let family = MetricFamily { help: help.to_owned(), ..MetricFamily::default() };
            assert!(families.insert(name.clone(), family).is_none(), "{name} appears twice");
            continue;
        }
        let family = families.get_mut(&name).expect("the help comes first");
        if let Some(line) = line.strip_prefix("# TYPE ") {
            family.kind = line.rsplit(' ').next().expect("a type follows").to_owned();
            continue;
        }
        let (series, value) = line.rsplit_once(' ').expect("a value follows");
        let value: f64 = value.parse().expect("it is a number");
        let (series, labels) = series.split_once('{').unwrap_or((series, "}"));
        let is_bucket =
            series.strip_prefix(name.as_str()).expect("it is of this family") == "_bucket";
        for label in labels.trim_end_matches('}').split("\",").filter(|label| !label.is_empty()) {
            let (label, label_value) = label.split_once("=\"").expect("a label has a value");
            if label != "le" {
                family.labels.insert(label.to_owned());
                continue;
            }
            let bound: f64 = label_value.trim_end_matches('"').parse().expect("it is a number");
            if bound.is_finite() && !family.bounds.contains(&bound) {
                family.bounds.push(bound);
            }
        }
        if !is_bucket {
            family.sum += value;
        }
    }
    families
}

/// Parses the bucket bounds in a line of `metrics.txt`: `first*2^count`, a comma-separated list, or
/// `-` for none.
fn parse_bounds(text: &str) -> Vec<f64> {
    let number = |text: &str| text.parse::<f64>().expect("it is a number");
    match text.split_once("*2^") {
        Some((first, count)) => {
            let count = number(count) as i32;
            (0..count).map(|power| number(first) * 2_f64.powi(power)).collect()
        }
        None if text == "-" => Vec::new(),
        None => text.split(',').map(number).collect(),
    }
}

fn range(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

/// Calls most RPCs of the API. Returns a watch stream with an active watcher.
async fn exercise_api(channel: Channel) -> Streaming<WatchResponse> {
    let mut kv = KvClient::new(channel.clone());
    let mut watch = WatchClient::new(channel.clone());
    let create = |key: Vec<u8>| {
        let create = WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    let too_long = futures_util::stream::iter([create(vec![0; 4 << 20])]);
    let broken = watch.watch(too_long).await.expect("it is opened").into_inner().message().await;
    broken.expect_err("the request is too long");
    let watching = watch.watch(futures_util::stream::iter([create("key".into())])).await;
    let mut events = watching.expect("it is opened").into_inner();
    events.message().await.expect("it is open").expect("the watcher is created");
    let mut put = async |value: &'static str| {
        let put = PutRequest { key: "key".into(), value: value.into(), ..PutRequest::default() };
        kv.put(put).await.expect("it is put").into_inner().header.expect("it has a header").revision
    };
    let revision = [put("1").await, put("2").await, put("3").await][2];
    events.message().await.expect("it is open").expect("there is an event");
    kv.range(range("key")).await.expect("it is read");
    let both = [Request::RequestRange(range("key")), Request::RequestRange(range("other"))];
    let success = both.map(|request| RequestOp { request: Some(request) }).into();
    kv.txn(TxnRequest { success, ..TxnRequest::default() }).await.expect("both are read");
    let compaction = CompactionRequest { revision, physical: true };
    kv.compact(compaction).await.expect("the revision exists");
    let delete = DeleteRangeRequest { key: "key".into(), ..DeleteRangeRequest::default() };
    kv.delete_range(delete).await.expect("it is deleted");

    let mut leases = LeaseClient::new(channel.clone());
    let id = 7;
    leases.lease_grant(LeaseGrantRequest { ttl: 3600, id }).await.expect("the id is free");
    let renewals = futures_util::stream::iter([LeaseKeepAliveRequest { id }]);
    let renewed = leases.lease_keep_alive(renewals).await.expect("it is opened");
    renewed.into_inner().message().await.expect("it is open").expect("it is renewed");
    leases.lease_revoke(LeaseRevokeRequest { id }).await.expect("it exists");

    let mut maintenance = MaintenanceClient::new(channel.clone());
    maintenance.hash(HashRequest {}).await.expect("it can be read");
    maintenance.hash_kv(HashKvRequest::default()).await.expect("it can be read");
    maintenance.defragment(DefragmentRequest {}).await.expect("the defragmentation succeeds");
    let role = AuthRoleAddRequest { name: "role".into() };
    AuthClient::new(channel).role_add(role).await.expect("it is new");
    events
}

/// Returns how many times the engine has been synced.
async fn engine_syncs(node: &TestNode) -> f64 {
    let exposition = http_get(&node.client_url, "/metrics").await;
    let count = "etcd_disk_backend_commit_duration_seconds_count ";
    let count = exposition.lines().find_map(|line| line.strip_prefix(count));
    count.expect("it is there").parse().expect("it is a number")
}

/// Adds a learner, checks that it cannot be promoted before it has started, and then starts and
/// promotes it. The learner is so far behind that it receives a snapshot. Returns the learner, and
/// its metrics from before the promotion.
async fn add_and_promote_learner(
    node: &TestNode,
    learner: &TestNode,
    extra_flags: &[&str],
) -> (Member, String) {
    let mut cluster = ClusterClient::new(node.connect().await);
    let add = MemberAddRequest { peer_urls: vec![learner.peer_url.clone()], is_learner: true };
    let added = cluster.member_add(add).await.expect("it is added").into_inner();
    let id = added.member.expect("the response has the member").id;
    let refused = cluster.member_promote(MemberPromoteRequest { id }).await;
    refused.expect_err("it has not started");
    // The log is trimmed shortly after an engine sync, so two syncs guarantee one trim.
    let before = engine_syncs(node).await;
    while engine_syncs(node).await < before + 2.0 {
        put(node, "filler", "to be sent as a snapshot").await;
    }
    let initial_cluster =
        format!("{},{}", node.initial_cluster_entry(), learner.initial_cluster_entry());
    let mut flags = vec!["--initial-cluster-state=existing"];
    flags.extend(extra_flags);
    let member = start(learner.config(&initial_cluster, &flags)).await;
    let exposition = http_get(&learner.client_url, "/metrics").await;
    // The promotion succeeds soon, because the learner has received the snapshot.
    while cluster.member_promote(MemberPromoteRequest { id }).await.is_err() {}
    (member, exposition)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_etcd_metric_is_exported() {
    let node = TestNode::new("one");
    let learner = TestNode::new("two");
    let flags = ["--metrics=extensive", "--snapshot-count=10", "--snapshot-catchup-entries=1"];
    let member = start(node.solo_config(&flags)).await;
    let channel = node.connect().await;
    let watching = within("the workload", exercise_api(channel.clone())).await;
    let (second, exposition) =
        within("the learner", add_and_promote_learner(&node, &learner, &flags)).await;
    for path in ["/health", "/livez", "/readyz"] {
        let is_healthy =
            async || http_get(&node.client_url, path).await.starts_with("HTTP/1.1 200");
        within(path, async { while !is_healthy().await {} }).await;
    }
    let raise = AlarmRequest { action: 1, member_id: 1, alarm: 1 };
    retry_across_elections(async || MaintenanceClient::new(channel.clone()).alarm(raise).await)
        .await;

    // Peer round-trip times are measured periodically, so wait for the first sample.
    let mut scrapes = within("the round-trip metrics", async {
        loop {
            let mut scrapes = Vec::new();
            for node in [&node, &learner] {
                scrapes.push(parse_families(&http_get(&node.client_url, "/metrics").await));
            }
            let measured = "etcd_network_peer_round_trip_time_seconds";
            if scrapes.iter().all(|exposition| exposition.contains_key(measured)) {
                return scrapes;
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
    scrapes.push(parse_families(&exposition));
    let problems: Vec<String> =
        ETCD_METRICS.lines().filter_map(|line| find_mismatch(line, &scrapes)).collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    drop(watching);

    stop(second).await;
    stop(member).await;
}

/// Describes how the scraped metrics differ from one line of `metrics.txt`. Returns `None` if they
/// match.
fn find_mismatch(line: &str, scrapes: &[BTreeMap<String, MetricFamily>]) -> Option<String> {
    let mut words = line.splitn(6, ' ');
    let mut word = || words.next().expect("a line has six parts");
    let mark = word();
    let name = word();
    let kind = word();
    let labels = word();
    let buckets = word();
    let help = word();
    let found: Vec<&MetricFamily> =
        scrapes.iter().filter_map(|exposition| exposition.get(name)).collect();
    let Some(family) = found.first() else {
        return Some(format!("{name} is missing"));
    };
    if (&*family.kind, &*family.help) != (kind, help) {
        return Some(format!("{name} is {} with the text {:?}", family.kind, family.help));
    }
    let labels: BTreeSet<String> = match labels {
        "-" => BTreeSet::new(),
        labels => labels.split(',').map(str::to_owned).collect(),
    };
    if family.labels != labels {
        return Some(format!("{name} has the labels {:?}", family.labels));
    }
    if family.bounds != parse_bounds(buckets) {
        return Some(format!("{name} has the bounds {:?}", family.bounds));
    }
    let is_nonzero = found.iter().any(|family| family.sum != 0.0);
    (mark == "+" && !is_nonzero).then(|| format!("{name} is zero"))
}
