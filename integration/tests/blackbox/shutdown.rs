//! Tests graceful shutdown on SIGTERM and SIGINT, including leadership transfer and restarts under
//! load.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::thread;

use integration::{Client, Cluster, Consistency, Load, Server, WAIT_MAX, eventually};
use prost::Message;
use proto::etcdserverpb::DeleteRangeRequest;
use proto::v3lockpb::LockRequest;
use rustix::process::Signal;

#[test]
fn a_member_exits_cleanly_on_a_signal() {
    let mut cluster = Cluster::start(1);
    for signal in [Signal::TERM, Signal::INT] {
        let mut client = cluster.client();
        client.put("kept", "over the end").expect("put");
        // An open watch must not delay the member's shutdown.
        let watch = cluster.etcdctl("3.5.1").spawn(&["watch", "kept", "--rev=1"]);
        watch.wait_for_line("over the end", WAIT_MAX).expect("an event");
        let member = &mut cluster.members[0];
        member.process().signal(signal);
        let status = member.wait_for_exit();
        assert!(is_expected_exit(status, signal), "{status}");
        cluster.start_all();
        let kept = cluster.client().get("kept", Consistency::Linearizable);
        assert!(matches!(kept, Ok(Some(_))), "{kept:?}");
    }
    println!("a member exits cleanly on SIGTERM and SIGINT, and keeps its data");
}

#[test]
fn a_lock_call_can_finish_while_its_member_stops() {
    let mut cluster = Cluster::start(3);
    cluster.make_leader(0);
    let mut holder = cluster.members[0].client();
    holder.put("lock/holder", "").expect("put");
    let mut waiter = Client::with_timeout(cluster.endpoints()[1..2].to_vec(), WAIT_MAX);
    let lock = LockRequest { name: "lock".into(), lease: 0 }.encode_to_vec();
    let waiting = thread::spawn(move || waiter.send("/v3lockpb.Lock/Lock", &lock));
    eventually(WAIT_MAX, "the waiter's key", || {
        match holder.prefix("lock/", Consistency::Linearizable) {
            Ok((_, keys)) if keys.len() == 2 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    cluster.members[1].process().terminate();
    cluster.members[1].wait_for_log(&["closing etcd server"]);
    let unlock = DeleteRangeRequest { key: "lock/holder".into(), ..Default::default() };
    holder.send("/etcdserverpb.KV/DeleteRange", &unlock.encode_to_vec()).expect("delete");
    waiting.join().expect("no panic").expect("the waiter gets the lock");
}

#[test]
fn a_leader_transfers_leadership_before_it_exits() {
    let mut cluster = Cluster::start(3);
    let load = Load::start("load", cluster.endpoints(), 4);
    for _ in 0..3 {
        load.wait_for_more(100);
        // A leader abandons a transfer after an election timeout, so a slow round is retried.
        eventually(WAIT_MAX, "a successor before the leader exits", || {
            cluster.start_all();
            let leader = cluster.leader();
            let id = cluster.member_id(leader);
            let status = cluster.terminate(leader);
            assert!(is_expected_exit(status, Signal::TERM), "{status}");
            for (position, status) in cluster.statuses()? {
                if [0, id].contains(&status.leader) {
                    return Err(format!("no successor is known: {status:?}"));
                }
                let written = cluster.members[position].client().put("first", "1");
                written.map_err(|failure| failure.to_string())?;
            }
            Ok(())
        });
        load.wait_for_more(20);
        cluster.start_all();
    }
    let ledger = load.finish();
    cluster.check_same_data();
    for member in &cluster.members {
        ledger.check("load/", &mut member.client(), Consistency::Serializable);
    }
    println!("a leader transfers its leadership before it exits; {} writes", ledger.len());
}

#[test]
fn a_full_cluster_restart_loses_no_writes() {
    let mut cluster = Cluster::start(3);
    let load = Load::start("load", cluster.endpoints(), 4);
    load.wait_for_more(200);
    let statuses = thread::scope(|scope| {
        let members = cluster.members.iter_mut();
        let threads: Vec<_> = members.map(|member| scope.spawn(|| member.terminate())).collect();
        threads.into_iter().map(|handle| handle.join().expect("an end")).collect::<Vec<_>>()
    });
    for status in statuses {
        assert!(is_expected_exit(status, Signal::TERM), "{status}");
    }
    cluster.start_all();
    load.wait_for_more(50);
    let ledger = load.finish();
    cluster.check_only_writes(&ledger);
    println!("three members are stopped together and restarted; {} writes", ledger.len());
}

#[test]
fn a_rolling_restart_under_load_loses_no_writes() {
    let mut cluster = Cluster::start(3);
    let load = Load::start("load", cluster.endpoints(), 4);
    for position in 0..3 {
        load.wait_for_more(50);
        cluster.terminate(position);
        load.wait_for_more(20);
        cluster.members[position].start();
        eventually(WAIT_MAX, "its health", || {
            match cluster.members[position].client().http_get("health") {
                Ok((200, _)) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }
    let ledger = load.finish();
    cluster.check_only_writes(&ledger);
    println!("each member in turn is stopped and restarted; {} writes", ledger.len());
}

/// Returns whether a member has the expected exit status after a signal. etcdd exits with 0. etcd
/// is terminated by the signal, which a shell reports as 143 or 130.
fn is_expected_exit(status: ExitStatus, signal: Signal) -> bool {
    if Server::under_test().is_etcdd() {
        status.success()
    } else {
        status.signal() == Some(signal.as_raw())
    }
}
