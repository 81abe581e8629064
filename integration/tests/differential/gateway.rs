//! Compares the JSON gateways of etcd 3.7 and etcdd.

use std::io::{BufRead, BufReader};
use std::thread;

use integration::{Cluster, Server, WAIT_MAX};
use proto::Method;
use serde_json::Value;
use ureq::Agent;

use crate::compare::Reference;

const REQUESTS: &str = include_str!("gateway.txt");

/// Request bodies that are sent to every path except [`EXCLUDED_PATHS`]. Most are malformed.
const ODD_BODIES: [&str; 12] =
    ["", " ", "{", "}", "[]", "null", "1", "\"x\"", "nonsense", "{\"x\":1}x", "{\"x\"}", "{x:1}"];

/// Paths that do not get the odd bodies:
///
/// - After an empty or malformed request, etcd's streams wait for the next one or end without an
///   error.
/// - A second empty lock request blocks forever.
/// - The snapshots of two servers differ.
/// - A lease without a TTL could expire before the leases are listed.
const EXCLUDED_PATHS: [&str; 7] = [
    "/v3/election/campaign",
    "/v3/election/observe",
    "/v3/lease/grant",
    "/v3/lease/keepalive",
    "/v3/lock/lock",
    "/v3/maintenance/snapshot",
    "/v3/watch",
];

/// The depth of a nested transaction. JSON libraries often reject a document this deep.
const NESTING: usize = 45;

/// Numbers of at least this value are IDs that the server has generated.
const GENERATED_ID_MIN: u64 = 1 << 40;

/// Fields with values that always differ.
const VOLATILE: [&str; 10] = [
    "clientURLs",
    "dbSize",
    "dbSizeInUse",
    "hash",
    "peerURLs",
    "raftAppliedIndex",
    "raftIndex",
    "storageVersion",
    "token",
    "version",
];

/// A request to a server.
#[derive(Clone, Copy, Debug)]
struct Request<'a> {
    path: &'a str,
    text: &'a str,
    /// The maximum number of response lines to read.
    lines_max: usize,
}

impl<'a> Request<'a> {
    fn parse(line: &'a str) -> Self {
        let (lines_max, rest) = match line.split_once(' ') {
            Some((number, rest)) if !number.starts_with('/') => {
                (number.parse().expect("a line begins with a path or a number"), rest)
            }
            _ => (usize::MAX, line),
        };
        let (path, text) = rest.split_once(' ').expect("a line has a path and a text");
        Self { path, text, lines_max }
    }
}

#[test]
fn json_gateway_responses_match_etcd() {
    let paths = Method::gateway_paths().map(|(path, _)| path);
    let paths = paths.filter(|path| !EXCLUDED_PATHS.contains(path));
    let odd = paths.flat_map(|path| ODD_BODIES.map(|text| (path, text)));
    let odd = odd.map(|(path, text)| Request { path, text, lines_max: usize::MAX });
    let lines = REQUESTS.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let nested = [r#"{"success":[{"request_txn":"#.repeat(NESTING), "}]}".repeat(NESTING)];
    let nested = format!("/v3/kv/txn {}", nested.join("{}"));
    let lines = [nested.as_str()].into_iter().chain(lines);
    let requests: Vec<_> = odd.chain(lines.map(Request::parse)).collect();
    let (ours, theirs) = thread::scope(|scope| {
        let ours = scope.spawn(|| collect_responses(Server::under_test(), &requests));
        let theirs = collect_responses(&Reference::Etcd37.server(), &requests);
        (ours.join().expect("etcdd answers"), theirs)
    });
    let all = requests.iter().zip(ours.iter().zip(&theirs));
    let differences = all.filter(|(_, (ours, theirs))| ours != theirs);
    let report = differences.map(|(Request { path, text, .. }, (ours, theirs))| {
        format!("{path} {text}\n  etcdd {ours}\n  etcd  {theirs}\n")
    });
    let report: String = report.collect();
    assert!(report.is_empty(), "{report}");
    println!("{} requests to the JSON gateway, the same answers", requests.len());
}

/// Sends the requests to a new member. Returns the status code, content type and normalized lines
/// of each response.
fn collect_responses(server: &Server, requests: &[Request<'_>]) -> Vec<String> {
    let cluster = Cluster::start_server(server, 1, &[]);
    let url = &cluster.members[0].client_url;
    let agent = Agent::config_builder()
        .timeout_global(Some(WAIT_MAX))
        .http_status_as_error(false)
        .max_redirects(0)
        .proxy(None)
        .build()
        .new_agent();
    let send = |request: &Request<'_>| {
        let Request { path, text, lines_max } = request;
        let response = agent.post(format!("{url}{path}")).send(*text);
        let response = response.unwrap_or_else(|why| panic!("{path} {text}: {why}"));
        let (head, body) = response.into_parts();
        let kind = head.headers.get("content-type").map(|kind| kind.to_str().expect("it is text"));
        let lines = BufReader::new(body.into_reader()).lines().take(*lines_max);
        let lines = lines.map(|line| normalize(&line.expect("the answer arrives")));
        let lines: Vec<String> = lines.collect();
        format!("{} {} {}", head.status.as_u16(), kind.unwrap_or_default(), lines.join("\n"))
    };
    requests.iter().map(send).collect()
}

/// Removes white space, and the values that always differ, from a response line.
fn normalize(line: &str) -> String {
    let Ok(mut value) = serde_json::from_str(line) else {
        // The response to the nested transaction is too deep for `serde_json`.
        let levels = line.matches("response_txn").count();
        return if levels > 0 { format!("{levels} transactions") } else { line.to_owned() };
    };
    normalize_value(&mut value);
    value.to_string()
}

fn normalize_value(value: &mut Value) {
    match value {
        Value::Array(values) => values.iter_mut().for_each(normalize_value),
        Value::Object(fields) => {
            fields.remove("raft_term");
            fields.remove("raftTerm");
            // The two JSON parsers have different error messages.
            let is_parse_error = |message: &Value| {
                message.as_str().is_some_and(|text| !text.starts_with("etcdserver: "))
            };
            if fields.get("code") == Some(&3.into())
                && fields.get("message").is_some_and(is_parse_error)
            {
                fields.remove("message");
            }
            for (name, value) in fields {
                if VOLATILE.contains(&name.as_str()) {
                    *value = Value::Null;
                }
                normalize_value(value);
            }
        }
        Value::String(text) if text.parse().is_ok_and(|id: u64| id >= GENERATED_ID_MIN) => {
            "a chosen id".clone_into(text);
        }
        _ => {}
    }
}
