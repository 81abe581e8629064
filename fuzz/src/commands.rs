//! Fuzz targets for the input of `etcdctl`: Kubernetes objects, import files, rollback plans and
//! the language of `txn`.

use etcdctl::fuzzing::{read_txn, split_words};
use fastrand::Rng;
use saphyr_parser::{Event, Parser};
use tools::inspect::describe_object;
use tools::inspect::fuzzing::{open_plan, read_lines};
use tools::inspect::rollback::RollbackError;
use xxhash_rust::xxh3::xxh3_64;

use crate::input::{join, number, pick, pick_word, several, split};
use crate::protobuf::{delimited, numbers, varint};

/// The size limit for a key with its value. It is small, so that inputs reach it.
const RECORD_BYTES_MAX: usize = 200;

/// Generates a Kubernetes object as three sections: its API version, its kind and its fields.
pub(crate) fn object(random: &mut Rng) -> Vec<u8> {
    let kinds = "v1|Secret v1|Pod v1|Service apps/v1|Deployment a.io/v1|Unknown";
    let (version, kind) = pick_word(random, kinds).split_once('|').expect("each has a bar");
    let text =
        |random: &mut Rng| pick(random, &["a", "true", "1:2", "a: b", "one\n two\n", "\u{202e}"]);
    let label = [delimited(1, text(random)), delimited(2, text(random))].concat();
    let managed = delimited(7, delimited(1, r#"{"f:a":[{},1.5,null,"x"]}"#));
    let time = numbers(&[number(random), number(random)]);
    let metadata = [
        delimited(1, text(random)),
        delimited(8, time),
        delimited(11, &*label),
        delimited(17, managed),
    ];
    let fields =
        [delimited(1, metadata.concat()), delimited(2, delimited(2, label)), varint(99, 1)];
    join(&[version.as_bytes(), kind.as_bytes(), &fields.concat()])
}

/// Checks that the output is one YAML document without control characters, and has the kind intact.
pub(crate) fn check_object(input: &[u8]) -> bool {
    let envelope = match split(input)[..] {
        [version, kind, fields] => {
            let type_meta = [delimited(1, version), delimited(2, kind)].concat();
            [delimited(1, type_meta), delimited(2, fields)].concat()
        }
        _ => input.to_vec(),
    };
    let value = [b"k8s\0", &envelope[..]].concat().into();
    describe_object(&value);
    let Some(yaml) = objects::to_yaml(&value) else { return false };
    assert!(yaml.chars().all(|character| character == '\n' || !character.is_control()), "{yaml}");
    let events = Parser::new_from_str(&yaml).map(|event| event.map(|(event, _)| event));
    let events: Vec<_> =
        events.collect::<Result<_, _>>().unwrap_or_else(|why| panic!("{why}: {yaml}"));
    assert_eq!(events.iter().filter(|event| **event == Event::DocumentEnd).count(), 1, "{yaml}");
    if let [_, kind, _] = split(input)[..] {
        let is_kind =
            |event: &Event<'_>| matches!(event, Event::Scalar(text, ..) if text.as_bytes() == kind);
        assert!(events.iter().any(is_kind), "{yaml}");
    }
    true
}

/// Generates the lines of an import file.
pub(crate) fn import_file(random: &mut Rng) -> Vec<u8> {
    let line = |random: &mut Rng| {
        let key = pick_word(random, r#""key":"a\u0000é" "key_base64":"/w==""#);
        let value = pick_word(random, r#""value":"" "value_base64":"azhzAA\n==","object":{}"#);
        let ttl = pick_word(random, "0 60.0 \"9000000000\"");
        let lease =
            random.bool().then(|| format!(r#","lease":"{:x}","ttl":{ttl}"#, number(random)));
        let (start, end) = pick(random, &[("", "\n"), ("\u{feff}", "\r\n\r\n")]);
        format!("{start}{{{key},{value}{}}}{end}", lease.unwrap_or_default())
    };
    several(random, 3, line).concat().into()
}

/// Checks that each record round-trips, and that no error can control a terminal.
pub(crate) fn check_import_file(input: &[u8]) -> bool {
    let lines = read_lines(input, RECORD_BYTES_MAX);
    for line in &lines {
        match line {
            Ok(record) => {
                let again = read_lines(record.to_line().as_bytes(), RECORD_BYTES_MAX);
                assert_eq!(format!("{again:?}"), format!("[{line:?}]"));
            }
            Err(error) => assert!(!error.to_string().contains(char::is_control), "{error:?}"),
        }
    }
    !lines.is_empty() && lines.iter().all(Result::is_ok)
}

/// Generates a rollback plan. The sections are the position up to which it has been applied, its
/// header, and its steps.
pub(crate) fn rollback_plan(random: &mut Rng) -> Vec<u8> {
    let step = |random: &mut Rng| {
        let key = pick_word(random, "a /registry/pods/a/b");
        let record = [delimited(1, key), varint(3, number(random)), delimited(5, "k8s\0")].concat();
        [varint(1, random.u64(..7)), delimited(2, key), delimited(random.u32(3..5), record)]
            .concat()
    };
    let header = [numbers(&[1, number(random)]), delimited(3, "a"), varint(7, random.u64(..2))];
    let head = vec![number(random).to_le_bytes().to_vec(), header.concat()];
    join(&[head, several(random, 4, step)].concat())
}

/// Checks that a plan that opens can be read, and that its summary agrees with its steps.
pub(crate) fn check_rollback_plan(input: &[u8]) -> bool {
    let sections = split(input);
    let Some(position) = sections[0].first_chunk().copied().map(u64::from_le_bytes) else {
        return false;
    };
    let positions = [position, !position].map(u64::to_le_bytes).concat();
    let mut file = [b"etcdctl rollback plan 1\n", &positions[..]].concat();
    // Without the framing below, the input reaches the lengths and checksums.
    open_plan(&[&file, input].concat());
    for frame in sections[1..].iter().chain([&&[][..]]) {
        file.extend([frame.len() as u64, xxh3_64(frame)].map(u64::to_le_bytes).concat());
        file.extend(*frame);
    }
    let Some(mut plan) = open_plan(&file) else { return false };
    let mut writes = 0;
    let visited = plan.for_each::<RollbackError>(|step| {
        writes += u64::from(step.is_write());
        Ok(())
    });
    visited.expect("a plan that was verified can be read");
    assert!(plan.kubernetes_objects() <= writes && plan.writes() == writes);
    true
}

/// Generates the input of `etcdctl txn`.
pub(crate) fn txn(random: &mut Rng) -> Vec<u8> {
    let compare = |random: &mut Rng| {
        let target = pick_word(random, "ver create m value lease");
        let key = pick_word(random, r#""a" "\x00\u00e9" `a`"#);
        let relation = pick_word(random, "= != < >");
        format!("{target}({key}) {relation} \"{}\"\n", random.u8(..))
    };
    let operations = [
        "put a 'b c' --lease=1f --prev-kv\n",
        "put -- \"\\101\\n\" -1\n",
        "get a z --limit=2 --sort-by=KEY --order=DESCEND --rev 3\n",
        "get --prefix --keys-only --consistency=s \"\\xff\"\n",
        "del a --from-key\n",
    ];
    let compares = several(random, 2, compare).concat();
    let [success, failure] = [(); 2].map(|()| pick(random, &operations));
    format!("{compares}\n{success}\n{failure}\n").into()
}

/// Checks that CRLF gives the same transaction as LF, and that any bytes survive as a quoted word.
pub(crate) fn check_txn(input: &[u8]) -> bool {
    assert_eq!(split_words(go::quote(input).as_bytes()), Some(vec![input.to_vec()]));
    let with_crlf = Vec::from_iter(input.split(|byte| *byte == b'\n')).join(&b"\r\n"[..]);
    let txn = read_txn(input);
    assert_eq!(txn, read_txn(&with_crlf));
    txn.is_some()
}
