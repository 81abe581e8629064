//! Tests of the `watch` argument parser. The expected results match etcd's `etcdctl` for the same
//! arguments.

use client::{Keys, Watch};

use super::FLAGS;
use super::arguments::{InteractiveLine, WatchEnv, WatchSpec};
use crate::failure::{CliFailure, ExitKind};
use crate::flags::ParsedArgs;

fn parse_arguments(words: &[&str], env: &WatchEnv) -> Result<WatchSpec, CliFailure> {
    let words: Vec<Vec<u8>> = words.iter().map(|word| word.as_bytes().to_vec()).collect();
    let flags = ParsedArgs::new(&FLAGS).parse(&words).expect("the flags are valid");
    WatchSpec::from_arguments(&flags, env)
}

fn parse_line(line: &str) -> Result<InteractiveLine, CliFailure> {
    InteractiveLine::parse(line.as_bytes(), &WatchEnv::default())
}

fn error_message<T: std::fmt::Debug>(result: Result<T, CliFailure>) -> String {
    let failure = result.unwrap_err();
    assert_eq!(failure.exit, ExitKind::BadArguments);
    failure.message.expect("the failure has a message")
}

fn watch(watch: Watch, command: &[&str]) -> WatchSpec {
    let command = command.iter().map(|word| word.as_bytes().to_vec()).collect();
    WatchSpec { watch, command }
}

fn watch_env(key: &str, range_end: &str) -> WatchEnv {
    WatchEnv { key: key.into(), range_end: range_end.into() }
}

#[test]
fn arguments_select_a_key_a_range_or_a_prefix() {
    let none = WatchEnv::default();
    let expect = |words: &[&str], keys: Keys, command: &[&str]| {
        assert_eq!(
            parse_arguments(words, &none),
            Ok(watch(Watch::new(keys), command)),
            "{words:?}"
        );
    };
    expect(&["k"], Keys::one("k"), &[]);
    expect(&["k", "l"], Keys::range("k", "l"), &[]);
    expect(&["k", "--prefix"], Keys::prefix("k"), &[]);
    expect(&["k", "l", "m"], Keys::one("k"), &[]);
    expect(&["k", "--", "echo", "--", "-x"], Keys::one("k"), &["echo", "--", "-x"]);
    expect(&["--prefix", "", "--", "true"], Keys::all(), &["true"]);
    let words = ["k", "--rev=-1", "--prev-kv", "--progress-notify"];
    let expected = Watch::new("k").start_revision(-1).with_previous().progress_notify();
    assert_eq!(parse_arguments(&words, &none), Ok(watch(expected, &[])));
}

#[test]
fn environment_variables_replace_the_arguments() {
    let key = watch_env("k", "");
    assert_eq!(parse_arguments(&[], &key), Ok(watch(Watch::new("k"), &[])));
    let ranged = parse_arguments(&["--", "true"], &watch_env("k", "l"));
    assert_eq!(ranged, Ok(watch(Watch::new(Keys::range("k", "l")), &["true"])));
    assert_eq!(
        InteractiveLine::parse(b"watch --prefix", &key),
        Ok(InteractiveLine::Watch(watch(Watch::new(Keys::prefix("k")), &[])))
    );
}

#[test]
fn invalid_arguments_fail_with_etcds_messages() {
    let error_of = |words: &[&str], env: &WatchEnv| error_message(parse_arguments(words, env));
    let none = WatchEnv::default();
    assert_eq!(error_of(&[], &none), "bad number of arguments");
    assert_eq!(error_of(&["--", "echo"], &none), "bad number of arguments");
    assert_eq!(
        error_of(&["k", "--"], &none),
        "bad number of arguments (found separator --, but no commands)"
    );
    assert_eq!(
        error_of(&["k", "l", "--prefix"], &none),
        "`range_end` and `--prefix` are mutually exclusive"
    );
    assert_eq!(
        error_of(&["k"], &watch_env("l", "")),
        "bad number of arguments (found conflicting environment key)"
    );
    assert_eq!(
        error_of(&["k"], &watch_env("", "l")),
        "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END=\"l\""
    );
}

#[test]
fn an_interactive_line_starts_a_watch_or_requests_progress() {
    assert_eq!(parse_line("progress"), Ok(InteractiveLine::Progress));
    assert_eq!(parse_line(" progress x"), Ok(InteractiveLine::Progress));
    assert_eq!(
        parse_line(" watch  'w k' "),
        Ok(InteractiveLine::Watch(watch(Watch::new("w k"), &[])))
    );
    assert_eq!(
        parse_line(r#"watch --prefix w -- echo hi "a b""#),
        Ok(InteractiveLine::Watch(watch(Watch::new(Keys::prefix("w")), &["echo", "hi", "a b"])))
    );
}

#[test]
fn invalid_lines_are_reported_with_a_reason() {
    for (text, message) in [
        ("", "Invalid command:  (watch and progress supported)"),
        ("   ", "Invalid command:     (watch and progress supported)"),
        ("foo", "Invalid command foo (only support watch)"),
        ("PROGRESS", "Invalid command PROGRESS (only support watch)"),
        ("watch", "Invalid command watch (command type or key is not provided)"),
        ("watch -- echo", "Invalid command watch -- echo (bad number of arguments)"),
        (
            "watch a b --prefix",
            "Invalid command watch a b --prefix (`range_end` and `--prefix` are mutually \
             exclusive)",
        ),
    ] {
        assert_eq!(parse_line(text), Ok(InteractiveLine::Invalid(message.to_owned())), "{text:?}");
    }
}

#[test]
fn invalid_flags_or_argument_counts_in_an_interactive_line_are_fatal() {
    let fatal = |text: &str| error_message(parse_line(text));
    assert_eq!(fatal("watch a --bogus"), "unknown flag: --bogus");
    assert_eq!(fatal("watch a -w json"), "unknown shorthand flag: 'w' in -w");
    assert_eq!(fatal("watch a -h"), "pflag: help requested");
    assert_eq!(fatal("watch --prefix"), "bad number of arguments");
    assert_eq!(
        fatal("watch a --"),
        "bad number of arguments (found separator --, but no commands)"
    );
}
