//! Tests that `etcdctl downgrade` lowers the cluster version, and that cancelling the downgrade
//! raises it again.

use integration::{Client, Cluster, WAIT_MAX, eventually};

#[test]
fn a_downgrade_is_enabled_survives_a_restart_and_is_cancelled() {
    let mut cluster = Cluster::start(1);
    let etcdctl = cluster.own_etcdctl();
    let peer = Client::new(vec![cluster.members[0].peer_url.clone()]);
    let wait_for = |path: &str, text: &str| {
        eventually(WAIT_MAX, text, || match peer.http_get(path) {
            Ok((200, page)) if page.contains(text) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    let succeeds = |action: &str, version: &str| {
        let expected = format!("Downgrade {action} success, cluster version {version}\n");
        assert_eq!(etcdctl.run(&["downgrade", action, "3.6"]), expected);
    };
    wait_for("version", r#""etcdcluster":"3.7.0""#);
    succeeds("validate", "3.7");
    wait_for("downgrade/enabled", "false");
    succeeds("enable", "3.7");
    cluster.members[0].wait_for_log(&["ready to downgrade"]);
    cluster.terminate(0);
    cluster.start_all();
    wait_for("downgrade/enabled", "true");
    let status = etcdctl.json(&["endpoint", "status"]);
    assert_eq!(status[0]["Status"]["downgradeInfo"]["targetVersion"], "3.6.0");
    let refusal = etcdctl.try_run(&["downgrade", "enable", "3.5"]).expect_err("one is enabled");
    assert!(refusal.contains("cluster has a downgrade job in progress"), "{refusal}");
    succeeds("cancel", "3.6");
    wait_for("version", r#""etcdcluster":"3.7.0""#);
}
