//! Tests of the flags, environment variables and usage errors that all commands share.

use std::process::Command;

use crate::pair::EtcdctlPair;
use crate::process::{LONG_TIMEOUTS, Member, Outcome, our_etcdctl, run};

#[test]
fn flags_are_parsed_as_in_etcd() {
    let pair = EtcdctlPair::start();
    pair.assert_same(&["put", "k1", "v1"]);
    pair.assert_same_for_each(&[
        &["get", "k1", "-wjson"],
        &["get", "k1", "-w=json"],
        &["-w", "json", "get", "k1"],
        &["--hex", "get", "k1"],
        &["--hex=1", "get", "k1"],
        &["get", "--limit", "0x1", "k1"],
        &["ge", "k1"],
        &["get", "--", "k1"],
        &["get", "-"],
        &["get", "k1", "--command-timeout", "1h5m"],
        &["get", "k1", "--bogus"],
        &["get", "k1", "-x"],
        &["get", "k1", "--limit"],
        &["get", "k1", "--limit="],
        &["get", "k1", "--limit", "x"],
        &["get", "k1", "--limit", "99999999999999999999"],
        &["get", "k1", "-w"],
        &["get", "k1", "--prefix=maybe"],
        &["get", "k1", "--command-timeout", "5"],
        &["get", "k1", "---"],
        &["get", "k1", "--=x"],
        &["--bogus", "get", "k1"],
        &["bogus"],
        &["lease", "--bogus"],
    ]);
}

/// Returns the level, message and variable of each log line about an environment variable.
fn environment_log_lines(err: &str) -> Vec<String> {
    let fields = ["level", "msg", "environment-variable"];
    let value = |line: &str, field: &str| {
        let (_, rest) = line.split_once(&format!("\"{field}\":\""))?;
        Some(rest.split_once('"')?.0.to_owned())
    };
    let values = |line: &str| {
        let values: Option<Vec<String>> = fields.iter().map(|field| value(line, field)).collect();
        Some(values?.join(" "))
    };
    err.lines().filter_map(values).collect()
}

#[test]
fn environment_variables_set_flags_that_are_not_passed() {
    let pair = EtcdctlPair::start();
    for (environment, arguments, code) in [
        (&[][..], &["put", "k", "v"][..], 0),
        (&[("WRITE_OUT", "json")], &["get", "k"], 0),
        (&[("WRITE_OUT", "json")], &["get", "k", "--limit=1"], 0),
        (&[("WRITE_OUT", "json")], &["get", "k", "-w", "json"], 1),
        (&[("WRITE_OUT", "")], &["get", "k", "-w", "json"], 1),
        (&[("HEX", "true"), ("FOO", "1")], &["--hex", "get", "k"], 1),
        (&[("FOO", "1")], &["get", "k"], 0),
        (&[("COMMAND_TIMEOUT", "soon")], &["get", "k"], 0),
        (&[("WRITE_OUT", "bogus")], &["get", "k"], 4),
        // An error in the command's own arguments is reported before the conflict.
        (&[("HEX", "true")], &["--hex", "get"], 128),
    ] {
        let [ours, theirs] = [&pair.ours, &pair.theirs].map(|side| {
            let mut command = Command::new(&side.binary);
            command.env("ETCDCTL_ENDPOINTS", &side.member.endpoint).args(arguments);
            command
                .envs(environment.iter().map(|(name, value)| (format!("ETCDCTL_{name}"), value)));
            let outcome = run(command, "");
            let out = side.normalize(&String::from_utf8_lossy(&outcome.out));
            (outcome.code, out, environment_log_lines(&outcome.err))
        });
        assert_eq!(ours, theirs, "{environment:?} {arguments:?}");
        assert_eq!(ours.0, Some(code));
    }
}

#[test]
fn api_version_3_is_silent_and_an_unknown_one_gets_a_warning() {
    let member = Member::start();
    let put = |version: &str| {
        let mut command = Command::new(our_etcdctl());
        command.env_clear().env("ETCDCTL_API", version).args(LONG_TIMEOUTS);
        command.args(["--endpoints", member.endpoint.as_str(), "put", "k", "v"]);
        run(command, "")
    };
    assert_eq!(put("3"), Outcome { code: Some(0), out: b"OK\n".to_vec(), err: String::new() });
    let other = put("v3");
    assert!(other.code == Some(0) && other.err.contains("\"ETCDCTL_API=v3\""), "{other:?}");
}
