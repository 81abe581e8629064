//! The HTTP side of the console: in a member, and by `etcdctl console` for a cluster or a file.

mod browser;

use std::fs;
use std::io::{Read, Write};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use integration::{Cluster, Etcdctl, PATIENCE, Process, Server, Tools, eventually};
use serde_json::{Value, json};

use crate::doctor::piloted::Machines;
use crate::gateway::{connect, log_in};
use crate::inspect::POD;

const ENABLE: &str = "--enable-console";

/// Sends requests as the console's page does.
#[derive(Clone)]
struct Page {
    url: String,
    host: String,
    headers: Vec<(&'static str, String)>,
}

struct Answer {
    code: u16,
    /// In lower case.
    head: String,
    body: Vec<u8>,
}

impl Page {
    fn at(url: &str) -> Self {
        let host = url.trim_start_matches("http://").to_owned();
        let page = Self { url: url.to_owned(), host, headers: Vec::new() };
        page.with("X-Console", "1").with("Origin", url)
    }

    /// Starts `etcdctl console`, and opens the URL that it prints.
    fn local(ctl: &Etcdctl, flags: &[&str]) -> (Process, Self) {
        Self::printed_by(ctl.spawn(&[&["console"], flags].concat()))
    }

    fn printed_by(process: Process) -> (Process, Self) {
        let line = process.wait_for_line("#secret=", PATIENCE).expect("it prints its URL");
        let (url, secret) = line.trim().split_once("/console/#secret=").expect(&line);
        (process, Self::at(url).with("X-Console", secret))
    }

    fn without(&self, name: &str) -> Self {
        let mut page = self.clone();
        page.headers.retain(|header| header.0 != name);
        page
    }

    fn with(&self, name: &'static str, value: &str) -> Self {
        let mut page = self.without(name);
        page.headers.push((name, value.to_owned()));
        page
    }

    fn send(&self, method: &str, path: &str, body: &str) -> Answer {
        let lines = self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n"));
        let (host, lines, length) = (&self.host, lines.collect::<Vec<_>>().concat(), body.len());
        // With HTTP/1.0, the body of the answer has no chunks.
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: {host}\r\n{lines}\
             Content-Length: {length}\r\n\r\n{body}"
        );
        let (mut stream, mut answer) = (connect(&self.url), Vec::new());
        stream.write_all(request.as_bytes()).expect("the request is sent");
        stream.read_to_end(&mut answer).expect("the answer arrives");
        let end = answer.windows(4).position(|four| four == b"\r\n\r\n").expect("it has a head");
        let head = String::from_utf8_lossy(&answer[..end]).to_lowercase();
        let code = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect(&head);
        Answer { code, head, body: answer.split_off(end + 4) }
    }

    /// The answer to a call, or its error.
    fn attempt(&self, name: &str, request: &Value) -> Result<Value, Value> {
        let answer = self.send("POST", &format!("/console/api/{name}"), &request.to_string());
        assert!(!answer.head.contains("access-control-"), "{}", answer.head);
        let body = serde_json::from_slice(&answer.body).expect(&answer.head);
        if answer.code == 200 { Ok(body) } else { Err(body) }
    }

    #[track_caller]
    fn call(&self, name: &str, request: &Value) -> Value {
        self.attempt(name, request).expect(name)
    }

    #[track_caller]
    fn fails(&self, name: &str, request: &Value, text: &str) {
        let error = self.attempt(name, request).expect_err(name).to_string();
        assert!(error.contains(text), "{name}: {error}");
    }

