//! Tests the v2 API: enabling it, watches, replication, backups, and access control while v3
//! authentication is enabled.

mod compare;
mod mixed;

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use integration::{
    Cluster, Consistency, JoinMode, Load, Member, Server, Tools, WAIT_MAX, eventually,
    free_address, retry_if_flaky, run_script, succeed,
};
use serde_json::{Value, json};
use ureq::http::{Request, Response};
use ureq::{Agent, Body};

const FLAGS: [&str; 2] = ["--enable-v2", "--bcrypt-cost=4"];

/// What a member logs when it has installed a snapshot from the leader.
const SNAPSHOT_APPLIED: &str = "\"applied snapshot\"";

/// The number of events that the store keeps for watches.
const HISTORY_EVENTS: usize = 1_000;

/// A client of one member's v2 API.
struct V2Client {
    agent: Agent,
    url: String,
}

#[derive(Debug, PartialEq)]
struct V2Response {
    status: u16,
    headers: BTreeMap<String, String>,
    /// The parsed body, or a JSON string if the body is not JSON.
    body: Value,
}

impl V2Client {
    fn new(member: &Member) -> Self {
        let config = Agent::config_builder().http_status_as_error(false).proxy(None);
        let agent = config.timeout_global(Some(WAIT_MAX)).build().new_agent();
        Self { agent, url: member.client_url.clone() }
    }

    /// Sends `[USER:PASSWORD] METHOD PATH [BODY]`, and returns when the headers have arrived. The
    /// path is below `/v2`. A body that begins with `{` is JSON, and any other one is a form.
    fn open(&self, line: &str) -> Response<Body> {
        let mut words = line.split(' ').peekable();
        let mut request = Request::builder();
        if let Some(user) = words.next_if(|word| word.contains(':')) {
            request = request.header("authorization", format!("Basic {}", STANDARD.encode(user)));
        }
        let (method, path) =
            words.next().zip(words.next()).expect("a line has a method and a path");
        let request = request.method(method).uri(format!("{}/v2{path}", self.url));
        let response = if ["PUT", "POST", "PATCH"].contains(&method) {
            let body = words.next().unwrap_or_default();
            let kind = if body.starts_with('{') { "json" } else { "x-www-form-urlencoded" };
            let request = request.header("content-type", format!("application/{kind}"));
            self.agent.run(request.body(body.to_owned()).expect("the line is valid"))
        } else {
            self.agent.run(request.body(()).expect("the line is valid"))
        };
        response.unwrap_or_else(|error| panic!("{line:.200}: {error}"))
    }

    fn send(&self, line: &str) -> V2Response {
        V2Response::read(self.open(line))
    }

    #[track_caller]
    fn expect(&self, line: &str, status: u16) -> Value {
        let response = self.send(line);
        assert_eq!(response.status, status, "{line:.200}: {}", response.body);
        response.body
    }

    /// Retries a request until it succeeds, because it can fail during an election.
    fn send_until_ok(&self, line: &str) -> Value {
        eventually(WAIT_MAX, line, || match self.send(line) {
            V2Response { status: 200 | 201, body, .. } => Ok(body),
            refused => Err(format!("{refused:?}")),
        })
    }

    /// Returns all nodes that are not hidden.
    fn tree(&self) -> Value {
        self.send_until_ok("GET /keys/?recursive=true&quorum=true")
    }
}

impl V2Response {
    fn read(mut response: Response<Body>) -> Self {
        let text = response.body_mut().read_to_string().expect("the body is complete");
        let headers = response.headers().iter();
        let headers = headers.map(|(name, value)| {
            (name.to_string(), value.to_str().expect("it is text").to_owned())
        });
        let body = serde_json::from_str(&text).unwrap_or(Value::String(text));
        Self { status: response.status().as_u16(), headers: headers.collect(), body }
    }
}

#[test]
fn the_api_is_enabled_by_flag_or_environment_and_keeps_its_data_while_disabled() {
    let mut cluster = Cluster::start_with(1, &["--enable-v2", "--v2-deprecation=gone"]);
    let member = &mut cluster.members[0];
    V2Client::new(member).send_until_ok("PUT /keys/a value=kept");
    member.remove_flags("--enable-v2");
    member.restart();
    for path in ["keys/a", "members", "machines", "stats/self", "auth/enable"] {
        V2Client::new(member).expect(&format!("GET /{path}"), 404);
    }
    member.set_launcher(&["env", "ETCD_ENABLE_V2=true"]);
    member.restart();
    assert_eq!(V2Client::new(member).expect("GET /keys/a", 200)["node"]["value"], "kept");
}

