//! Tests of well-formed and malformed Kubernetes objects, and of string quoting.

use prost::encoding::{WireType, encode_key, encode_varint};

use crate::schema::{FieldType, MESSAGES};
use crate::{scalar, to_yaml};

fn bytes(number: u32, value: impl AsRef<[u8]>) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut field);
    encode_varint(value.as_ref().len() as u64, &mut field);
    field.extend_from_slice(value.as_ref());
    field
}

fn int(number: u32, value: i64) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(number, WireType::Varint, &mut field);
    encode_varint(value.cast_unsigned(), &mut field);
    field
}

fn nested(number: u32, fields: &[Vec<u8>]) -> Vec<u8> {
    bytes(number, fields.concat())
}

fn entry(number: u32, key: &str, value: impl AsRef<[u8]>) -> Vec<u8> {
    nested(number, &[bytes(1, key), bytes(2, value)])
}

fn object(version: &str, kind: &str, fields: &[Vec<u8>]) -> Vec<u8> {
    let type_meta = nested(1, &[bytes(1, version), bytes(2, kind)]);
    [b"k8s\0".to_vec(), type_meta, nested(2, fields), bytes(3, ""), bytes(4, "")].concat()
}

#[track_caller]
fn assert_lines(value: &[u8], lines: &[&str]) {
    assert_eq!(to_yaml(value).expect("it is an object"), lines.join("\n") + "\n");
}

