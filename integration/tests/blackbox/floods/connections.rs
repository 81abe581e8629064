//! Tests clients that hold memory through their connections alone.

use integration::{Cluster, Etcdctl, WAIT_MAX};

use super::FloodedMember;
use crate::frames::RawHttp2Client;
use crate::gateway::connect;

const SMALLEST_LIMIT: &str = "--memory-limit=256MiB";

#[test]
fn calls_that_are_refused_before_their_request_ends_use_bounded_memory() {
    let mut flooded = FloodedMember::new(&[SMALLEST_LIMIT]);
    let mut client = RawHttp2Client::connect(flooded.url());
    for _ in 0..1_000 {
        client.open("/etcdserverpb.KV/Unknown", 200);
        client.ping();
    }
    flooded.check("reset streams", 0);
    // An announced limit would make `h2` keep twice as many reset streams.
    assert!(!client.settings.contains_key(&crate::figures::MAX_CONCURRENT_STREAMS));
}

#[test]
fn idle_connections_do_not_lock_out_other_clients() {
    let mut cluster = Cluster::start_with(1, &[SMALLEST_LIMIT, "--bcrypt-cost=4"]);
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    etcdctl.run(&["user", "add", "root:r"]);
    etcdctl.run(&["auth", "enable"]);
    let root =
        Etcdctl { flags: [&etcdctl.flags[..], &["--user=root:r".into()]].concat(), ..etcdctl };
    let url = cluster.members[0].client_url.clone();
    let idle = Vec::from_iter((0..902).map(|_| connect(&url)));
    cluster.members[0].wait_for_log(&["closing excess connections"]);
    root.run(&["put", "key", "value"]);
    root.spawn(&["watch", "key", "--rev=1"]).wait_for_line("PUT", WAIT_MAX).expect("it is served");
    drop(idle);
}
