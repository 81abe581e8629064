//! Tests that the corruption checks raise no false alarm in a healthy cluster.

use integration::{Cluster, Server, WAIT_MAX, eventually, retry_if_flaky};

const CHECKS: [&str; 3] = [
    "--corrupt-check-time=5ms",
    "--compact-hash-check-time=5ms",
    "--feature-gates=CompactHashCheck=true",
];

#[test]
fn compactions_and_restarts_raise_no_alarm() {
    let mut cluster = Cluster::start_server(Server::under_test(), 3, &CHECKS);
    // The third member is killed later, so a long election timeout keeps it from leading. It gets
    // that timeout only after it has joined, because the timeout also delays the retry of a lost
    // proposal.
    cluster.terminate(2);
    cluster.members[2].add_flag("--election-timeout=50000".to_owned());
    cluster.members[2].add_flag("--initial-election-tick-advance=false".to_owned());
    cluster.start_all();
    write_and_compact_until(&mut cluster, "finished peer corruption check");
    cluster.members[2].kill();
    write_and_compact_until(&mut cluster, "was not able to check all peers");
    cluster.members[2].start();
    write_and_compact_until(&mut cluster, "successfully checked hash on whole cluster");
    assert_eq!(cluster.etcdctl("3.5.1").run(&["alarm", "list"]), "");
}

/// Writes and compacts for at least three rounds, until a leader has logged this text. Every second
/// compaction is at the revision that deletes the last key, for which etcd's hash has special
/// rules.
fn write_and_compact_until(cluster: &mut Cluster, text: &str) {
    let etcdctl = cluster.etcdctl("3.5.1").to(&cluster.endpoints()[..2]);
    let mut client = cluster.members[0].client();
    let mut rounds = 0;
    eventually(WAIT_MAX, text, || {
        let revision = client.put("a", "1").map_err(|failure| failure.to_string())?;
        etcdctl.try_run(&["compact", &revision.to_string()])?;
        etcdctl.try_run(&["del", "a"])?;
        etcdctl.try_run(&["compact", &(revision + 1).to_string()])?;
        rounds += 1;
        let mut lines = cluster.members[..2].iter_mut().flat_map(|member| member.process().lines());
        let is_done = rounds >= 3 && lines.any(|line| line.contains(text));
        if is_done { Ok(()) } else { Err("no such line".to_owned()) }
    });
}

#[test]
fn a_member_that_missed_the_compaction_of_the_last_key_passes_the_initial_check() {
    retry_if_flaky(|| {
        let mut cluster = Cluster::start_with(3, &["--feature-gates=InitialCorruptCheck=true"]);
        let stopped = (cluster.leader() + 1) % 3;
        let etcdctl = cluster.etcdctl("3.5.1").to(&cluster.endpoints()[stopped..=stopped]);
        for command in [&["put", "a", "1"][..], &["compact", "2", "--physical"], &["del", "a"]] {
            etcdctl.run(command);
        }
        cluster.terminate(stopped);
        etcdctl.to(&cluster.running_endpoints()).run(&["compact", "3"]);
        cluster.members[stopped].start();
    });
}
