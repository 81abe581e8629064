//! Tests that keys written through etcd's v2 API survive in a mixed cluster, which has both etcd
//! and etcdd members.

use harness::until;
use integration::{Cluster, Server, Tools, WAIT_MAX, eventually};
use serde_json::Value;

use super::{SNAPSHOT_APPLIED, V2Client};

/// With these flags, etcdd retains few log entries, so a member that misses [`FAR_BEHIND`] of them
/// needs a snapshot.
const SHORT_LOG: [&str; 2] = ["--snapshot-count=10", "--snapshot-catchup-entries=10"];
const FAR_BEHIND: usize = 50;

#[test]
fn etcd_gets_its_v2_keys_and_indexes_in_a_snapshot_from_etcdd() {
    let etcd = Server::at(Tools::installed().etcd("3.4.23"));
    let mut cluster = Cluster::prepare(&etcd, 3, &["--enable-v2", "--pre-vote"]);
    cluster.start_etcd();
    cluster.make_leader(0);
    let [reference, receiver] = [0, 2].map(|position| V2Client::new(&cluster.members[position]));
    reference.send_until_ok("PUT /keys/converted value=1");
    for flag in SHORT_LOG {
        cluster.members[1].add_flag(flag.to_owned());
    }
    cluster.members[1].restart_as(Server::under_test());
    cluster.members[2].kill();

    // Each of these writes needs etcdd for its quorum.
    for line in [
        "PUT /keys/lasting value=1&ttl=3600",
        "PUT /keys/expired value=1&ttl=1",
        "PUT /keys/swapped value=1",
        "PUT /keys/swapped?prevValue=1 value=2",
        "POST /keys/queue value=first",
        "PUT /keys/deleted value=1",
        "DELETE /keys/deleted",
    ] {
        reference.send_until_ok(line);
    }
    until("a failed comparison", || {
        reference.send("PUT /keys/swapped?prevValue=1 value=3").status == 412
    });
    until("the expiry of a key", || reference.send("GET /keys/expired?quorum=true").status == 404);

    cluster.make_leader(1);
    let mut client = cluster.members[1].client();
    for _ in 0..FAR_BEHIND {
        eventually(WAIT_MAX, "a put", || client.put("filler", ""));
    }
    cluster.members[2].start();
    cluster.members[2].wait_for_log(&[SNAPSHOT_APPLIED]);
    // Each member derives the name of this key from its own v2 index.
    receiver.send_until_ok("POST /keys/queue value=second");
    eventually(WAIT_MAX, "equal keys and indexes", || {
        let expected = read_store(&reference)?;
        let found = read_store(&receiver)?;
        if found == expected { Ok(()) } else { Err(format!("{found:?}, not {expected:?}")) }
    });
    assert_eq!(receiver.send_until_ok("GET /keys/swapped")["node"]["value"], "2");
    cluster.wait_for_same_hashes();
}

/// Returns the index of a member's v2 store, and all nodes without their remaining TTL.
fn read_store(member: &V2Client) -> Result<(String, Value), String> {
    let mut response = member.send("GET /keys/?recursive=true&sorted=true&quorum=true");
    let failure = format!("{response:?}");
    let index = response.headers.remove("x-etcd-index").filter(|_| response.status == 200);
    let nodes = response.body.pointer_mut("/node/nodes").and_then(Value::as_array_mut);
    for node in nodes.into_iter().flatten().filter_map(Value::as_object_mut) {
        node.remove("ttl");
    }
    Ok((index.ok_or(failure)?, response.body))
}
