//! A member refuses to start next to a peer of a release before 0.1.5, and only then. The peer is
//! a mock that responds as each release does.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread;

use integration::{WAIT_MAX, eventually};
use parking_lot::Mutex;
use serde_json::json;

use super::released::unpack_cluster;

/// A mock's cluster ID, and the body of each of its endpoints.
type Responses = (u64, Vec<(&'static str, String)>);

#[test]
fn only_an_older_release_among_the_members_of_the_same_cluster_stops_a_start() {
    // This data is below level 13, so its cluster can have older members.
    let mut cluster = unpack_cluster("format-3-member", 1, &[]);
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl();
    let status = etcdctl.json(&["endpoint", "status"]);
    let id = status[0]["Status"]["header"]["cluster_id"].as_u64().expect("it is a number");
    let responses = Arc::new(Mutex::new(Responses::default()));
    let url = serve(Arc::clone(&responses));
    let add = ["member", "add", "old", "--learner", "--peer-urls", &url];
    eventually(WAIT_MAX, "a learner", || etcdctl.try_run(&add));
    let member = &mut cluster.members[0];
    member.terminate();

    let members = ("/members", json!([{ "id": 1, "peerURLs": [member.peer_url] }]).to_string());
    let version = ("/version", r#"{"etcdserver": "3.7.1"}"#);
    let standing = ("/etcdd/standing", "{}");
    let release_0_1_4 = ("/timeline", r#"{"timeline": ""}"#);
    let release_0_1_5 = ("/timeline", r#"{"timeline": "", "coexisting": []}"#);
    for (cluster_id, endpoints, is_older) in [
        (id, vec![version], true),
        (id, vec![version, standing], true),
        (id, vec![standing, release_0_1_4], true),
        (id, vec![standing, release_0_1_5], false),
        (id, vec![version, ("/raft/probing", "{}")], false),
        (id ^ 1, vec![standing, release_0_1_4], false),
    ] {
        let endpoints = endpoints.into_iter().map(|(path, body)| (path, body.to_owned()));
        *responses.lock() = (cluster_id, endpoints.chain([members.clone()]).collect());
        if is_older {
            member.fail_to_start(&[&url, "upgrade all members to 0.1.5 first"]);
        } else {
            member.start();
            member.terminate();
        }
    }
}

/// Serves the responses over HTTP/1.1 until the tests end, and returns the URL.
fn serve(responses: Arc<Mutex<Responses>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let responses = Arc::clone(&responses);
            thread::spawn(move || {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
                let path = head.first().and_then(|line| line.split(' ').nth(1));
                let (cluster_id, endpoints) = responses.lock().clone();
                let endpoint = endpoints.iter().find(|(known, _)| Some(*known) == path);
                let (status, body) = endpoint.map_or((404, ""), |(_, body)| (200, body));
                // A member that has exited does not read the response.
                drop(write!(
                    &stream,
                    "HTTP/1.1 {status} \r\nx-etcd-cluster-id: {cluster_id:x}\r\n\
                     content-length: {}\r\nconnection: close\r\n\r\n{body}",
                    body.len()
                ));
            });
        }
    });
    url
}
