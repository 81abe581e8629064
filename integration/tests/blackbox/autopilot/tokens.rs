//! Tests when join tokens end.

use std::fs;

use harness::{READY_LINE, until};
use integration::{Machine, succeed};
use serde_json::json;

use super::{RECIPIENT, check_fails, identity_files, new_token, three_machines, wait_for_roles};

#[test]
fn the_first_token_ends_with_the_third_voter_and_a_removal_ends_all_tokens() {
    let ([a, mut b, mut c], first) = three_machines(&[]);
    let etcdctl = a.etcdctl();
    let [mut d, e, f] = ["d", "e", "f"].map(Machine::new);
    d.check_rejected(&["join", &first], "is used up");
    assert_eq!(etcdctl.json(&["token", "list"]), json!([]));
    // A container reruns its first command.
    b.stop().spawn(&["join", &first]).wait_for(READY_LINE);
    wait_for_roles(&etcdctl, "a b c", "");

    // A created token admits several machines, and a failed removal changes nothing.
    let token = new_token(&etcdctl);
    let id_of = |position: usize| {
        let status = etcdctl.json(&["autopilot", "status"]);
        status["members"][position]["id"].as_str().unwrap().to_owned()
    };
    d.spawn(&["join", &token]).wait_for(READY_LINE);
    check_fails(&etcdctl, "member remove 1234", "member not found");
    succeed(&mut e.command(&["join", &token, "--start=false"]));
    wait_for_roles(&etcdctl, "a b c", "d");

    // The machine e has no member, and c is a voter.
    etcdctl.remove_member(&id_of(4));
    f.check_rejected(&["join", &token], "was revoked");
    let token = new_token(&etcdctl);
    c.stop();
    etcdctl.remove_member(&id_of(2));
    f.check_rejected(&["join", &token], "was revoked");
    assert_eq!(etcdctl.json(&["token", "list"]), json!([]));
    succeed(&mut f.command(&["join", &new_token(&etcdctl), "--start=false"]));
}

#[test]
fn the_first_token_also_ends_if_the_machines_use_another_one() {
    let [mut a, b, c] = ["a", "b", "c"].map(Machine::new);
    let first = a.init(&[]);
    let etcdctl = a.etcdctl();
    succeed(&mut b.command(&["join", &new_token(&etcdctl), "--start=false"]));
    etcdctl.run(&["autopilot", "set", "--voters=2"]);
    until("one token", || etcdctl.json(&["token", "list"])[1].is_null());
    c.check_rejected(&["join", &first], "is used up");
}

#[test]
fn a_restore_does_not_bring_back_a_token() {
    let [mut a, b] = ["a", "b"].map(Machine::new);
    let first = a.init(&[]);
    let target = a.dir.path().join("backups").display().to_string();
    a.etcdctl().run(&["backup", "save", &target, "--encrypt-to", RECIPIENT]);
    a.etcdctl().run(&["token", "revoke", &first]);
    fs::remove_dir_all(a.stop().file("data")).unwrap();
    let [identity, _] = identity_files(a.dir.path());
    let token = a.init(&["--restore", &target, "--identity-file", &identity]);
    b.check_rejected(&["join", &first], "was revoked");
    succeed(&mut b.command(&["join", &token, "--start=false"]));
}
