//! Tests members behind real HTTP proxies, and unusual but valid forms of addresses and URLs.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddrV4, TcpListener, TcpStream};
use std::process::Command;
use std::thread;

use harness::installed;
use integration::{
    Cluster, JoinMode, Load, Process, Relay, Server, Tools, WAIT_MAX, eventually, free_address,
    succeed,
};

use crate::migration::put;

#[derive(Clone, Copy)]
enum Proxy {
    /// Speaks only HTTP/1.1, and buffers requests.
    Nginx,
    /// Accepts HTTP/2, and drops trailers.
    Haproxy,
}

/// Moves a member's peer listener to another address, and starts a proxy to it at the advertised
/// peer URL.
fn put_behind_proxy(cluster: &mut Cluster, position: usize, proxy: Proxy) -> Process {
    let inner = free_address();
    let file = cluster.path().join(format!("proxy-{position}"));
    let member = &mut cluster.members[position];
    member.add_flag(format!("--listen-peer-urls=http://{inner}"));
    let outer = member.peer_url.trim_start_matches("http://");
    let path = file.display();
    let (binary, flags, settings) = match proxy {
        Proxy::Nginx => {
            let temp_paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
            let temp_paths =
                temp_paths.map(|name| format!("{name}_temp_path {path}.{name};")).concat();
            let settings = format!(
                "daemon off; master_process off; pid {path}.pid; events {{}} http {{ {temp_paths} \
                 access_log off; server {{ listen {outer}; location / {{ \
                 proxy_pass http://{inner}; \
                 proxy_http_version 1.1; proxy_buffering off; }} }} }}"
            );
            ("nginx", ["-e", "stderr", "-c"], settings)
        }
        Proxy::Haproxy => {
            let settings = format!("listen peer\nmode http\nbind {outer}\nserver member {inner}\n");
            ("haproxy", ["-n", "200", "-f"], settings)
        }
    };
    fs::write(&file, settings).expect("the folder is writable");
    let mut command = Command::new(installed(&format!("proxies/bin/{binary}")));
    Process::spawn(command.args(flags).arg(&file), None)
}

#[test]
fn a_cluster_behind_nginx_moves_to_etcdd() {
    let mut cluster = Cluster::prepare(&Server::at(Tools::installed().etcd("3.6")), 3, &[]);
    let _proxies = [0, 1, 2].map(|position| put_behind_proxy(&mut cluster, position, Proxy::Nginx));
    cluster.start_etcd();
    let etcdctl = cluster.own_etcdctl();
    for member in &mut cluster.members {
        eventually(WAIT_MAX, "a safe state", || etcdctl.try_run(&["migrate", "status"]));
        member.restart_as(Server::under_test());
        put(member, "key");
    }
    eventually(WAIT_MAX, "the end of the migration", || etcdctl.try_run(&["migrate", "finish"]));
    cluster.members[2].wait_for_log(&["using HTTP/1.1"]);
    cluster.wait_for_same_hashes();
}

#[test]
fn raft_messages_peer_rpcs_snapshots_and_joins_pass_through_proxies() {
    for proxy in [Proxy::Nginx, Proxy::Haproxy] {
        let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=10"];
        let mut cluster = Cluster::prepare(Server::under_test(), 2, &flags);
        let _proxies = [0, 1].map(|position| put_behind_proxy(&mut cluster, position, proxy));
        cluster.start_all();
        let load = Load::start("load", cluster.endpoints(), 2);
        load.wait_for_more(100);
        // These values make the snapshot exceed nginx's request body limit.
        for key in ["a", "b", "c"] {
            cluster.own_etcdctl().run_with_input(&["put", key], &key.repeat(1 << 20));
        }
        // A restart trims the log.
        cluster.members.iter_mut().for_each(integration::Member::restart);
        let joiner = cluster.add(JoinMode::AsLearner);
        let _proxy = put_behind_proxy(&mut cluster, joiner, proxy);
        cluster.members[joiner].start();
        cluster.promote(joiner);
        cluster.kill_leader();
        load.wait_for_more(100);
        let ledger = load.finish();
        let read = integration::Consistency::Linearizable;
        ledger.check("load", &mut integration::Client::new(cluster.running_endpoints()), read);
        assert!(cluster.members[joiner].log_tail(usize::MAX).contains("applied snapshot"));
    }
}

