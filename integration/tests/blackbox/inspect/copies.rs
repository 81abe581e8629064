//! Tests `etcdctl export`, `import` and `diff`.

use std::fs;

use integration::Etcdctl;
use serde_json::{Value, json};

use super::{POD, check_fails, etcd, etcdd, fill, rows};

fn revision(ctl: &Etcdctl) -> Value {
    ctl.json(&["get", "none"])["header"]["revision"].clone()
}

#[test]
fn keys_move_to_etcd_and_a_repeated_import_writes_nothing() {
    let (cluster, ours) = etcdd();
    let (_genuine, genuine) = etcd(&["--max-txn-ops=50"]);
    fill(&ours, (0..200).map(|n| (format!("n/{n}"), "é\n".repeat(n))));
    let odd = r#"{"key_base64":"AA==","value":""}
{"key_base64":"//8=","value_base64":"gA==","lease":"fffffffffffffff0","ttl":900}"#;
    ours.run_with_input(&["import", "-"], odd);
    let file = cluster.path().join("keys.jsonl").display().to_string();
    ours.run(&["export", "-o", &file]);
    let exported = fs::read_to_string(&file).unwrap();
    assert!(odd.lines().all(|line| exported.contains(line)), "{exported}");

    genuine.run(&["put", "n/7", "other"]);
    let import = |flag, counts: &str| {
        let output = genuine.run(&["import", &file, flag]);
        assert!(output.contains(counts), "{output}");
    };
    import("--dry-run", "201 created, 1 updated, 0 unchanged");
    import("--keep-existing", "201 created, 0 updated, 1 unchanged");
    let other = format!("--to-endpoints={}", genuine.endpoints[0]);
    assert_eq!(ours.run(&["diff", &other]), "~ n/7  [21 B -> 5 B]\n");
    check_fails(&ours, &["diff", &other, "--exit-code"], "status: 1");
    import("--", "0 created, 1 updated, 201 unchanged");
    let before = revision(&genuine);
    import("--", "0 created, 0 updated, 202 unchanged");
    assert_eq!(revision(&genuine), before);
    assert_eq!(ours.run(&["diff", &other, "--exit-code"]), "");
    assert_eq!(genuine.run(&["export"]), exported);
    let last = &genuine.json(&["get", "z", "--from-key"])["kvs"][0];
    assert!(last["key"] == "//8=" && last["value"] == "gA==" && last["lease"] == -16, "{last}");

    check_fails(&ours, &["export", "-o", &file, "--rev=999"], "future revision");
    assert_eq!(fs::read_to_string(&file).unwrap(), exported);
}

#[test]
fn kubernetes_objects_move_to_a_lower_revision_only_on_request() {
    let [(_old_cluster, old), (_new_cluster, new)] = [etcdd(), etcdd()];
    fill(&old, [("/registry/pods/shop/web", POD)]);
    for value in ["1", "2", "3", "4"] {
        old.run(&["put", "/app/k", value]);
    }
    let export = old.run(&["export"]);
    let error = new.try_run_with_input(&["import", "-"], &export).unwrap_err();
    for text in ["from revision 6", "at revision 1", "etcdutl snapshot restore"] {
        assert!(error.contains(text), "{error}");
    }
    assert_eq!(revision(&new), 1);

    let import = |ctl: &Etcdctl, flag, input: &str, counts: &str| {
        let output = ctl.run_with_input(&["import", "-", flag], input);
        assert!(output.contains(counts), "{output}");
    };
    import(&old, "--", &export, "2 unchanged");
    import(&new, "--", &old.run(&["export", "/app/"]), "1 created");
    import(&new, "--allow-lower-revision", &export, "1 created, 0 updated, 1 unchanged");
    old.run(&["put", "/registry/service/node", "10.0.0.1:80"]);
    import(&new, "--", &old.run(&["export", "/registry/service/"]), "1 created");
}

