//! Tests catch-up, snapshot transfer and compaction with large stores. Their cost must depend on
//! the size of the change, not on the size of the store.

use std::io::{self, Read, Write};
use std::iter;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use harness::until;
use integration::{Cluster, Member, Server, WAIT_MAX, eventually, free_address, retry_if_flaky};

use crate::doctor::Report;

/// Flags that make a member trim its Raft log after a few entries.
pub(crate) const SHORT_LOG: [&str; 2] = ["--snapshot-count=5", "--snapshot-catchup-entries=2"];

/// Puts an incompressible value of 1 MB for each key. Returns the last revision.
pub(crate) fn put_megabytes(member: &Member, keys: Range<usize>) -> i64 {
    let mut rng = fastrand::Rng::with_seed(1);
    let value: String = iter::repeat_with(|| rng.alphanumeric()).take(1_000_000).collect();
    let mut client = member.client();
    let put = |key: usize| eventually(WAIT_MAX, "a put", || client.put(&key.to_string(), &value));
    keys.map(put).fold(0, i64::max)
}

/// Writes until the member has synced its engine twice, which gives it the chance to trim its Raft
/// log.
pub(crate) fn write_past_a_trim(member: &mut Member) {
    let saved = member.snapshots_saved();
    let mut client = member.client();
    eventually(WAIT_MAX, "two syncs of the engine", || {
        client.put("small", "").map_err(|failure| failure.to_string())?;
        (member.snapshots_saved() >= saved + 2).then_some(()).ok_or("too few".to_owned())
    });
}

/// Stops a member, and writes until it needs a snapshot to catch up. Returns the leader's index in
/// `members`.
pub(crate) fn leave_behind(cluster: &mut Cluster, position: usize, megabytes: usize) -> usize {
    cluster.terminate(position);
    let leader = cluster.leader();
    put_megabytes(&cluster.members[leader], 0..megabytes);
    write_past_a_trim(&mut cluster.members[leader]);
    leader
}

pub(crate) fn count_lines(member: &mut Member, text: &str) -> usize {
    member.process().lines().iter().filter(|line| line.contains(text)).count()
}

#[test]
fn a_follower_and_a_former_leader_that_miss_80_mb_catch_up_from_the_log() {
    retry_if_flaky(|| {
        let mut cluster = Cluster::start_with(3, &["--snapshot-count=5"]);
        put_megabytes(&cluster.members[0], 0..30);
        for after_leader in [1, 0] {
            let stopped = (cluster.leader() + after_leader) % 3;
            let leader = cluster.leader();
            write_past_a_trim(&mut cluster.members[leader]);
            cluster.terminate(stopped);
            let leader = cluster.leader();
            put_megabytes(&cluster.members[leader], 0..80);
            write_past_a_trim(&mut cluster.members[leader]);
            cluster.members[stopped].start();
            cluster.wait_for_same_hashes();
            assert_eq!(cluster.members[stopped].snapshots_applied(), 0);
        }
    });
}

/// Makes a member catch up through a snapshot of 30 MB, whose connections each get `fault` after
/// 12 MiB. Returns the cluster, and the leader's index in `members`.
fn catch_up_despite(fault: ConnectionFault) -> (Cluster, usize) {
    let mut cluster = Cluster::start_with(3, &SHORT_LOG);
    let leader = leave_behind(&mut cluster, 2, 30);
    let member = &mut cluster.members[2];
    let hidden = free_address();
    member.remove_flags("--listen-peer-urls");
    member.add_flag(format!("--listen-peer-urls=http://{hidden}"));
    forward_until_fault(member.peer_url.trim_start_matches("http://"), hidden, 12 << 20, fault);
    member.start();
    assert_eq!(count_lines(member, "receiving database snapshot"), 1);
    cluster.wait_for_same_hashes();
    (cluster, leader)
}

