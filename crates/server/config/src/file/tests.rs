//! Tests for reading configuration files.

use super::super::table::FLAGS;
use super::{
    ConfigFile, ETCD_LIST_FLAGS, ETCDD_LIST_FLAGS, FLAGS_WITHOUT_KEY, SECTIONS, top_level_flag,
};

fn read(text: &str) -> ConfigFile {
    ConfigFile::parse(text.as_bytes()).unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn values(text: &str) -> Vec<(&'static str, String)> {
    read(text).values
}

fn parse_error(text: &str) -> String {
    ConfigFile::parse(text.as_bytes()).expect_err(text).to_string()
}

#[test]
fn top_level_keys_are_flag_names() {
    let file = "\
# The member.
name: 'a'
data-dir:
heartbeat-interval: 100   # ms
Election-Timeout: \"1000\"
quota-backend-bytes: -1
pre-vote: off
watch-progress-notify-interval: 600000000000
cipher-suites: [TLS_AES_128_GCM_SHA256, TLS_AES_256_GCM_SHA384]
log-outputs:
  - stdout
listen-peer-urls: http://127.0.0.1:1,http://127.0.0.1:2
advertise-client-urls: ''
feature-gates: ''
max-snapshots: 5
self-signed-cert-validity: 0
auto-compaction-retention: \"1\"
backend: lsm
";
    let expected = [
        ("election-timeout", "1000"),
        ("auto-compaction-retention", "1"),
        ("backend", "lsm"),
        ("cipher-suites", "TLS_AES_128_GCM_SHA256,TLS_AES_256_GCM_SHA384"),
        ("heartbeat-interval", "100"),
        ("listen-peer-urls", "http://127.0.0.1:1,http://127.0.0.1:2"),
        ("log-outputs", "stdout"),
        ("max-snapshots", "5"),
        ("name", "a"),
        ("pre-vote", "false"),
        ("quota-backend-bytes", "-1"),
        ("watch-progress-notify-interval", "600000000000ns"),
    ];
    assert_eq!(values(file), expected.map(|(flag, value)| (flag, value.to_owned())));
}

#[test]
fn security_sections_set_the_tls_flags() {
    let file = read(
        "client-transport-security:
  cert-file: c
  client-cert-auth: true
  allowed-cn: [one, two]
  allowed-hostname:
  skip-client-san-verification: true
  nonsense: 1
peer-transport-security: {cert-file: p, allowed-cn: [three], skip-client-san-verification: yes}
socket-options: {reuse-port: false}
",
    );
    let expected = [
        ("cert-file", "c"),
        ("client-cert-auth", "true"),
        ("peer-cert-allowed-cn", "three"),
        ("peer-cert-file", "p"),
        ("peer-skip-client-san-verification", "true"),
        ("socket-reuse-port", "false"),
    ];
    assert_eq!(file.values, expected.map(|(flag, value)| (flag, value.to_owned())));
    assert_eq!(file.client_common_names, ["one", "two"]);
    assert_eq!(file.unknown, ["client-transport-security.nonsense"]);
}

#[test]
fn unknown_keys_are_listed() {
    let text = "cert-file: x\nclient-crl-file: x\nenable-v2: true\nproxy: 'off'\nname: a\n";
    let file = read(text);
    assert_eq!(file.unknown, ["cert-file", "client-crl-file", "proxy"]);
    assert_eq!(file.values, [("enable-v2", "true".to_owned()), ("name", "a".to_owned())]);
}

#[test]
fn common_encodings_and_line_endings_are_accepted() {
    let plain = "# Größe\nname: é\nelection-timeout: 1000\n";
    let expected = [("election-timeout", "1000".to_owned()), ("name", "é".to_owned())];
    let windows = plain.replace('\n', "\r\n");
    let encode_utf16 = |unit: fn(u16) -> [u8; 2], text: &str| -> Vec<u8> {
        ["\u{feff}", text].concat().encode_utf16().flat_map(unit).collect()
    };
    for (encoding, bytes) in [
        ("plain", plain.as_bytes().to_vec()),
        ("without the last line end", plain.trim_end().as_bytes().to_vec()),
        ("Windows line ends", windows.as_bytes().to_vec()),
        ("a byte-order mark", ["\u{feff}", &windows].concat().into_bytes()),
        ("UTF-16", encode_utf16(u16::to_le_bytes, &windows)),
        ("UTF-16, big-endian", encode_utf16(u16::to_be_bytes, plain)),
        ("JSON", b"{\"name\": \"\\u00e9\",\r\n\t\"election-timeout\": \"1000\"}".to_vec()),
    ] {
        let file = ConfigFile::parse(&bytes).unwrap_or_else(|error| panic!("{encoding}: {error}"));
        assert_eq!(file.values, expected, "{encoding}");
    }
    for empty in ["", "\n", "# nothing\r\n", "{}"] {
        assert_eq!(read(empty), ConfigFile::default(), "{empty:?}");
    }
    let latin1_error =
        ConfigFile::parse(b"name: Gr\xf6\xdfe\n").expect_err("invalid UTF-8").to_string();
    assert_eq!(latin1_error, "error converting YAML to JSON: yaml: invalid leading UTF-8 octet");
    let nul_error =
        ConfigFile::parse(b"n\0a\0m\0e\0").expect_err("UTF-16 needs a byte-order mark").to_string();
    assert!(nul_error.ends_with("yaml: control characters are not allowed"), "{nul_error}");
}

#[test]
fn type_mismatches_produce_etcds_error_messages() {
    for (text, message) in [
        ("name: 7", "number into Go struct field configYAML.Config.name of type string"),
        ("data-dir: [a]", "array into Go struct field configYAML.Config.data-dir of type string"),
        (
            "heartbeat-interval: fast",
            "string into Go struct field configYAML.Config.heartbeat-interval of type uint",
        ),
        (
            "heartbeat-interval: -1",
            "number -1 into Go struct field configYAML.Config.heartbeat-interval of type uint",
        ),
        (
            "snapshot-count: 1.5",
            "number 1.5 into Go struct field configYAML.Config.snapshot-count of type uint64",
        ),
        (
            "grpc-keepalive-interval: 10m",
            "string into Go struct field configYAML.Config.grpc-keepalive-interval of type \
             time.Duration",
        ),
        ("pre-vote: 'on'", "string into Go struct field configYAML.Config.pre-vote of type bool"),
        (
            "listen-peer-urls: [http://a:1]",
            "array into Go struct field configYAML.configJSON.listen-peer-urls of type string",
        ),
        (
            "log-outputs: stdout",
            "string into Go struct field configYAML.Config.log-outputs of type []string",
        ),
        (
            "peer-transport-security: {cert-file: true}",
            "bool into Go struct field \
             securityConfig.configJSON.peer-transport-security.cert-file of type string",
        ),
        (
            "client-transport-security: x",
            "string into Go struct field configYAML.configJSON.client-transport-security of type \
             embed.securityConfig",
        ),
        ("only text", "string into Go value of type embed.configYAML"),
    ] {
        let prefix = "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal ";
        assert_eq!(parse_error(text), format!("{prefix}{message}"), "{text}");
    }
    let syntax = parse_error("name: [a\n");
    assert!(syntax.starts_with("error converting YAML to JSON: yaml: line "), "{syntax}");
}

#[test]
fn the_key_tables_refer_only_to_existing_flags() {
    let is_flag = |name: &str| FLAGS.iter().any(|flag| flag.name == name);
    for name in FLAGS_WITHOUT_KEY {
        assert!(is_flag(name) && top_level_flag(name).is_none(), "{name}");
    }
    let in_sections = SECTIONS.iter().flat_map(|section| section.keys).map(|(_, flag)| *flag);
    for name in
        in_sections.chain(ETCD_LIST_FLAGS).chain(ETCDD_LIST_FLAGS).filter(|name| !name.is_empty())
    {
        assert!(is_flag(name), "{name}");
    }
}

#[test]
fn list_items_are_not_split_at_commas() {
    let config = |text: &str| {
        let file = ConfigFile::parse(text.as_bytes()).unwrap();
        crate::Config::from_settings(
            &crate::RawSettings::from_parsed_file(file, Vec::new()).unwrap(),
        )
        .unwrap()
    };
    let parsed_config = config(
        "audit-log-outputs: a,b.log\naudit-log-exclude-prefixes: ['/a,/b', ' c']\n\
         peer-transport-security: {cert-file: c, key-file: k, allowed-cn: ['Doe, Jane']}",
    );
    assert_eq!(parsed_config.audit.outputs, [crate::LogOutput::File("a,b.log".into())]);
    assert_eq!(parsed_config.audit.excluded_prefixes, ["/a,/b", " c"]);
    assert!(format!("{:?}", parsed_config.peers.tls).contains("\"Doe, Jane\""));
    for text in ["tls-san: [a, b]", "tls-san: a,b"] {
        assert_eq!(ConfigFile::parse(text.as_bytes()).unwrap().values, [("tls-san", "a,b".into())]);
    }
    assert!(
        ConfigFile::parse(b"log-outputs: stderr").unwrap_err().to_string().contains("[]string")
    );
}
