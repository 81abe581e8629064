//! Tests the HTTP API of the web console, as served by a member, and by `etcdctl console` for a
//! cluster or a snapshot file. The API's `survey` call returns an overview of all members.

mod browser;

use std::fs;
use std::io::{Read, Write};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use integration::{Cluster, Etcdctl, Process, Server, Tools, WAIT_MAX, eventually};
use serde_json::{Value, json};

use crate::doctor::piloted::Machines;
use crate::gateway::{connect, log_in};
use crate::inspect::POD;

const ENABLE: &str = "--enable-console";

/// An HTTP client that sends requests as the console's web page does.
#[derive(Clone)]
struct ConsoleClient {
    url: String,
    host: String,
    headers: Vec<(&'static str, String)>,
}

struct HttpResponse {
    code: u16,
    /// The status line and the headers, in lower case.
    head: String,
    body: Vec<u8>,
}

impl ConsoleClient {
    fn new(url: &str) -> Self {
        let host = url.trim_start_matches("http://").to_owned();
        let client = Self { url: url.to_owned(), host, headers: Vec::new() };
        client.with("X-Console", "1").with("Origin", url)
    }

    /// Starts `etcdctl console`, and opens the URL that it prints.
    fn start_local(ctl: &Etcdctl, flags: &[&str]) -> (Process, Self) {
        Self::from_process(ctl.spawn(&[&["console"], flags].concat()))
    }

    fn from_process(process: Process) -> (Process, Self) {
        let line = process.wait_for_line("#secret=", WAIT_MAX).expect("it prints its URL");
        let (url, secret) = line.trim().split_once("/console/#secret=").expect(&line);
        (process, Self::new(url).with("X-Console", secret))
    }

    fn without(&self, name: &str) -> Self {
        let mut client = self.clone();
        client.headers.retain(|header| header.0 != name);
        client
    }

    fn with(&self, name: &'static str, value: &str) -> Self {
        let mut client = self.without(name);
        client.headers.push((name, value.to_owned()));
        client
    }

    fn send(&self, method: &str, path: &str, body: &str) -> HttpResponse {
        let lines = self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n"));
        let host = &self.host;
        let lines = lines.collect::<Vec<_>>().concat();
        let length = body.len();
        // With HTTP/1.0, the response body is not chunked.
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: {host}\r\n{lines}\
             Content-Length: {length}\r\n\r\n{body}"
        );
        let mut stream = connect(&self.url);
        let mut response = Vec::new();
        stream.write_all(request.as_bytes()).expect("the request is sent");
        stream.read_to_end(&mut response).expect("the answer arrives");
        let end = response.windows(4).position(|four| four == b"\r\n\r\n").expect("it has a head");
        let head = String::from_utf8_lossy(&response[..end]).to_lowercase();
        let code = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect(&head);
        HttpResponse { code, head, body: response.split_off(end + 4) }
    }

    /// Calls the console API. Returns the JSON body, as an error unless the status is 200.
    fn try_call(&self, name: &str, request: &Value) -> Result<Value, Value> {
        let response = self.send("POST", &format!("/console/api/{name}"), &request.to_string());
        assert!(!response.head.contains("access-control-"), "{}", response.head);
        let body = serde_json::from_slice(&response.body).expect(&response.head);
        if response.code == 200 { Ok(body) } else { Err(body) }
    }

    #[track_caller]
    fn call(&self, name: &str, request: &Value) -> Value {
        self.try_call(name, request).expect(name)
    }

    #[track_caller]
    fn check_fails(&self, name: &str, request: &Value, text: &str) {
        let error = self.try_call(name, request).expect_err(name).to_string();
        assert!(error.contains(text), "{name}: {error}");
    }

