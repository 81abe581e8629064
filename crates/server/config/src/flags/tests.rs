//! Tests for parsing flags and environment variables, and for their precedence.

use std::collections::BTreeSet;

use super::{FlagParseError, Invocation, RawSettings, StartupNotice, parse};
use crate::help;
use crate::legacy_flags::LegacyFlag;
use crate::table::FLAGS;
use crate::tests::settings;

fn try_settings(
    arguments: &[&str],
    variables: &[(&str, &str)],
) -> Result<RawSettings, FlagParseError> {
    let arguments = arguments.iter().map(|text| (*text).to_owned());
    let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    match parse(arguments, variables)? {
        Invocation::Run(settings) => Ok(settings),
        other => panic!("expected settings, got {other:?}"),
    }
}

fn parse_error(arguments: &[&str], variables: &[(&str, &str)]) -> FlagParseError {
    try_settings(arguments, variables).expect_err("the arguments are invalid")
}

#[test]
fn all_go_flag_syntaxes_are_accepted() {
    for arguments in [
        &["--name=a"][..],
        &["-name=a"],
        &["--name", "a"],
        &["-name", "a"],
        &["--name", "b", "--name", "a"],
        &["--name=a", "--"],
    ] {
        let settings = settings(arguments);
        assert_eq!(settings.text("name"), "a", "{arguments:?}");
        assert!(settings.is_set_explicitly("name") && !settings.is_set_explicitly("data-dir"));
    }
    let gates = ["--feature-gates=LeaseCheckpoint=1", "--feature-gates=LeaseCheckpointPersist=1"];
    let gates = settings(&gates);
    let is_on = |name| gates.gates().is_on(name);
    assert!(is_on("LeaseCheckpoint") && is_on("LeaseCheckpointPersist"));
    let value = settings(&["--initial-cluster", "a=b"]);
    assert_eq!(value.text("initial-cluster"), "a=b", "a value may contain =");
}

#[test]
fn legacy_flags_set_their_replacements() {
    let kubeadm = settings(&[
        "--experimental-initial-corrupt-check=true",
        "--experimental-watch-progress-notify-interval=5s",
        "--experimental-enable-lease-checkpoint",
    ]);
    let gates = kubeadm.gates();
    assert!(gates.is_on("InitialCorruptCheck") && gates.is_on("LeaseCheckpoint"));
    let interval = kubeadm.value("watch-progress-notify-interval").positive_duration();
    assert_eq!(interval.map(|interval| interval.as_secs()), Some(5));

    let variable = [("ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED", "true")];
    let by_variable = try_settings(&[], &variable).expect("the variable is known");
    assert!(by_variable.gates().is_on("CompactHashCheck"));
    assert!(matches!(by_variable.notices[..], [StartupNotice::LegacyFlag { .. }]));

    let invalid = parse_error(&["--experimental-initial-corrupt-check=maybe"], &[]).to_string();
    assert!(invalid.contains("\"maybe\" for -experimental-initial-corrupt-check"), "{invalid}");
    for legacy in LegacyFlag::all() {
        assert!(FLAGS.iter().any(|flag| flag.name == legacy.flag), "{legacy:?}");
        if let Some(gate) = legacy.gate {
            assert!(settings(&[&format!("--{}", legacy.name())]).gates().is_on(gate));
        }
    }
}

#[test]
fn the_log_flags_of_etcd_3_4_are_accepted() {
    for (arguments, level) in [
        (&["--debug"][..], "debug"),
        (&["--debug=false"], "info"),
        (&["--log-level=warn", "--debug"], "warn"),
        (&["--log-package-levels", "etcdserver=DEBUG"], "info"),
        (&["--log-package-levels=etcdserver=DEBUG", "--debug"], "debug"),
    ] {
        let parsed = settings(arguments);
        assert_eq!(parsed.text("log-level"), level, "{arguments:?}");
        assert!(!parsed.notices.is_empty(), "{arguments:?}");
    }
    for invalid in ["--debug=maybe", "--log-package-levels"] {
        assert!(matches!(parse_error(&[invalid], &[]), FlagParseError::Syntax(_)), "{invalid}");
    }
}

