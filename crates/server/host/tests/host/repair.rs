//! Tests the repair of a running member, which replaces its data with a verified copy from a peer.

use std::sync::{Arc, LazyLock};

use backend::{MemBackend, MemDisk};
use host::{Config, OpenEngine, Scratch};
use tokio::sync::Notify;

use crate::cluster::{TestCluster, within, write};
use crate::stall::Stall;

/// Notified when a repair creates the temporary engine for its copy. The repair then blocks on
/// [`COPY_STALL`].
static COPY_STARTED: Notify = Notify::const_new();
static COPY_STALL: LazyLock<Stall> = LazyLock::new(Stall::default);

fn with_slow_copy(config: &mut Config) {
    let open: OpenEngine = Arc::new(|_| {
        COPY_STARTED.notify_one();
        COPY_STALL.wait();
        Ok(Arc::new(MemBackend::open(&MemDisk::new()).expect("the disk is new")))
    });
    config.scratch = Some(Scratch { directory: config.spool.with_file_name("copy"), open });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_not_trimmed_during_a_repair() {
    let cluster = TestCluster::with_config(3, with_slow_copy);
    let id = cluster.other_than(cluster.leader().await);
    let member = cluster.member(id);
    write(member, "a", "0").await;
    COPY_STALL.begin();
    let repair = async {
        // An election can make an attempt fail for other reasons.
        while let Err(message) = member.cluster().repair_member(id).await {
            let message = message.to_string();
            assert!(!message.contains("has replaced entry"), "{message}");
        }
    };
    let writes = async {
        COPY_STARTED.notified().await;
        // Write several times as many entries, and wait for several times as many syncs, as it
        // takes to trim the log.
        let mut count = 0;
        let mut syncs = 0;
        let mut before = 0;
        while count < 300 || syncs < 10 {
            count += 1;
            write(member, "a", &count.to_string()).await;
            let unsynced = cluster.slots[&id].engine.unsynced();
            syncs += usize::from(unsynced <= before);
            before = unsynced;
        }
        COPY_STALL.end();
    };
    within("the repair", async { tokio::join!(repair, writes) }).await;
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_second_engine_refuses_its_repair() {
    // There is no other voter, so a repair that had started would fail with a different error.
    let cluster = TestCluster::with_config(1, |_| {});
    let id = cluster.leader().await;
    let message = cluster.member(id).cluster().repair_member(id).await.unwrap_err().to_string();
    assert!(message.ends_with(&host::Error::NotCapable.to_string()), "{message}");
}
