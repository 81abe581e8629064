//! Runs the counter on three members, with etcdd's WAL, Raft and gRPC transport.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Buf;
use custom::{Counter, JournalEngine};
use harness::{WAIT_MAX, eventually, free_address};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use raft::Raft;
use raftlog::Identity;
use raftlog_wal::files::{FsyncMode, OsFiles};
use raftlog_wal::{SEGMENT_BYTES, Wal};
use replica::{Config, Replica};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use transport::Peer;
use transport_grpc::{CALL_TIMEOUT, CONNECT_TIMEOUT, Grpc, Options, SNAPSHOT_BYTES_PER_SECOND};
use units::{ClusterId, NodeId};

const CLUSTER: ClusterId = ClusterId(0xc0);

/// A member's ID, address and data directory, which survive a restart.
struct Site {
    id: NodeId,
    address: String,
    folder: TempDir,
}

impl Site {
    fn peer(&self) -> Peer {
        Peer { id: self.id, urls: vec![format!("http://{}", self.address)] }
    }
}

/// A running member. It has its own runtime, so that dropping it closes its connections.
struct Member {
    replica: Replica<Counter>,
    sum: Arc<AtomicI64>,
    runtime: Runtime,
}

impl Member {
    fn start(site: &Site, all: &[Site]) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime can be built");
        let folder = site.folder.path();
        let mut config = Config::new(all.iter().map(Site::peer).collect(), folder.join("spool"));
        config.trim.kept_entries_max = 8;
        config.trim.step_entries = 8;

        let sum = Arc::new(AtomicI64::new(0));
        std::fs::create_dir_all(folder.join("counter")).expect("there is room for a folder");
        let engine = JournalEngine::open(&folder.join("counter")).expect("the engine opens");
        let counter = Counter::open(Arc::new(engine), Arc::clone(&sum)).expect("no faults");

        let files = Arc::new(OsFiles { syncs: FsyncMode::Real });
        let wal = folder.join("wal");
        let log = if wal.exists() {
            Wal::open(files, &wal, SEGMENT_BYTES)
        } else {
            Wal::create(files, &wal, Identity { node: site.id, cluster: CLUSTER }, SEGMENT_BYTES)
        };
        let log = log.expect("the log opens");

        let listener = runtime.block_on(TcpListener::bind(&site.address)).expect("it is free");
        let options = Options {
            cluster: CLUSTER,
            id: site.id,
            urls: site.peer().urls,
            frame_bytes_max: 4 << 20,
            call_timeout: CALL_TIMEOUT,
            connect_timeout: CONNECT_TIMEOUT,
            snapshot_bytes_per_second: SNAPSHOT_BYTES_PER_SECOND,
            local_address: None,
        };
        let replica = Replica::start(config, counter, log, Raft::new, |sink| {
            let grpc =
                Grpc::new(options, &tls::Settings::default(), runtime.handle().clone(), sink);
            runtime.spawn(serve(listener, grpc.router()));
            Arc::new(grpc)
        });
        Self { replica: replica.expect("the member starts"), sum, runtime }
    }

    /// Reads the sum linearizably.
    fn read(&self) -> i64 {
        eventually(WAIT_MAX, "a read", || self.runtime.block_on(self.replica.linearize()));
        self.sum.load(Ordering::Acquire)
    }

    /// Adds 1, and returns the new sum. `former` is the last known sum. An attempt that fails
    /// during an election may still take effect, so `attempts` counts all of them as an upper
    /// bound.
    fn add_one(&self, former: i64, attempts: &mut i64) -> i64 {
        let mut answer = eventually(WAIT_MAX, "an addition", || {
            *attempts += 1;
            self.runtime.block_on(self.replica.propose(&1_i64.to_be_bytes()))
        });
        let sum = answer.get_i64();
        assert!((former + 1..=*attempts).contains(&sum), "{sum} after {former}");
        sum
    }
}

async fn serve(listener: TcpListener, router: axum::Router) {
    while let Ok((stream, _)) = listener.accept().await {
        stream.set_nodelay(true).expect("the socket is open");
        let service = TowerToHyperService::new(router.clone());
        tokio::spawn(async move {
            let builder = auto::Builder::new(TokioExecutor::new());
            // A connection ends with an error when its peer stops.
            drop(builder.serve_connection(TokioIo::new(stream), service).await);
        });
    }
}

#[test]
fn three_counters_agree_after_a_lost_leader_a_snapshot_and_a_restart() {
    let sites = [1, 2, 3].map(|id| {
        let folder = TempDir::new().expect("there is room for a folder");
        Site { id: NodeId(id), address: free_address(), folder }
    });
    let start_all = || sites.iter().map(|site| Member::start(site, &sites)).collect::<Vec<_>>();
    let mut members = start_all();
    let mut sum = 0;
    let mut attempts = 0;

    // Each member accepts commands, and all others can read the result immediately.
    for member in &members {
        sum = member.add_one(sum, &mut attempts);
        assert!(members.iter().all(|reader| (sum..=attempts).contains(&reader.read())));
    }

    // Two members continue without the leader, and trim the entries that it lacks.
    let leader = eventually(WAIT_MAX, "a leader", || members[0].replica.leader().ok_or("none"));
    let place = sites.iter().position(|site| site.id == leader).expect("the leader is a member");
    drop(members.remove(place));
    assert!(members.iter().all(|reader| reader.read() >= sum));
    for member in members.iter().cycle().take(60) {
        sum = member.add_one(sum, &mut attempts);
    }

    let behind = Member::start(&sites[place], &sites);
    assert!((sum..=attempts).contains(&behind.read()));
    assert!(behind.replica.snapshots_installed() > 0);

    // The counters persist their sum only every few entries, so in at least one of these rounds the
    // last command is replayed from the Raft log.
    members.push(behind);
    for _ in 0..2 {
        sum = members[2].add_one(sum, &mut attempts);
        members.clear();
        members = start_all();
        assert!(members.iter().all(|reader| (sum..=attempts).contains(&reader.read())));
    }
}
