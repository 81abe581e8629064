//! Tests that members coordinate the in-place conversion of their etcd data directories.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;

use datadir::etcd::archived_etcd_dirs;
use datadir::{Conversion, Parts};
use harness::{MemberSetup, until, within};
use lifecycle::ConversionStatus;
use listen::{BoundSockets, PortSharing};
use tokio::task::{JoinHandle, block_in_place};

use crate::peer_client::status_text;
use crate::start::early_peer_port::EarlyPeerPort;
use crate::{Config, Error, Member};

type StartTask = JoinHandle<Result<Member, Error>>;

fn config_of(setup: &MemberSetup, cluster: &str) -> Config {
    let flags = setup.flags(cluster);
    Config::from_flags(flags.iter().map(String::as_str)).expect("the flags are valid")
}

fn start(setup: &MemberSetup, cluster: &str, data_dir: PathBuf) -> StartTask {
    let mut config = config_of(setup, cluster);
    config.storage.data_dir = data_dir;
    tokio::spawn(Member::start(config))
}

/// Waits until all members serve, and then stops them.
async fn serve_and_stop(starting: [StartTask; 2]) {
    let mut members = Vec::new();
    for member in starting {
        members.push(within("the start", member).await.expect("no panic").expect("it starts"));
    }
    for member in members {
        within("the stop", member.stop()).await.expect("it stops cleanly");
    }
}

/// Converts a stopped member's data directory to etcd's format, and returns the new path.
fn convert_to_etcd(setup: &MemberSetup) -> PathBuf {
    let output_dir = setup.dir.path().join("of-etcd");
    let conversion = Conversion {
        data_dir: setup.data_dir(),
        wal_dir: None,
        output_dir: output_dir.clone(),
        backend: None,
        raft_log: None,
    };
    // Retry, because the member's threads can hold its locks for a moment after it has stopped.
    until("it is converted", || conversion.to_etcd(&Parts::compiled_in(), &mut |_| {}).is_ok());
    output_dir
}

fn get_version(url: &str) -> io::Result<String> {
    http_get(url, "/version")
}

fn http_get(url: &str, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(url.trim_start_matches("http://"))?;
    stream.write_all(
        format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").as_bytes(),
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

#[tokio::test(flavor = "multi_thread")]
async fn conversion_waits_until_a_majority_has_started_etcdd() {
    let setups = ["one", "two"].map(MemberSetup::new);
    let cluster =
        format!("{},{}", setups[0].initial_cluster_entry(), setups[1].initial_cluster_entry());
    serve_and_stop(setups.each_ref().map(|setup| start(setup, &cluster, setup.data_dir()))).await;
    let [one, two] = block_in_place(|| setups.each_ref().map(convert_to_etcd));

    let first = start(&setups[0], &cluster, one.clone());
    let waiting = status_text(ConversionStatus::Waiting);
    let is_waiting =
        || get_version(&setups[0].peer_url).is_ok_and(|response| response.contains(waiting));
    block_in_place(|| until("the first member waits", is_waiting));

    // The waiting member is live, so that no supervisor restarts it, and `/readyz` reports why it
    // is not ready.
    assert!(http_get(&setups[0].client_url, "/livez").unwrap().starts_with("HTTP/1.1 200 "));
    let ready = block_in_place(|| http_get(&setups[0].client_url, "/readyz")).unwrap();
    assert!(ready.contains(" 503 ") && ready.contains("a majority that has left etcd"), "{ready}");

    // The second member starts converting for a mixed cluster, and exits before it has finished.
    let config = config_of(&setups[1], &cluster);
    let bound = BoundSockets::bind(&config.peers.listen_urls, PortSharing::Exclusive).await;
    let mut port = EarlyPeerPort::new(bound.expect("the address is free"), &config);
    port.announce_conversion(ConversionStatus::ToMixed, None).expect("it listens");
    let is_past_waiting =
        |response: String| response.contains(" 503 ") && !response.contains(waiting);
    let has_stopped_waiting = || get_version(&setups[0].peer_url).is_ok_and(is_past_waiting);
    block_in_place(|| until("the first member has stopped waiting", has_stopped_waiting));
    port.close().await;
    assert!(archived_etcd_dirs(&one).expect("it is readable").is_empty());

    serve_and_stop([first, start(&setups[1], &cluster, two)]).await;
    assert_eq!(archived_etcd_dirs(&one).expect("it is readable").len(), 1);
}
