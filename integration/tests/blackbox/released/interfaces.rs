//! Checks that the flags, routes and metrics of the last release still exist.

use std::collections::BTreeSet;
use std::process::Command;

use futures_util::stream;
use harness::help;
use integration::postgres::Postgres;
use integration::{Cluster, Member, Process, Server, WAIT_MAX, eventually, free_address};
use proto::{Method, OwnMethod};
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

use super::{check_lines, read_baseline};
use crate::paths::send;

/// The flags that add routes and metrics.
const ALL_ENDPOINT_FLAGS: [&str; 5] = [
    "--enable-console",
    "--enable-pprof",
    "--enable-v2",
    "--log-level=debug",
    "--metrics=extensive",
];

#[test]
fn released_flags_keep_their_names_types_and_defaults() {
    let server = Server::under_test();
    check_lines("flags", || {
        let page = help::help_text(&server.path, "--help");
        let flags = page.lines().filter(|line| line.starts_with("  --"));
        let mut lines = BTreeSet::from_iter(flags.map(|flag| format!("etcdd {}", flag.trim())));
        let mut pages = Vec::from(
            ["gateway start", "grpc-proxy start", "init", "join"]
                .map(|command| ("etcdd", command.into())),
        );
        for name in ["etcdctl", "etcdutl"] {
            pages.extend(
                help::leaf_commands(&server.sibling(name)).into_iter().map(|leaf| (name, leaf)),
            );
        }
        for (name, command) in pages {
            let suffix = if command == "options" { "" } else { " --help" };
            let flags = help::flags(&server.sibling(name), &format!("{command}{suffix}"));
            lines.insert(format!("{name} {command}"));
            lines.extend(flags.iter().map(|flag| format!("{name} {command} {flag}")));
        }
        lines
    });
}

/// Each line of the baseline has the kind of URL, the request, and the response's status and
/// content type.
#[test]
fn released_http_paths_keep_their_status_and_content_type() {
    let metrics_url = format!("http://{}", free_address());
    let metrics_flag = format!("--listen-metrics-urls={metrics_url}");
    let cluster = Cluster::start_with(1, &[&ALL_ENDPOINT_FLAGS[..], &[&metrics_flag]].concat());
    let member = &cluster.members[0];
    let (_proxy, proxy_url) = start_proxy(member);
    let describe_response = |line: &str| {
        let [kind, method, path, ..] = Vec::from_iter(line.split(' '))[..] else {
            panic!("{line} has no request")
        };
        let url = match kind {
            "client" => &member.client_url,
            "metrics" => &metrics_url,
            "peer" => &member.peer_url,
            "proxy" => &proxy_url,
            other => panic!("{other} is no kind of address"),
        };
        let response = send(url, method, path, "");
        let status = response.split(' ').nth(1).expect("an answer has a status");
        let mut headers = response.lines().take_while(|line| !line.is_empty());
        let content = headers.find_map(|line| line.strip_prefix("content-type: ")).unwrap_or("-");
        format!("{kind} {method} {path} => {status} {content}")
    };
    check_lines("paths", || read_baseline("paths").lines().map(describe_response).collect());
}

#[test]
fn released_grpc_methods_are_served() {
    let cluster = Cluster::start(1);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime starts");
    let endpoint = Endpoint::from_shared(cluster.members[0].client_url.clone()).expect("a URL");
    let mut grpc = Grpc::new(runtime.block_on(endpoint.connect()).expect("the member listens"));
    // A call without a request message has no side effects.
    let mut is_served = |path: &'static str| {
        let response = runtime.block_on(async {
            grpc.ready().await.expect("the connection is open");
            let request = Request::new(stream::empty());
            let path = path.parse().expect("a path");
            grpc.streaming(request, path, ProstCodec::<(), ()>::default()).await
        });
        !response.is_err_and(|status| status.code() == Code::Unimplemented)
    };
    assert!(!is_served("/etcdserverpb.KV/Unknown"));
    let served = Method::all()
        .map(Method::path)
        .chain(OwnMethod::all().map(OwnMethod::path))
        .filter(|path| is_served(path));
    let served = BTreeSet::from_iter(served.map(str::to_owned));
    check_lines("methods", || served.clone());
}

#[test]
fn released_metrics_keep_their_names_types_and_labels() {
    let mut cluster = Cluster::start_with(2, &ALL_ENDPOINT_FLAGS);
    let etcdctl = cluster.own_etcdctl();
    for command in ["user add ann:secret", "limit set ann --watchers=9", "quota set a --keys=9"] {
        eventually(WAIT_MAX, command, || etcdctl.try_run(&Vec::from_iter(command.split(' '))));
    }
    let leader = cluster.leader();
    let (_proxy, proxy_url) = start_proxy(&cluster.members[leader]);
    check_lines("metrics", || {
        eventually(WAIT_MAX, "a put", || etcdctl.try_run(&["put", "a", "1"]));
        let of_members = cluster.members.iter().flat_map(|one| metrics("member", &one.client_url));
        of_members.chain(metrics("proxy", &proxy_url)).collect()
    });
}

#[test]
fn released_metrics_of_a_journal_keep_their_names_types_and_labels() {
    let database = Postgres::start();
    let cluster = Cluster::start_journaled(&database.url(), 1, &[]);
    check_lines("journal-metrics", || {
        let all = metrics("member", &cluster.members[0].client_url).into_iter();
        all.filter(|line| line.contains("_journal_")).collect()
    });
}

fn start_proxy(member: &Member) -> (Process, String) {
    let address = free_address();
    let mut command = Command::new(&Server::under_test().path);
    command.args(["grpc-proxy", "start", "--listen-addr", &address]);
    let proxy = Process::spawn(command.args(["--endpoints", &member.client_url]), None);
    eventually(WAIT_MAX, "the proxy", || std::net::TcpStream::connect(&address));
    (proxy, format!("http://{address}"))
}

/// Returns the type of each metric family, and the name and label names of each series.
fn metrics(kind: &str, url: &str) -> BTreeSet<String> {
    // At `/metrics`, a proxy forwards a member's metrics instead of its own.
    let page = send(url, "GET", if kind == "proxy" { "/proxy/metrics" } else { "/metrics" }, "");
    let (_, page) = page.split_once("\r\n\r\n").expect("a body follows the head");
    let described = page.lines().filter_map(|line| match line.strip_prefix("# TYPE ") {
        Some(family) => Some(family.to_owned()),
        None if line.starts_with('#') => None,
        None => {
            let (series, _) = line.rsplit_once(' ').filter(|(series, _)| series.ends_with('}'))?;
            // Drop the label values, which are between quotes.
            Some(series.split('"').step_by(2).collect::<String>().replace('=', ""))
        }
    });
    described.map(|line| format!("{kind} {line}")).collect()
}