#[test]
fn a_file_snapshot_resumes_across_broken_connections() {
    retry_if_flaky(|| {
        let (mut cluster, leader) = catch_up_despite(ConnectionFault::Break);
        let leader = &mut cluster.members[leader];
        leader.wait_for_log(&["sending database snapshot", r#""format":"files""#]);
        assert!(count_lines(leader, "resuming database snapshot") >= 2);
    });
}

#[test]
fn a_snapshot_resumes_when_the_heartbeats_of_its_connection_stop() {
    retry_if_flaky(|| {
        let (mut cluster, leader) = catch_up_despite(ConnectionFault::Silence);
        cluster.members[leader].wait_for_log(&["resuming database snapshot", "silent for 5 s"]);
    });
}

#[test]
fn a_rate_limited_snapshot_resumes_over_quic() {
    retry_if_flaky(|| {
        let flags = [SHORT_LOG, ["--peer-transport=quic", "--snapshot-rate-limit=500kB"]].concat();
        let mut cluster = Cluster::start_with(3, &flags);
        let leader = leave_behind(&mut cluster, 2, 10);
        cluster.members[2].spawn();
        cluster.members[2].wait_for_log(&["receiving database snapshot"]);
        let losses = count_lines(&mut cluster.members[leader], "peer became inactive");
        cluster.members[2].pause();
        until("the connection is lost", || {
            count_lines(&mut cluster.members[leader], "peer became inactive") > losses
        });
        cluster.members[2].resume();
        cluster.members[leader].wait_for_log(&["resuming database snapshot"]);
        cluster.members[2].wait_until_ready();
        cluster.wait_for_same_hashes();
        assert_eq!(count_lines(&mut cluster.members[2], "receiving database snapshot"), 1);
    });
}

/// At this rate, each megabyte of a snapshot takes 100 seconds.
pub(crate) const SLOW_SNAPSHOTS: [&str; 3] =
    [SHORT_LOG[0], SHORT_LOG[1], "--snapshot-rate-limit=10kB"];

/// Makes the third member start receiving a snapshot. Returns the leader's index in `members`.
pub(crate) fn start_slow_snapshot(cluster: &mut Cluster) -> usize {
    let leader = leave_behind(cluster, 2, 4);
    cluster.members[2].spawn();
    cluster.members[2].wait_for_log(&["receiving database snapshot"]);
    leader
}

#[test]
fn a_snapshot_has_no_rate_limit_once_the_quorum_needs_it() {
    // Retry, because a busy disk can stall writes, which lifts the limit too early.
    let (mut cluster, leader) = eventually(WAIT_MAX, "a snapshot that stays limited", || {
        let mut cluster = Cluster::start_with(3, &SLOW_SNAPSHOTS);
        let leader = start_slow_snapshot(&mut cluster);
        write_past_a_trim(&mut cluster.members[leader]);
        let is_limited = cluster.members[2].snapshots_applied() == 0;
        is_limited.then_some((cluster, leader)).ok_or("it arrived while the quorum was complete")
    });
    cluster.members[1 - leader].kill();
    put_megabytes(&cluster.members[leader], 0..1);
}

/// Applies `damage` to the engine files that hold values from [`put_megabytes`].
fn damage_files(member: &Member, damage: fn(&Path) -> io::Result<()>) {
    let files = fs::read_dir(member.data_dir.join("member/lsm/tree-1/tables"));
    for entry in files.expect("the engine exists").flatten() {
        if entry.metadata().is_ok_and(|it| it.len() > 1_000_000) {
            damage(&entry.path()).expect("the file is writable");
        }
    }
}

fn overwrite_value(path: &Path) -> io::Result<()> {
    fs::File::options().write(true).open(path)?.write_all_at(b"damage", 500_000)
}

#[test]
fn a_leader_with_a_damaged_or_missing_file_leaves_the_snapshot_to_another_voter() {
    for damage in [overwrite_value, |path: &Path| fs::remove_file(path)] {
        let mut cluster = Cluster::start_with(3, &SHORT_LOG);
        let leader = leave_behind(&mut cluster, 2, 4);
        damage_files(&cluster.members[leader], damage);
        cluster.members[2].start();
        assert_eq!(count_lines(&mut cluster.members[2], "falling back to records"), 0);
        let damaged = &mut cluster.members[leader];
        damaged.wait_for_log(&["cannot read its snapshot"]);
        damaged.wait_for_log(&["leadership transfer finished"]);
        assert!(!damaged.wait_for_exit().success());
        damaged.kill();
        cluster.wait_for_same_hashes();
    }
}

/// Starts a cluster whose third member has damaged values that nothing reads. Returns it with its
/// revision.
fn with_hidden_damage(megabytes: usize) -> (Cluster, i64) {
    let mut cluster = Cluster::start(3);
    let revision = put_megabytes(&cluster.members[0], 0..megabytes);
    cluster.wait_for_same_hashes();
    // After these steps, no background merge is pending, and the caches are empty.
    cluster.own_etcdctl().with_long_timeout().run(&[
        "compaction",
        "--physical",
        &revision.to_string(),
    ]);
    cluster.own_etcdctl().with_long_timeout().run(&["defrag"]);
    cluster.members[2].restart();
    damage_files(&cluster.members[2], overwrite_value);
    let revision = put_megabytes(&cluster.members[0], megabytes..megabytes + 1);
    (cluster, revision)
}

#[test]
fn damage_is_detected_after_a_compaction_that_computes_no_hash() {
    let (mut cluster, revision) = with_hidden_damage(18);
    cluster.own_etcdctl().with_long_timeout().run(&["compaction", &revision.to_string()]);
    let damaged = &mut cluster.members[2];
    assert!(!damaged.wait_for_log(&["finished scheduled compaction"]).contains(r#""hash""#));
    damaged.wait_for_log(&["its checksum is wrong"]);
    assert!(!damaged.wait_for_exit().success());
    cluster.members[0].wait_for_log(&["finished scrubbing the store"]);
}

#[test]
fn doctor_reports_a_member_whose_hash_finds_damage() {
    let (mut cluster, _) = with_hidden_damage(3);
    let report = Report::run(&cluster.own_etcdctl(), &[]).expect("two members respond");
    report.check_mentions("member-down", "m2");
    cluster.members[2].wait_for_log(&["its checksum is wrong"]);
    assert!(!cluster.members[2].wait_for_exit().success());
}

#[test]
fn snapshots_to_and_from_redb_use_records() {
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &SHORT_LOG);
    cluster.members[2].add_flag("--backend=redb".to_owned());
    cluster.start_all();
    exchange_records_with_last_member(&mut cluster);
}

fn exchange_records_with_last_member(cluster: &mut Cluster) {
    for (sender, receiver) in [(2, 1), (0, 2)] {
        cluster.make_leader(sender);
        leave_behind(cluster, receiver, 3);
        cluster.members[receiver].start();
        cluster.wait_for_same_hashes();
        assert!(cluster.members[receiver].snapshots_applied() > 0);
    }
    cluster.members[0].wait_for_log(&["sending database snapshot", r#""format":"records""#]);
}

#[derive(Clone, Copy)]
enum ConnectionFault {
    /// Both sides see the connection close.
    Break,
    /// Nothing is forwarded any more, and the connection stays open.
    Silence,
}

/// Forwards the connections at `from` to `to`. Each gets `fault` once its client has sent `bytes`.
fn forward_until_fault(from: &str, to: String, bytes: u64, fault: ConnectionFault) {
    let listener = TcpListener::bind(from).expect("the member has released its port");
    let forward = move |client: &TcpStream, server: &TcpStream| {
        let is_silent = AtomicBool::new(false);
        let close = || {
            if !is_silent.load(Ordering::Relaxed) {
                // Either side may have closed its connection already.
                drop([client, server].map(|socket| socket.shutdown(Shutdown::Both)));
            }
        };
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut buffer = [0; 16 << 10];
                let mut client = client;
                let mut server = server;
                while let Ok(length @ 1..) = server.read(&mut buffer)
                    && !is_silent.load(Ordering::Relaxed)
                    && client.write_all(&buffer[..length]).is_ok()
                {}
                close();
            });
            let copied = io::copy(&mut client.take(bytes), &mut &*server);
            if matches!(fault, ConnectionFault::Silence) && copied.is_ok_and(|it| it == bytes) {
                is_silent.store(true, Ordering::Relaxed);
                // Keep the sockets until the client gives up.
                drop(io::copy(&mut &*client, &mut io::sink()));
            }
            close();
        });
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(&to) else { continue };
            thread::spawn(move || forward(&client, &server));
        }
    });
}

#[test]
fn a_compaction_hashes_a_large_store_only_if_a_voter_enables_the_hash_check() {
    let mut cluster = Cluster::start(2);
    let is_hashed = |cluster: &mut Cluster, keys: Range<usize>| {
        let revision = put_megabytes(&cluster.members[0], keys).to_string();
        cluster.own_etcdctl().with_long_timeout().run(&["compaction", &revision]);
        let revision = format!(r#""compact-revision":{revision},"#);
        let line = cluster.members[0].wait_for_log(&["finished scheduled compaction", &revision]);
        line.contains(r#""hash""#)
    };
    assert!(is_hashed(&mut cluster, 0..1));
    assert!(!is_hashed(&mut cluster, 1..20));
    cluster.members[1].add_flag("--feature-gates=CompactHashCheck=true".to_owned());
    cluster.members[1].restart();
    assert!(is_hashed(&mut cluster, 0..1));
}
