//! Tests that etcdd can join a large and busy etcd cluster with a single snapshot, and vice versa.

use std::thread;
use std::time::Duration;

use integration::{Cluster, JoinMode, Server, Tools, WAIT_MAX, Workload, eventually};

/// The three constants multiply to 2 GiB of values.
const FILLERS: usize = 32;
const KEYS_PER_FILLER: usize = 4_096;
const VALUE_LEN: usize = 16 << 10;

/// These puts are sent without waiting for responses. A slow machine acknowledges fewer, so the
/// test prints the rate.
const PUTS_PER_SECOND: u32 = 1_000;

/// Each writer adds up to ten transactions per second.
const WRITERS: usize = 3;

/// One second's worth of writes. No machine sends and stores 2 GiB within that time.
const WRITES_DURING_JOIN_MIN: usize = 1_000;

/// All members share one disk. A stall of that disk must not cause an election, because a new
/// leader would start another snapshot.
const FLAGS: [&str; 3] =
    ["--quota-backend-bytes=8589934592", "--heartbeat-interval=250", "--election-timeout=5000"];

/// A snapshot of this size takes minutes on a slow disk.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// More writes than a leader retains in its log. A member that cannot keep up would need another
/// snapshot during them.
const WRITES_AFTER_JOIN: usize = 20_000;

#[test]
fn members_with_2_gib_join_under_1000_writes_a_second_with_one_snapshot() {
    let etcd = Server::at(Tools::installed().etcd("3.7"));
    let mut cluster = Cluster::prepare(&etcd, 1, &FLAGS);
    cluster.start_etcd();
    println!("step: etcd is filled");
    fill(&cluster);
    let mut workload = Workload::start(&mut cluster, None, WRITERS);
    workload.add_steady_puts(PUTS_PER_SECOND);

    println!("step: etcdd joins while etcd leads");
    let ours = join(&mut cluster, Server::under_test(), &workload);
    println!("step: etcd joins while etcdd leads");
    cluster.make_leader(ours);
    join(&mut cluster, &etcd, &workload);
    assert_eq!(cluster.leader(), ours, "etcdd must have sent the snapshot");
    workload.finish(&mut cluster);
}

fn fill(cluster: &Cluster) {
    thread::scope(|scope| {
        for filler in 0..FILLERS {
            let mut client = cluster.client();
            scope.spawn(move || {
                // Random values cannot be compressed. Each key gets a different slice of this text.
                let mut random = fastrand::Rng::with_seed(filler as u64);
                let text: String = (0..256 * VALUE_LEN).map(|_| random.alphanumeric()).collect();
                for number in 0..KEYS_PER_FILLER {
                    let from = random.usize(..text.len() - VALUE_LEN);
                    let key = format!("large/{filler}/{number}");
                    let value = &text[from..];
                    eventually(WAIT_MAX, "a put", || client.put(&key, &value[..VALUE_LEN]));
                }
            });
        }
    });
}

/// Adds a learner that runs `server`, and promotes it. Returns its position.
fn join(cluster: &mut Cluster, server: &Server, workload: &Workload) -> usize {
    let position = cluster.add(JoinMode::AsLearner);
    cluster.wait_until_listed(position);
    let member = &mut cluster.members[position];
    member.replace_binary(server);
    let joining = workload.writes_during(|| {
        member.spawn();
        let ready = member.process().wait_for_line(server.ready_line(), JOIN_TIMEOUT);
        ready.unwrap_or_else(|why| panic!("{}: {why}", member.name));
    });
    print_rate("until the member serves", joining);
    assert!(joining.0 >= WRITES_DURING_JOIN_MIN, "the member has joined an idle cluster");
    print_rate("afterwards", workload.writes_during(|| workload.wait_for_more(WRITES_AFTER_JOIN)));
    cluster.promote(position);
    workload.check(cluster);
    assert_eq!(cluster.members[position].snapshots_applied(), 1, "the snapshots of the new member");
    position
}

fn print_rate(phase: &str, (writes, took): (usize, Duration)) {
    let rate = writes as f64 / took.as_secs_f64();
    println!("{phase}: {writes} acknowledged writes in {took:.1?}, {rate:.0} a second");
}
