//! Tests `etcdd grpc-proxy start` in front of both etcdd and etcd.

use std::fs;
use std::process::Command;

use futures_util::stream;
use harness::{loopback_ip, soon};
use integration::{
    Client, Cluster, Consistency, Etcdctl, Process, Relay, Server, Tools, WAIT_MAX, eventually,
    free_address,
};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    RangeRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tls::authority::{Authority, Subject};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

const HEALTHY: &str = r#"{"health":"true","reason":""}"#;

/// Starts a single-member etcdd cluster, and then an etcd one.
fn clusters() -> impl Iterator<Item = Cluster> {
    let servers = [Server::under_test().clone(), Server::at(Tools::installed().etcd_3_7())];
    servers.into_iter().map(|server| Cluster::start_server(&server, 1, &["--bcrypt-cost=4"]))
}

fn start(cluster: &Cluster, flags: &[&str]) -> (Relay, Etcdctl) {
    let proxy = Relay::proxy(Server::under_test(), &cluster.endpoints(), flags);
    let etcdctl = cluster.etcdctl("3.7").to(std::slice::from_ref(&proxy.url));
    (proxy, etcdctl)
}

/// Checks that a command prints `reason` and exits with code 1.
#[track_caller]
pub(crate) fn assert_refused(command: &mut Command, reason: &str) {
    let mut process = Process::spawn(command, None);
    process.wait_for_line(reason, WAIT_MAX).expect("the program prints the reason");
    assert_eq!(process.wait(WAIT_MAX).expect("it exits").code(), Some(1), "{reason}");
}

