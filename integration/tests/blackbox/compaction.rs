//! Tests that a member compacts its history automatically, logs the same lines as etcd, and follows
//! the compaction flags.

use integration::{Cluster, Server, Tools, WAIT_MAX, eventually};

use crate::debug::metric;

/// Writes keys up to revision 4, and waits until the member has compacted to it. Returns the log
/// lines of this compaction, and the settings that the member logs at startup.
fn compact(server: &Server) -> Vec<String> {
    let mut cluster = Cluster::start_server(server, 1, &["--auto-compaction-retention=1s"]);
    let etcdctl = cluster.etcdctl("3.5.1");
    for value in ["1", "2", "3"] {
        etcdctl.run(&["put", "key", value]);
    }
    let completed = ["completed auto periodic compaction", "\"revision\":4,"];
    cluster.members[0].wait_for_log(&completed);
    let error = etcdctl.try_run(&["get", "key", "--rev=3"]).expect_err("the revision is compacted");
    assert!(error.contains("required revision has been compacted"), "{error}");
    assert_eq!(etcdctl.run(&["get", "key", "--rev=4"]), "key\n3\n");

    let lines = cluster.members[0].process().lines();
    let settings = lines.iter().find_map(|line| line.split_once("\"auto-compaction-mode\""));
    let (settings, _) = settings
        .and_then(|(_, rest)| rest.split_once(",\"discovery-token\""))
        .expect("the member logs its settings");
    let is_this_compaction =
        |line: &&String| line.contains("auto periodic") && line.contains(completed[1]);
    let compaction = lines.iter().filter(is_this_compaction).map(|line| {
        ["ts", "caller", "took"]
            .into_iter()
            .fold(line.clone(), |line, field| without_value(&line, field))
    });
    compaction.chain([settings.to_owned()]).collect()
}

/// Removes the value of a field that differs between runs from a log line.
fn without_value(line: &str, field: &str) -> String {
    let Some((before, value)) = line.split_once(&format!("\"{field}\":\"")) else {
        return line.to_owned();
    };
    let (_, after) = value.split_once('"').expect("the value has an end");
    format!("{before}\"{field}\":{after}")
}

#[test]
fn periodic_compaction_works_and_logs_as_in_etcd() {
    let ours = compact(Server::under_test());
    let theirs = compact(&Server::at(Tools::installed().etcd_3_7()));
    assert_eq!(ours, theirs);
    assert_eq!(ours.len(), 3, "{ours:#?}");
    println!("{}", ours.join("\n"));
}

#[test]
fn the_batch_limit_and_sleep_interval_are_configurable() {
    let flags = ["--compaction-batch-limit=5", "--compaction-sleep-interval=1h"];
    let cluster = Cluster::start_with(1, &flags);
    let mut client = cluster.client();
    let mut write = || {
        for _ in 0..50 {
            client.put("key", "value").expect("the member serves");
        }
    };
    let compaction_metric =
        |name| metric(&cluster, &format!("etcd_debugging_mvcc_db_compaction_{name}"));
    let steps = || compaction_metric("pause_duration_milliseconds_count");
    write();
    cluster.etcdctl("3.5.1").run(&["compact", "50"]);
    eventually(WAIT_MAX, "a step", || if steps() > 0.0 { Ok(()) } else { Err("none") });
    write();
    assert_eq!(steps(), 1.0);
    assert!(compaction_metric("keys_total") <= 5.0);
}
