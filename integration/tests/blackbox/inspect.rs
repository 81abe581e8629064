//! Tests the key inspection commands that only our `etcdctl` has, against both etcdd and etcd.

mod copies;
mod history;
mod rollback;
mod rollback_model;
mod top;

use integration::{Cluster, Etcdctl, Server, Tools};
use serde_json::{Value, json};

/// A pod `web` in the namespace `shop`, in Kubernetes' protobuf encoding.
pub(crate) const POD: &str =
    "k8s\0\n\t\n\x02v1\x12\x03Pod\x12\x11\n\r\n\x03web\x12\0\x1a\x04shop\x12\0";

/// Starts a cluster, and returns it with our `etcdctl` pointed at it.
fn start(server: &Server, members: usize, flags: &[&str]) -> (Cluster, Etcdctl) {
    let cluster = Cluster::start_server(server, members, flags);
    let ctl = cluster.own_etcdctl();
    (cluster, ctl)
}

fn etcdd() -> (Cluster, Etcdctl) {
    start(Server::under_test(), 1, &[])
}

fn etcd(flags: &[&str]) -> (Cluster, Etcdctl) {
    start(&Server::at(Tools::installed().etcd_3_7()), 1, flags)
}

fn fill(ctl: &Etcdctl, pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) {
    let line = |key: &str, value: &str| format!("{}\n", json!({"key": key, "value": value}));
    let lines = pairs.into_iter().map(|(key, value)| line(key.as_ref(), value.as_ref()));
    ctl.run_with_input(&["import", "-", "--skip-encryption-check"], &lines.collect::<String>());
}

