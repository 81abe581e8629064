//! Tests for the logging flags.

use std::time::Duration;

use super::super::tests::settings;
use super::{BadConfig, LogConfig, LogFormat, LogLevel, LogOutput, Rotation};

fn log(arguments: &[&str]) -> Result<LogConfig, BadConfig> {
    LogConfig::from_settings(&settings(arguments))
}

fn config_error(arguments: &[&str]) -> String {
    log(arguments).expect_err("the settings are invalid").to_string()
}

#[test]
fn logging_flags_are_parsed_and_validated() {
    assert_eq!(log(&[]), Ok(LogConfig::default()));
    assert_eq!(
        log(&["--log-level=warn", "--log-format=console", "--log-outputs=stdout,x.log,stdout"]),
        Ok(LogConfig {
            level: LogLevel::Warn,
            format: LogFormat::Console,
            outputs: vec![LogOutput::Stdout, LogOutput::File("x.log".into())],
            rotation: None,
        })
    );
    for (word, level) in [
        ("", LogLevel::Info),
        ("INFO", LogLevel::Info),
        ("Info", LogLevel::Info),
        ("warning", LogLevel::Warn),
        ("dpanic", LogLevel::Panic),
    ] {
        let log = log(&[&format!("--log-level={word}"), "--log-format="]);
        assert_eq!(log, Ok(LogConfig { level, ..LogConfig::default() }));
    }
    for level in ["loud", " info"] {
        let error = BadConfig::LogLevel(level.to_owned());
        assert_eq!(error.to_string(), format!("unrecognized level: {level:?}"));
        assert_eq!(log(&[&format!("--log-level={level}")]), Err(error));
    }
    for (argument, message) in [
        ("--logger=capnslog", "--logger=capnslog is removed in v3.5"),
        ("--logger=x", "unknown logger option \"x\""),
        ("--log-format=x", "unknown log format: x, supported values json, console"),
        ("--log-outputs=default,stderr", "multi logoutput for \"default\" is not supported yet"),
    ] {
        assert_eq!(log(&[argument]), Err(BadConfig::Log(message.to_owned())));
    }
}

#[test]
fn rotation_options_and_defaults_match_etcd() {
    let rotation = |json: &str| {
        let json = format!("--log-rotation-config-json={json}");
        log(&["--enable-log-rotation", "--log-outputs=a.log", &json])
            .expect("the options are valid")
            .rotation
            .expect("rotation is enabled")
    };
    let defaults = Rotation {
        bytes_max: 100 << 20,
        files_max: usize::MAX,
        age_max: None,
        is_local_time: false,
        compresses: false,
    };
    assert_eq!(rotation("{}"), defaults);
    assert_eq!(rotation(r#"{"maxsize": 0, "maxage": 0, "other": []}"#), defaults);
    let all =
        r#"{"MaxSize": 7, "maxage": 2, "maxbackups": 3, "localtime": true, "compress": true}"#;
    assert_eq!(
        rotation(all),
        Rotation {
            bytes_max: 7 << 20,
            files_max: 3,
            age_max: Some(Duration::from_secs(2 * 86_400)),
            is_local_time: true,
            compresses: true,
        }
    );
    assert_eq!(log(&["--log-outputs=a.log"]).expect("the flags are valid").rotation, None);
    let several = ["--enable-log-rotation", "--log-outputs=a.log,stdout"];
    assert!(log(&several).expect("only one output is a file").rotation.is_some());
}

#[test]
fn invalid_rotation_settings_produce_etcds_error_messages() {
    const FILE: &str = "--log-outputs=a.log";
    let one_file =
        "--log-outputs requires a single file path when --log-rotate-config-json is defined";
    for outputs in ["stderr", "default", "a.log,b.log"] {
        let outputs = format!("--log-outputs={outputs}");
        assert_eq!(config_error(&["--enable-log-rotation", &outputs]), one_file);
    }
    for (json, message) in [
        ("", "improperly formatted log rotation config: unexpected end of JSON input"),
        (
            r#"{"maxsize": true}"#,
            "invalid log rotation config: json: cannot unmarshal bool into Go struct field \
             logRotationConfig.Logger.maxsize of type int",
        ),
        (
            r#"{"compress": "yes"}"#,
            "invalid log rotation config: json: cannot unmarshal string into Go struct field \
             logRotationConfig.Logger.compress of type bool",
        ),
    ] {
        let json = format!("--log-rotation-config-json={json}");
        assert_eq!(config_error(&["--enable-log-rotation", FILE, &json]), message);
    }
}

#[test]
fn the_systemd_journal_cannot_be_combined_with_other_outputs() {
    let journal = log(&["--log-outputs=systemd/journal"]).expect("the flags are valid");
    assert_eq!(journal.outputs, [LogOutput::Journal]);
    assert_eq!(
        config_error(&["--log-outputs=stderr,systemd/journal"]),
        "running with systemd/journal but other '--log-outputs' values ([\"stderr\" \
         \"systemd/journal\"]) are configured with 'default'; override 'default' value with \
         something else"
    );
}
