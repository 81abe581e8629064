//! Runs the commands of the tutorial, the deployment guides and the disaster recovery runbook, as
//! they are written.

mod machines;
mod transcript;

use self::machines::Machines;

const RUNBOOK: &str = "operations/disaster-recovery.md";
const STANDBY: &str = "operations/standby.md";
const MEMBERS: &str = "operations/members.md";

const WRITE_KEYS: &str = "etcdctl put /app/color blue && etcdctl put /app/size 10";
const CHECK_KEYS: &str = "etcdctl get /app/color --print-value-only | grep -x blue";
const LOSE_MACHINE: &str = "systemctl stop etcdd && rm -r /var/lib/etcdd /etc/etcdd/machine";

/// Sets up the cluster from the static cluster guide, with two keys at revision 3.
fn static_cluster() -> Machines {
    let mut machines = Machines::new();
    machines.follow_page("guide/static-cluster.md");
    // Until a new cluster has set its command level, it has no timeline.
    machines.run("m1", "until etcdctl upgrade status | grep 'next: nothing'; do :; done");
    machines.run("m1", WRITE_KEYS);
    machines.run("all", CHECK_KEYS);
    machines
}

fn init_cluster() -> Machines {
    let mut machines = Machines::new();
    machines.follow_page("guide/production.md");
    machines.run("m1", WRITE_KEYS);
    machines
}

#[test]
fn the_tutorial_works() {
    Machines::new().follow_page("guide/tutorial.md");
}

#[test]
fn deleted_keys_are_recovered_and_alarms_are_cleared() {
    let mut machines = static_cluster();
    machines.run("m1", "etcdctl del /app/ --prefix");
    machines.follow_section("operations/rollback.md", "Find and undo a change");
    for (alarm, member, heading) in [
        ("NOSPACE", 0x6304_4e73_c12f_33cd_u64, "The database is full"),
        ("CORRUPT", 0x2612_9ddf_4653_84ed, "The CORRUPT alarm is raised"),
    ] {
        let curl = "curl --fail --cacert ca.crt --cert root.crt --key root.key";
        let request = format!(r#"{{"action":"ACTIVATE","memberID":"{member}","alarm":"{alarm}"}}"#);
        machines.run(
            "m1",
            &format!("{curl} https://127.0.0.1:2379/v3/maintenance/alarm -d '{request}'"),
        );
        machines.run("m1", "! etcdctl put probe 1");
        machines.follow_section(RUNBOOK, heading);
        machines.run("m1", "etcdctl put probe 1");
    }
    machines.run("all", CHECK_KEYS);
}

#[test]
fn a_lost_member_is_replaced() {
    let mut machines = static_cluster();
    machines.follow_section(RUNBOOK, "Replace a member of a static cluster");
    machines.follow_section(MEMBERS, "Add a member");
    machines.follow_section(MEMBERS, "Restart a member");
    machines.run("all", CHECK_KEYS);
    machines.follow_section(MEMBERS, "Remove a member");
}

#[test]
fn a_partition_that_is_mistaken_for_a_lost_quorum_is_resolved() {
    let mut machines = static_cluster();
    machines.run("m1", "ip link set eth0 down");
    machines.follow_section(RUNBOOK, "Force a static cluster");
    machines.run("all", CHECK_KEYS);
    machines.run("m2", "etcdctl put /app/order 42");
    machines.run("m1", "ip link set eth0 up");
    machines.run("m2", "etcdctl endpoint health --endpoints 10.0.0.1:2379");
    machines.run("m3", "etcdctl endpoint health --endpoints 10.0.0.1:2379");
    machines.follow_section(RUNBOOK, "Split brain");
    for old in ["m2", "m3"] {
        machines.run(old, "(! systemctl start etcdd) | grep 'this member is fenced'");
    }
    machines.follow_section(RUNBOOK, "Keep the old side instead");
}

#[test]
fn a_static_cluster_is_salvaged_and_restored() {
    let mut machines = static_cluster();
    machines.run("m1", "mkdir /mnt/backups && etcdctl backup save /mnt/backups/etcdd");
    machines.run("all", "systemctl stop etcdd && rm -r /var/lib/etcdd/member/wal");
    machines.follow_section(RUNBOOK, "The only copy is damaged");
    machines.follow_section(RUNBOOK, "Restore from a backup");
    machines.follow_section(RUNBOOK, "Restore a static cluster");
    machines.run("all", CHECK_KEYS);
}

#[test]
fn an_init_cluster_survives_lost_machines() {
    let mut machines = init_cluster();
    machines.run("m3", LOSE_MACHINE);
    machines.follow_section(RUNBOOK, "Replace a machine from `etcdd init`");
    machines.run("all", CHECK_KEYS);
    machines.run("m2", LOSE_MACHINE);
    machines.run("m3", LOSE_MACHINE);
    machines.follow_section(RUNBOOK, "Force a cluster from `etcdd init`");
    machines.follow_section(RUNBOOK, "Replace a machine from `etcdd init`");
    machines.run("m3", CHECK_KEYS);
}

#[test]
fn an_init_cluster_is_restored() {
    let mut machines = init_cluster();
    machines.run(
        "m1",
        "etcdctl backup save /mnt/backups/etcdd --encrypt-to $(age-keygen -y etcdd-backups.key)",
    );
    machines.follow_section(RUNBOOK, "Restore from a backup");
    machines.follow_section(RUNBOOK, "Restore a cluster from `etcdd init`");
    machines.run("all", CHECK_KEYS);
}

#[test]
fn every_section_of_the_runbook_has_a_test() {
    for step in transcript::steps(RUNBOOK) {
        assert!(include_str!("docs.rs").contains(&format!("\"{}\"", step.heading)), "{step:?}");
    }
}

#[test]
fn a_standby_is_promoted_and_the_first_site_returns_twice() {
    let mut machines = Machines::new();
    machines.run("m1", "install -d -o etcdd /mnt/backups");
    machines.run("m1", "etcdd init --voters=1 -- --backup-target=/mnt/backups");
    machines.run("m1", WRITE_KEYS);
    machines.follow_section(STANDBY, "Add a standby");
    machines.run("m3", CHECK_KEYS);
    machines.run("m1", "ip link set eth0 down && etcdctl put /app/color lost");
    machines.follow_section(STANDBY, "Promote the standby");
    machines.run("m1", "ip link set eth0 up");
    machines.run("m3", "until (etcdctl doctor || true) | grep split-brain; do sleep 1; done");
    machines.follow_section(STANDBY, "Return to the first site");
    machines.run("m3", "until etcdctl get /app/color; do sleep 1; done");

    machines.run("m1", "systemctl stop etcdd");
    machines.run("m3", "etcdd promote && etcdctl put /app/again 1");
    machines.follow_section(STANDBY, "Return to the first site");
    machines.run("m3", "until etcdctl get /app/color; do sleep 1; done");
    machines.follow_section(STANDBY, "Replace the lost CAs");
    machines.run("m1", CHECK_KEYS);
    machines.run("m1", "etcdctl get /app/again | grep 1 && etcdctl backup verify");
}
