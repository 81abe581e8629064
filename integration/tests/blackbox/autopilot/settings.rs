//! Tests `etcdctl config`, which changes cluster-wide settings at runtime, and the flags that
//! joining and restored machines inherit.

use std::fs;

use harness::{READY_LINE, free_address, until};
use integration::{Machine, succeed};
use serde_json::json;
use tempfile::TempDir;

use super::identities::TlsClient;
use super::{
    RECIPIENT, append_setting, check_fails, identity_files, new_token, put_and_wait_for_backup,
    run_for_stderr, run_interactive, wait_for_line,
};
use crate::disk_full::Disk;

const QUOTA: &str = "quota-backend-bytes";

fn config_value(machine: &Machine, name: &str) -> String {
    let rows = machine.etcdctl().json(&["config", "get", name]);
    assert!(rows[1].is_null(), "{rows}");
    rows[0]["value"].as_str().expect("a text").to_owned()
}

#[test]
fn the_quota_compaction_and_sans_change_without_a_restart() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let token = a.init(&["--voters=1", "--", "--quota-backend-bytes=500000"]);
    b.spawn(&["join", &token, "--tls-san=b.example"]).wait_for(READY_LINE);
    let etcdctl = b.etcdctl();
    let large = "x".repeat(600_000);
    assert!(etcdctl.try_run_with_input(&["put", "key"], &large).unwrap_err().contains("space"));
    let report = String::from_utf8(etcdctl.output(&["doctor"], "").stdout).unwrap();
    for text in ["--tls-san differs", "config set quota-backend-bytes=1000000"] {
        assert!(report.contains(text), "{report}");
    }
    assert_eq!(
        etcdctl.json(&["config", "set", QUOTA, "9000000"]),
        json!([{ "name": QUOTA, "value": "9000000", "source": "cluster", "members": "a, b" }])
    );
    etcdctl.run(&["alarm", "disarm"]);
    etcdctl.run_with_input(&["put", "key"], &large);
    assert_eq!(etcdctl.json(&["endpoint", "status"])[0]["Status"]["dbSizeQuota"], 9_000_000);
    check_fails(&etcdctl, "config unset quota-backend-bytes", "would stop all writes");
    check_fails(
        &etcdctl,
        "config set quota-backend-bytes=9 tls-san=c.example",
        "nothing was changed",
    );

    etcdctl.run(&[
        "config",
        "set",
        "auto-compaction-retention=1s",
        "tls-san=*.lb.example",
        "--yes",
    ]);
    until("a compaction", || {
        etcdctl.try_run(&["get", "key", "--rev=1"]).is_err_and(|it| it.contains("compacted"))
    });
    let mut c = Machine::new("c");
    c.spawn(&["join", &new_token(&etcdctl), "--tls-san=c.example"]).wait_for("overrides --tls-san");
    let mut user = TlsClient::issue(&a, "user", &["--prefix=app/"]);
    user.0.server_name = Some("one.lb.example".into());
    until("the SAN", || user.can_put(&a) && user.can_put(&b));
    etcdctl.run(&["config", "unset", "auto-compaction-retention", "tls-san", "--yes"]);
    until("the former SANs", || !user.can_put(&b));
    a.spawn(&["init"]).wait_for(READY_LINE);
    assert_eq!(
        [QUOTA, "auto-compaction-retention"].map(|it| config_value(&a, it)),
        ["9000000", "1h0m0s"]
    );
    b.stop();
    check_fails(&a.etcdctl(), "config get", "values of some members are unknown");
}

#[test]
fn joins_and_restores_use_the_current_values_but_a_drill_has_its_own_target() {
    let [mut a, mut b, mut drill] = ["a", "b", "c"].map(Machine::new);
    let dirs = [(); 3].map(|()| TempDir::new().unwrap());
    let [first, second, own] = dirs.each_ref().map(|it| it.path().to_str().unwrap());
    let metrics = format!("--listen-metrics-urls=http://{}", free_address());
    let token = a.init(&["--voters=1", "--", "--quota-backend-bytes=500000", &metrics]);
    append_setting(&a, "ETCD_QUOTA_BACKEND_BYTES=7000000");
    a.spawn(&["init"]).wait_for(READY_LINE);
    let etcdctl = a.etcdctl();
    etcdctl.run_with_input(&["put", "large"], &"x".repeat(600_000));
    check_fails(
        &etcdctl,
        &format!("config set backup-target={first}/missing"),
        "nothing was changed",
    );
    check_fails(
        &etcdctl,
        &format!("config set backup-target={first} backup-encrypt-to=age1x"),
        "nothing was changed",
    );
    etcdctl.run(&["config", "set", &format!("backup-target={first}"), "backup-interval=1s"]);
    put_and_wait_for_backup(&etcdctl, "key", first);
    let changes = [format!("backup-target={second}"), format!("backup-encrypt-to={RECIPIENT}")];
    etcdctl.run(&["config", "set", &changes[0], &changes[1], "tls-san=lb.example"]);
    b.spawn(&["join", &token]).wait_for(READY_LINE);
    put_and_wait_for_backup(&b.etcdctl(), "key", second);
    assert_eq!([QUOTA, "backup-target"].map(|it| config_value(&b, it)), ["7000000", second]);
    check_fails(&etcdctl, "config unset backup-encrypt-to", "has encrypted backups");
    let mut user = TlsClient::issue(&a, "root", &[]);
    assert!(!user.request(&a, "GET /metrics", "").unwrap().contains(second));

    a.process = None;
    b.process = None;
    let [key, _] = identity_files(a.dir.path());
    let before = etcdctl.run(&["backup", "list", second]);
    drill.init(&["--restore", second, "--identity-file", &key, "--", "--backup-target", own]);
    user.0.server_name = Some("lb.example".into());
    assert!(user.can_put(&drill));
    wait_for_line(&etcdctl, &["backup", "list", own], &["encrypted"]);
    assert_eq!([QUOTA, "backup-target"].map(|it| config_value(&drill, it)), ["7000000", own]);
    assert_eq!(etcdctl.run(&["backup", "list", second]), before);

    fs::remove_dir_all(a.file("data")).unwrap();
    a.init(&["--restore", second, "--identity-file", &key]);
    put_and_wait_for_backup(&etcdctl, "key", second);
}