    /// Lists keys with the `tree` call, and returns the names from all result pages.
    fn list(&self, mut request: Value) -> Vec<String> {
        let mut names = Vec::new();
        loop {
            let response = self.call("tree", &request);
            names.extend(rows(&response["entries"]).iter().map(|entry| decoded(&entry["name"])));
            if response["next"].is_null() {
                break names;
            }
            request["from"] = response["next"].clone();
        }
    }
}

fn encoded(text: &str) -> String {
    STANDARD.encode(text)
}

fn decoded(value: &Value) -> String {
    let bytes = STANDARD.decode(value.as_str().expect("it is text")).expect("it is Base64");
    String::from_utf8(bytes).expect("the keys of these tests are text")
}

fn rows(value: &Value) -> &[Value] {
    value.as_array().expect("it is a list")
}

fn put(key: &str) -> Value {
    json!({"key": encoded(key), "value": encoded("1")})
}

/// Writes `/a/000` to `/a/099`, and a few other keys.
fn fill(ctl: &Etcdctl) {
    let many = (0..100).map(|number| (format!("/a/{number:03}"), "1234"));
    let few = [("/b/", ""), ("/b/c/d", "1"), ("/b/pod", POD), ("e", "1")];
    let pairs = many.chain(few.map(|(key, value)| (key.to_owned(), value)));
    let lines = pairs.map(|(key, value)| format!("{}\n", json!({"key": key, "value": value})));
    ctl.run_with_input(&["import", "-"], &lines.collect::<Vec<_>>().concat());
}

/// Checks that the console shows the keys that [`fill`] wrote.
fn check_keys(client: &ConsoleClient) {
    for limit in [1, 2, 200] {
        let list = |prefix| client.list(json!({"prefix": encoded(prefix), "limit": limit}));
        assert_eq!(list(""), ["/a/", "/b/", "e"]);
        assert_eq!(list("/b/"), ["/b/", "/b/c/", "/b/pod"]);
        assert_eq!(list("/a/09").len(), 10);
        assert!(list("/c").is_empty());
    }
    let entry = |name, is_prefix| json!({"name": encoded(name), "is_prefix": is_prefix});
    let entries = [entry("/a/", true), entry("/b/pod", false), entry("/c", false)];
    let sizes = &client.call("sizes", &json!({"entries": entries}))["sizes"];
    assert_eq!([&sizes[0]["keys"], &sizes[0]["bytes"], &sizes[2]["keys"]], [100, 1_000, 0]);
    assert_eq!(sizes[1]["object"], "Pod shop/web");
    let usage = client.call("usage", &json!({"prefix": "", "limit": 1}));
    assert_eq!([&usage["total"]["keys"], &usage["rest"]["keys"]], [104, 4]);
    let object = client.call("object", &json!({"key": encoded("/b/pod")}));
    assert!(object["yaml"].as_str().is_some_and(|yaml| yaml.contains("kind: Pod")), "{object}");
    assert_eq!(client.call("v3/kv/range", &json!({"key": encoded("e")}))["count"], "1");
}

/// Enables authentication, and adds the user `ann`, who may read `/b/`. Returns root's token.
fn add_users(cluster: &Cluster) -> String {
    let ctl = cluster.own_etcdctl();
    ctl.run(&["user", "add", "ann:a"]);
    ctl.run(&["role", "add", "reader"]);
    ctl.run(&["role", "grant-permission", "reader", "read", "/b/", "--prefix"]);
    ctl.run(&["user", "grant-role", "ann", "reader"]);
    log_in(&cluster.members[0].client_url)
}

#[test]
fn a_member_has_no_console_by_default() {
    let cluster = Cluster::start(1);
    let client = ConsoleClient::new(&cluster.members[0].client_url);
    assert_eq!(client.send("GET", "/console/", "").code, 404);
    assert_eq!(client.send("POST", "/console/api/info", "{}").code, 404);
}

