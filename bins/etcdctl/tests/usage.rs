//! Tests of the commands that need no server. `integration/tests/etcdctl` compares the other
//! commands with etcd's.

use std::process::Command;

use harness::{WAIT_MAX, docs, eventually, help, output, succeed};

const ETCDCTL: &str = env!("CARGO_BIN_EXE_etcdctl");

fn stdout_of(arguments: &[&str]) -> String {
    succeed(Command::new(ETCDCTL).args(arguments))
}

/// Runs a `get` that must exit with `code`, and returns its standard error.
fn failed_get(endpoints: &str, code: i32) -> String {
    let arguments = ["get", "k", endpoints, "--command-timeout=200ms"];
    let output = output(Command::new(ETCDCTL).args(arguments), "", WAIT_MAX);
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn help_is_printed() {
    for arguments in [&[][..], &["help"], &["--help"], &["-h"], &["member"]] {
        assert!(stdout_of(arguments).contains("Usage:\n  etcdctl "), "{arguments:?}");
    }
    for arguments in [&["get", "-h"][..], &["help", "get"], &["get", "k", "--help"]] {
        let text = stdout_of(arguments);
        assert!(text.contains("Usage:\n  etcdctl get [options] <key> [range_end]\n"), "{text}");
        assert!(text.contains("\n      --limit int            "), "{text}");
    }
    let text = stdout_of(&["options"]);
    assert!(text.contains("  -w, --write-out string             "), "{text}");
    assert_eq!(stdout_of(&["version"]), "etcdctl version: 3.7.5\nAPI version: 3.7\n");
}

#[test]
fn an_unknown_subcommand_fails() {
    for (arguments, hint) in [
        (["snapshot", "restore", "backup.db"], "`etcdutl snapshot`"),
        (["snapshot", "status", "backup.db"], "`etcdutl snapshot`"),
        (["user", "remove", "ann"], "delete"),
    ] {
        let output = output(Command::new(ETCDCTL).args(arguments), "", WAIT_MAX);
        let [group, name, _] = arguments;
        let expected = format!("Error: unknown command \"{name}\" for \"etcdctl {group}\"\n");
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(text.starts_with(&expected) && text.contains(hint), "{text}");
        assert_eq!(output.status.code(), Some(1));
    }
}

#[test]
fn an_unreachable_endpoint_is_reported_with_the_cause() {
    // Retry, because on a slow machine the command can time out before its first attempt has
    // failed.
    let failed = |endpoints, expected| {
        eventually(WAIT_MAX, expected, || {
            let err = failed_get(endpoints, 1);
            if err.contains(expected) { Ok(err) } else { Err(err) }
        })
    };
    let err = failed("--endpoints=127.0.0.1:1", "connection refused");
    let (logged, message) = err.split_once('\n').expect("standard error has two lines");
    assert!(logged.contains("retrying of unary invoker failed"), "{logged}");
    assert_eq!(message, "Error: context deadline exceeded\n");
    assert_eq!(failed_get("--endpoints=", 2), "Error: etcdclient: no available endpoints\n");
    failed("--endpoints=unix://a", "dial unix a: no such file");
}

#[test]
fn the_command_reference_is_current() {
    docs::assert_generated("etcdctl.md", &docs::command_reference(ETCDCTL.as_ref(), "etcdctl"));
}

#[test]
fn every_command_has_valid_examples() {
    for command in help::leaf_commands(ETCDCTL.as_ref()).iter().filter(|command| *command != "help")
    {
        docs::assert_valid_examples(ETCDCTL.as_ref(), command);
    }
}
