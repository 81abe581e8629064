//! Injects faults into a cluster in containers. Each member is partitioned, paused, killed,
//! restarted and replaced, one at a time, while clients on the host write.

use integration::{Client, Consistency, Load};

use crate::cluster::{Cluster, Transport};

/// The number of writes that must be acknowledged during each fault and after it.
const WRITES: u64 = 100;

/// The members' pluggable components: a name for the output, and the flags that select them.
struct Components(&'static str, &'static [&'static str]);

const DEFAULT: Components = Components("usual", &[]);
const REDB: Components = Components("redb", &["--backend=redb"]);
const FJALL: Components = Components("fjall", &["--backend=fjall"]);
const ROCKSDB: Components = Components("rocksdb", &["--raft-log=rocksdb", "--backend=rocksdb"]);
const SLED: Components = Components("sled", &["--raft-log=sled", "--backend=sled"]);
const RAFTRS: Components = Components("raftrs", &["--consensus=raftrs"]);

#[test]
fn nothing_is_lost_with_the_default_components() {
    test_faults(&DEFAULT, Transport::Grpc);
}

#[test]
fn nothing_is_lost_with_the_default_components_over_quic() {
    test_faults(&DEFAULT, Transport::Quic);
}

#[test]
fn nothing_is_lost_with_redb() {
    test_faults(&REDB, Transport::Grpc);
}

#[test]
fn nothing_is_lost_with_redb_over_quic() {
    test_faults(&REDB, Transport::Quic);
}

#[test]
fn nothing_is_lost_with_fjall() {
    test_faults(&FJALL, Transport::Grpc);
}

#[test]
fn nothing_is_lost_with_fjall_over_quic() {
    test_faults(&FJALL, Transport::Quic);
}

#[test]
fn nothing_is_lost_with_rocksdb() {
    test_faults(&ROCKSDB, Transport::Grpc);
}

#[test]
fn nothing_is_lost_with_rocksdb_over_quic() {
    test_faults(&ROCKSDB, Transport::Quic);
}

#[test]
fn nothing_is_lost_with_sled() {
    test_faults(&SLED, Transport::Grpc);
}

#[test]
fn nothing_is_lost_with_sled_over_quic() {
    test_faults(&SLED, Transport::Quic);
}

#[test]
fn nothing_is_lost_with_raftrs() {
    test_faults(&RAFTRS, Transport::Grpc);
}

#[test]
fn nothing_is_lost_with_raftrs_over_quic() {
    test_faults(&RAFTRS, Transport::Quic);
}

/// Runs all faults against a cluster with these components, and then checks that no acknowledged
/// write is lost.
fn test_faults(Components(name, flags): &Components, transport: Transport) {
    let topic = match transport {
        Transport::Grpc => (*name).to_owned(),
        Transport::Quic => format!("{name}-quic"),
    };
    let mut cluster = Cluster::start(&topic, transport, flags);
    let load = Load::start("load", cluster.endpoints(), 4);
    load.wait_for_more(WRITES);
    for position in 0..3 {
        test_fault(
            &cluster,
            &load,
            position,
            "disconnected",
            Cluster::partition,
            Cluster::connect_to_peers,
        );
        let [pause, kill] = ["pause", "kill"].map(|what| {
            move |cluster: &Cluster, position: usize| cluster.docker_command(what, position)
        });
        let [unpause, start] = ["unpause", "start"].map(|what| {
            move |cluster: &Cluster, position: usize| cluster.docker_command(what, position)
        });
        test_fault(&cluster, &load, position, "paused", pause, unpause);
        test_fault(&cluster, &load, position, "killed", kill, start);
    }
    for position in 0..3 {
        cluster.docker_command("restart", position);
        wait_for_recovery(&cluster, &load, position, "restarted");
    }
    for _ in 0..3 {
        // Replaces the oldest member. The new member gets the last position.
        cluster.replace(0);
        cluster.wait_until_all_serve();
        load.set_endpoints(cluster.endpoints());
        wait_for_recovery(&cluster, &load, 2, "a replacement");
    }
    let ledger = load.finish();
    for member in &cluster.members {
        let mut client = Client::new(vec![member.url.clone()]);
        ledger.check_exclusive("load", &mut client, Consistency::Linearizable);
    }
    cluster.etcdctl().check_same_data();
    println!("{topic}: all members have the {} acknowledged writes and equal data", ledger.len());
}

/// Injects a fault into a member, and waits until the others have acknowledged writes. Then heals
/// the fault, and waits until the member has recovered.
fn test_fault(
    cluster: &Cluster,
    load: &Load,
    position: usize,
    what: &str,
    inject: impl Fn(&Cluster, usize),
    heal: impl Fn(&Cluster, usize),
) {
    inject(cluster, position);
    load.wait_for_more(WRITES);
    heal(cluster, position);
    wait_for_recovery(cluster, load, position, what);
}

fn wait_for_recovery(cluster: &Cluster, load: &Load, position: usize, what: &str) {
    cluster.wait_until_all_serve();
    load.wait_for_more(WRITES);
    let name = &cluster.members[position].name;
    println!("{name}: {what}, recovered; {} writes acknowledged", load.acknowledged());
}