fn secret() -> Vec<u8> {
    let managed = [bytes(1, "kubectl"), nested(7, &[bytes(1, r#"{"f:data":{"f:key":{}}}"#)])];
    let metadata = [
        bytes(1, "token"),
        bytes(2, ""),
        int(7, 0),
        nested(8, &[int(1, 1_700_000_000), int(2, 0)]),
        entry(12, "script", "one\n\n  two\n"),
        entry(12, "enabled", "true"),
        nested(17, &managed),
    ];
    object("v1", "Secret", &[nested(1, &metadata), entry(2, "key", b"\xff\0a"), bytes(3, "Opaque")])
}

fn deployment() -> Vec<u8> {
    let port = nested(2, &[int(1, 1), int(2, 0), bytes(3, "http")]);
    let container = [
        bytes(1, "web"),
        bytes(4, "--port=80"),
        bytes(4, ""),
        nested(8, &[entry(1, "cpu", bytes(1, "100m"))]),
        nested(10, &[nested(1, &[nested(2, &[port]), int(99, 1)]), int(2, 5)]),
    ];
    let rolling = nested(2, &[nested(2, &[int(1, 0), int(2, 2), bytes(3, "")])]);
    let template = nested(3, &[nested(2, &[nested(2, &container)])]);
    let spec = nested(2, &[int(1, 0), template, nested(4, &[rolling]), int(7, 0)]);
    object("apps/v1", "Deployment", &[spec, nested(3, &[])])
}

#[test]
fn a_secret_has_its_metadata_and_its_data() {
    let lines = [
        "apiVersion: v1",
        "data:",
        "  key: /wBh",
        "kind: Secret",
        "metadata:",
        "  annotations:",
        "    enabled: \"true\"",
        "    script: |",
        "      one",
        "",
        "        two",
        "  creationTimestamp: \"2023-11-14T22:13:20Z\"",
        "  managedFields:",
        "  - fieldsV1:",
        "      f:data:",
        "        f:key: {}",
        "    manager: kubectl",
        "  name: token",
        "type: Opaque",
    ];
    assert_lines(&secret(), &lines);
}

#[test]
fn a_deployment_shows_quantities_ports_and_explicit_zeros() {
    let lines = [
        "apiVersion: apps/v1",
        "kind: Deployment",
        "spec:",
        "  replicas: 0",
        "  strategy:",
        "    rollingUpdate:",
        "      maxSurge: 2",
        "  template:",
        "    spec:",
        "      containers:",
        "      - args:",
        "        - --port=80",
        "        - \"\"",
        "        livenessProbe:",
        "          1/99: 1",
        "          httpGet:",
        "            port: http",
        "          initialDelaySeconds: 5",
        "        name: web",
        "        resources:",
        "          limits:",
        "            cpu: 100m",
        "status: {}",
    ];
    assert_lines(&deployment(), &lines);
}

#[test]
fn a_lease_has_microseconds() {
    let renewed = nested(4, &[int(1, 1_700_000_000), int(2, 120_000)]);
    let lease = object("coordination.k8s.io/v1", "Lease", &[nested(2, &[renewed])]);
    let yaml = to_yaml(&lease).expect("it is an object");
    assert!(yaml.ends_with("  renewTime: \"2023-11-14T22:13:20.000120Z\"\n"), "{yaml}");
}

#[test]
fn unknown_and_malformed_fields_are_shown_by_number() {
    let metadata = nested(1, &[bytes(1, "one"), int(3, 7), nested(8, &[int(1, i64::MAX)])]);
    let spec = nested(2, &[int(1, -1), bytes(2, "a"), bytes(2, b"\xff")]);
    let lines = [
        "\"2\":",
        "  \"1\": -1",
        "  \"2\":",
        "  - a",
        "  - !!binary /w==",
        "apiVersion: example.com/v1",
        "kind: Widget",
        "metadata:",
        "  \"3\": 7",
        "  \"8\":",
        "    \"1\": 9223372036854775807",
        "  name: one",
    ];
    assert_lines(&object("example.com/v1", "Widget", &[metadata, spec]), &lines);
    let lines = ["apiVersion: v1", "kind: Pod", "raw: !!binary /w=="];
    assert_lines(&object("v1", "Pod", &[vec![0xff]]), &lines);
}

#[test]
fn other_values_are_not_objects() {
    let secret = secret();
    let truncated = &secret[..secret.len() / 2];
    let values: [&[u8]; 6] =
        [b"", b"text", b"{}", b"k8s\0", b"k8s:enc:aescbc:v1:key:\x01", truncated];
    for value in values {
        assert_eq!(to_yaml(value), None, "{value:?}");
    }
}

#[test]
fn deeply_nested_messages_fall_back_to_bytes() {
    let deep = (0..5000).fold(int(1, 1), |inner, _| bytes(99, inner));
    let yaml = to_yaml(&object("v1", "Pod", &[deep])).expect("it is an object");
    assert!(yaml.lines().count() < 50 && yaml.contains("!!binary"));
}

#[test]
fn strings_that_yaml_could_misread_are_quoted() {
    for plain in ["web", "/a/b", "10.0.0.1", "128Mi", "--v=2", "a:b", "é", "two words", "e2"] {
        assert_eq!(scalar(plain), plain);
    }
    let words = ["", "No", "null", "~", "<<", "-", "---", "- a", "a: b", "a #b", "a:", " a", "*a"];
    let numbers = ["1", "-1.5", "1e3", "0x1F", "1_000", "12:30", ".inf", "2001-1-2 3:04:05"];
    for quoted in words.into_iter().chain(numbers) {
        assert_eq!(scalar(quoted), format!("\"{quoted}\""));
    }
    assert_eq!(scalar("\"\\\n\x1b\u{85}\u{202e}"), r#""\"\\\n\u001B\u0085\u202E""#);
}

#[test]
fn the_schema_defines_every_message_that_it_references() {
    for (name, fields) in MESSAGES.iter() {
        assert!(!name.contains(':'), "{name} is a malformed field");
        assert!(fields.is_sorted_by(|one, next| one.number < next.number), "{name}");
        for field in fields {
            if let FieldType::Message(inner) = field.field_type {
                assert!(MESSAGES.contains_key(inner), "{name} names {inner}");
            }
        }
    }
}

#[test]
fn corrupt_objects_cause_no_panic_and_no_control_characters() {
    let mut random = fastrand::Rng::with_seed(1);
    let samples = [secret(), deployment()];
    let mut rendered = 0;
    for sample in samples.iter().cycle().take(5000) {
        let mut value = sample.clone();
        for _ in 0..random.usize(1..4) {
            value[random.usize(..sample.len())] = random.u8(..);
        }
        if let Some(yaml) = to_yaml(&value) {
            assert!(!yaml.contains(|one: char| one.is_control() && one != '\n'), "{value:?}");
            rendered += 1;
        }
    }
    assert!(rendered > 1000, "{rendered}");
}
