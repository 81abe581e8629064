//! Takes etcd 3.7 and the server under test through the same cluster lifecycle, and checks that
//! both log the same lines, with the same levels and fields.
//!
//! The test compares the lines that the `life` module waits for. With `ETCDD_ALL_LINES=1`, it also
//! requires every other etcd line to be either logged or explained in `log_lines/absent.txt`. That
//! mode is off by default, because etcd logs additional lines on a busy machine.

mod life;

use std::collections::BTreeSet;
use std::path::Path;
use std::{env, thread};

use integration::{Server, Tools, retry_if_flaky};
use serde_json::{Map, Value};

use self::life::LifecycleRun;

/// A parsed log line, with member IDs and URLs replaced by member names.
type LogLine = Map<String, Value>;

/// Lists the etcd messages that etcdd does not log, and the fields that it omits or that have other
/// values.
const ABSENT: &str = include_str!("log_lines/absent.txt");

/// A field whose name contains one of these words differs between runs or implementations, so only
/// the type of its value is compared.
const VARYING_WORDS: [&str; 11] = [
    "bytes", "caller", "dir", "index", "path", "percent", "request", "response", "size", "term",
    "took",
];

/// Like [`VARYING_WORDS`], for fields with exactly these names.
const VARYING_FIELDS: [&str; 4] = ["local-server-version", "msg", "storage-version", "ts"];

#[test]
fn a_cluster_logs_the_same_lines_as_etcd_throughout_its_lifecycle() {
    let ours = Server::under_test();
    let etcd = Server::at(Tools::installed().etcd_3_7());
    let etcdutl = Tools::installed().etcdctl("3.7").with_file_name("etcdutl");
    let own_etcdutl = if ours.is_etcdd() { ours.sibling("etcdutl") } else { etcdutl.clone() };
    let run =
        |server: &Server, etcdutl: &Path| retry_if_flaky(|| LifecycleRun::run(server, etcdutl));
    let (ours, theirs) = thread::scope(|scope| {
        let theirs = scope.spawn(|| run(&etcd, &etcdutl));
        (run(ours, &own_etcdutl), theirs.join().expect("etcd logs all awaited lines"))
    });
    assert_eq!(ours.awaited.len(), theirs.awaited.len());
    let pairs = ours.awaited.iter().zip(&theirs.awaited);
    let mut differences: BTreeSet<String> =
        pairs.flat_map(|(ours, theirs)| differences(ours, theirs)).collect();
    if env::var_os("ETCDD_ALL_LINES").is_some() {
        let logged: BTreeSet<String> = ours.all_lines().iter().map(pattern).collect();
        let missing = theirs.all_lines().iter().map(pattern).collect::<Vec<_>>();
        let missing = missing.into_iter().filter(|message| !logged.contains(message));
        differences.extend(missing.filter(|message| !is_absent(message)));
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

/// Describes each field of etcd's line that ours lacks, or has with a different value.
fn differences(ours: &LogLine, theirs: &LogLine) -> Vec<String> {
    let message = pattern(theirs);
    let is_equal = |name: &str, value: &Value| {
        let varies = VARYING_FIELDS.contains(&name)
            || VARYING_WORDS
                .iter()
                .any(|word| name.split('-').any(|word_in_name| word_in_name == *word))
            || has_own_value(&message, name);
        ours.get(name).is_some_and(|own| {
            if varies { own.is_string() == value.is_string() } else { own == value }
        })
    };
    // etcd's logger adds a stack trace to each error.
    let fields = theirs.iter().filter(|(name, _)| *name != "stacktrace");
    let differing = fields.filter(|(name, value)| !is_equal(name, value));
    differing
        .filter(|(name, _)| ours.contains_key(*name) || !lacks_field(&message, name))
        .map(|(name, value)| format!("{message}: {name} is {:?}, not {value}", ours.get(name)))
        .collect()
}

/// Returns the message without its digits, which also makes member names equal.
fn pattern(line: &LogLine) -> String {
    line["msg"].as_str().expect("a message is text").replace(|c: char| c.is_ascii_digit(), "")
}

/// Returns the rows of `absent.txt` that start with `kind`, without that word.
fn rows(kind: &str) -> impl Iterator<Item = &'static str> {
    ABSENT.lines().filter_map(move |row| row.strip_prefix(kind)).map(str::trim_start)
}

fn is_absent(message: &str) -> bool {
    rows("line").any(|fragment| message.contains(fragment))
}

fn lacks_field(message: &str, name: &str) -> bool {
    rows("field").any(|row| names_field(row, message, name))
}

fn has_own_value(message: &str, name: &str) -> bool {
    rows("value").any(|row| names_field(row, message, name))
}

fn names_field(row: &str, message: &str, name: &str) -> bool {
    let (listed_message, names) = row.split_once(": ").expect("fields follow the message");
    listed_message == message && names.split(' ').any(|listed| listed == name)
}