#[test]
fn peer_connections_stay_open_until_the_updated_peer_urls_respond() {
    for with_etcd in [false, true] {
        let mut cluster =
            if with_etcd { Cluster::start_genuine("3.6", 3, &[]) } else { Cluster::start(3) };
        for member in cluster.members.iter_mut().skip(1).filter(|_| with_etcd) {
            member.restart_as(Server::under_test());
        }
        let etcdctl = cluster.own_etcdctl();
        for position in 0..3 {
            let id = format!("{:x}", cluster.member_id(position));
            let url = format!("http://{}", free_address());
            etcdctl.run(&["member", "update", &id, "--peer-urls", &url]);
            cluster.members[position].peer_url = url;
        }
        cluster.members.iter().for_each(|member| put(member, "before the restarts"));
        for member in &mut cluster.members {
            member.terminate();
            member.spawn();
        }
        cluster.members.iter().for_each(|member| put(member, "after the restarts"));
    }
}

/// Starts a member on `localhost`, and returns its cluster and client port.
fn local_member() -> (Cluster, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let port = listener.local_addr().expect("it is bound").port();
    drop(listener);
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
    cluster.members[0].client_url = format!("http://127.0.0.1:{port}");
    cluster.start_all();
    (cluster, port)
}

#[test]
fn a_bare_port_means_localhost_and_flags_may_precede_the_start_subcommand() {
    let (cluster, port) = local_member();
    let endpoints = [format!(":{port}")];
    cluster.own_etcdctl().to(&endpoints).run(&["put", "a", "1"]);
    let proxy = Relay::proxy(Server::under_test(), &endpoints, &[]);
    eventually(WAIT_MAX, "a put through the proxy", || proxy.client().put("a", "2"));
    for command in ["gateway", "grpc-proxy"] {
        let address = free_address();
        let mut relay = Command::new(&Server::under_test().path);
        relay.args([command, "--endpoints", &endpoints[0], "start", "--listen-addr", &address]);
        let _relay = Process::spawn(&mut relay, None);
        let mut client = integration::Client::new(vec![format!("http://{address}")]);
        eventually(WAIT_MAX, command, || client.put("a", "3"));
    }
}

/// Starts a forward proxy that requires a password, and returns its URL. It serves `CONNECT` only
/// for the keys of `routes`, and connects to their values instead.
fn start_forward_proxy(routes: BTreeMap<String, String>) -> String {
    let listener = TcpListener::bind(free_address()).expect("the address is free");
    let url = format!("http://user:secret@{}", listener.local_addr().expect("it is bound"));
    let serve = move |client: TcpStream, routes: BTreeMap<String, String>| -> io::Result<()> {
        let mut reader = BufReader::new(&client);
        let mut head = String::new();
        while reader.read_line(&mut head)? > 2 {}
        let target = head.strip_prefix("CONNECT ").and_then(|rest| rest.split(' ').next());
        let route = target.and_then(|target| routes.get(target));
        let Some(route) = route.filter(|_| head.contains("dXNlcjpzZWNyZXQ=")) else {
            return (&client).write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n");
        };
        let server = TcpStream::connect(route)?;
        (&client).write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        let copy = |mut from: &TcpStream, mut to: &TcpStream| {
            // Either side may reset its connection.
            drop(io::copy(&mut from, &mut to));
            drop([from, to].map(|socket| socket.shutdown(Shutdown::Both)));
        };
        thread::scope(|scope| {
            scope.spawn(|| copy(&server, &client));
            copy(&client, &server);
        });
        Ok(())
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let routes = routes.clone();
            // The client sees an error as a closed connection.
            thread::spawn(move || serve(client, routes));
        }
    });
    url
}

/// Gives the members these peer URLs and this environment variable. They keep their listeners.
fn advertise_peer_urls(cluster: &mut Cluster, urls: &[String], variable: &str) {
    for (member, url) in cluster.members.iter_mut().zip(urls) {
        let address = member.peer_url.split_once("://").expect("a URL").1;
        let scheme = url.split_once("://").expect("a URL").0;
        member.add_flag(format!("--listen-peer-urls={scheme}://{address}"));
        member.peer_url.clone_from(url);
        member.set_launcher(&["env", variable]);
    }
    let flag = format!("--initial-cluster={}", cluster.initial_cluster());
    cluster.members.iter_mut().for_each(|member| member.add_flag(flag.clone()));
}