#[test]
fn watches_wait_for_changes_and_expiries_until_the_member_stops() {
    let mut cluster = Cluster::start_with(1, &FLAGS);
    let v2 = V2Client::new(&cluster.members[0]);
    v2.send_until_ok("PUT /keys/d/a value=1");
    let poll = v2.open("GET /keys/d/a?wait=true");
    let stream = v2.open("GET /keys/d?wait=true&recursive=true&stream=true");
    let idle = v2.open("GET /keys/other?wait=true");
    assert_eq!(v2.expect("GET /stats/store", 200)["watchers"], 3);
    v2.expect("PUT /keys/d/_hidden value=1", 201);
    // A refresh wakes no watch, but the expiry that follows does.
    v2.expect("PUT /keys/d/a refresh=true&ttl=1", 200);
    let expired = V2Response::read(poll).body;
    assert_eq!([&expired["action"], &expired["prevNode"]["value"]], ["expire", "1"]);
    v2.expect("GET /keys/d/a", 404);
    v2.expect("DELETE /keys/d?recursive=true", 200);
    let mut lines = BufReader::new(stream.into_body().into_reader()).lines();
    for action in ["expire", "delete"] {
        let event: Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
        assert_eq!(event["action"], action);
    }
    cluster.terminate(0);
    assert_eq!(V2Response::read(idle).body, "");
    assert!(lines.next().is_none());
}

#[test]
fn a_cleared_event_and_a_removed_member_have_their_own_errors() {
    let mut cluster = Cluster::start_with(1, &FLAGS);
    let v2 = V2Client::new(&cluster.members[0]);
    let first = v2.send_until_ok("PUT /keys/a value=1")["node"]["modifiedIndex"].as_u64().unwrap();
    for _ in 0..HISTORY_EVENTS {
        v2.expect("PUT /keys/a value=2", 200);
    }
    let watch = |index: u64| format!("GET /keys/a?wait=true&waitIndex={index}");
    assert_eq!(v2.expect(&watch(first), 400)["errorCode"], 401);
    assert_eq!(v2.expect(&watch(first + 1), 200)["node"]["modifiedIndex"], first + 1);

    cluster.add(JoinMode::AsLearner);
    let listing = v2.expect("GET /members", 200);
    let added = listing["members"].as_array().unwrap().iter().find(|member| member["name"] == "");
    let id = added.unwrap()["id"].as_str().unwrap();
    let remove = format!("DELETE /members/{id}");
    v2.expect(&remove, 204);
    assert_eq!(v2.expect(&remove, 410)["message"], format!("Member permanently removed: {id}"));
}

#[test]
fn long_requests_are_refused_and_change_nothing() {
    let cluster = Cluster::start_with(1, &["--enable-v2", "--max-request-bytes=1000"]);
    let v2 = V2Client::new(&cluster.members[0]);
    v2.send_until_ok("PUT /keys/a value=kept");
    let before = v2.tree();
    for (bytes, status, code) in [(2_000, 500, 300), (2_000_000, 400, 210)] {
        let line = format!("PUT /keys/a value={}", "x".repeat(bytes));
        assert_eq!(v2.expect(&line, status)["errorCode"], code);
    }
    assert_eq!(v2.expect(&format!("PUT /keys{}", "/d".repeat(101)), 400)["errorCode"], 209);
    assert_eq!(v2.tree(), before);
}

#[test]
fn the_data_is_replicated_and_invisible_to_the_v3_api() {
    retry_if_flaky(|| {
        let flags = ["--enable-v2", "--snapshot-count=100", "--snapshot-catchup-entries=50"];
        let mut cluster = Cluster::start_with(3, &flags);
        for (position, member) in cluster.members.iter().enumerate() {
            V2Client::new(member).send_until_ok(&format!("PUT /keys/by/{position} value=v"));
        }
        let expected = V2Client::new(&cluster.members[0]).tree();
        assert_eq!(expected["node"]["nodes"][0]["nodes"].as_array().map(Vec::len), Some(3));
        let mut v3 = cluster.client();
        let (revision, records) =
            eventually(WAIT_MAX, "keys", || v3.prefix("/", Consistency::Linearizable));
        assert_eq!((revision, records.len()), (1, 0));
        cluster.within_one_term(|cluster, leader| {
            let leader_stats = |position: usize| {
                V2Client::new(&cluster.members[position]).send("GET /stats/leader")
            };
            let own = leader_stats(leader);
            let other = leader_stats((leader + 1) % 3);
            let followers = own.body["followers"].as_object().map(|followers| followers.len());
            let is_right = followers == Some(2) && other.status == 403;
            if is_right { Ok(()) } else { Err(format!("{own:?} {other:?}")) }
        });

        // These writes trim the log, so a new member needs a snapshot.
        let load = Load::start("load", cluster.endpoints(), 32);
        load.wait_for_more(1_000);
        drop(load);
        let leader = cluster.leader();
        cluster.members[leader].wait_for_log(&["saved snapshot"]);
        let new = cluster.add_and_start(JoinMode::AsVoter);
        cluster.members[new].wait_for_log(&[SNAPSHOT_APPLIED]);
        cluster.members.iter_mut().for_each(Member::kill);
        cluster.start_all();
        for member in &cluster.members {
            assert_eq!(V2Client::new(member).tree(), expected, "{}", member.name);
        }
    });
}