#[test]
fn the_pages_have_strict_security_headers() {
    let cluster = Cluster::start_with(1, &[ENABLE]);
    let client = ConsoleClient::new(&cluster.members[0].client_url).without("X-Console");
    assert!(client.send("GET", "/console", "").head.contains("location: /console/"));
    for (file, kind) in [("", "html"), ("console.css", "css"), ("console.js", "javascript")] {
        let HttpResponse { code, head, body } = client.send("GET", &format!("/console/{file}"), "");
        assert!(code == 200 && !body.is_empty(), "{head}");
        let kind = format!("content-type: text/{kind}");
        for text in [kind.as_str(), "default-src 'none'", "frame-ancestors 'none'", "nosniff"] {
            assert!(head.contains(text), "{head}");
        }
        assert!(!head.contains("unsafe-") && !head.contains("access-control-"), "{head}");
    }
}

#[test]
fn a_page_of_another_origin_cannot_make_a_call() {
    let cluster = Cluster::start_with(1, &[ENABLE]);
    let client = ConsoleClient::new(&cluster.members[0].client_url);
    let foreign = client.with("Origin", "http://other.example");
    foreign.check_fails("v3/kv/put", &put("a"), "another origin");
    client.with("Sec-Fetch-Site", "same-site").check_fails(
        "v3/kv/put",
        &put("a"),
        "another origin",
    );
    client.without("X-Console").check_fails("v3/kv/put", &put("a"), "X-Console");
    assert_eq!(client.send("GET", "/console/api/v3/watch", "").code, 403);
    let wrong_host = ConsoleClient { host: "other.example".to_owned(), ..client.without("Origin") };
    wrong_host.check_fails("v3/kv/put", &put("a"), "the host must be");
    let preflight = foreign.send("OPTIONS", "/console/api/v3/kv/put", "").head;
    assert!(!preflight.contains("access-control-"), "{preflight}");
    assert_eq!(cluster.own_etcdctl().run(&["get", "a"]), "");
    client.call("v3/kv/put", &put("a"));
    assert_eq!(cluster.own_etcdctl().run(&["get", "a"]), "a\n1\n");
}

#[test]
fn the_console_lists_keys_even_if_the_grpc_gateway_is_disabled() {
    let cluster = Cluster::start_with(1, &[ENABLE, "--enable-grpc-gateway=false"]);
    fill(&cluster.own_etcdctl());
    let client = ConsoleClient::new(&cluster.members[0].client_url);
    check_keys(&client);
    let info = client.call("info", &json!({}));
    assert!(info["mode"] == "member" && info["is_root"] == true, "{info}");
    client.check_fails("tree", &json!({"prefix": "?"}), "invalid request");
    client.check_fails("tree", &json!({"prefix": "", "separator": "é"}), "not ASCII");
    client.check_fails("other", &json!({}), "unknown call");
}

#[test]
fn a_user_with_access_to_one_prefix_sees_only_that_prefix() {
    let cluster = Cluster::start_with(1, &[ENABLE]);
    fill(&cluster.own_etcdctl());
    let root = add_users(&cluster);
    let client = ConsoleClient::new(&cluster.members[0].client_url);
    let nothing = json!({});
    assert_eq!(client.call("info", &nothing)["needs_login"], true);
    assert_eq!(client.with("Authorization", "old.1").call("info", &nothing)["needs_login"], true);
    for name in ["tree", "usage", "survey", "snapshot", "top", "quotas", "events"] {
        client.check_fails(name, &json!({"prefix": ""}), "user name is empty");
    }

    let login = client.call("v3/auth/authenticate", &json!({"name": "ann", "password": "a"}));
    let ann = client.with("Authorization", login["token"].as_str().expect("it is text"));
    let readable = json!([{"start": encoded("/b/"), "end": encoded("/b0")}]);
    let info = eventually(WAIT_MAX, "the rights of ann", || {
        let info = ann.call("info", &json!({"user": "ann"}));
        if info["readable"] == readable { Ok(info) } else { Err(info) }
    });
    assert!(info["is_root"] == false && info["writable"] == json!([]), "{info}");
    let request = json!({"prefix": "", "within": readable});
    assert_eq!(ann.call("usage", &request)["total"]["keys"], 3);
    assert_eq!(ann.list(request), ["/b/"]);
    for name in ["tree", "usage", "object", "snapshot", "top", "quotas", "events", "v3/kv/put"] {
        ann.check_fails(name, &json!({"prefix": "", "key": encoded("e")}), "permission denied");
    }
    check_keys(&client.with("Authorization", &root));
}

