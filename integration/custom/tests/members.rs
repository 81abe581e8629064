//! Runs members with the parts and the service of this crate: one as a program, and a cluster of
//! three in one process.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use custom::wire::Prefix;
use custom::wire::count_client::CountClient;
use proto::etcdserverpb::PutRequest;
use proto::etcdserverpb::kv_client::KvClient;
use server::{Config, Member};
use tempfile::TempDir;
use tokio::sync::Mutex;
use tonic::transport::{Channel, Endpoint};

/// The timeout of all waits.
const PATIENCE: Duration = Duration::from_secs(60);

/// The tests run one at a time. A program that one test starts shares the sockets of the other for
/// a moment, and a member could then not listen again after its restart.
static TURN: Mutex<()> = Mutex::const_new(());

/// The addresses and the data of a member.
struct Seat {
    name: &'static str,
    folder: TempDir,
    clients: String,
    peers: String,
}

impl Seat {
    fn new(name: &'static str) -> Self {
        let folder = TempDir::new().expect("a temporary directory");
        Self { name, folder, clients: free_url(), peers: free_url() }
    }

    fn flags(&self, cluster: &str) -> [String; 7] {
        [
            format!("--name={}", self.name),
            format!("--data-dir={}", self.folder.path().join("data").display()),
            format!("--listen-client-urls={}", self.clients),
            format!("--advertise-client-urls={}", self.clients),
            format!("--listen-peer-urls={}", self.peers),
            format!("--initial-advertise-peer-urls={}", self.peers),
            format!("--initial-cluster={cluster}"),
        ]
    }

    fn config(&self, cluster: &str) -> Config {
        let flags = self.flags(cluster);
        Config::from_flags(flags.iter().map(String::as_str)).expect("the flags are valid")
    }

    async fn connect(&self) -> Channel {
        let endpoint = Endpoint::from_shared(self.clients.clone()).expect("the URL is valid");
        endpoint.connect().await.expect("the member listens")
    }

    async fn count(&self, prefix: &str) -> u64 {
        let mut client = CountClient::new(self.connect().await);
        let request = Prefix { prefix: prefix.into() };
        within(async {
            loop {
                match client.below(request.clone()).await {
                    Ok(keys) => return keys.into_inner().count,
                    Err(status) => assert_eq!(status.code(), tonic::Code::Unavailable, "{status}"),
                }
            }
        })
        .await
    }
}

/// A URL with a free port. Each process has its own loopback address and counts ports upwards. The
/// ports are below those that the system assigns automatically.
fn free_url() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(10_000);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let port = NEXT.fetch_add(1, Ordering::Relaxed);
    format!("http://127.{}.{middle}.{low}:{port}", 64 + high % 64)
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.expect("the operation does not time out")
}

/// A running server program. Dropping it kills the process.
struct Program(Child);

impl Program {
    /// Starts the program and waits until it serves clients.
    fn start(flags: &[String]) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_custom-etcdd"));
        let child = command.args(flags).stderr(Stdio::piped()).spawn().expect("the program starts");
        let mut this = Self(child);
        let log = this.0.stderr.take().expect("standard error is piped");
        let (tell, told) = mpsc::channel();
        // The log is read to its end, because the program would block on a full pipe.
        std::thread::spawn(move || {
            let lines = BufReader::new(log).lines().map_while(Result::ok);
            for line in lines.filter(|line| line.contains("ready to serve client requests")) {
                // This fails if the test has timed out.
                drop(tell.send(line));
            }
        });
        told.recv_timeout(PATIENCE).expect("the program serves clients");
        this
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // These fail if the process has already exited.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_program_serves_with_these_parts_and_no_others() {
    let _turn = TURN.lock().await;
    let seat = Seat::new("alone");
    let flags = seat.flags(&format!("alone={}", seat.peers));
    for life in 1..=2 {
        let program = Program::start(&flags);
        let mut client = KvClient::new(seat.connect().await);
        let key = format!("key/{life}").into();
        let put = PutRequest { key, value: "v".into(), ..PutRequest::default() };
        within(client.put(put)).await.expect("the put succeeds");
        // The keys that were written before the program was killed are counted too.
        assert_eq!(seat.count("key/").await, life);
        drop(program);
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_custom-etcdd"));
    let refused = command.args(&flags).arg("--backend=lsm").output().expect("the program starts");
    assert_eq!(refused.status.code(), Some(1));
    let log = String::from_utf8_lossy(&refused.stderr);
    assert!(log.contains("(this build has journal)"), "{log}");
}

async fn start(seats: &[Seat], cluster: &str) -> Vec<Member> {
    let starting = seats.iter().map(|seat| custom::assembly().start(seat.config(cluster)));
    let starting: Vec<_> = starting.map(|member| tokio::spawn(within(member))).collect();
    let mut members = Vec::new();
    for member in starting {
        members.push(member.await.expect("no panic").expect("the member starts"));
    }
    members
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_these_parts_keeps_its_data_across_a_restart() {
    let _turn = TURN.lock().await;
    let seats = ["a", "b", "c"].map(Seat::new);
    let listing = |seat: &Seat| format!("{}={}", seat.name, seat.peers);
    let cluster = seats.iter().map(listing).collect::<Vec<_>>().join(",");
    let members = start(&seats, &cluster).await;
    let mut client = KvClient::new(seats[0].connect().await);
    for number in 0..50 {
        let key = format!("even{}/{number}", number % 2 == 0).into();
        let put = PutRequest { key, value: "v".into(), ..PutRequest::default() };
        within(async {
            // A put can fail while the leader changes. It is then repeated.
            while let Err(status) = client.put(put.clone()).await {
                assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
            }
        })
        .await;
    }
    for seat in &seats {
        assert_eq!(seat.count("eventrue/").await, 25);
        assert_eq!(seat.count("").await, 50);
        assert_eq!(seat.count("odd").await, 0);
    }
    for member in members {
        within(member.stop()).await.expect("the member stops without an error");
    }

    // All members start again from their data.
    let note = seats[0].folder.path().join("data/member/parts");
    let note = std::fs::read_to_string(note).expect("the note can be read");
    assert!(note.ends_with("raft-log=journal\nbackend=journal\n"), "{note}");
    let members = start(&seats, &cluster).await;
    assert_eq!(seats[2].count("").await, 50);
    for member in members {
        within(member.stop()).await.expect("the member stops without an error");
    }
}