#[test]
fn backups_have_the_newest_data_and_are_not_continued_after_its_loss() {
    let mut cluster = Cluster::start_with(1, &FLAGS);
    let v2 = V2Client::new(&cluster.members[0]);
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    let [backups, file] =
        ["backups", "restored"].map(|name| cluster.path().join(name).display().to_string());
    let save = ["backup", "save", backups.as_str()];
    for (value, kind) in [("first", "first"), ("second", "v2_changed")] {
        v2.send_until_ok(&format!("PUT /keys/a value={value}"));
        assert_eq!(etcdctl.json(&save)["kind"], kind);
    }
    assert_eq!(etcdctl.json(&save)["kind"], "changes");
    etcdctl.run(&["backup", "restore", &backups, &file]);
    let server = Server::under_test();
    let mut restored = Cluster::prepare(server, 1, &FLAGS);
    let etcdutl = server.sibling("etcdutl");
    let listing = restored.initial_cluster();
    succeed(&mut restored.members[0].restore_command(&etcdutl, Path::new(&file), &listing));
    restored.start_all();
    assert_eq!(V2Client::new(&restored.members[0]).tree(), v2.tree());

    // The wiped member gets the same IDs and revision, and rejected writes raise its Raft index.
    let member = &mut cluster.members[0];
    member.kill();
    fs::remove_dir_all(&member.data_dir).expect("it exists");
    member.start();
    let v2 = V2Client::new(member);
    v2.send_until_ok("PUT /keys/b value=new");
    for _ in 0..20 {
        v2.expect("DELETE /keys/a", 404);
    }
    assert!(etcdctl.run(&save).contains("restored or replaced"));
}

#[test]
fn the_v2_api_does_not_bypass_v3_authentication() {
    let mut cluster = Cluster::start_with(1, &FLAGS);
    let id = cluster.member_id(0);
    let v2 = V2Client::new(&cluster.members[0]);
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    v2.send_until_ok("PUT /keys/a value=1");
    let members = v2.expect("GET /members", 200);
    let watch = v2.open("GET /keys/a?wait=true");
    for command in ["user add root:v3", "user add ann:v3", "auth enable"] {
        etcdctl.run(&Vec::from_iter(command.split(' ')));
    }
    let urls = json!({ "peerURLs": [format!("http://{}", free_address())] });
    let changes = [
        format!("POST /members {urls}"),
        format!("PUT /members/{id:x} {urls}"),
        format!("DELETE /members/{id:x}"),
    ];
    let add_root = r#"PUT /auth/users/root {"user":"root","password":"v2"}"#;
    let others = ["GET /keys/a", "PUT /keys/a", "GET /members", "GET /stats/self", add_root];
    for caller in ["", "ann:v3 ", "root:wrong "] {
        for line in changes.iter().map(String::as_str).chain(others) {
            v2.expect(&format!("{caller}{line}"), 401);
        }
    }
    v2.expect("root:v3 PUT /keys/a value=secret", 200);
    assert_eq!(V2Response::read(watch).body, "", "an earlier watch ends");

    // The v3 root user can hand access control for keys over to v2 authentication. Membership
    // changes still need the v3 root user.
    v2.expect(&format!("root:v3 {add_root}"), 201);
    v2.expect("root:v3 PUT /auth/enable", 200);
    for caller in ["", "root:v2 "] {
        v2.expect(&format!("{caller}PUT /keys/a value=2"), 200);
        for line in &changes {
            v2.expect(&format!("{caller}{line}"), 401);
        }
    }
    assert_eq!(v2.expect("GET /members", 200), members);
    let same = json!({ "peerURLs": [cluster.members[0].peer_url] });
    v2.expect(&format!("root:v3 PUT /members/{id:x} {same}"), 204);
}

#[test]
fn python_etcd_works() {
    let covered = retry_if_flaky(|| {
        let mut python = Command::new(Tools::installed().python_over_json());
        python.args(["-u", "-B", concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python/v2.py")]);
        run_script(&mut Cluster::start_with(1, &FLAGS), &mut python)
    });
    println!("python-etcd 0.4.5: {}", covered.join(", "));
}
