//! Tests the `etcdctl doctor` findings about the keyspace, its size, and its clients.

use integration::{Client, Cluster, Load, Server, Tools, WAIT_MAX, eventually};

use super::{Report, run_in_shell};
use crate::disk_full::Disk;
use crate::repair::{HASH_CHECK_FLAG, restore_from_snapshots};

pub(super) const QUOTA: &str = "--quota-backend-bytes=4000000";

/// Forty values of this size fill the quota.
const VALUE_BYTES: usize = 100_000;

const LOW_THRESHOLDS: &str = "--threshold=history-revisions=10,prefix-size=500kB,client-rate=5";

#[test]
fn growth_history_large_prefixes_busy_clients_and_a_full_quota_are_reported() {
    let cluster = Cluster::start_with(1, &[QUOTA]);
    let etcdctl = cluster.own_etcdctl();
    let mut client = cluster.client();
    let setup = ["auth-disabled", "no-fault-tolerance", "!dominant-client"];
    Report::wait_for(&etcdctl, &[], &setup);
    let idle = ["!quota-filling", "!history-uncompacted", "!large-prefix"];
    Report::wait_for(&etcdctl, &[LOW_THRESHOLDS], &idle);

    // Little of the quota is used, so only the growth rate can cause `quota-filling`.
    let load = Load::start("load", cluster.endpoints(), 1);
    load.wait_for_more(20);
    let busy = ["quota-filling", "history-uncompacted", "dominant-client"];
    let report = Report::wait_for(&etcdctl, &[LOW_THRESHOLDS, "--interval=500ms"], &busy);
    assert_eq!(report.finding("quota-filling")["severity"], "info", "{:#}", report.0);
    load.finish();

    put_large(&mut client);
    let report = Report::wait_for(&etcdctl, &[LOW_THRESHOLDS], &["large-prefix", "!quota-filling"]);
    report.check_mentions("large-prefix", "large/");
    let revision = eventually(WAIT_MAX, "a status", || client.status()).revision;
    etcdctl.run(&["compaction", &revision.to_string()]);
    Report::wait_for(&etcdctl, &[LOW_THRESHOLDS], &["!history-uncompacted"]);
    Report::wait_for(&etcdctl, &["--threshold=quota-percent=20"], &["quota-filling"]);

    fill_quota(&mut client);
    Report::wait_for(&etcdctl, &[], &["alarm-nospace m0"]).follow("alarm-nospace", "compaction");
    Report::wait_for(&etcdctl, &[], &["!alarm-nospace"]);
    eventually(WAIT_MAX, "a put below the quota", || client.put("again", "written"));
}

/// etcd 3.4 lacks several RPCs and fields that later releases have.
#[test]
fn history_large_prefixes_and_a_full_quota_are_reported_for_etcd_3_4() {
    let cluster = Cluster::start_server(
        &Server::at(Tools::installed().etcd("3.4.23")),
        1,
        &[QUOTA, "--auto-compaction-retention=0"],
    );
    let etcdctl = cluster.own_etcdctl();
    let mut client = cluster.client();
    put_large(&mut client);
    let flags = [LOW_THRESHOLDS, "--threshold=quota-percent=20"];
    let found = ["history-uncompacted", "large-prefix", "quota-filling"];
    Report::wait_for(&etcdctl, &flags, &found).check_mentions("large-prefix", "large/");
    fill_quota(&mut client);
    Report::wait_for(&etcdctl, &[], &["alarm-nospace m0"]);
}

#[test]
fn low_disk_space_is_reported() {
    harness::require_root();
    let disk = Disk::new();
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
    cluster.members[0].data_dir = disk.path().join("data");
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl();
    let flags = ["--threshold=disk-free=100MB"];
    Report::wait_for(&etcdctl, &flags, &["!disk-filling"]);
    disk.fill();
    let report = Report::wait_for(&etcdctl, &flags, &["disk-filling m0"]);
    harness::until("writes are refused", || {
        let report = Report::wait_for(&etcdctl, &flags, &["disk-filling m0"]);
        report.finding("disk-filling")["severity"] == "critical"
    });
    let directory = cluster.members[0].data_dir.to_str().expect("the path is text");
    let usage =
        run_in_shell(&report.command("disk-filling", "df", &[("DATA_DIRECTORY", directory)]));
    assert!(usage.contains("tmpfs"), "{usage}");
    disk.free_space();
    Report::wait_for(&etcdctl, &flags, &["!disk-filling"]);
}

#[test]
fn a_diverged_member_is_reported_and_repaired() {
    let mut cluster = restore_from_snapshots([1, 0, 0], &[]);
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[1..]);
    // So far, the other members' history is a prefix of the first member's. This put makes them
    // diverge.
    eventually(WAIT_MAX, "a put", || etcdctl.try_run(&["put", "other", "value"]));
    Report::wait_for(&etcdctl, &[], &["hashes-differ m0", "!hashes-differ m1", "!alarm-corrupt"]);
    Report::wait_for(&etcdctl, &["--threshold=hash-size=1B"], &["!hashes-differ"]);

    cluster.members[0].add_flag(HASH_CHECK_FLAG.to_owned());
    cluster.members[0].restart();
    cluster.make_leader(0);
    Report::wait_for(&etcdctl, &[], &["alarm-corrupt m0"]).follow("alarm-corrupt", "repair");
    Report::wait_for(&etcdctl, &[], &["!hashes-differ", "!alarm-corrupt"]);
}

#[test]
fn different_hashes_are_repaired_without_an_alarm() {
    let mut cluster = restore_from_snapshots([1, 0, 0], &[]);
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[1..]);
    eventually(WAIT_MAX, "a put", || etcdctl.try_run(&["put", "other", "value"]));
    Report::wait_for(&etcdctl, &[], &["hashes-differ m0"]).follow("hashes-differ", "repair");
    cluster.check_same_data();
    assert_eq!(etcdctl.run(&["get", "key"]), "key\n0\n");
}

/// Fills a quarter of the quota with keys under `large/`.
pub(super) fn put_large(client: &mut Client) {
    let value = "x".repeat(VALUE_BYTES);
    for number in 0..10 {
        eventually(WAIT_MAX, "a put", || client.put(&format!("large/{number}"), &value));
    }
}

/// Overwrites one key until the history has filled the quota.
pub(super) fn fill_quota(client: &mut Client) {
    let value = "x".repeat(VALUE_BYTES);
    eventually(WAIT_MAX, "a full quota", || match client.put("filler", &value) {
        Err(failure) if failure.has_message("database space exceeded") => Ok(()),
        other => Err(format!("{other:?}")),
    });
}
