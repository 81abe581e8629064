//! Tests of the `etcdutl` binary: its help, errors and shell completion. The `server` crate tests
//! conversions for every storage engine and Raft log, and `integration` tests them for a cluster
//! under load.

use std::process::{Command, Output};

use harness::{docs, help};
use tempfile::TempDir;

const ETCDUTL: &str = env!("CARGO_BIN_EXE_etcdutl");

/// Runs a command and returns its exit code, standard output and standard error.
fn run(command: &mut Command) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } = command.output().expect("the program starts");
    let text = |bytes| String::from_utf8(bytes).expect("the program prints UTF-8");
    (status.code(), text(stdout), text(stderr))
}

fn etcdutl(arguments: &[&str]) -> (Option<i32>, String, String) {
    run(Command::new(ETCDUTL).args(arguments))
}

#[test]
fn version_and_help_are_printed() {
    let expected = "etcdutl version: 3.7.5\nAPI version: 3.7\n";
    let release = format!("etcdd release: {}\n", release::RELEASE);
    assert_eq!(etcdutl(&["version"]), (Some(0), expected.to_owned(), release));
    for arguments in [&["--help"][..], &["help"], &[]] {
        let (code, help, _) = etcdutl(arguments);
        assert!(code == Some(0) && help.contains("  convert "), "{help}");
        assert!(help.contains("  migrate "), "{help}");
    }
    let (code, help, _) = etcdutl(&["help", "convert"]);
    assert!(code == Some(0) && help.contains("--output-dir string"), "{help}");
    let (code, options, _) = etcdutl(&["options"]);
    assert!(code == Some(0) && options.contains("-w, --write-out string"), "{options}");
}

#[test]
fn an_unknown_command_fails() {
    let (code, _, err) = etcdutl(&["bogus"]);
    assert!(code == Some(1) && err.starts_with("Error: unknown command \"bogus\""), "{err}");
}

#[test]
fn invalid_arguments_are_reported_and_create_no_output() {
    let directory = TempDir::new().expect("a temporary folder can be created");
    let source = directory.path().join("source");
    let output = directory.path().join("output");
    let data_dir = format!("--data-dir={}", source.display());
    let output_dir = format!("--output-dir={}", output.display());
    let flags = [data_dir.as_str(), output_dir.as_str()];
    let no_data = format!("Error: {} holds no data\n", source.display());
    for (extra_flags, code, expected) in [
        (&[][..], 1, no_data.as_str()),
        (&["extra"], 128, "Error: convert command takes no arguments, only flags\n"),
        (&["-w", "table"], 4, "Error: table not supported as output format\n"),
        (&["-w", "bogus"], 4, "Error: unsupported output format\n"),
        (&["--to=zk"], 128, "Error: --to=\"zk\": expected etcdd or etcd\n"),
        (&["--to=etcd"], 1, no_data.as_str()),
        (&["--to=etcd", "--output-dir="], 1, no_data.as_str()),
        (&["--output-dir="], 1, "Error: required flag(s) \"output-dir\" not set\n"),
        (&["--data-dir="], 1, "Error: required flag(s) \"data-dir\" not set\n"),
    ] {
        let arguments = [&["convert"], &flags[..], extra_flags].concat();
        assert_eq!(etcdutl(&arguments), (Some(code), String::new(), expected.to_owned()));
        assert!(!output.exists(), "{arguments:?}");
    }
    let (_, _, err) = etcdutl(&["convert"]);
    assert_eq!(err, "Error: required flag(s) \"data-dir\", \"output-dir\" not set\n");
}

#[test]
fn a_journal_restore_rejects_conflicting_flags_without_showing_the_password() {
    let journal = "--journal=unknown://user:secret@localhost/database";
    for (flags, expected) in [
        (&[journal][..], "\"journal-cluster\" not set"),
        (&["--journal-cluster=a"], "\"journal\" not set"),
        (&[journal, "--journal-cluster=a", "--data-dir=b"], "--data-dir cannot be used"),
        (&[journal, "--journal-cluster=a"], "there is no such kind of journal"),
    ] {
        let (code, _, err) = etcdutl(&[&["snapshot", "restore", "file"], flags].concat());
        assert!(code != Some(0) && err.contains(expected) && !err.contains("secret"), "{err}");
    }
}

#[test]
fn commands_and_flags_are_completed_in_a_shell() {
    let complete = |words: &str| {
        let script = format!(
            "source <('{ETCDUTL}' completion bash); COMP_LINE='etcdutl {words}'; \
             COMP_POINT=${{#COMP_LINE}}; _etcdutl '{ETCDUTL}'; \
             printf '%s\\n' \"${{COMPREPLY[@]}}\""
        );
        let (code, out, err) = run(Command::new("bash").args(["-c", &script]));
        assert!(code == Some(0) && err.is_empty(), "{err}");
        out
    };
    assert_eq!(complete("conv"), "convert\n");
    assert_eq!(
        complete(""),
        "cleanup\ncompletion\nconvert\ndefrag\nhashkv\nhelp\nmigrate\n\
         options\nsnapshot\nunfence\nversion\n"
    );
    assert_eq!(complete("convert --data"), "--data-dir\n");
    assert_eq!(complete("convert --data-dir x --raft"), "--raft-log\n");
    let (code, _, err) = etcdutl(&["completion", "tcsh"]);
    assert!(code == Some(128) && err.contains("bash, fish, powershell or zsh"), "{err}");
}

#[test]
fn the_command_reference_is_current() {
    docs::assert_generated("etcdutl.md", &docs::command_reference(ETCDUTL.as_ref(), "etcdutl"));
}

#[test]
fn every_command_has_valid_examples() {
    for command in help::leaf_commands(ETCDUTL.as_ref()).iter().filter(|command| *command != "help")
    {
        docs::assert_valid_examples(ETCDUTL.as_ref(), command);
    }
}
