use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;

use datadir::etcd::former_files;
use datadir::{Conversion, Parts};
use harness::{MemberSetup, until, within};
use lifecycle::ConversionStatus;
use listen::{Bound, Ports};
use tokio::task::{JoinHandle, block_in_place};

use crate::peer_client::text_of;
use crate::start::early_peer_port::PeerPort;
use crate::{Config, Error, Member};

type Starting = JoinHandle<Result<Member, Error>>;

fn config_of(setup: &MemberSetup, cluster: &str) -> Config {
    let flags = setup.flags(cluster);
    Config::from_flags(flags.iter().map(String::as_str)).expect("the flags are valid")
}

fn start(setup: &MemberSetup, cluster: &str, data_dir: PathBuf) -> Starting {
    let mut config = config_of(setup, cluster);
    config.data_dir = data_dir;
    tokio::spawn(Member::start(config))
}

/// Waits until all members serve, and then stops them.
async fn serve_and_stop(starting: [Starting; 2]) {
    let mut members = Vec::new();
    for member in starting {
        members.push(within("the start", member).await.expect("no panic").expect("it starts"));
    }
    for member in members {
        within("the stop", member.stop()).await.expect("it stops well");
    }
}

/// Converts the directory of a stopped member for etcd.
fn directory_of_etcd(setup: &MemberSetup) -> PathBuf {
    let output_dir = setup.folder.path().join("of-etcd");
    let conversion = Conversion {
        data_dir: setup.data_dir(),
        wal_dir: None,
        output_dir: output_dir.clone(),
        backend: None,
        raft_log: None,
    };
    // The member's threads can hold its locks for a moment after the stop.
    until("it is converted", || conversion.to_etcd(&Parts::compiled_in(), &mut |_| {}).is_ok());
    output_dir
}

fn version_page(url: &str) -> io::Result<String> {
    page(url, "/version")
}

fn page(url: &str, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(url.trim_start_matches("http://"))?;
    stream.write_all(
        format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").as_bytes(),
    )?;
    let mut page = String::new();
    stream.read_to_string(&mut page)?;
    Ok(page)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_stays_etcds_until_a_majority_has_started_etcdd() {
    let setups = ["one", "two"].map(MemberSetup::new);
    let cluster = format!("{},{}", setups[0].listing(), setups[1].listing());
    serve_and_stop(setups.each_ref().map(|setup| start(setup, &cluster, setup.data_dir()))).await;
    let [one, two] = block_in_place(|| setups.each_ref().map(directory_of_etcd));

    let first = start(&setups[0], &cluster, one.clone());
    let waiting = text_of(ConversionStatus::Waiting);
    let waits = || version_page(&setups[0].peer_url).is_ok_and(|page| page.contains(waiting));
    block_in_place(|| until("the first member waits", waits));

    // A supervisor must not restart it, and an operator can see why it is not ready.
    assert!(page(&setups[0].client_url, "/livez").unwrap().starts_with("HTTP/1.1 200 "));
    let ready = block_in_place(|| page(&setups[0].client_url, "/readyz")).unwrap();
    assert!(ready.contains(" 503 ") && ready.contains("a majority that has left etcd"), "{ready}");

    // The second member begins a conversion for an open cluster, and ends before it is complete.
    let config = config_of(&setups[1], &cluster);
    let bound = Bound::bind(&config.listen_peer_urls, Ports::Exclusive).await;
    let mut port = PeerPort::new(bound.expect("the address is free"), &config);
    port.announce(ConversionStatus::Opening, None).expect("it listens");
    let is_withdrawn = |page: String| page.contains(" 503 ") && !page.contains(waiting);
    let withdraws = || version_page(&setups[0].peer_url).is_ok_and(is_withdrawn);
    block_in_place(|| until("the first member withdraws its notice", withdraws));
    port.close().await;
    assert!(former_files(&one).expect("it is readable").is_empty());

    serve_and_stop([first, start(&setups[1], &cluster, two)]).await;
    assert_eq!(former_files(&one).expect("it is readable").len(), 1);
}