#[test]
fn legacy_file_keys_apply_unless_current_keys_override_them() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("etcd.yaml");
    let text = "\
experimental-initial-corrupt-check: true
experimental-enable-lease-checkpoint: true
feature-gates: LeaseCheckpoint=false
experimental-watch-progress-notify-interval: 5000000000
experimental-corrupt-check-time: 5000000000
corrupt-check-time: 7000000000
experimental-snapshot-catch-up-entries: 10
experimental-compaction-batch-limit: many
";
    std::fs::write(&path, text).expect("the file is writable");
    let parsed = settings(&[&format!("--config-file={}", path.display())]);
    assert!(
        parsed.gates().is_on("InitialCorruptCheck") && !parsed.gates().is_on("LeaseCheckpoint")
    );
    let seconds = |name: &str| parsed.value(name).positive_duration().map(|time| time.as_secs());
    assert_eq!(seconds("watch-progress-notify-interval"), Some(5));
    assert_eq!(seconds("corrupt-check-time"), Some(7));
    assert!(parsed.is_set_explicitly("snapshot-catchup-entries"));
    let unknown_key = StartupNotice::UnknownKey("experimental-compaction-batch-limit".to_owned());
    assert!(parsed.notices.contains(&unknown_key));
}

#[test]
fn an_outdated_etcd_is_allowed_only_by_its_flag() {
    let is_allowed = |flags: &[&str]| {
        let config = crate::Config::from_flags(flags.iter().copied());
        config.expect("the flags are valid").cluster.allow_outdated_etcd
    };
    assert!(!is_allowed(&[]));
    assert!(is_allowed(&["--unsafe-allow-outdated-etcd"]));
}

#[test]
fn boolean_flags_need_no_value() {
    assert!(settings(&["--pre-vote=true"]).bool("pre-vote"));
    assert!(settings(&["--unsafe-no-fsync"]).bool("unsafe-no-fsync"));
    assert!(!settings(&["-pre-vote=false"]).bool("pre-vote"));
    // The argument after a boolean flag is not its value.
    assert_eq!(
        parse_error(&["--pre-vote", "false"], &[]),
        FlagParseError::Invalid("\"false\" is not a valid flag".to_owned())
    );
}

#[test]
fn syntax_errors_match_gos_flag_package() {
    for (arguments, text) in [
        (&["--nonsense"][..], "flag provided but not defined: -nonsense"),
        (&["-x=1"], "flag provided but not defined: -x"),
        (
            &["--experimental-max-learners=2"],
            "flag provided but not defined: -experimental-max-learners",
        ),
        (&["--name"], "flag needs an argument: -name"),
        (&["---name=a"], "bad flag syntax: ---name=a"),
        (&["--=a"], "bad flag syntax: --=a"),
        (&["--max-txn-ops=x"], "invalid value \"x\" for flag -max-txn-ops: parse error"),
        (&["--max-txn-ops=-1"], "invalid value \"-1\" for flag -max-txn-ops: parse error"),
        (&["--pre-vote=maybe"], "invalid boolean value \"maybe\" for -pre-vote: parse error"),
        (
            &["--feature-gates=Nonsense=true"],
            "invalid value \"Nonsense=true\" for flag -feature-gates: unrecognized feature gate: \
             Nonsense",
        ),
        (
            &["--initial-cluster-state=old"],
            "invalid value \"old\" for flag -initial-cluster-state: invalid value",
        ),
    ] {
        assert_eq!(parse_error(arguments, &[]), FlagParseError::Syntax(text.to_owned()));
    }
    assert_eq!(
        parse_error(&["run"], &[]),
        FlagParseError::Invalid("\"run\" is not a valid flag".to_owned())
    );
}

#[test]
fn environment_variables_set_flags() {
    let variables = [
        ("ETCD_MAX_TXN_OPS", "7"),
        ("ETCD_DATA_DIR", ""),
        ("ETCD_VERSION", "v3"),
        ("ETCD_NONSENSE", "1"),
        ("PATH", "/bin"),
    ];
    let settings = try_settings(&["--name=from-flag"], &variables).expect("the flags are valid");
    assert_eq!(settings.text("name"), "from-flag");
    assert_eq!(settings.uint("max-txn-ops"), 7);
    assert!(!settings.is_set_explicitly("data-dir"), "an empty variable sets nothing");
    let owned = |text: &str| text.to_owned();
    assert_eq!(
        settings.notices,
        [
            StartupNotice::InformationalVariable {
                name: owned("ETCD_VERSION"),
                value: owned("v3")
            },
            StartupNotice::UsedVariable { name: owned("ETCD_MAX_TXN_OPS"), value: owned("7") },
            StartupNotice::UnknownVariable(owned("ETCD_NONSENSE=1")),
        ]
    );
    for value in ["other", ""] {
        let variables = [("ETCD_MAX_TXN_OPS", "x"), ("ETCD_NAME", value)];
        let shadowed = parse_error(&["--name=from-flag"], &variables);
        assert_eq!(shadowed, FlagParseError::Shadowed(owned("ETCD_NAME")));
    }
    assert_eq!(
        parse_error(&[], &[("ETCD_MAX_TXN_OPS", "x")]),
        FlagParseError::Invalid("invalid value \"x\" for ETCD_MAX_TXN_OPS: parse error".to_owned())
    );
}