fn wait_for_metric(client: &Client, path: &str, line: &str) {
    eventually(WAIT_MAX, line, || match client.http_get(path) {
        Ok((200, text)) if text.lines().any(|found| found == line) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

fn value(client: &mut Client, key: &str, consistency: Consistency) -> String {
    client.get(key, consistency).expect("it is answered").expect("the key exists").value
}

/// A watch stream and its connection.
struct WatchStream {
    runtime: Runtime,
    channel: Channel,
    requests: UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl WatchStream {
    /// Opens a stream with `count` watchers on the prefix `w/`.
    fn create(url: &str, count: usize) -> Self {
        let runtime = Runtime::new().expect("a runtime can be created");
        let endpoint = Endpoint::from_shared(url.to_owned()).expect("the URL is valid");
        let channel = runtime.block_on(endpoint.connect()).expect("the proxy listens");
        let (requests, mut outgoing) = unbounded_channel();
        let key = "w/".into();
        let range_end = "w0".into();
        let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        (0..count).for_each(|_| requests.send(request.clone()).expect("the stream is open"));
        let outgoing = stream::poll_fn(move |context| outgoing.poll_recv(context));
        let mut client = WatchClient::new(channel.clone());
        let responses = runtime.block_on(client.watch(outgoing)).expect("it opens").into_inner();
        let mut watchers = Self { runtime, channel, requests, responses };
        for _ in 0..count {
            let response = watchers.receive();
            assert!(response.created && !response.canceled, "{response:?}");
        }
        watchers
    }

    fn receive(&mut self) -> WatchResponse {
        let message = self.runtime.block_on(soon(self.responses.message()));
        message.expect("the stream has no error").expect("the stream is open")
    }

    /// Sends a progress request, and returns the revision in the response.
    fn progress(&mut self) -> i64 {
        let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest::default()));
        self.requests.send(WatchRequest { request_union }).expect("the stream is open");
        let response = self.receive();
        assert_eq!((response.watch_id, response.events.len()), (-1, 0));
        response.header.expect("it has a header").revision
    }

    /// Reads the values under `w/` with `RangeStream`.
    fn values(&self) -> Vec<Vec<u8>> {
        let key = "w/".into();
        let range_end = "w0".into();
        let request = RangeRequest { key, range_end, ..RangeRequest::default() };
        self.runtime.block_on(soon(async {
            let opened = KvClient::new(self.channel.clone()).range_stream(request).await;
            let mut chunks = opened.expect("it opens").into_inner();
            let mut values = Vec::new();
            while let Some(chunk) = chunks.message().await.expect("the stream has no error") {
                let records = chunk.range_response.unwrap_or_default().kvs;
                values.extend(records.iter().map(|record| record.value.to_vec()));
            }
            values
        }))
    }
}

#[test]
fn a_thousand_watchers_are_coalesced_into_one_and_get_progress_notifications() {
    for cluster in clusters() {
        let (proxy, _) = start(&cluster, &[]);
        let mut watchers = WatchStream::create(&proxy.url, 1_000);
        let mut direct = cluster.client();
        direct.put("w/a", "1").expect("it is written");
        let mut ids: Vec<i64> = Vec::new();
        for _ in 0..1_000 {
            let response = watchers.receive();
            assert_eq!(response.events.len(), 1, "{response:?}");
            ids.push(response.watch_id);
        }
        ids.sort_unstable();
        assert!(ids.into_iter().eq(0..1_000));
        wait_for_metric(&direct, "metrics", "etcd_debugging_mvcc_watcher_total 1");
        let saved = "etcd_grpc_proxy_watchers_coalescing_total 999";
        wait_for_metric(&proxy.client(), "proxy/metrics", saved);

        let revision = direct.put("unwatched", "1").expect("it is written");
        assert_eq!(watchers.progress(), revision);
        assert_eq!(watchers.values(), [b"1"]);
    }
}

#[test]
fn keys_leases_and_locks_are_in_the_namespace() {
    for cluster in clusters() {
        let (proxy, etcdctl) = start(&cluster, &["--namespace=n/"]);
        let mut client = proxy.client();
        let mut direct = cluster.client();
        direct.put("outside", "0").expect("it is written");
        client.put("a", "1").expect("it is written");
        assert_eq!(value(&mut direct, "n/a", Consistency::Linearizable), "1");
        assert_eq!(etcdctl.run(&["get", "--from-key", "", "--keys-only"]).trim(), "a");

        let granted = etcdctl.run(&["lease", "grant", "600"]);
        let lease = granted.split(' ').nth(1).expect("the second word is the id");
        etcdctl.run(&["put", "leased", "2", "--lease", lease]);
        assert!(etcdctl.run(&["lease", "keep-alive", "--once", lease]).contains("TTL(600)"));
        assert!(etcdctl.run(&["lease", "timetolive", "--keys", lease]).contains("[leased]"));
        etcdctl.run(&["lease", "revoke", lease]);
        assert_eq!(client.get("leased", Consistency::Linearizable), Ok(None));

        let holder = etcdctl.spawn(&["lock", "door", "--ttl=600"]);
        holder.wait_for_line("door/", WAIT_MAX).expect("it gets the lock");
        assert!(cluster.etcdctl("3.7").run(&["get", "--prefix", "n/door/"]).contains("n/door/"));
    }
}

#[test]
fn permissions_are_checked_even_for_cached_responses() {
    for cluster in clusters() {
        let (proxy, etcdctl) = start(&cluster, &[]);
        etcdctl.run(&["put", "secret", "1"]);
        etcdctl.run(&["user", "add", "root:r"]);
        etcdctl.run(&["user", "add", "guest:g"]);
        etcdctl.run(&["auth", "enable"]);
        let get = |user: &str| etcdctl.try_run(&[user, "get", "--consistency=s", "secret"]);
        assert!(get("--user=root:r").expect("root may read").contains("secret"));
        assert!(get("--user=guest:g").expect_err("it has no role").contains("permission denied"));
        let anonymous = proxy.client().get("secret", Consistency::Serializable);
        assert!(anonymous.expect_err("it has no token").has_message("user name is empty"));
    }
}

#[test]
fn cached_reads_see_the_writes_that_bypass_the_proxy() {
    let cluster = Cluster::start(1);
    for flags in [&[][..], &["--experimental-serializable-ordering"][..]] {
        let mut direct = cluster.client();
        let (proxy, _) = start(&cluster, flags);
        let mut client = proxy.client();
        direct.put("a", "old").expect("it is written");
        assert_eq!(value(&mut client, "a", Consistency::Serializable), "old");
        direct.put("a", "new").expect("it is written");
        assert_eq!(value(&mut client, "a", Consistency::Serializable), "new");
    }
}

#[test]
fn limits_and_migration_through_the_proxy_of_etcd_say_to_use_a_member() {
    let cluster = Cluster::start(1);
    let etcd = Server::at(Tools::installed().etcd_3_7());
    let proxy = Relay::proxy(&etcd, &cluster.endpoints(), &[]);
    let etcdctl = cluster.own_etcdctl().to(std::slice::from_ref(&proxy.url));
    for line in ["quota list", "quota set /a --keys=3", "limit list", "migrate status"] {
        let error = etcdctl.try_run(&Vec::from_iter(line.split(' '))).expect_err(line);
        assert!(error.contains("use a member"), "{line}: {error}");
    }
}

#[test]
fn the_proxies_of_etcdd_and_etcd_share_a_leasing_prefix() {
    let cluster = Cluster::start(1);
    let flags = ["--experimental-leasing-prefix=owners/"];
    let etcd = Server::at(Tools::installed().etcd_3_7());
    let proxies = [Server::under_test(), &etcd]
        .map(|server| Relay::proxy(server, &cluster.endpoints(), &flags));
    let mut clients =
        proxies.each_ref().map(|proxy| Client::with_timeout(vec![proxy.url.clone()], WAIT_MAX));
    let mut direct = cluster.client();
    for (key, owner, writer) in [("a", 0, 1), ("b", 1, 0)] {
        direct.put(key, "old").expect("it is written");
        eventually(WAIT_MAX, "a leasing key", || {
            assert_eq!(value(&mut clients[owner], key, Consistency::Linearizable), "old");
            let found = direct.get(&format!("owners/{key}"), Consistency::Linearizable);
            found.expect("it is answered").ok_or("the key has no owner")
        });
        clients[writer].put(key, "new").expect("the owner gives the key up");
        assert_eq!(value(&mut clients[owner], key, Consistency::Linearizable), "new");
    }
}

#[test]
fn http_endpoints_and_calls_report_whether_the_cluster_is_reachable() {
    let mut cluster = Cluster::start(1);
    let metrics_url = format!("http://{}", free_address());
    let (proxy, _) = start(&cluster, &["--metrics-addr", &metrics_url]);
    let mut client = Client::with_timeout(vec![proxy.url.clone()], WAIT_MAX);
    for http in [&client, &Client::new(vec![metrics_url])] {
        wait_for_metric(http, "health", HEALTHY);
        wait_for_metric(http, "proxy/health", HEALTHY);
        wait_for_metric(http, "metrics", "etcd_server_has_leader 1");
        wait_for_metric(http, "proxy/metrics", "etcd_grpc_proxy_cache_hits_total 0");
        assert_eq!(http.http_get("debug/pprof/").expect("it is answered").0, 404);
    }
    let too_long = client.put("a", &"x".repeat(1_600_000)).expect_err("it exceeds the limit");
    assert!(too_long.has_message("larger than max"), "{too_long}");

    cluster.members[0].kill();
    for (path, code) in [("health", 503), ("proxy/health", 503), ("metrics", 500)] {
        assert_eq!(client.http_get(path).expect("it is answered").0, code, "{path}");
    }
    let failure = client.get("a", Consistency::Linearizable).expect_err("no member runs");
    assert!(failure.has_message("the cluster is unreachable"), "{failure}");
    cluster.members[0].start();
    eventually(WAIT_MAX, "a put", || client.put("a", "1"));
}

#[test]
fn cached_reads_the_member_list_and_existing_watchers_need_no_leader() {
    let mut cluster = Cluster::start(2);
    let flags = ["--resolver-prefix=proxies", "--resolver-ttl=600"];
    let proxy = Relay::proxy(Server::under_test(), &cluster.endpoints()[..1], &flags);
    let mut client = proxy.client();
    let mut direct = cluster.members[0].client();
    let other = r#"{"Addr":"other:1","Metadata":"{\"name\":\"other\"}"}"#;
    eventually(WAIT_MAX, "a put", || direct.put("proxies/other:1", other));
    let mut watchers = WatchStream::create(&proxy.url, 1);
    eventually(WAIT_MAX, "a read", || client.get("absent", Consistency::Linearizable));

    cluster.members[1].kill();
    wait_for_metric(&direct, "metrics", "etcd_server_has_leader 0");
    for _ in 0..2 {
        assert_eq!(value(&mut client, "proxies/other:1", Consistency::Serializable), other);
    }
    wait_for_metric(&client, "proxy/metrics", "etcd_grpc_proxy_cache_hits_total 1");
    let etcdctl = cluster.etcdctl("3.7").to(std::slice::from_ref(&proxy.url));
    assert!(etcdctl.run(&["member", "list"]).contains("other:1"));

    cluster.members[1].start();
    eventually(WAIT_MAX, "a put", || direct.put("w/a", "1"));
    assert_eq!(watchers.receive().events.len(), 1);
}

#[test]
fn proxies_list_each_other_until_they_stop() {
    let cluster = Cluster::start(1);
    let flags = ["--resolver-prefix=proxies", "--resolver-ttl=600"];
    let (first, etcdctl) = start(&cluster, &flags);
    let (mut second, _) = start(&cluster, &flags);
    let is_listed = |proxy: &Relay| {
        let address = proxy.url.trim_start_matches("http://");
        etcdctl.run(&["member", "list"]).contains(address)
    };
    first.wait_for_log("registered session with lease");
    second.wait_for_log("registered session with lease");
    assert!(is_listed(&first) && is_listed(&second));

    second.process.terminate();
    assert_eq!(second.process.wait(WAIT_MAX).expect("it stops").code(), Some(0));
    let has_given_up = second.process.wait_for_line("failed to deregister", WAIT_MAX).is_ok();
    assert!(is_listed(&first) && (has_given_up || !is_listed(&second)));
}

#[test]
fn the_proxy_syncs_its_endpoints_with_the_member_list() {
    let cluster = Cluster::start(1);
    let mut gateway = Relay::gateway(Server::under_test(), &cluster.endpoints(), &[]);
    let endpoints = [gateway.url.clone()];
    let flags = ["--endpoints-auto-sync-interval=50ms"];
    let proxy = Relay::proxy(Server::under_test(), &endpoints, &flags);
    proxy.wait_for_log("set etcd endpoints by autoSync");
    gateway.process.kill();
    proxy.client().put("a", "1").expect("the proxy reaches the member directly");
}

#[test]
fn clients_reach_a_proxy_with_its_own_certificate() {
    let cluster = Cluster::start(1);
    let directory = format!("--data-dir={}", cluster.path().join("proxy").display());
    let (proxy, etcdctl) = start(&cluster, &["--auto-tls", &directory]);
    let etcdctl = etcdctl.to(&[proxy.url.replace("http:", "https:")]);
    etcdctl.run(&["--insecure-transport=false", "--insecure-skip-tls-verify", "put", "a", "1"]);
    assert_eq!(value(&mut cluster.client(), "a", Consistency::Linearizable), "1");
}

#[test]
fn the_proxy_certificate_never_authenticates_a_user() {
    let mut cluster = Cluster::prepare_secured(Server::under_test(), 1, &["--bcrypt-cost=4"]);
    let ca_issuer = Authority::new("ca");
    let directory = cluster.path().to_owned();
    let ca = directory.join("ca.pem");
    fs::write(&ca, ca_issuer.certificate()).expect("it can be written");
    let host = loopback_ip();
    let member = Subject { hosts: &["127.0.0.1", &host], ..Subject::here("member") };
    ca_issuer.certify(member).write(&directory, "member");
    for flag in harness::member_tls_flags(&directory, "member") {
        cluster.members[0].add_flag(flag);
    }
    cluster.members[0].start();
    let nameless = ca_issuer.certify(Subject::here("")).write(&directory, "proxy");
    let flags = [("cacert", ca), ("cert", nameless.certificate), ("key", nameless.key)]
        .map(|(name, file)| format!("--{name}={}", file.display()));
    let (proxy, etcdctl) = start(&cluster, &flags.each_ref().map(String::as_str));
    proxy.client().put("a", "1").expect("the member accepts the proxy");
    etcdctl.run(&["user", "add", "root:r"]);
    etcdctl.run(&["auth", "enable"]);

    // The proxy reads the renewed files for its next connection.
    ca_issuer.certify(Subject::here("root")).write(&directory, "proxy");
    cluster.members[0].restart();
    eventually(WAIT_MAX, "a refusal", || match proxy.client().put("a", "2") {
        Ok(_) => panic!("a client without a token is root"),
        Err(failure)
            if failure.has_message("permission denied")
                || failure.has_message("user name is empty") =>
        {
            Ok(())
        }
        Err(failure) => Err(failure),
    });
    proxy.wait_for_log("cert has non empty Common Name (root)");
    wait_for_metric(&proxy.client(), "metrics", "etcd_server_has_leader 1");
}

#[test]
fn bad_flags_are_refused() {
    let directory = tempfile::tempdir().expect("a folder can be created");
    let pair = Authority::new("ca").certify(Subject::here("root")).write(directory.path(), "root");
    let cert = format!("--cert={}", pair.certificate.display());
    let key = format!("--key={}", pair.key.display());
    let data = directory.path().join("data");
    let cases: [(&[&str], &str); 8] = [
        (&[cert.as_str(), key.as_str()], "cert has non empty Common Name (root)"),
        (&["--resolver-prefix=a"], "invalid resolver-ttl 0"),
        (&["--resolver-ttl=5"], "invalid resolver-prefix \"\""),
        (&["--tls-min-version=x"], "tls-min-version is invalid"),
        (&["--auto-tls", "--self-signed-cert-validity=0"], "selfSignedCertValidity is invalid"),
        (&["--max-concurrent-streams=-1"], "value out of range"),
        (&["--metrics-addr=x"], "invalid metrics-addr"),
        (&["--unknown"], "unknown flag: --unknown"),
    ];
    for (flags, reason) in cases {
        let mut command = Command::new(&Server::under_test().path);
        command.args(["grpc-proxy", "start", "--data-dir"]).arg(&data);
        command.args(["--listen-addr", &free_address(), "--endpoints", &free_address()]);
        assert_refused(command.args(flags), reason);
    }
    assert!(fs::metadata(data).is_err(), "a refused proxy creates no files");
}

#[test]
fn the_commands_have_the_flags_of_etcd() {
    let names = |server: &Server, name: &str| -> Vec<String> {
        let help = integration::succeed(Command::new(&server.path).args([name, "start", "--help"]));
        let words = help.lines().filter_map(|line| line.split_whitespace().next());
        words.filter(|word| word.starts_with("--")).map(str::to_owned).collect()
    };
    let etcd = Server::at(Tools::installed().etcd_3_7());
    for name in ["gateway", "grpc-proxy"] {
        assert_eq!(names(Server::under_test(), name), names(&etcd, name));
    }
}