#[test]
fn old_revisions_are_compared_and_exported() {
    let (_cluster, ctl) = etcdd();
    // The import writes the pod in a separate revision.
    fill(&ctl, [("a", POD), ("b", "1"), ("c", "1"), ("same", "1")]);
    ctl.run(&["del", "a"]);
    ctl.run(&["put", "same", "1"]);
    fill(&ctl, [("b", "2"), ("z", "")]);
    ctl.run_with_input(&["import", "-"], r#"{"key":"c","value":"1","lease":"7","ttl":900.0}"#);
    let quoted = r#"{"key":"c","value_base64":"MQ\n==\n","lease":"7","ttl":"900"}"#;
    ctl.run_with_input(&["import", "-"], quoted);
    let all = "- a  (Pod shop/web)  [34 B]\n~ b  [1 B -> 1 B]\n\
               ~ c  [1 B -> 1 B, lease 0000000000000007]\n+ z  [0 B]\n";
    assert_eq!(ctl.run(&["diff", "--from-rev=3"]), all);
    assert_eq!(ctl.run(&["diff", "c", "--from-rev=3", "--ignore-leases"]), "");
    assert_eq!(ctl.run(&["diff", "--from-rev=4", "--to-rev=5"]), "");
    let removed = json!({"change": "removed", "key": "z", "old_bytes": 0, "old_value": ""});
    assert_eq!(rows(&ctl, &["diff", "z", "--to-rev=3", "--values"]), [removed]);

    ctl.run(&["lease", "revoke", "7"]);
    let old = ctl.run(&["export", "c", "--rev=7"]);
    assert!(ctl.run_with_input(&["import", "-"], &old).contains("1 expired"));
    assert!(ctl.run_with_input(&["import", "-", "--ignore-leases"], &old).contains("1 created"));
    ctl.run(&["compaction", "5"]);
    check_fails(&ctl, &["diff", "--from-rev=3"], "has been compacted");
}

#[test]
fn an_import_reports_a_bad_line_and_writes_nothing() {
    let (_cluster, ctl) = etcdd();
    let good = "\u{feff}{\"key\":\"a\",\"value\":\"1\"}\r\n \r\n";
    let large = |bytes| json!({"key": "b", "value": "x".repeat(bytes)}).to_string();
    for (line, text) in [
        (r#"{"key":"b","val"#, "the JSON object does not end"),
        (r#"["b","1"]"#, "expected one JSON object"),
        ("{\0\"\0", "not text in UTF-8"),
        ("{}\r{}", "lines must end with LF"),
        (r#"{"key":"b"}"#, "expected exactly one of `value`"),
        (r#"{"key":"","value":""}"#, "the key is empty"),
        (r#"{"key_base64":"!","value":""}"#, "`key_base64`: "),
        (r#"{"\u001b":1}"#, r"column 9: unknown field `\x1b`"),
        (r#"{"key":"b","value":"","lease":"1"}"#, "`lease` needs a `ttl`"),
        (r#"{"key":"b","value":"","lease":"1","ttl":"1h"}"#, "`ttl` must be an integer"),
        (r#"{"key":"b","value":"","lease":"x","ttl":5}"#, "`lease` must be"),
        (r#"{"key":"b","value":"","revision":0}"#, "`revision` must be"),
        (r#"{"key":"a","value":"2"}"#, "same key as line 1"),
        (&large(1_000), "larger than --max-request-bytes"),
        (&large(20_000), "larger than --max-request-bytes"),
    ] {
        let import = ["import", "-", "--max-request-bytes=1000"];
        let error = ctl.try_run_with_input(&import, &format!("{good}{line}")).unwrap_err();
        assert!(error.contains("status: 3") && error.contains("nothing was imported"), "{error}");
        assert!(error.contains(&format!("line 3: {text}")), "{error}");
    }
    assert_eq!(revision(&ctl), 1);
    let input = format!("{good}{}", large(1_600_000));
    let error = ctl.try_run_with_input(&["import", "-"], &input).unwrap_err();
    assert!(error.contains("stopped at line 3") && error.contains("too large"), "{error}");
    assert_eq!(ctl.run(&["get", "a"]), "a\n1\n");
}