/// Writes a configuration file, and parses `--config-file` together with these arguments.
fn settings_from_file(text: &str, arguments: &[&str]) -> Result<RawSettings, FlagParseError> {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("etcd.yml");
    std::fs::write(&path, text).expect("the file is writable");
    let file = format!("--config-file={}", path.display());
    let variables = [("ETCD_NAME", "variable"), ("ETCD_NONSENSE", "1"), ("ETCD_CONFIG_FILE", "x")];
    try_settings(&[&[file.as_str()], arguments].concat(), &variables)
}

#[test]
fn a_config_file_overrides_all_flags_and_environment_variables() {
    let text = "listen-client-urls: http://127.0.0.1:1\nmax-wals: 7\nproxy: 'off'\n";
    let parsed = settings_from_file(text, &["--name=flag", "--force", "--pre-vote=false"]);
    let parsed = parsed.expect("the file is valid");
    assert_eq!((parsed.text("name"), parsed.bool("pre-vote")), ("default", true));
    assert_eq!(parsed.urls("listen-client-urls").to_string(), "http://127.0.0.1:1");
    let config = crate::Config::from_settings(&parsed).expect("etcd advertises its default URL");
    assert_eq!(config.clients.advertise_urls.to_string(), "http://localhost:2379");
    let [ignored, file, key, no_effect] = &parsed.notices[..] else {
        panic!("{:?}", parsed.notices)
    };
    assert_eq!(*ignored, StartupNotice::IgnoredFlag("force".to_owned()));
    assert!(matches!(file, StartupNotice::File(path) if path.ends_with("/etcd.yml")), "{file:?}");
    assert_eq!(*key, StartupNotice::UnknownKey("proxy".to_owned()));
    let expected_reason = "files of the raft log are deleted as soon as they are not needed";
    let setting = "max-wals in --config-file".to_owned();
    assert_eq!(*no_effect, StartupNotice::NoEffect { setting, reason: expected_reason });
    assert!(matches!(settings_from_file("", &["--no-such-flag"]), Err(FlagParseError::Syntax(_))));
}

#[test]
fn invalid_config_files_produce_etcds_error_messages() {
    for (text, message) in [
        ("initial-cluster-state: old", "unexpected clusterState \"old\""),
        ("feature-gates: Nonsense=true", "unrecognized feature gate: Nonsense"),
        (
            "listen-peer-urls: 127.0.0.1",
            "unexpected error setting up listen-peer-urls: URL scheme must be http, https, unix, \
             or unixs: 127.0.0.1",
        ),
    ] {
        let error = settings_from_file(text, &[]).expect_err(text);
        assert_eq!(error, FlagParseError::Invalid(message.to_owned()), "{text}");
    }
    let missing =
        FlagParseError::Invalid("open /no/such/file: no such file or directory".to_owned());
    assert_eq!(parse_error(&["--config-file=/no/such/file"], &[]), missing);
    assert_eq!(parse_error(&[], &[("ETCD_CONFIG_FILE", "/no/such/file")]), missing);
    let dir = FlagParseError::Invalid("read /: is a directory".to_owned());
    assert_eq!(parse_error(&["--config-file=/"], &[]), dir);
}

#[test]
fn settings_without_effect_produce_a_notice() {
    let gate = "--feature-gates=TxnModeWriteWithSharedBuffer=false";
    let flags = ["--backend-bbolt-freelist-type=map", gate];
    let parsed =
        try_settings(&flags, &[("ETCD_MEMORY_MLOCK", "true")]).expect("the flags are valid");
    let no_effect = |notice: &StartupNotice| match notice {
        StartupNotice::NoEffect { setting, .. } => Some(setting.clone()),
        _ => None,
    };
    let reported_settings: Vec<String> = parsed.notices.iter().filter_map(no_effect).collect();
    assert_eq!(reported_settings, ["--backend-bbolt-freelist-type", "ETCD_MEMORY_MLOCK", gate]);
}