#[test]
fn peers_that_only_a_proxy_reaches_migrate_from_etcd() {
    let etcd = Server::at(Tools::installed().etcd("3.7"));
    let mut cluster = Cluster::prepare(&etcd, 3, &["--peer-auto-tls"]);
    // The local port of a connection is reserved, and refuses connections. 0.0.0.0 reaches this
    // machine, but is not exempt from proxies, as a loopback address would be.
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let reserve = || TcpStream::connect(listener.local_addr()?);
    let reserved = [(); 3].map(|()| reserve().expect("the backlog has room"));
    let closed =
        reserved.each_ref().map(|it| format!("0.0.0.0:{}", it.local_addr().expect("bound").port()));
    let listening = cluster.members.iter().map(|member| member.peer_url.replace("http://", ""));
    let proxy = start_forward_proxy(closed.iter().cloned().zip(listening).collect());
    let urls = closed.map(|address| format!("https://{address}"));
    advertise_peer_urls(&mut cluster, &urls, &format!("HTTPS_PROXY={proxy}"));
    cluster.start_etcd();

    let check = |no_proxy: &str| {
        let mut command = Command::new(Server::under_test().sibling("etcdctl"));
        command.env("HTTPS_PROXY", &proxy).env("NO_PROXY", no_proxy);
        command.args(["migrate", "check", "--endpoints", &cluster.members[0].client_url]);
        let output = command.arg("--data-dir").arg(&cluster.members[0].data_dir).output();
        String::from_utf8(output.expect("etcdctl runs").stdout).expect("it prints text")
    };
    let report = check("0.0.0.0");
    assert_eq!(report.matches("problem: this machine cannot dial").count(), 3, "{report}");
    let report = check("other.invalid");
    assert!(report.contains("ok: etcd and etcdd can use all peer URLs"), "{report}");

    for member in &mut cluster.members {
        member.restart_as(Server::under_test());
        put(member, "a");
    }
    cluster.wait_for_same_hashes();
}

#[test]
fn a_proxy_is_used_only_for_the_peers_that_cannot_be_dialed_directly() {
    let mut cluster = Cluster::prepare(Server::under_test(), 2, &[]);
    // The resolver accepts a loopback address as one number, which is not exempt from proxies.
    let as_number = |address: &str| {
        let address = address.parse::<SocketAddrV4>().expect("an IPv4 address");
        format!("{}:{}", address.ip().to_bits(), address.port())
    };
    let [direct, hidden] = [0, 1].map(|it| cluster.members[it].peer_url.replace("http://", ""));
    let closed = as_number(&free_address());
    let proxy = start_forward_proxy([(closed.clone(), hidden)].into());
    let urls = [as_number(&direct), closed].map(|address| format!("http://{address}"));
    advertise_peer_urls(&mut cluster, &urls, &format!("HTTP_PROXY={proxy}"));
    cluster.start_all();
    for member in &mut cluster.members {
        member.wait_for_log(&["established TCP streaming connection with remote peer"]);
    }
}

#[test]
fn etcdctl_obeys_https_proxy_and_no_proxy() {
    let (cluster, port) = local_member();
    let route = ("member.invalid:2379".to_owned(), format!("127.0.0.1:{port}"));
    let proxy = start_forward_proxy([route].into());
    let put = |endpoint: &str, exceptions: &str| {
        let mut command = Command::new(cluster.own_etcdctl().path);
        command.env("HTTPS_PROXY", &proxy).env("NO_PROXY", exceptions);
        succeed(command.args(["--endpoints", endpoint, "put", "a", "1"]));
    };
    put("member.invalid:2379", "other.invalid");
    // The proxy refuses this address, so it works only through `NO_PROXY`. It reaches the local
    // machine, but is not a loopback address.
    put(&format!("0.0.0.0:{port}"), "0.0.0.0");
}

#[test]
fn the_v2_api_accepts_unescaped_characters_as_etcd_does() {
    let responses = |cluster: Cluster| {
        let mut socket =
            TcpStream::connect(cluster.members[0].client_url.trim_start_matches("http://"))
                .expect("the member listens");
        for (query, connection) in
            [(r#"value={"a":1}"#, "keep-alive"), (r#"prevValue={"a":1}&value=<none>#"#, "close")]
        {
            let request = format!(
                "PUT /v2/keys/a?{query} HTTP/1.1\r\nHost: a\r\nConnection: {connection}\r\n\r\n"
            );
            socket.write_all(request.as_bytes()).expect("the member reads");
        }
        let mut text = String::new();
        socket.read_to_string(&mut text).expect("the member answers");
        let values = text
            .split(r#""value":"#)
            .skip(1)
            .filter_map(|rest| rest.split_once(r#","modifiedIndex"#));
        values.map(|(value, _)| value.to_owned()).collect::<Vec<_>>()
    };
    let ours = responses(Cluster::start_with(1, &["--enable-v2"]));
    assert_eq!(
        (ours.len(), ours),
        (3, responses(Cluster::start_genuine("3.4.23", 1, &["--enable-v2"])))
    );
}
