//! Tests every HTTP endpoint of etcd on the client, metrics and peer URLs, and the API rules that
//! clients can observe there. The cases are in `paths.txt` and `rules.txt`.

use integration::{Cluster, Server, free_address};

use crate::gateway::{connect, exchange};

#[test]
fn every_http_endpoint_responds_as_listed() {
    check(include_str!("paths.txt"), &["--discovery-password=sesame"]);
}

#[test]
fn every_rule_holds_with_configured_limits() {
    let flags = [
        "--max-txn-ops=3",
        "--max-request-bytes=1000",
        "--max-learners=0",
        "--quota-backend-bytes=123456789",
        "--election-timeout=2000",
        "--bcrypt-cost=4",
    ];
    check(include_str!("rules.txt"), &flags);
}

/// Sends the requests in `list` to a new member, and checks the responses. Each line has the kind
/// of URL, the method, the path and the body. After `=>` come the expected status code and
/// substrings of the response, separated by `|`. A substring that starts with `!` must be absent.
/// Case and spaces are ignored. A line that starts with `etcdd:` is a known difference from etcd.
fn check(list: &str, flags: &[&str]) {
    let metrics_url = format!("http://{}", free_address());
    let metrics_flag = format!("--listen-metrics-urls={metrics_url}");
    let cluster = Cluster::start_with(1, &[flags, &[&metrics_flag]].concat());
    let normalize = |text: &str| text.to_lowercase().replace(' ', "");
    let mut wrong = Vec::new();
    for line in rows(list) {
        let (request, expected) = line.split_once(" => ").expect("a line has an arrow");
        let words: Vec<&str> = request.splitn(4, ' ').collect();
        let url = match words[0] {
            "client" => &cluster.members[0].client_url,
            "metrics" => &metrics_url,
            "peer" => &cluster.members[0].peer_url,
            other => panic!("{other} is no kind of address"),
        };
        let body = words.get(3).unwrap_or(&"").replace("<address>", &free_address());
        let body = body.replace("<72>", &"A".repeat(72)).replace("<1400>", &"A".repeat(1_400));
        let response = send(url, words[1], words[2], &body);
        let holds = |text: &str| match text.strip_prefix('!') {
            Some(absent) => !normalize(&response).contains(absent),
            None => normalize(&response).contains(text),
        };
        if !normalize(&format!("HTTP/1.1 {expected}")).split('|').all(holds) {
            wrong.push(format!("{line}\n{response:.900}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

/// Returns the lines of `list` that apply to the server under test, without comments.
pub(crate) fn rows(list: &str) -> impl Iterator<Item = &str> {
    let lines = list.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.filter_map(|line| match line.strip_prefix("etcdd: ") {
        Some(line) => Server::under_test().is_etcdd().then_some(line),
        None => Some(line),
    })
}

/// Formats an HTTP/1.1 request.
pub(crate) fn request(method: &str, path: &str, body: &str) -> String {
    let headers = format!("Host: a\r\nConnection: close\r\nContent-Length: {}", body.len());
    format!("{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}")
}

/// Sends a request, and returns the response including its headers.
pub(crate) fn send(url: &str, method: &str, path: &str, body: &str) -> String {
    exchange(connect(url), &request(method, path, body))
}