#[test]
fn an_empty_list_of_urls_changes_nothing() {
    let peers = |arguments: &[&str]| {
        let settings = settings(arguments);
        assert!(settings.is_set_explicitly("listen-peer-urls"));
        settings.urls("listen-peer-urls").to_string()
    };
    assert_eq!(peers(&["--listen-peer-urls="]), "http://localhost:2380");
    assert_eq!(
        peers(&["--listen-peer-urls=http://127.0.0.1:1", "--listen-peer-urls", ""]),
        "http://127.0.0.1:1"
    );
}

#[test]
fn no_op_flags_are_accepted() {
    assert!(try_settings(&["--memory-mlock=false", "--cors=*"], &[]).is_ok());
    // etcd ignores this flag, too.
    let ignored = settings(&["--force=x", "--force", "--name=a"]);
    assert_eq!(ignored.notices, [1, 2].map(|_| StartupNotice::IgnoredFlag("force".to_owned())));
    assert_eq!(ignored.text("name"), "a");
}

#[test]
fn the_help_lists_only_the_binarys_subcommands() {
    let without_subcommands =
        "Usage:\n\n  etcdd [flags]\n    Start a member.\n\n  etcdd --version\n";
    assert!(help(&[]).starts_with(without_subcommands));
    let with_subcommand = "member.\n\n  etcdd relay start\n    Relay.\n\n  etcdd --version\n";
    assert!(help(&[("relay start", "Relay.")]).contains(with_subcommand));
}

#[test]
fn flags_are_unique_and_have_valid_defaults() {
    let names: Vec<&str> = FLAGS.iter().map(|flag| flag.name).collect();
    assert_eq!(BTreeSet::from_iter(&names).len(), names.len());
    for flag in &*FLAGS {
        let may_be_empty = flag.default.is_empty();
        assert!(may_be_empty || flag.kind.parse(flag.default).is_ok(), "{}", flag.name);
        assert!(help(&[]).contains(&format!("  --{} '{}'", flag.name, flag.default)));
    }
    let parse_one = |argument: &str| parse([argument.to_owned()], []);
    assert!(matches!(parse_one("--help"), Ok(Invocation::Help)));
    assert!(matches!(parse_one("-h"), Ok(Invocation::Help)));
    assert!(matches!(parse_one("--version"), Ok(Invocation::Version)));
}

#[test]
fn passwords_in_unknown_environment_variables_are_redacted() {
    let settings = try_settings(&[], &[("ETCD_ROOT_PASSWORD", "secret")]).expect("valid flags");
    assert_eq!(
        settings.notices,
        [StartupNotice::UnknownVariable("ETCD_ROOT_PASSWORD=(hidden)".into())]
    );
}

#[test]
fn the_journal_url_is_redacted_in_notices_and_errors() {
    let url = "postgres://user:secret@localhost/database";
    let variables = ["ETCD_JOURNAL", "ETCD_JOURNAL_CLUSTER", "ETCD_JOURNAL_URL", "ETCD_DATABASE"]
        .map(|name| (name, url));
    let settings = try_settings(&[], &variables).expect("valid flags");
    assert_eq!((settings.text("journal"), settings.notices.len()), (url, 4));
    assert!(!format!("{:?}", settings.notices).contains("secret"), "{:?}", settings.notices);
    for argument in [url.to_owned(), format!("---journal={url}"), format!("--jornal={url}")] {
        let text = parse_error(&[&argument], &[]).to_string();
        assert!(!text.contains("secret"), "{text}");
    }
}

#[test]
fn with_a_journal_the_advertised_urls_default_to_the_listen_urls() {
    let parsed = settings(&[
        "--journal=postgres://localhost/database",
        "--listen-peer-urls=http://127.0.0.2:1",
        "--listen-client-urls=http://127.0.0.2:2",
        "--advertise-client-urls=http://localhost:3",
    ]);
    assert_eq!(parsed.urls("initial-advertise-peer-urls").to_string(), "http://127.0.0.2:1");
    assert_eq!(parsed.urls("advertise-client-urls").to_string(), "http://localhost:3");
}