#[test]
fn flags_merge_with_the_defaults_and_a_damaged_configuration_is_reported() {
    let mut a = Machine::new("a");
    a.check_rejected(&["init", "--", "--auto-compaction-mode=revision"], "number of revisions");
    let gates = "--feature-gates=LeaseCheckpoint=true,CompactHashCheck=false";
    succeed(&mut a.command(&["init", "--start=false", "--", gates]));
    let text = fs::read_to_string(a.file("etcdd.conf")).unwrap();
    assert!(
        text.contains("\"InitialCorruptCheck=true,LeaseCheckpoint=true,CompactHashCheck=false\"")
    );
    for damaged in ["", "ETCD_LOG_LEVEL=info\n"] {
        fs::write(a.file("etcdd.conf"), damaged).unwrap();
        a.spawn(&["init"]).wait_for("is incomplete");
        assert!(!a.process.take().unwrap().wait(integration::WAIT_MAX).unwrap().success());
    }
    fs::copy(a.file("etcdd.conf.orig"), a.file("etcdd.conf")).unwrap();
    a.spawn(&["init"]).wait_for(READY_LINE);
}

#[test]
fn a_backup_that_does_not_fit_on_the_data_disk_uses_the_spill_directory() {
    let disk = Disk::of_size("96m");
    let target = TempDir::new().unwrap();
    let mut a = Machine::new("a");
    let target = target.path().to_str().unwrap();
    let wal_dir = format!("--wal-dir={}", a.dir.path().join("wal").display());
    a.init(&[&format!("--data-dir={}", disk.path().display()), "--", &wal_dir]);
    let etcdctl = a.etcdctl();
    for _ in 0..80 {
        etcdctl.run_with_input(&["put", "key"], &"x".repeat(1 << 20));
    }
    etcdctl.run(&["config", "set", &format!("backup-target={target}"), "backup-interval=1s"]);
    a.wait_for("see --backup-spill-dir");
    append_setting(&a, &format!("ETCD_BACKUP_SPILL_DIR={}", a.dir.path().display()));
    a.spawn(&["init"]).wait_for(READY_LINE);
    put_and_wait_for_backup(&etcdctl, "last", target);
}

#[test]
fn a_destructive_or_insecure_setting_warns_before_it_is_applied() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let dirs = [(); 2].map(|()| TempDir::new().unwrap());
    let [target, other] = dirs.each_ref().map(|it| it.path().to_str().unwrap());
    let token =
        a.init(&["--voters=1", "--", "--backup-target", target, "--backup-encrypt-to", RECIPIENT]);
    b.spawn(&["join", &token, "--tls-san=b.example"]).wait_for(READY_LINE);
    let etcdctl = a.etcdctl();
    let (has_changed, transcript) =
        run_interactive(&etcdctl, "config set tls-san=lb.example", &[""]);
    assert!(
        !has_changed && transcript.contains("on b, the server certificate drops b.example"),
        "{transcript}"
    );
    assert!(run_interactive(&etcdctl, "config set tls-san=lb.example", &["y"]).0);
    for change in ["unset tls-san", "set backup-target="] {
        check_fails(&etcdctl, &format!("config {change}"), "pass --yes");
    }
    for (change, warning) in [
        ("unset tls-san --yes", "drops lb.example"),
        ("set tls-san= --yes", "drops b.example"),
        ("set auto-compaction-retention=1m", "1m0s of history instead of 1h0m0s"),
        ("set quota-backend-bytes=9000000", "quota of 9000000 bytes"),
        ("set backup-keep-for=1h", "kept for 1h0m0s instead of 168h0m0s"),
    ] {
        let stderr = run_for_stderr(&etcdctl, &format!("config {change}"));
        assert!(stderr.contains(warning), "{change}: {stderr}");
    }
    assert_eq!(run_for_stderr(&etcdctl, "config set backup-keep-for=2h backup-interval=1s"), "");

    for key in ["one", "two", "three"] {
        put_and_wait_for_backup(&etcdctl, key, target);
    }
    assert!(run_for_stderr(&etcdctl, "config set backup-target= --yes").contains("backups stop"));
    let plain = format!("config set backup-encrypt-to= backup-target={other}");
    check_fails(&etcdctl, &plain, "not encrypted");
    run_for_stderr(&etcdctl, "config unset backup-target");
    for (line, why) in
        [("config set backup-keep-for=1s", "): from backup 1 of"), (&plain, "not encrypted")]
    {
        let before = etcdctl.run(&["config", "get"]);
        check_fails(&etcdctl, line, why);
        assert_eq!(etcdctl.run(&["config", "get"]), before);
        assert!(run_for_stderr(&etcdctl, &format!("{line} --yes")).contains(why));
    }
}
