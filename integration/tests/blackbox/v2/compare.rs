//! Sends the same v2 requests to etcdd and to etcd 3.4.23, and compares statuses, headers and
//! bodies. `ETCDD_V2_SCRIPTS` sets the number of generated scripts.

use std::collections::BTreeSet;

use fastrand::Rng;
use integration::{Cluster, Server, Tools, WAIT_MAX, eventually};
use serde_json::Value;

use super::{FLAGS, V2Client, V2Response};

/// The number of requests in a generated script.
const REQUESTS_PER_SCRIPT: usize = 150;

/// The path segments of generated keys. None is a prefix of another, because etcd would confuse
/// their watches.
const NAMES: [&str; 3] = ["a", "b", "_c"];

/// Headers whose values must be equal.
const EQUAL_HEADERS: [&str; 4] =
    ["allow", "content-type", "x-content-type-options", "x-etcd-index"];

/// Headers whose values may differ, but which both servers must either send or omit.
const VARYING_HEADERS: [&str; 3] = ["x-etcd-cluster-id", "x-raft-index", "x-raft-term"];

/// Fields whose values depend on the clock or on the addresses.
const VARYING_FIELDS: [&str; 8] =
    ["clientURLs", "expiration", "id", "leader", "peerURLs", "startTime", "ttl", "uptime"];

/// Malformed form fields, one of which is added to some generated requests.
const MALFORMED: [&str; 14] = [
    "dir=",
    "noValueOnSuccess=no",
    "other=%zz",
    "prevExist=maybe",
    "prevIndex=-1",
    "prevValue=",
    "quorum=2",
    "recursive=yes",
    "refresh=x",
    "sorted=x",
    "stream=x",
    "ttl=1.5",
    "value=a;b",
    "waitIndex=x",
];

/// Requests for single keys and for members. `PEER` stands for the server's peer URL.
const PATHS: &str = r#"GET /keys
PUT /keys/
PUT /keys/%C3%BC%20%25%3F/x value=%3C%26%3E+%22%0A%00%FF
PUT /keys/first?value=query value=body&value=second
PUT /keys/json {"value":1}
PUT /keys/first?wait=true
PATCH /keys/first
GET /keys/?recursive=true&sorted=true
GET /keys/first?wait=true&quorum=true
GET /keysfirst
GET /stats
GET /stats/self
GET /stats/leader
PUT /stats/store
PUT /machines
GET /members
GET /members/leader
GET /members/other
PATCH /members
POST /members form
POST /members {}
POST /members {"peerURLs":["x"]}
POST /members {"peerURLs":["PEER"]}
PUT /members/12 {"peerURLs":["http://127.0.0.1:1"]}
DELETE /members
DELETE /members/zz
DELETE /members/12"#;

