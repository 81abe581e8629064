//! Tests that data directories written by earlier releases open without data loss.
//!
//! `fixtures/format-N.tar.gz` contains the data directory of a member named `one`, as written by
//! the first release with format N. It has eleven keys, of which some are overwritten, one is
//! deleted and one is attached to a lease. It is compacted at revision 12.

use std::fs;

use flate2::read::GzDecoder;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{CompactionRequest, HashKvRequest, StatusRequest};

use crate::test_node::{TestNode, get, put, start, stop};

/// The keyspace hash that the original release returned for the fixture's last revision.
const HASH: u32 = 1_004_204_770;
const REVISION: i64 = 18;
const COMPACTED: i64 = 12;

#[tokio::test(flavor = "multi_thread")]
async fn a_format_1_data_directory_opens_without_loss() {
    let node = TestNode::new("one");
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/format-1.tar.gz");
    // Unpack in process, because a forked `tar` would briefly inherit the sockets of other tests.
    let archive = GzDecoder::new(fs::File::open(fixture).expect("the fixture exists"));
    tar::Archive::new(archive).unpack(node.dir.path()).expect("the fixture is an archive");
    fs::rename(node.dir.path().join("format-1"), node.dir.path().join("data"))
        .expect("the archive contains the directory");

    let mut sizes = Vec::new();
    for _ in 0..2 {
        let member = start(node.solo_config(&[])).await;
        let mut maintenance = MaintenanceClient::new(node.connect().await);
        let response = maintenance.hash_kv(HashKvRequest { revision: REVISION }).await;
        let response = response.expect("it is hashed").into_inner();
        assert_eq!((response.hash, response.compact_revision), (HASH, COMPACTED));
        assert_eq!(get(&node, "key1").await.as_deref(), Some(&b"third"[..]));
        assert_eq!(get(&node, "key2").await, None);
        assert_eq!(get(&node, "leased").await.as_deref(), Some(&b"v"[..]));
        let status = maintenance.status(StatusRequest {}).await.expect("it responds").into_inner();
        sizes.push(status.db_size_in_use);
        stop(member).await;
    }
    assert_eq!(sizes[0], sizes[1], "a restart must not change the size");

    let member = start(node.solo_config(&[])).await;
    put(&node, "new", "value").await;
    let compaction = CompactionRequest { revision: REVISION + 1, physical: true };
    KvClient::new(node.connect().await).compact(compaction).await.expect("it is compacted");
    let mut maintenance = MaintenanceClient::new(node.connect().await);
    let status = maintenance.status(StatusRequest {}).await.expect("it responds").into_inner();
    assert!(status.db_size_in_use < sizes[0], "the compaction must free space: {status:?}");
    stop(member).await;
}
