//! Tests of `get -w yaml`, and of how `diff --values` displays Kubernetes objects.

use crate::process::{Member, run};

/// Encodes a length-delimited protobuf field of less than 128 bytes. The encoding is ASCII if the
/// content is.
fn field(number: u8, content: &str) -> String {
    let length = u8::try_from(content.len()).expect("the content is short");
    format!("{}{}{content}", char::from(number * 8 + 2), char::from(length))
}

/// Writes a ConfigMap with one entry, as Kubernetes stores it.
fn put_config_map(member: &Member, color: &str) {
    let kind = field(1, "v1") + &field(2, "ConfigMap");
    let entry = field(1, "color") + &field(2, color);
    let object = field(1, &field(1, "web")) + &field(2, &entry);
    let value = format!("k8s\0{}{}", field(1, &kind), field(2, &object));
    assert_eq!(run(member.command(&["put", "map"]), &value).code, Some(0));
}

#[test]
fn yaml_shows_text_binary_values_and_objects() {
    let member = Member::start();
    let get = |key: &str| member.stdout_of(&["get", key, "-w", "yaml"]);
    assert_eq!(get("text"), "revision: 1\ncount: 0\nmore: false\nkvs: []\n");
    member.stdout_of(&["put", "text", "a: b"]);
    assert_eq!(
        get("text"),
        format!(
            "revision: 2\ncount: 1\nmore: false\nkvs:\n- key: {}\n  create_revision: 2\n  \
             mod_revision: 2\n  version: 1\n  value: \"a: b\"\n",
            objects::scalar("text")
        )
    );
    member.stdout_of(&["put", "binary", "\x01\x1b"]);
    assert!(get("binary").ends_with("\n  value: !!binary ARs=\n"));
    put_config_map(&member, "red");
    let map = get("map");
    for line in ["\n  value:\n", "\n    kind: ConfigMap\n", "\n      color: red\n"] {
        assert!(map.contains(line), "{map}");
    }
}

#[test]
fn diff_shows_the_fields_of_objects() {
    let member = Member::start();
    put_config_map(&member, "red");
    put_config_map(&member, "blue");
    let diff = member.stdout_of(&["diff", "--from-rev=2", "--values"]);
    for line in ["\n    -   color: red\n", "\n    +   color: blue\n"] {
        assert!(diff.contains(line), "{diff}");
    }
    let bytes = member.stdout_of(&["diff", "--from-rev=2", "--values", "--hex"]);
    assert!(bytes.contains("\n    + \\x6b\\x38\\x73\\x00"), "{bytes}");
}

#[test]
fn other_commands_refuse_yaml_before_they_change_anything() {
    let member = Member::start();
    for command in [&["put", "k", "v"][..], &["user", "get", "root"], &["du"]] {
        let outcome = member.run_etcdctl(&[command, &["-w", "yaml"]].concat());
        let why = "Error: unsupported output format\n";
        assert_eq!((outcome.code, &*outcome.err), (Some(4), why));
    }
    assert_eq!(member.stdout_of(&["get", "k"]), "");
}