const ACCOUNTS: &str = r#"GET /auth/users
GET /auth/roles
GET /auth/enable
PUT /auth/enable
DELETE /auth/enable
GET /auth/users/ann
GET /auth/roles/a/b
POST /auth/users/ann
PUT /auth/users/ann {
PUT /auth/users/ann {"user":"bob"}
PUT /auth/users/ann {"user":"ann"}
PUT /auth/users/ann {"user":"ann","grant":["r"]}
PUT /auth/users/ann {"user":"ann","password":"a"}
PUT /auth/users/ann {"user":"ann","password":null}
PUT /auth/users/ann {"user":"ann"}
PUT /auth/users/ann {"user":"ann","roles":["r"],"grant":["r"]}
PUT /auth/users/ann {"user":"ann","grant":["r","missing"]}
PUT /auth/users/ann {"user":"ann","grant":["r"]}
PUT /auth/users/ann {"user":"ann","revoke":["other"]}
PUT /auth/users/bob {"user":"bob","password":"b","roles":["root"]}
PUT /auth/users/bob {"user":"bob","password":"b","roles":["r"]}
PUT /auth/roles/r {"role":"r","grant":{"kv":{"read":["/a"]}}}
PUT /auth/roles/r {"role":"r"}
PUT /auth/roles/r {"role":"r"}
PUT /auth/roles/r {"role":"r","grant":{"kv":{"read":["/one","/d/*"],"write":["/d/w*"]}}}
PUT /auth/roles/r {"role":"r","grant":{"kv":{"write":["/d/w*"]}}}
PUT /auth/roles/r {"role":"r","revoke":{"kv":{"read":["/never"]}}}
PUT /auth/roles/root {"role":"root"}
DELETE /auth/roles/root
DELETE /auth/roles/missing
GET /auth/users/ann
GET /auth/users
PUT /auth/users/root {"user":"root","password":"r"}
PUT /auth/enable
PUT /keys/one value=guest
GET /auth/users
GET /auth/enable
GET /members
DELETE /members/12
ann:a DELETE /auth/enable
ann:a DELETE /members/12
bob:b DELETE /members/12
bob:b DELETE /auth/users/root
root:r PUT /auth/enable
root:r PUT /auth/roles/guest {"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}
root:r GET /auth/roles
GET /keys/one
ann:wrong GET /keys/one
absent:a GET /keys/one
ann:a GET /keys/one
ann:a GET /keys/one?recursive=true
ann:a PUT /keys/one
ann:a PUT /keys/d/w1 value=ann
ann:a PUT /keys/d/x
ann:a GET /keys/d
ann:a GET /keys/d/?recursive=true
root:r PUT /auth/users/ann {"user":"ann","password":"new","revoke":["missing"]}
ann:a GET /keys/one
ann:new GET /keys/one
root:r DELETE /auth/roles/r
ann:new GET /keys/one
root:r DELETE /auth/enable
DELETE /auth/users/ann
DELETE /auth/users/ann
PUT /keys/one value=all"#;

/// An etcdd server and an etcd server, each with a client.
struct ServerPair([(Cluster, V2Client); 2]);

impl ServerPair {
    fn start() -> Self {
        let etcd = Server::at(Tools::installed().etcd("3.4.23"));
        Self([Server::under_test(), &etcd].map(|server| {
            let cluster = Cluster::start_server(server, 1, &FLAGS);
            let v2 = V2Client::new(&cluster.members[0]);
            // etcd stores the cluster version in the background, and that write raises the v2
            // index.
            eventually(WAIT_MAX, "the server's own writes", || {
                let response = v2.send("GET /keys");
                if index_of(&response) == 3 { Ok(()) } else { Err(format!("{response:?}")) }
            });
            (cluster, v2)
        }))
    }

    /// Sends a request to both servers, asserts that the responses are equal, and returns one.
    #[track_caller]
    fn compare(&self, line: &str) -> V2Response {
        println!("{line}");
        let [ours, theirs] = self.0.each_ref().map(|(cluster, v2)| {
            normalize(v2.send(&line.replace("PEER", &cluster.members[0].peer_url)))
        });
        assert_eq!(ours, theirs, "{line} (left: etcdd)");
        ours
    }
}

#[test]
fn responses_for_paths_members_users_and_roles_match_etcd() {
    let pair = ServerPair::start();
    for line in PATHS.lines().chain(ACCOUNTS.lines()) {
        pair.compare(line);
    }
    let [ours, theirs] = pair.0.each_ref().map(|(cluster, v2)| {
        assert_eq!(v2.expect("GET /machines", 200), cluster.members[0].client_url);
        let counters = v2.expect("GET /stats/store", 200);
        counters.as_object().unwrap().keys().cloned().collect::<BTreeSet<String>>()
    });
    assert_eq!(ours, theirs);
}

#[test]
fn responses_to_generated_scripts_match_etcd() {
    let scripts = std::env::var("ETCDD_V2_SCRIPTS").map_or(3, |count| count.parse().unwrap());
    let pair = ServerPair::start();
    for seed in 0..scripts {
        println!("script {seed}");
        let mut random = Rng::with_seed(seed);
        let mut index = 3;
        for _ in 0..REQUESTS_PER_SCRIPT {
            let line = request(&mut random, index);
            let response = pair.compare(&line);
            index = index.max(index_of(&response));
            // This change is in the event history, so the watch does not block. It may return an
            // earlier change.
            let is_change = response.body["action"] != "get" && !line.contains("refresh");
            if let Some(key) = response.body["node"]["key"].as_str().filter(|_| is_change) {
                let from = index.saturating_sub(random.u64(..10)).max(4);
                let (key, tree) = if random.bool() { ("/", true) } else { (key, random.bool()) };
                pair.compare(&format!(
                    "GET /keys{key}?wait=true&waitIndex={from}&recursive={tree}"
                ));
            }
        }
        pair.compare("GET /keys/?recursive=true&sorted=true");
        for name in NAMES {
            pair.compare(&format!("DELETE /keys/{name}?recursive=true"));
        }
    }
}

/// Generates a request for one of a few keys, so that most preconditions are sometimes met.
fn request(random: &mut Rng, index: u64) -> String {
    let method = pick(random, &["GET", "GET", "HEAD", "PUT", "PUT", "PUT", "POST", "DELETE"]);
    let names: Vec<&str> = (0..random.usize(1..=3)).map(|_| pick(random, &NAMES)).collect();
    let path = names.join("/") + pick(random, &["", "", "", "/"]);
    let mut fields = Vec::new();
    if random.u8(..12) == 0 {
        fields.push(pick(random, &MALFORMED).to_owned());
    }
    let prev_index = format!("prevIndex={}", index.saturating_sub(random.u64(..6)));
    // No key expires during a test, so both servers have the same index.
    for (percent, choices) in [
        (70, &["value=1", "value=2", "value="][..]),
        (20, &["dir=true", "dir=1", "dir=F"][..]),
        (25, &["recursive=true"][..]),
        (25, &["prevExist=true", "prevExist=false"][..]),
        (12, &["prevValue=1", "prevValue=2"][..]),
        (12, &[prev_index.as_str()][..]),
        (25, &["ttl=100000", "ttl="][..]),
        (10, &["refresh=true", "refresh=true&ttl=200000"][..]),
        (10, &["quorum=true", "noValueOnSuccess=true"][..]),
        (100, &["sorted=true"][..]),
    ] {
        if random.u8(..100) < percent {
            fields.push(pick(random, choices).to_owned());
        }
    }
    let is_in_body = ["PUT", "POST"].contains(&method) && random.bool();
    format!("{method} /keys/{path}{}{}", if is_in_body { ' ' } else { '?' }, fields.join("&"))
}

fn pick<'a>(random: &mut Rng, choices: &[&'a str]) -> &'a str {
    choices[random.usize(..choices.len())]
}

fn index_of(response: &V2Response) -> u64 {
    response.headers.get("x-etcd-index").map_or(0, |index| index.parse().expect("it is a number"))
}

/// Removes everything that may differ between two servers.
fn normalize(mut response: V2Response) -> V2Response {
    response.headers.retain(|name, value| {
        let is_varying = VARYING_HEADERS.contains(&name.as_str());
        if is_varying {
            value.clear();
        }
        is_varying || EQUAL_HEADERS.contains(&name.as_str())
    });
    mask_varying_fields(&mut response.body);
    response
}

fn mask_varying_fields(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(mask_varying_fields),
        Value::Object(fields) => {
            for (name, field) in fields {
                if VARYING_FIELDS.contains(&name.as_str()) {
                    *field = Value::Null;
                }
                mask_varying_fields(field);
            }
        }
        _ => {}
    }
}