#[test]
fn a_member_queries_the_other_members_with_the_users_token() {
    let mut cluster = Cluster::start_with(3, &[ENABLE]);
    let own = cluster.member_id(0);
    let other = cluster.member_id(1);
    let own = format!("{own:x}");
    let other = format!("{other:x}");
    let nothing = json!({});
    let token = log_in(&cluster.members[0].client_url);
    let client = ConsoleClient::new(&cluster.members[0].client_url).with("Authorization", &token);
    let wait_for = |leader: &str, up: usize| {
        eventually(WAIT_MAX, "the survey", || {
            let moved = client.try_call("move-leader", &json!({"target": leader}));
            let overview =
                client.try_call("survey", &nothing).map_err(|error| error.to_string())?;
            let members = rows(&overview["members"]).iter();
            let found = members.filter(|member| member["counters"].is_object()).count();
            let is_expected = found == up && overview["leader"] == leader;
            if is_expected { Ok(()) } else { Err(format!("{moved:?}: {overview}")) }
        });
    };
    wait_for(&own, 3);
    wait_for(&other, 3);
    eventually(WAIT_MAX, "the traffic of all members", || {
        let top = client.try_call("top", &json!({"interval_ms": 100}))?;
        if top["members"] == 3 { Ok(()) } else { Err(top) }
    });

    cluster.members[1].kill();
    wait_for(&own, 2);
    let report = client.call("doctor", &nothing);
    assert!(rows(&report["findings"]).iter().any(|one| one["id"] == "member-down"), "{report}");

    // The console still loads without a quorum.
    cluster.members[2].kill();
    assert_eq!(client.call("info", &json!({"user": "root"}))["is_root"], true);
    let overview = client.call("survey", &nothing);
    assert_eq!(rows(&overview["members"]).iter().filter(|one| one["status"].is_null()).count(), 2);
}

#[test]
fn etcdctl_needs_its_secret_and_a_loopback_host() {
    let cluster = Cluster::start(1);
    let ctl = cluster.own_etcdctl();
    let (_console, client) = ConsoleClient::start_local(&ctl, &[]);
    assert_eq!(client.without("X-Console").send("GET", "/console/", "").code, 200);
    client.with("X-Console", "1").check_fails("v3/kv/put", &put("a"), "wrong secret");
    client.with("X-Console", "1").check_fails("info", &json!({}), "wrong secret");
    let wrong_host = ConsoleClient { host: "other.example".to_owned(), ..client.without("Origin") };
    wrong_host.check_fails("v3/kv/put", &put("a"), "the host must be");
    assert_eq!(wrong_host.send("GET", "/console/", "").code, 403);
    assert_eq!(client.send("POST", "/v3/kv/put", &put("a").to_string()).code, 404);
    assert_eq!(ctl.run(&["get", "a"]), "");
    client.call("v3/kv/put", &put("a"));

    let error = ctl.try_run(&["console", "--listen=0.0.0.0:0"]).expect_err("it is refused");
    assert!(error.contains("not a loopback address"), "{error}");
}

