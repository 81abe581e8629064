//! Tests machine names, address changes with `etcdd move`, and the checks that `etcdd init` and
//! `etcdd join` run.

use std::fs;
use std::process::Command;

use harness::{READY_LINE, until};
use integration::{Machine, Process, Server, WAIT_MAX, eventually, succeed};

use super::{check_fails, new_token, spawn_in_terminal, three_machines, wait_for_roles};

#[test]
fn a_machine_moves_with_its_member_and_another_one_replaces_it() {
    let ([a, mut b, mut c], _) = three_machines(&[]);
    let etcdctl = a.etcdctl();
    let mut same_name = Machine::new("c");
    let id = || etcdctl.json(&["autopilot", "status"])["members"][2]["id"].clone();
    let old_id = id();
    c.change_address();
    Process::spawn(&mut c.command(&["move"]), None).wait_for_line("still runs", WAIT_MAX).unwrap();
    b.stop();
    c.spawn(&["move", "--timeout=0s"]).wait_for("no quorum");
    b.spawn(&["join"]).wait_for(READY_LINE);
    c.spawn(&["move"]);
    until("the new address", || etcdctl.run(&["member", "list"]).contains(&c.host));
    c.spawn(&["move"]).wait_for(READY_LINE);
    wait_for_roles(&c.etcdctl(), "a b c", "");
    assert_eq!(id(), old_id);

    let token = new_token(&etcdctl);
    same_name.check_rejected(&["join", &token], "add --replace");
    same_name.check_rejected(&["join", &token, "--replace"], "still runs");
    c.stop();
    same_name
        .check_rejected(&["join", &token, "--replace", "--", "--backup-interval=x"], "interval");
    same_name.spawn(&["join", &token, "--replace"]).wait_for(READY_LINE);
    wait_for_roles(&same_name.etcdctl(), "a b c", "");
    assert!(c.spawn(&["join"]).process.take().unwrap().wait(WAIT_MAX).unwrap().success());
}

#[test]
fn a_single_machine_can_move_and_invalid_joins_are_rejected() {
    let [mut a, b, twin, mut c] = ["a", "b", "b", "c"].map(Machine::new);
    a.init(&[]);
    a.stop().change_address().spawn(&["move"]).wait_for("changed the address");
    let token = a.etcdctl().run(&["token", "create"]);
    let printed = succeed(&mut b.command(&["join", &token, "--start=false"]));
    assert!(printed.contains("Two voters tolerate no failure"), "{printed}");
    twin.check_rejected(&["join", &token], "has the name");
    for _ in 0..2 {
        c.spawn(&["join", &token, "--", "--peer-cert-allowed-cn=other"])
            .wait_for("a TLS connection to the peer port fails");
    }
}

#[test]
fn removing_the_old_member_id_of_a_rejoined_machine_fails() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let token = a.init(&["--voters=1", "--", "--strict-reconfig-check=false"]);
    b.spawn(&["join", &token]).wait_for(READY_LINE);
    let etcdctl = a.etcdctl();
    let status = etcdctl.json(&["autopilot", "status"]);
    let id = status["members"][1]["id"].as_str().unwrap();
    eventually(WAIT_MAX, "a promotion", || etcdctl.try_run(&["member", "promote", id]));
    until("a removal", || !etcdctl.run(&["member", "list"]).contains(id));
    wait_for_roles(&etcdctl, "a", "b");
    check_fails(&etcdctl, &format!("member remove {id}"), "member not found");
}

#[test]
fn in_a_terminal_the_log_goes_to_a_file() {
    let a = Machine::new("a");
    let terminal = spawn_in_terminal(&a.command(&["init"]));
    terminal.wait_for_line("etcdd.log", WAIT_MAX).unwrap();
    until("the log", || fs::read_to_string(a.file("etcdd.log")).unwrap().contains(READY_LINE));
    assert!(terminal.lines().len() < 10, "{}", terminal.tail(20));
}

#[test]
fn moving_a_voter_that_the_quorum_needs_requires_force() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let token = a.init(&["--voters=2"]);
    b.spawn(&["join", &token]);
    until("the keys", || b.file("peer-ca.key").exists());
    a.stop().change_address().spawn(&["move", "--timeout=0s"]).wait_for("add --force");
    a.spawn(&["move", "--force", "--address", &b.host, "--port", &b.port.to_string()])
        .wait_for("another machine is registered");
    a.spawn(&["move", "--force"]).wait_for("changed the address");
    wait_for_roles(&b.etcdctl(), "a b", "");
}

#[test]
fn an_init_that_failed_late_does_not_bootstrap_again_after_its_member_has_served() {
    let mut a = Machine::new("a");
    let missing = format!("--token-file={}", a.file("missing/token").display());
    a.spawn(&["init", &missing]).wait_for("cannot write");
    a.spawn(&["join"]).wait_for(READY_LINE);
    until("a leader", || a.file("data/member/lineage.json").exists());
    fs::remove_dir_all(a.stop().file("data")).unwrap();
    a.spawn(&["init"]).wait_for("restore a backup");
}

#[test]
fn all_machines_get_new_addresses() {
    let ([mut a, mut b, mut c], _) = three_machines(&[]);
    a.etcdctl().run(&["put", "key", "precious"]);
    [&mut a, &mut b, &mut c].into_iter().for_each(|it| _ = it.stop().change_address());
    succeed(&mut a.command(&["move", "--force", "--start=false"]));
    a.spawn(&["join", "--", "--force-new-cluster"]).wait_for(READY_LINE);
    let token = a.etcdctl().run(&["token", "create"]);
    b.spawn(&["move", "--timeout=0s"]).wait_for("use `etcdd join` with a token");
    for machine in [&mut b, &mut c] {
        fs::remove_dir_all(machine.file("data")).unwrap();
        machine.spawn(&["join", &token]).wait_for("has moved to");
    }
    wait_for_roles(&a.etcdctl(), "a b c", "");
    assert_eq!(c.etcdctl().run(&["get", "key"]), "key\nprecious\n");
}

/// The routing rules in the network namespace block only one of the two running members, which
/// runs as another user.
#[test]
fn a_move_to_a_port_that_a_firewall_blocks_changes_nothing() {
    let script = r#"
        ip link set lo up && ip rule add pref 9 lookup local && ip rule delete pref 0
        cp "$0" etcdd && chmod 777 .
        setpriv --reuid 65534 ./etcdd init --dir a --address 127.0.0.1 --token-file t &
        ./etcdd join --dir c --name c --address 127.0.0.3 --token-file t --timeout 9m 2> c.log &
        until grep -qs "$1" c.log; do sleep 0.1; done
        ./etcdd join --dir b --name b --address 127.0.0.2 --token-file t --timeout 9m --start=false
        cp b/credential.json before
        for port in 3380 3379; do
            ip rule add pref 1 uidrange 65534-65534 dport $port prohibit
            ./etcdd move --dir b --port 3379 --start=false && exit 1
            cmp b/credential.json before && ip rule delete pref 1
        done
        ./etcdd move --dir b --port 3379 --start=false
    "#;
    let dir = tempfile::tempdir().unwrap();
    let mut shell = Command::new("unshare");
    shell
        .args(["--net", "--pid", "--kill-child", "sh", "-ec", script])
        .arg(&Server::under_test().path)
        .arg(READY_LINE);
    let output = harness::output(shell.current_dir(&dir), "", WAIT_MAX);
    let [stdout, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert!(output.status.success() && stdout.contains("has moved to"), "{errors}");
    for port in [3380, 3379] {
        assert!(errors.contains(&format!("cannot reach 127.0.0.2 at port {port}")), "{errors}");
    }
}
