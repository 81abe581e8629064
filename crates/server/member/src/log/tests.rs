//! Tests of the JSON and console formats of the process log.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use tracing::subscriber::with_default;
use tracing::{debug, info, warn};

use super::{CRATES_DIR, Logger, caller, is_first_party, log_exit};
use config::{LogConfig, LogFormat, LogLevel, LogOutput};

/// Returns the text that `emit` logs with the given level and format.
fn capture(level: LogLevel, format: LogFormat, emit: impl FnOnce(Logger)) -> String {
    // Run one test at a time, because `tracing` caches globally whether a call site is enabled.
    static LOCK: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _guard = LOCK.lock();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("log");
    let outputs = vec![LogOutput::File(path.clone())];
    let config = LogConfig { level, format, outputs, rotation: None };
    emit(Logger::open(&config).expect("the log file can be created"));
    fs::read_to_string(path).expect("it is text")
}

fn emit_sample_events(log: Logger) {
    with_default(log, || {
        debug!("quiet");
        info!("member-id" = %"8e9e", count = 3, ok = true, "urls" = ?["http://a:1"], "said \"it\"");
        warn!("took" = ?Duration::from_millis(12), "slow");
    });
}

#[test]
fn lines_are_json() {
    let text = capture(LogLevel::Info, LogFormat::Json, emit_sample_events);
    let lines: Vec<Value> =
        text.lines().map(|line| serde_json::from_str(line).expect("it is JSON")).collect();
    assert_eq!(lines.len(), 2, "{text}");
    assert_eq!(lines[0]["level"], "info");
    assert_eq!(lines[0]["msg"], "said \"it\"");
    assert_eq!(lines[0]["member-id"], "8e9e");
    assert_eq!(lines[0]["count"], 3);
    assert_eq!(lines[0]["ok"], true);
    assert_eq!(lines[0]["urls"][0], "http://a:1");
    assert_eq!(lines[1]["took"], "12ms");
    let caller = lines[0]["caller"].as_str().expect("it is text");
    assert!(caller.starts_with("member/tests.rs:"), "{caller}");
    assert!(text.starts_with("{\"level\":\"info\",\"ts\":\"2"), "{text}");
}

#[test]
fn a_json_object_of_fields_is_flattened_into_the_line() {
    let count = || info!(one = 1, fields = %r#"{"two":2,"three":["3"]}"#, "counted");
    let text = capture(LogLevel::Info, LogFormat::Json, |log| with_default(log, count));
    let end = "\"msg\":\"counted\",\"one\":1,\"two\":2,\"three\":[\"3\"]}\n";
    assert!(text.ends_with(end), "{text}");
}

#[test]
fn console_lines_are_tab_separated() {
    let text = capture(LogLevel::Warn, LogFormat::Console, emit_sample_events);
    let columns: Vec<&str> = text.trim_end().split('\t').collect();
    assert_eq!(columns[1], "warn");
    assert_eq!(columns[3..], ["slow", "{\"took\":\"12ms\"}"]);
    assert!(
        !capture(LogLevel::Debug, LogFormat::Console, emit_sample_events).contains("\tsaid it")
    );
    assert!(capture(LogLevel::Debug, LogFormat::Console, emit_sample_events).contains("\tquiet\n"));
}

#[test]
fn the_exit_reason_is_logged_at_any_level() {
    let text = capture(LogLevel::Fatal, LogFormat::Json, |log| {
        log_exit(&log, LogLevel::Warn, "the end", ("why", "a reason"));
    });
    let line: Value = serde_json::from_str(&text).expect("it is JSON");
    assert_eq!((&line["level"], &line["why"]), (&"warn".into(), &"a reason".into()));
    let caller = line["caller"].as_str().expect("it is text");
    assert!(caller.starts_with("member/tests.rs:"), "unexpected caller: {caller}");
}

#[test]
fn the_caller_field_shows_the_crate_and_the_file() {
    assert_eq!(caller("crates/transport/grpc/src/link.rs", 7), "grpc/link.rs:7");
    assert_eq!(caller("crates/server/member/src/config/flags.rs", 7), "member/flags.rs:7");
    assert_eq!(caller("/home/x/h2-0.4/src/proto/streams.rs", 7), "h2-0.4/streams.rs:7");
    assert_eq!(caller("main.rs", 7), "main.rs:7");
}

#[test]
fn embedding_applications_do_not_count_as_libraries() {
    for file in [file!(), &format!("{CRATES_DIR}server/host/src/lib.rs"), "src/main.rs"] {
        assert!(is_first_party(file), "{file}");
    }
    assert!(!is_first_party("/home/x/registry/src/h2-0.4/src/proto/streams.rs"));
}