fn rows(ctl: &Etcdctl, arguments: &[&str]) -> Vec<Value> {
    let output = ctl.run(&[arguments, &["-w=json"]].concat());
    output.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

#[track_caller]
fn check_fails(ctl: &Etcdctl, arguments: &[&str], text: &str) {
    let error = ctl.try_run(arguments).expect_err("the command fails");
    assert!(error.contains(text), "{arguments:?}: {error}");
}

/// Runs a command whose words are separated by spaces. Returns its standard output and error.
#[track_caller]
fn run(ctl: &Etcdctl, line: &str) -> [String; 2] {
    let output = ctl.output(&Vec::from_iter(line.split(' ')), "");
    assert!(output.status.success(), "{line}: {output:?}");
    [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// Waits until the member has recorded a timestamp for its current revision, and returns that
/// timestamp.
pub(crate) fn recorded_time(ctl: &Etcdctl) -> String {
    let start = format!("Using revision {} for ", ctl.json(&["get", "k"])["header"]["revision"]);
    integration::eventually(integration::WAIT_MAX, "a sample", || {
        let stderr = String::from_utf8_lossy(&ctl.output(&["get", "k", "--time=0s"], "").stderr)
            .into_owned();
        stderr.trim().strip_prefix(&start).map(str::to_owned).ok_or(stderr)
    })
}

/// With `--order`, etcd refuses to sort a stream.
#[test]
fn a_streamed_get_accepts_sort_by_without_order() {
    for (_cluster, ctl) in [etcdd(), etcd(&[])] {
        ctl.run(&["put", "b", "1"]);
        ctl.run(&["put", "a", "2"]);
        let get = ["get", "", "--prefix", "--stream", "--sort-by=CREATE", "--order=ASCEND"];
        assert_eq!(ctl.run(&get[..5]), "b\n1\na\n2\n");
        check_fails(&ctl, &get, "does not support custom sort orders");
    }
}

#[test]
fn du_and_tree_are_equal_on_etcdd_and_etcd() {
    for (_cluster, ctl) in [etcdd(), etcd(&[])] {
        assert_eq!(ctl.run(&["tree"]), "(all keys)  [0 keys, 0 B]\n");
        let custom = r#"{"apiVersion":"a/v1","kind":"Zone","metadata":{"name":"z"}}"#;
        fill(&ctl, [("/r/", ""), ("/r/p/cut", &POD[..20]), ("/r/p/web", POD), ("/r/p0", custom)]);
        fill(&ctl, [("/r/s/a/b", ""), ("/r/s/x", "k8s:enc:aescbc:v1:one:?"), ("a:b", "1")]);
        let tree = "\
(all keys)  [7 keys, 178 B]
├── /r/  [6 keys, 174 B]
│   ├── (this key)  [3 B]
│   ├── p/  [2 keys, 70 B]
│   │   ├── cut  [28 B]
│   │   └── web  (Pod shop/web)  [42 B]
│   ├── p0  (Zone z)  [64 B]
│   └── s/  [2 keys, 37 B]
│       ├── a/  [1 key, 8 B]
│       └── x  (encrypted with aescbc)  [29 B]
└── a:b  [4 B]
";
        assert_eq!(ctl.run(&["tree"]), tree);
        let du = "     SIZE       KEYS  NAME
      3 B          1  /r/
     37 B          2  /r/(beyond --limit)
     64 B          1  /r/p0  (Zone z)
     70 B          2  /r/p/
    174 B          6  /r/
";
        assert_eq!(ctl.run(&["du", "/r/", "--limit=3"]), du);
        assert_eq!(rows(&ctl, &["du", "--separator=:"])[1]["name"], "a:");
        assert_eq!(ctl.run(&["get", "/r/p/web"]), format!("/r/p/web\n{POD}\n"));
    }
}

#[test]
fn large_prefixes_are_estimated_by_etcdd_and_only_counted_by_etcd() {
    let (_ours, ours) = etcdd();
    let (_genuine, genuine) = etcd(&[]);
    // Sizes alternate and grow, so a sample from the start or with a fixed step is far off.
    let pairs = || (0..3_072).map(|n| (format!("b/{n:04}"), "x".repeat(n % 2 * n / 3)));
    let bytes = pairs().map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>();
    let [estimate, count] = [&ours, &genuine].map(|ctl| {
        fill(ctl, (0..300).map(|n| (format!("{}{n}", ["a/", "b/1-", "c/"][n % 3]), "")));
        fill(ctl, pairs());
        ctl.run(&["del", "--prefix", "b/1-"]);
        let exact = &rows(ctl, &["du", "--exact"])[2];
        assert!(exact["bytes"] == bytes && exact["estimated"] == false, "{exact}");
        rows(ctl, &["du"]).remove(2)
    });
    assert!(count["keys"] == 3_072 && count["bytes"].is_null(), "{count}");
    assert!(estimate["keys"] == 3_072 && estimate["estimated"] == true, "{estimate}");
    assert!(estimate["bytes"].as_u64().unwrap().abs_diff(bytes) < bytes / 6, "{estimate} {bytes}");
    assert!(ours.run(&["tree", "b/", "--depth=0"]).starts_with("b/  [3072 keys, ~"));
    assert_eq!(genuine.run(&["tree", "b/", "--depth=0"]), "b/  [3072 keys, ?]\n");
    check_fails(&genuine, &["top"], "top needs etcdd");
}

#[test]
fn no_format_prints_control_characters() {
    let (_cluster, ctl) = etcdd();
    let keys = ["a\x1b[2J\u{9b}\x7f", "b\u{202e}\r\n\"│"];
    let object = json!({"apiVersion": "v1", "kind": keys[0], "metadata": {"name": keys[1]}});
    fill(&ctl, keys.map(|key| (key, object.to_string())));
    let watchers = keys.map(|key| ctl.spawn(&["watch", key, "--rev=1"]));
    for watcher in &watchers {
        watcher.wait_for_line("PUT", integration::WAIT_MAX).unwrap();
    }
    let check = |output: String| {
        assert!(!output.contains(['\x1b', '\u{9b}', '\x7f', '\u{202e}', '\r']), "{output:?}");
        assert!(output.contains(r#"b\u202e\r\n\""#), "{output}");
    };
    let top = ["top", "--count=1", "--interval=100ms"];
    for command in [&["du"][..], &["tree"], &["diff", "--from-rev=1", "--values"], &top] {
        for format in ["-w=simple", "-w=json", "-w=fields", "-w=table"] {
            check(ctl.run(&[command, &[format]].concat()));
        }
        check_fails(&ctl, &[command, &["-w=protobuf"]].concat(), "protobuf not supported");
    }
    check(ctl.run(&["export"]));
    assert_eq!(rows(&ctl, &["tree"])[2]["name"], keys[1]);
    assert!(ctl.run(&["du", "-w=table"]).contains(r"\u2502"));
    assert!(ctl.run(&["du", "--hex"]).contains(r"\x61\x1b\x5b"));
}

#[test]
fn errors_name_the_bad_argument() {
    let (_cluster, ctl) = etcdd();
    for (arguments, text) in [
        (&["du", "a", "b"][..], "du expects at most one argument"),
        (&["du", "--depth=65"], "--depth must be 0 to 64"),
        (&["tree", "--separator="], "--separator must be one"),
        (&["top", "--interval=1ms"], "--interval must be"),
        (&["top", "--sort-by=age"], "--sort-by must be"),
        (&["diff"], "diff needs --from-rev"),
        (&["diff", "--from-rev=1", "--to-user=a:b"], "--to-user needs --to-endpoints"),
        (&["export", "--rev=-1"], "--rev must be at least 0"),
        (&["import"], "import expects one argument"),
    ] {
        let error = ctl.try_run(arguments).unwrap_err();
        assert!(error.contains("status: 128") && error.contains(text), "{error}");
    }
}

#[test]
fn a_cached_hash_equals_the_hash_of_etcd_across_writes_and_compactions() {
    let sides = [etcdd(), etcd(&[])];
    for line in ["put a 1", "put b 1", "compact 3", "put a 2", "del b", "compact 4", "del a"] {
        let [ours, theirs] = sides.each_ref().map(|(_, ctl)| {
            run(ctl, &line.replace("compact", "compact --physical"));
            ctl.json(&["endpoint", "hashkv", "--cached"])[0]["HashKV"]["hash"].as_u64().expect(line)
        });
        assert_eq!(ours, theirs, "after {line}");
    }
}