#[test]
fn etcdctl_acts_as_its_user_even_after_its_token_is_revoked() {
    let mut cluster = Cluster::start(1);
    fill(&cluster.own_etcdctl());
    add_users(&cluster);
    let ctl = cluster.own_etcdctl();
    let (_console, client) = ConsoleClient::start_local(&ctl, &["--user=ann:a"]);
    let info = client.call("info", &json!({}));
    assert!(info["mode"] == "cluster" && info["needs_login"] == false, "{info}");
    assert_eq!(rows(&info["etcdctl_flags"]).last(), Some(&json!("--user=ann")));
    client.check_fails("v3/kv/put", &put("/b/x"), "permission denied");
    // A new password revokes the user's tokens.
    ctl.run_with_input(&["user", "passwd", "ann", "--interactive=false", "--user=root:r"], "a\n");
    assert_eq!(client.call("v3/kv/range", &json!({"key": encoded("/b/")}))["count"], "1");

    cluster.members[0].kill();
    client.check_fails("survey", &json!({}), "\"code\":14");
}

#[test]
fn etcdctl_shows_an_upstream_etcd_cluster() {
    let cluster = Cluster::start_server(&Server::at(Tools::installed().etcd_3_7()), 1, &[]);
    let ctl = cluster.own_etcdctl();
    fill(&ctl);
    let (_console, client) = ConsoleClient::start_local(&ctl, &[]);
    check_keys(&client);
    assert_eq!(client.call("usage", &json!({"prefix": ""}))["total"]["estimated"], true);
    eventually(WAIT_MAX, "the counters", || {
        let overview = client.try_call("survey", &json!({}))?;
        if overview["members"][0]["counters"].is_object() { Ok(()) } else { Err(overview) }
    });
    // The calls that the web page polls must not append to the Raft log.
    let index = || client.call("v3/maintenance/status", &json!({}))["raftIndex"].clone();
    eventually(WAIT_MAX, "an unchanged log", || {
        let before = index();
        assert_eq!(client.call("ping", &json!({}))["needs_login"], false);
        client.call("survey", &json!({}));
        if before.is_string() && index() == before { Ok(()) } else { Err(before) }
    });
    client.check_fails("top", &json!({}), "\"code\":12");
    client.check_fails("quotas", &json!({}), "\"code\":12");
}

#[test]
fn etcdctl_shows_a_snapshot_that_the_console_has_downloaded() {
    let cluster = Cluster::start_with(1, &[ENABLE]);
    fill(&cluster.own_etcdctl());
    let response = ConsoleClient::new(&cluster.members[0].client_url).send(
        "POST",
        "/console/api/snapshot",
        "",
    );
    let file = cluster.path().join("snapshot.db");
    fs::write(&file, response.body).expect("the file can be written");
    let mut command = Command::new(cluster.own_etcdctl().path);
    command.args(["console", "--snapshot"]).arg(&file).env("TMPDIR", cluster.path());
    let (_console, client) = ConsoleClient::from_process(Process::spawn(&mut command, None));
    check_keys(&client);
    let info = client.call("info", &json!({}));
    assert!(info["mode"] == "snapshot" && info["writable"] == json!([]), "{info}");
    assert!(client.try_call("v3/kv/put", &put("a")).is_err());
    client.check_fails("survey", &json!({}), "needs a cluster");
}

#[test]
fn etcdctl_needs_no_flags_on_a_machine_set_up_by_init() {
    let machines = Machines::start(1, &[]);
    let mut command = Command::new(Server::under_test().sibling("etcdctl"));
    command.arg("console").env("ETCDD_DIR", machines.directory(0));
    let (_process, client) = ConsoleClient::from_process(Process::spawn(&mut command, None));
    let info = client.call("info", &json!({}));
    assert_eq!((&info["user"], &info["is_root"]), (&json!("root"), &json!(true)));
    let events = client.call("events", &json!({})).to_string();
    assert!(events.contains("(m0) became the leader"), "{events}");
    eventually(WAIT_MAX, "the counters", || {
        let overview = client.try_call("survey", &json!({}))?;
        if overview["members"][0]["counters"].is_object() { Ok(()) } else { Err(overview) }
    });
}
