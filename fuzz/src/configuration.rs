//! Fuzz targets for flags, environment variables and configuration files.

use config::secrets::redact_arguments;
use config::{Config, RawSettings, fuzzing};
use fastrand::Rng;

use crate::input::{number, pick, several};

/// Example values for flags whose default value does not exercise their syntax.
const EXAMPLES: &[(&str, &str)] = &[
    ("advertise-client-urls", "https://u:p@[fe80::1%25e]:1,unix://a:2"),
    ("auto-compaction-mode", "revision"),
    ("auto-compaction-retention", "1h2.5m"),
    ("auto-compaction-retention", "9223372036854775807"),
    ("cipher-suites", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"),
    ("cors", "http://a.test,*"),
    ("experimental-initial-corrupt-check", "true"),
    ("feature-gates", "LeaseCheckpoint=true,InitialCorruptCheck=false"),
    ("initial-cluster", "default=http://localhost:2380,b=quic://b.test:1"),
    ("journal", "postgres://u:p@a.test:1/d?sslmode=require"),
    ("enable-log-rotation", "true"),
    ("log-rotation-config-json", r#"{"maxsize":1,"maxage":4294967295,"compress":true}"#),
    ("memory-limit", "1.5GiB"),
];

/// Snippets that exercise YAML's syntax.
const SYNTAX: &[&str] = &[
    "client-transport-security: &a\n  cert-file: 'a'\n  key-file: b\n\
     peer-transport-security:\n  <<: *a",
    "log-outputs: [stderr, \"a\\u00e9\\n\"] # comment",
    "name: !!str 0x1_f",
    "data-dir: |+\n  a\n\nwal-dir: >-\n  b\n  c",
    "? other\n: - {a: ~, b: 1e3}\n  - yes\n\t",
    "...\n%YAML 1.1\n---",
];

/// Generates an input in which each line is a flag or an environment variable.
pub(crate) fn flags(random: &mut Rng) -> Vec<u8> {
    let line = |random: &mut Rng| {
        let (name, value) = setting(random);
        match random.u8(..4) {
            0 => format!("ETCD_{}={value}", name.replace('-', "_").to_uppercase()),
            _ => format!("--{name}={value}"),
        }
    };
    several(random, 6, line).join("\n").into()
}

pub(crate) fn check_flags(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let (env_vars, arguments): (Vec<_>, Vec<_>) =
        text.lines().map(str::to_owned).partition(|line| line.starts_with("ETCD_"));
    assert_eq!(redact_arguments(&arguments).len(), arguments.len());
    let env_vars = env_vars.iter().filter_map(|line| line.split_once('='));
    let env_vars = env_vars.map(|(name, value)| (name.to_owned(), value.to_owned()));
    fuzzing::read_flags(arguments, env_vars.collect()).is_some_and(is_valid)
}

/// Generates a configuration file in UTF-8 or UTF-16.
pub(crate) fn file(random: &mut Rng) -> Vec<u8> {
    let line = |random: &mut Rng| {
        let (name, value) = setting(random);
        if random.bool() { format!("{name}: {value}") } else { pick(random, SYNTAX).to_owned() }
    };
    let text = several(random, 4, line).join("\n");
    match random.u8(..16) {
        0 => format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        _ => text.into(),
    }
}

pub(crate) fn check_file(input: &[u8]) -> bool {
    fuzzing::read_file(input).is_some_and(is_valid)
}

fn setting(random: &mut Rng) -> (&'static str, String) {
    let choices = if random.u8(..4) == 0 { EXAMPLES.to_vec() } else { fuzzing::defaults() };
    let (name, value) = pick(random, &choices);
    (
        name,
        if value.parse::<u64>().is_ok() && random.bool() {
            number(random).to_string()
        } else {
            value.to_owned()
        },
    )
}

fn is_valid(settings: RawSettings) -> bool {
    Config::from_settings(&settings).is_ok_and(|config| !config.request_timeout().is_zero())
}
