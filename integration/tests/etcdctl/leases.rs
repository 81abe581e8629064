//! Tests of the `lease` commands.

use harness::{WAIT_MAX, eventually};

use crate::pair::EtcdctlPair;

#[test]
fn lease_commands_match_etcd() {
    let mut pair = EtcdctlPair::start();
    pair.assert_same(&["lease", "list"]);
    pair.assert_same(&["lease", "list", "-w", "json"]);
    pair.grant("1000");
    pair.assert_same(&["put", "k1", "v", "--lease", "LEASE"]);
    pair.assert_same(&["put", "k2", "v", "--lease=LEASE"]);
    pair.assert_same_in_all_formats(&["get", "k1"]);
    for arguments in [
        &["lease", "timetolive", "LEASE"][..],
        &["lease", "timetolive", "1234"],
        &["lease", "timetolive", "1234", "--keys"],
        &["lease", "list"],
        &["lease", "keep-alive", "--once", "LEASE"],
    ] {
        for format in ["simple", "json"] {
            pair.assert_same(&[arguments, &["-w", format]].concat());
            pair.assert_same(&[arguments, &["-w", format, "--hex"]].concat());
        }
    }
    pair.assert_same(&["lease", "keep-alive", "--once", "LEASE", "-w", "fields", "--hex"]);
    pair.assert_same(&["lease", "list", "-w", "fields"]);
    for side in [&pair.ours, &pair.theirs] {
        // The order of the keys is not defined.
        let out = side.run(&["lease", "timetolive", "LEASE", "--keys"], "").out;
        let normalized = side.normalize(&String::from_utf8_lossy(&out)).replace("k2 k1", "k1 k2");
        let expected =
            "lease LEASE granted with TTL(1000s), remaining(s), attached keys([k1 k2])\n";
        assert_eq!(normalized, expected);
    }
    assert_eq!(pair.assert_same(&["lease", "revoke", "LEASE"]), "lease LEASE revoked\n");
    pair.assert_same(&["get", "k", "--prefix", "-w", "json"]);
    pair.grant("1000");
    pair.assert_same(&["lease", "revoke", "LEASE", "-w", "json"]);
    pair.grant("1000");
    pair.assert_same(&["lease", "revoke", "LEASE", "-w", "fields"]);
}

#[test]
fn invalid_arguments_fail_as_in_etcd() {
    let pair = EtcdctlPair::start();
    pair.assert_same_for_each(&[
        &["lease", "grant"],
        &["lease", "grant", "x"],
        &["lease", "grant", "1", "2"],
        &["lease", "grant", "99999999999"],
        &["lease", "timetolive"],
        &["lease", "timetolive", "zz"],
        &["lease", "timetolive", "--", "-1"],
        &["lease", "timetolive", ""],
        &["lease", "revoke"],
        &["lease", "revoke", "zz"],
        &["lease", "revoke", "1234"],
        &["lease", "keep-alive"],
        &["lease", "keep-alive", "zz", "--once"],
        &["lease", "keep-alive", "1234", "--once"],
        &["lease", "keep-alive", "1234"],
        &["lease", "keep-alive", "1234", "-w", "json"],
        &["lease", "list", "-w", "table"],
    ]);
}

#[test]
fn keep_alive_renews_a_lease_until_it_is_revoked() {
    let mut pair = EtcdctlPair::start();
    let renewed = "lease LEASE keepalived with TTL(3)";
    // On a slow machine, the leases can expire before they are renewed or revoked.
    let running = eventually(WAIT_MAX, "two renewals and a revocation", || {
        pair.grant("3");
        let running = pair.start_both(&["lease", "keep-alive", "LEASE"]);
        for (running, side) in running.iter().zip([&pair.ours, &pair.theirs]) {
            for _ in 0..2 {
                let line = side.normalize(&running.next_lines(1)[0]);
                if line != renewed {
                    return Err(line);
                }
            }
            let revoked = side.run(&["lease", "revoke", "LEASE"], "");
            if revoked.code != Some(0) {
                return Err(revoked.err);
            }
        }
        Ok(running)
    });
    for (running, side) in running.into_iter().zip([&pair.ours, &pair.theirs]) {
        let mut last = String::new();
        while !last.contains("expired") {
            last = side.normalize(&running.next_lines(1)[0]);
        }
        assert_eq!(last, "lease LEASE expired or revoked.");
        assert_eq!(running.wait_for_exit(), Some(0));
    }
}
