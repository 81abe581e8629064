//! A member whose database has reached its quota accepts writes again after a compaction, a
//! defragmentation and `alarm disarm`, as etcd's documentation describes.

use integration::{Cluster, RequestError, WAIT_MAX, eventually};

const QUOTA: &str = "--quota-backend-bytes=16000000";
/// The number of keys. They are overwritten round-robin, so nearly all stored data is history.
const KEYS: usize = 5;
/// This many writes always exceed the quota.
const WRITES_MAX: usize = 200;

/// Repeats the procedure several times, as it would happen in production.
#[test]
fn compacting_and_defragmenting_let_a_full_member_accept_writes_each_time() {
    let mut cluster = Cluster::start_with(1, &[QUOTA]);
    let etcdctl = cluster.etcdctl("3.5.1").with_long_timeout();
    let value = "x".repeat(130_000);
    for round in 0..4 {
        let mut client = cluster.client();
        let written =
            (0..WRITES_MAX).map(|write| client.put(&format!("key-{}", write % KEYS), &value));
        // A timeout says nothing about the quota, so continue with the next write.
        let full = written.filter_map(Result::err).find(|failure| !has_timed_out(failure));
        let Some(RequestError::Rejected { message, .. }) = full else {
            panic!("round {round}: no write above the quota was rejected: {full:?}");
        };
        assert_eq!(message, "etcdserver: mvcc: database space exceeded", "round {round}");
        let status = client.status().expect("a full member answers");
        etcdctl.run(&["compact", &status.revision.to_string()]);
        etcdctl.run(&["defrag"]);
        etcdctl.run(&["alarm", "disarm"]);
        assert_eq!(etcdctl.run(&["put", "after", "ok"]), "OK\n", "round {round}");
    }
    cluster.members[0].restart();
    assert_eq!(etcdctl.run(&["put", "after", "a restart"]), "OK\n");
}

#[test]
fn the_database_size_has_dropped_when_defrag_returns() {
    let cluster = Cluster::start(1);
    let etcdctl = cluster.etcdctl("3.5.1").with_long_timeout();
    let mut client = cluster.client();
    let value: String = (0..500_000).map(|_| fastrand::alphanumeric()).collect();
    for number in 0..100 {
        let written =
            eventually(WAIT_MAX, "a put", || match client.put(&format!("key-{number}"), &value) {
                Err(failure) if has_timed_out(&failure) => Err(failure),
                written => Ok(written),
            });
        written.expect("there is room");
    }
    // This moves the values from memory to files.
    etcdctl.run(&["defrag"]);
    etcdctl.run(&["del", "--prefix", "key-"]);
    let revision = client.status().expect("the member runs").revision;
    // When this compaction returns, its hash computation is still reading the old files.
    etcdctl.run(&["compact", "--physical", &revision.to_string()]);
    etcdctl.run(&["defrag"]);
    let status = etcdctl.json(&["endpoint", "status"]);
    assert!(status[0]["Status"]["dbSize"].as_u64().is_some_and(|size| size < 500_000), "{status}");
}

fn has_timed_out(failure: &RequestError) -> bool {
    matches!(failure, RequestError::NoResponse(_)) || failure.has_message("request timed out")
}
