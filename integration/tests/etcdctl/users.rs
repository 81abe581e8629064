//! Tests of `auth`, `user` and `role`, and of commands that log in.

use crate::pair::EtcdctlPair;

const ROOT: &str = "--user=root:secret";

#[test]
fn user_and_role_commands_match_etcd() {
    let pair = EtcdctlPair::start();
    pair.assert_same_in_all_formats(&["user", "list"]);
    pair.assert_same_in_all_formats(&["role", "list"]);
    pair.assert_same_for_each(&[
        &["user", "add", "u1:secret"],
        &["user", "add", "u2", "--new-user-password=a:b", "-w", "json"],
        &["user", "add", "u3", "--no-password", "-w", "fields"],
        &["role", "add", "r1"],
        &["role", "add", "r2", "-w", "json"],
        &["role", "grant-permission", "r1", "readwrite", "k"],
        &["role", "grant-permission", "r1", "READ", "a", "c"],
        &["role", "grant-permission", "r1", "write", "m", "--prefix"],
        &["role", "grant-permission", "r1", "read", "x", "--from-key", "-w", "fields"],
        &["role", "grant-permission", "r2", "read", "", "--prefix"],
        &["user", "grant-role", "u1", "r1"],
        &["user", "grant-role", "u1", "r2", "-w", "json"],
    ]);
    for arguments in [
        &["user", "get", "u1"][..],
        &["user", "get", "u1", "--detail"],
        &["user", "get", "u3"],
        &["user", "list"],
        &["role", "get", "r1"],
        &["role", "get", "r2"],
        &["role", "list"],
    ] {
        pair.assert_same_in_all_formats(arguments);
        pair.assert_same(&[arguments, &["-w", "table"]].concat());
    }
    pair.assert_same_for_each(&[
        &["role", "revoke-permission", "r1", "k"],
        &["role", "revoke-permission", "r1", "a", "c"],
        &["role", "revoke-permission", "r1", "m", "--prefix", "-w", "json"],
        &["role", "revoke-permission", "r1", "x", "--from-key"],
        &["role", "revoke-permission", "r2", "", "--from-key"],
        &["user", "revoke-role", "u1", "r1"],
        &["user", "revoke-role", "u1", "r2", "-w", "fields"],
        &["user", "delete", "u1"],
        &["role", "delete", "r1"],
    ]);
}

#[test]
fn passwords_are_read_from_standard_input_as_in_etcd() {
    let pair = EtcdctlPair::start();
    for (arguments, input) in [
        (&["user", "add", "root"][..], "secret\nsecret\n"),
        (&["user", "add", "u1"], "a\r\n b \r\n"),
        (&["user", "add", "u1"], ""),
        (&["user", "add", "u1", "--interactive=false"], "a\r\n"),
        (&["user", "passwd", "u1"], "b\nb\n"),
        (&["user", "passwd", "u1", "--interactive=false"], "c"),
        (&["user", "passwd", "none", "--interactive=false"], "c\n"),
    ] {
        pair.assert_same_with_input(arguments, input);
    }
    pair.assert_same(&["auth", "enable"]);
    assert_eq!(
        pair.assert_same_with_input(&["put", "k", "v", "--user=root"], "secret\n"),
        "Password: \nOK\n"
    );
    pair.assert_same(&["put", "k", "v", "--user=u1:c"]);
    pair.assert_same(&["put", "k", "v", "--user=u1:b"]);
}

#[test]
fn authentication_matches_etcd() {
    let pair = EtcdctlPair::start();
    pair.assert_same(&["auth", "status", ROOT]);
    pair.assert_same(&["auth", "enable"]);
    pair.assert_same(&["user", "add", "root:secret"]);
    pair.assert_same(&["user", "add", "u:secret"]);
    pair.assert_same(&["auth", "enable", "-w", "json"]);
    pair.assert_same_for_each(&[
        &["auth", "status"],
        &["get", "k"],
        &["get", "k", "--user=root:wrong"],
        &["get", "k", "--user=none:secret"],
        &["get", "k", "--user=root:"],
        &["put", "k", "v", ROOT],
        &["get", "k", "--user=root", "--password=secret"],
        &["get", "k", "--user=u:secret"],
        &["user", "get", "u", "--user=u:secret"],
        &["user", "list", "--user=u:secret"],
        &["lease", "grant", "x", "--user=root:wrong"],
        &["endpoint", "hashkv", "-w", "json", ROOT],
        &["role", "add", "r", ROOT],
        &["role", "grant-permission", "r", "read", "k", ROOT],
        &["user", "grant-role", "u", "r", ROOT],
        &["get", "k", "--user=u:secret"],
        &["put", "k", "v", "--user=u:secret"],
        &["watch", "a", "--user=u:secret"],
        &["auth", "disable", "--user=u:secret"],
        &["auth", "disable", ROOT],
        &["get", "k"],
    ]);
}

#[test]
fn invalid_arguments_fail_as_in_etcd() {
    let pair = EtcdctlPair::start();
    pair.assert_same_for_each(&[
        &["auth", "enable", "x"],
        &["auth", "disable", "x"],
        &["auth", "status", "x"],
        &["auth", "status", "-w", "fields"],
        &["user", "add"],
        &["user", "add", ":x"],
        &["user", "add", "", "--new-user-password=x"],
        &["user", "delete"],
        &["user", "delete", "none"],
        &["user", "get"],
        &["user", "get", "none"],
        &["user", "list", "x"],
        &["user", "passwd"],
        &["user", "grant-role", "u"],
        &["user", "grant-role", "none", "r"],
        &["user", "revoke-role", "u"],
        &["user", "revoke-role", "none", "r"],
        &["role", "add"],
        &["role", "add", ""],
        &["role", "delete", "a", "b"],
        &["role", "delete", "none"],
        &["role", "get"],
        &["role", "get", "none"],
        &["role", "list", "x"],
        &["role", "grant-permission", "r", "read"],
        &["role", "grant-permission", "r", "all", "k"],
        &["role", "grant-permission", "r", "read", "k", "--prefix", "--from-key"],
        &["role", "grant-permission", "r", "read", "k", "m", "--prefix"],
        &["role", "grant-permission", "none", "read", "k"],
        &["role", "revoke-permission", "r"],
        &["role", "revoke-permission", "none", "k"],
    ]);
}