    /// The names in all pages of a listing.
    fn list(&self, mut request: Value) -> Vec<String> {
        let mut names = Vec::new();
        loop {
            let page = self.call("tree", &request);
            names.extend(rows(&page["entries"]).iter().map(|entry| decoded(&entry["name"])));
            if page["next"].is_null() {
                break names;
            }
            request["from"] = page["next"].clone();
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

/// Checks the keys of [`fill`].
fn check_keys(page: &Page) {
    for limit in [1, 2, 200] {
        let list = |prefix| page.list(json!({"prefix": encoded(prefix), "limit": limit}));
        assert_eq!(list(""), ["/a/", "/b/", "e"]);
        assert_eq!(list("/b/"), ["/b/", "/b/c/", "/b/pod"]);
        assert_eq!(list("/a/09").len(), 10);
        assert!(list("/c").is_empty());
    }
    let entry = |name, is_prefix| json!({"name": encoded(name), "is_prefix": is_prefix});
    let entries = [entry("/a/", true), entry("/b/pod", false), entry("/c", false)];
    let sizes = &page.call("sizes", &json!({"entries": entries}))["sizes"];
    assert_eq!([&sizes[0]["keys"], &sizes[0]["bytes"], &sizes[2]["keys"]], [100, 1_000, 0]);
    assert_eq!(sizes[1]["object"], "Pod shop/web");
    let usage = page.call("usage", &json!({"prefix": "", "limit": 1}));
    assert_eq!([&usage["total"]["keys"], &usage["rest"]["keys"]], [104, 4]);
    let object = page.call("object", &json!({"key": encoded("/b/pod")}));
    assert!(object["yaml"].as_str().is_some_and(|yaml| yaml.contains("kind: Pod")), "{object}");
    assert_eq!(page.call("v3/kv/range", &json!({"key": encoded("e")}))["count"], "1");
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
    let page = Page::at(&cluster.members[0].client_url);
    assert_eq!(page.send("GET", "/console/", "").code, 404);
    assert_eq!(page.send("POST", "/console/api/info", "{}").code, 404);
}

#[test]
fn the_pages_restrict_the_browser() {
    let cluster = Cluster::start_with(1, &[ENABLE]);
    let page = Page::at(&cluster.members[0].client_url).without("X-Console");
    assert!(page.send("GET", "/console", "").head.contains("location: /console/"));
    for (file, kind) in [("", "html"), ("console.css", "css"), ("console.js", "javascript")] {
        let Answer { code, head, body } = page.send("GET", &format!("/console/{file}"), "");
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
    let page = Page::at(&cluster.members[0].client_url);
    let foreign = page.with("Origin", "http://other.example");
    foreign.fails("v3/kv/put", &put("a"), "another origin");
    page.with("Sec-Fetch-Site", "same-site").fails("v3/kv/put", &put("a"), "another origin");
    page.without("X-Console").fails("v3/kv/put", &put("a"), "X-Console");
    assert_eq!(page.send("GET", "/console/api/v3/watch", "").code, 403);
    let renamed = Page { host: "other.example".to_owned(), ..page.without("Origin") };
    renamed.fails("v3/kv/put", &put("a"), "the host must be");
    let preflight = foreign.send("OPTIONS", "/console/api/v3/kv/put", "").head;
    assert!(!preflight.contains("access-control-"), "{preflight}");
    assert_eq!(cluster.own_etcdctl().run(&["get", "a"]), "");
    page.call("v3/kv/put", &put("a"));
    assert_eq!(cluster.own_etcdctl().run(&["get", "a"]), "a\n1\n");
}

#[test]
fn a_member_lists_its_keys_also_without_the_gateway() {
    let cluster = Cluster::start_with(1, &[ENABLE, "--enable-grpc-gateway=false"]);
    fill(&cluster.own_etcdctl());
    let page = Page::at(&cluster.members[0].client_url);
    check_keys(&page);
    let info = page.call("info", &json!({}));
    assert!(info["mode"] == "member" && info["is_root"] == true, "{info}");
    page.fails("tree", &json!({"prefix": "?"}), "invalid request");
    page.fails("tree", &json!({"prefix": "", "separator": "é"}), "not ASCII");
    page.fails("other", &json!({}), "unknown call");
}

#[test]
fn a_user_of_one_prefix_sees_only_that() {
    let cluster = Cluster::start_with(1, &[ENABLE]);
    fill(&cluster.own_etcdctl());
    let root = add_users(&cluster);
    let (page, nothing) = (Page::at(&cluster.members[0].client_url), json!({}));
    assert_eq!(page.call("info", &nothing)["needs_login"], true);
    assert_eq!(page.with("Authorization", "old.1").call("info", &nothing)["needs_login"], true);
    for name in ["tree", "usage", "survey", "snapshot", "top", "quotas", "events"] {
        page.fails(name, &json!({"prefix": ""}), "user name is empty");
    }

    let login = page.call("v3/auth/authenticate", &json!({"name": "ann", "password": "a"}));
    let ann = page.with("Authorization", login["token"].as_str().expect("it is text"));
    let readable = json!([{"start": encoded("/b/"), "end": encoded("/b0")}]);
    let info = eventually(PATIENCE, "the rights of ann", || {
        let info = ann.call("info", &json!({"user": "ann"}));
        if info["readable"] == readable { Ok(info) } else { Err(info) }
    });
    assert!(info["is_root"] == false && info["writable"] == json!([]), "{info}");
    let request = json!({"prefix": "", "within": readable});
    assert_eq!(ann.call("usage", &request)["total"]["keys"], 3);
    assert_eq!(ann.list(request), ["/b/"]);
    for name in ["tree", "usage", "object", "snapshot", "top", "quotas", "events", "v3/kv/put"] {
        ann.fails(name, &json!({"prefix": "", "key": encoded("e")}), "permission denied");
    }
    check_keys(&page.with("Authorization", &root));
}

#[test]
fn a_member_reaches_the_others_with_the_token_of_its_user() {
    let mut cluster = Cluster::start_with(3, &[ENABLE]);
    let (own, other) = (cluster.member_id(0), cluster.member_id(1));
    let (own, other, nothing) = (format!("{own:x}"), format!("{other:x}"), json!({}));
    let token = log_in(&cluster.members[0].client_url);
    let page = Page::at(&cluster.members[0].client_url).with("Authorization", &token);
    let wait_for = |leader: &str, up: usize| {
        eventually(PATIENCE, "the survey", || {
            let moved = page.attempt("move-leader", &json!({"target": leader}));
            let survey = page.attempt("survey", &nothing).map_err(|error| error.to_string())?;
            let members = rows(&survey["members"]).iter();
            let found = members.filter(|member| member["counters"].is_object()).count();
            let is_expected = found == up && survey["leader"] == leader;
            if is_expected { Ok(()) } else { Err(format!("{moved:?}: {survey}")) }
        });
    };
    wait_for(&own, 3);
    wait_for(&other, 3);
    eventually(PATIENCE, "the traffic of all members", || {
        let top = page.attempt("top", &json!({"interval_ms": 100}))?;
        if top["members"] == 3 { Ok(()) } else { Err(top) }
    });

    cluster.members[1].kill();
    wait_for(&own, 2);
    let report = page.call("doctor", &nothing);
    assert!(rows(&report["findings"]).iter().any(|one| one["id"] == "member-down"), "{report}");

    // The pages open without a quorum.
    cluster.members[2].kill();
    assert_eq!(page.call("info", &json!({"user": "root"}))["is_root"], true);
    let survey = page.call("survey", &nothing);
    assert_eq!(rows(&survey["members"]).iter().filter(|one| one["status"].is_null()).count(), 2);
}

#[test]
fn etcdctl_needs_its_secret_and_a_loopback_host() {
    let cluster = Cluster::start(1);
    let ctl = cluster.own_etcdctl();
    let (_console, page) = Page::local(&ctl, &[]);
    assert_eq!(page.without("X-Console").send("GET", "/console/", "").code, 200);
    page.with("X-Console", "1").fails("v3/kv/put", &put("a"), "wrong secret");
    page.with("X-Console", "1").fails("info", &json!({}), "wrong secret");
    let renamed = Page { host: "other.example".to_owned(), ..page.without("Origin") };
    renamed.fails("v3/kv/put", &put("a"), "the host must be");
    assert_eq!(renamed.send("GET", "/console/", "").code, 403);
    assert_eq!(page.send("POST", "/v3/kv/put", &put("a").to_string()).code, 404);
    assert_eq!(ctl.run(&["get", "a"]), "");
    page.call("v3/kv/put", &put("a"));

    let error = ctl.attempt(&["console", "--listen=0.0.0.0:0"]).expect_err("it is refused");
    assert!(error.contains("not a loopback address"), "{error}");
}

#[test]
fn etcdctl_acts_as_its_user_also_after_its_token_is_lost() {
    let mut cluster = Cluster::start(1);
    fill(&cluster.own_etcdctl());
    add_users(&cluster);
    let ctl = cluster.own_etcdctl();
    let (_console, page) = Page::local(&ctl, &["--user=ann:a"]);
    let info = page.call("info", &json!({}));
    assert!(info["mode"] == "cluster" && info["needs_login"] == false, "{info}");
    assert_eq!(rows(&info["etcdctl_flags"]).last(), Some(&json!("--user=ann")));
    page.fails("v3/kv/put", &put("/b/x"), "permission denied");
    // A new password revokes the user's tokens.
    ctl.run_with_input(&["user", "passwd", "ann", "--interactive=false", "--user=root:r"], "a\n");
    assert_eq!(page.call("v3/kv/range", &json!({"key": encoded("/b/")}))["count"], "1");

    cluster.members[0].kill();
    page.fails("survey", &json!({}), "\"code\":14");
}

#[test]
fn etcdctl_shows_a_cluster_of_etcd() {
    let cluster = Cluster::start_of(&Server::at(Tools::installed().etcd_3_7()), 1, &[]);
    let ctl = cluster.own_etcdctl();
    fill(&ctl);
    let (_console, page) = Page::local(&ctl, &[]);
    check_keys(&page);
    assert_eq!(page.call("usage", &json!({"prefix": ""}))["total"]["estimated"], true);
    eventually(PATIENCE, "the counters", || {
        let survey = page.attempt("survey", &json!({}))?;
        if survey["members"][0]["counters"].is_object() { Ok(()) } else { Err(survey) }
    });
    // The calls that the pages repeat append nothing to the log.
    let index = || page.call("v3/maintenance/status", &json!({}))["raftIndex"].clone();
    eventually(PATIENCE, "an unchanged log", || {
        let before = index();
        assert_eq!(page.call("ping", &json!({}))["needs_login"], false);
        page.call("survey", &json!({}));
        if before.is_string() && index() == before { Ok(()) } else { Err(before) }
    });
    page.fails("top", &json!({}), "\"code\":12");
    page.fails("quotas", &json!({}), "\"code\":12");
}

#[test]
fn etcdctl_shows_a_snapshot_that_the_console_has_downloaded() {
    let cluster = Cluster::start_with(1, &[ENABLE]);
    fill(&cluster.own_etcdctl());
    let answer = Page::at(&cluster.members[0].client_url).send("POST", "/console/api/snapshot", "");
    let file = cluster.path().join("snapshot.db");
    fs::write(&file, answer.body).expect("the file can be written");
    let mut command = Command::new(cluster.own_etcdctl().path);
    command.args(["console", "--snapshot"]).arg(&file).env("TMPDIR", cluster.path());
    let (_console, page) = Page::printed_by(Process::spawn(&mut command, None));
    check_keys(&page);
    let info = page.call("info", &json!({}));
    assert!(info["mode"] == "snapshot" && info["writable"] == json!([]), "{info}");
    assert!(page.attempt("v3/kv/put", &put("a")).is_err());
    page.fails("survey", &json!({}), "needs a cluster");
}

#[test]
fn etcdctl_needs_no_flags_on_a_machine_of_init() {
    let machines = Machines::start(1, &[]);
    let mut command = Command::new(Server::under_test().beside("etcdctl"));
    command.arg("console").env("ETCDD_DIR", machines.directory(0));
    let (_process, page) = Page::printed_by(Process::spawn(&mut command, None));
    let info = page.call("info", &json!({}));
    assert_eq!((&info["user"], &info["is_root"]), (&json!("root"), &json!(true)));
    let events = page.call("events", &json!({})).to_string();
    assert!(events.contains("(m0) became the leader"), "{events}");
    eventually(PATIENCE, "the counters", || {
        let survey = page.attempt("survey", &json!({}))?;
        if survey["members"][0]["counters"].is_object() { Ok(()) } else { Err(survey) }
    });
}
