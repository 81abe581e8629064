//! Tests the audit log (`--audit-log-outputs`): which calls it records, that it contains no
//! secrets, and how it handles slow or full outputs.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use integration::{Cluster, Etcdctl, succeed};
use serde_json::Value;
use tempfile::TempDir;

/// The number of transactions that [`flood`] sends. Their records are twice the size of an output's
/// buffer.
const FLOOD_TXNS: u64 = 250;

struct AuditedMember {
    cluster: Cluster,
    ctl: Etcdctl,
    dir: TempDir,
}

impl AuditedMember {
    fn start(flags: &[&str]) -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let output = format!("--audit-log-outputs={}/audit.log", dir.path().display());
        let cluster = Cluster::start_with(1, &[flags, &[&output]].concat());
        Self { ctl: cluster.own_etcdctl(), cluster, dir }
    }

    /// Runs `etcdctl` commands. A command that starts with `!` must fail, and the others must
    /// succeed.
    fn run(&self, lines: &[&str]) {
        for line in lines {
            let result = self.ctl.try_run(&Vec::from_iter(line.trim_start_matches('!').split(' ')));
            assert_eq!(result.is_err(), line.starts_with('!'), "{line}: {result:?}");
        }
    }

    fn curl(&self, path: &str, arguments: &[&str]) -> String {
        succeed(
            Command::new("curl")
                .arg("-sS")
                .args(arguments)
                .arg(self.cluster.endpoints().remove(0) + path),
        )
    }

    /// Stops the member, and returns its audit log.
    fn stop_and_read_log(mut self) -> String {
        self.cluster.members[0].terminate();
        let file = self.dir.path().join("audit.log");
        assert_eq!(file.metadata().expect("it exists").permissions().mode() & 0o777, 0o600);
        fs::read_to_string(file).expect("it is readable")
    }

    /// Stops the member, and returns the main fields of each record.
    fn stop_and_summarize(self) -> Vec<String> {
        let text = self.stop_and_read_log();
        assert!(!text.contains("secret") && !text.contains("c2VjcmV0"), "{text}");
        let summary = |line: &str| {
            let it: Value = serde_json::from_str(line).expect(line);
            assert!(it["time"].is_string() && line.contains("\"client\":\"127."), "{line}");
            let keys = it["keys"]
                .as_array()
                .expect(line)
                .iter()
                .map(|key| format!(" {}:{}", key["op"], key["key"]));
            format!(
                "{}@{}{} {} {}",
                it["user"],
                it["operation"],
                String::from_iter(keys),
                it["result"],
                it["revision"]
            )
            .replace('"', "")
        };
        text.lines().map(summary).collect()
    }
}

#[track_caller]
fn check_contains(records: &[String], expected: &[&str]) {
    for record in expected {
        assert!(records.iter().any(|it| it == record), "{record} is not in {records:#?}");
    }
}

#[test]
fn writes_are_logged_on_each_front_end_unless_they_are_excluded() {
    let it = AuditedMember::start(&[
        "--audit-log-exclude-prefixes=/x/,",
        "--enable-v2",
        "--enable-console",
    ]);
    it.run(&["put a\nb secret", "get a", "put /x/1 v", "del /x/ --prefix", "del /x/ --from-key"]);
    it.ctl.run_with_input(
        &["txn"],
        "value(\"c\") = \"secret\"\n\nput then v\n\nput else secret\nput /x/2 v\nget c\n\n",
    );
    let put = r#"{"key":"aw==","value":"c2VjcmV0"}"#;
    it.curl("/v3/kv/put", &["-d", put]);
    it.curl("/console/api/v3/kv/put", &["--json", put, "-H", "x-console: 1"]);
    it.curl("/v3/lock/unlock", &["-d", r#"{"key":"aw=="}"#]);
    it.curl("/v2/keys/old", &["-XPUT", "-d", "value=secret"]);
    it.run(&[
        "!put k v --lease=1",
        "compaction 2",
        &format!("snapshot save {}/db", it.dir.path().display()),
    ]);
    let expected = [
        "@KV/Put put:a\\nb ok 2",
        "@KV/DeleteRange delete:/x/ ok 5",
        "@KV/Txn put:else ok 6",
        "@KV/Put put:k ok 7",
        "@KV/Put put:k ok 8",
        "@KV/DeleteRange delete:k ok 9",
        "@Lock/Unlock delete:k ok 9",
        "@v2/Put put:/old ok null",
        "@KV/Put put:k failed null",
        "@KV/Compact ok 9",
        "@Maintenance/Snapshot ok 9",
    ];
    assert_eq!(it.stop_and_summarize(), expected);
}

#[test]
fn logins_and_denials_are_logged_without_passwords() {
    let it = AuditedMember::start(&["--audit-log-exclude-prefixes=k", "--enable-v2"]);
    it.run(&[
        "user add root:secret",
        "user add app:secret",
        "auth enable",
        "!get k --user=app:wrong-secret",
        "!get k --user=secret:app",
        "!get k --auth-jwt-token=secret.1",
        "!get k --user=app:secret",
        "!watch k --user=app:secret",
        "!quota list --user=app:secret",
        "!user grant-role app:secret app --user=app:secret",
        "!role add secret --user=app:secret",
        "!cert revoke secret --user=app:secret",
        "!lease keep-alive --once 1",
    ]);
    it.curl("/v2/keys/old", &["-XPUT", "-u", "root:secret"]);
    it.curl("/v2/keys/old", &["-u", "app:secret"]);
    it.run(&["auth disable --user=root:secret"]);
    check_contains(
        &it.stop_and_summarize(),
        &[
            "@Auth/UserAdd ok 1",
            "app@Auth/Authenticate ok 1",
            "app@Auth/Authenticate denied null",
            "@Auth/Authenticate denied null",
            "@KV/Range get:k denied null",
            "app@KV/Range get:k denied null",
            "app@Watch/Watch watch:k denied null",
            "app@Limits/List denied null",
            "@Lease/LeaseKeepAlive denied null",
            "root@v2/Put put:/old ok null",
            "app@v2/Login denied null",
            "root@Auth/AuthDisable ok 1",
        ],
    );
}

#[test]
fn auditing_a_failed_call_logs_no_warning_about_its_response() {
    let it = AuditedMember::start(&[]);
    it.run(&["!put k v --lease=123"]);
    let log = it.cluster.members[0].log_tail(100);
    assert!(!log.contains("too large"), "{log}");
}

#[test]
fn reads_are_logged_if_enabled() {
    let it = AuditedMember::start(&["--audit-log-reads"]);
    it.run(&["put k secret", "history k"]);
    check_contains(
        &it.stop_and_summarize(),
        &["@KV/Range get:k ok 2", "@Watch/Watch watch:k ok 2"],
    );
}

#[test]
fn a_deleted_log_is_recreated_and_only_effective_writes_are_marked_changed() {
    let mut it = AuditedMember::start(&[]);
    let file = it.dir.path().join("audit.log");
    fs::remove_file(&file).expect("it exists");
    it.run(&["put k v", "del k", "del k", "!user grant-role app:secret root"]);
    it.ctl.run_with_input(&["txn"], "\ndel k\n\n\n");
    it.cluster.members[0].terminate();
    let text = fs::read_to_string(file).expect("it was created again");
    let changes = text.lines().map(|line| line.contains("\"changed\":true"));
    assert!(changes.eq([true, true, false, false, false]) && !text.contains("secret"), "{text}");
}

#[test]
fn a_full_disk_leaves_whole_lines_and_a_blocked_output_delays_no_other_output() {
    let dir = TempDir::new().expect("a temporary directory");
    let [small, pipe] = ["small", "pipe"].map(|name| dir.path().join(name).display().to_string());
    let outputs = format!("--audit-log-outputs={small}/log,{pipe}");
    let mut cluster = Cluster::prepare(integration::Server::under_test(), 1, &[&outputs]);
    let script = format!(
        "mkfifo {pipe}; mkdir {small}; mount -t tmpfs -o size=1200k none {small}; exec \"$@\""
    );
    cluster.members[0].set_launcher(&["unshare", "--mount", "sh", "-ec", &script, "sh"]);
    cluster.start_all();
    flood(&cluster.own_etcdctl());
    let log = File::open(format!("/proc/{}/root{small}/log", cluster.members[0].process().pid()));
    cluster.members[0].terminate();
    assert!(cluster.members[0].log_tail(100).contains("an output is too slow"));
    let text = std::io::read_to_string(log.expect("it exists")).expect("it is readable");
    assert_eq!(text.lines().map(calls_in).sum::<u64>(), FLOOD_TXNS);
}

/// Returns the number of calls that a line accounts for: one, or the count of dropped records that
/// it reports.
fn calls_in(line: &str) -> u64 {
    serde_json::from_str::<Value>(line).expect("it is JSON")["dropped"].as_u64().unwrap_or(1)
}

/// Generates about 10 MB of audit records, with [`FLOOD_TXNS`] transactions.
fn flood(ctl: &Etcdctl) {
    let lines =
        (0..128 * FLOOD_TXNS).map(|at| format!("{{\"key\":\"{at:0300}\",\"value\":\"\"}}\n"));
    ctl.run_with_input(&["import", "-"], &String::from_iter(lines));
}

#[test]
fn rotation_loses_no_record() {
    let mut it = AuditedMember::start(&[
        "--enable-log-rotation",
        r#"--log-rotation-config-json={"maxsize":1}"#,
    ]);
    let mut client = it.cluster.client();
    for _ in 0..600 {
        client.put(&"k".repeat(4_000), "").expect("the put succeeds");
    }
    it.cluster.members[0].terminate();
    let files = fs::read_dir(it.dir.path())
        .expect("it exists")
        .map(|file| fs::read_to_string(file?.path()));
    let files: Vec<String> = files.collect::<Result<_, _>>().expect("they are readable");
    assert_eq!((files.len(), files.concat().lines().count()), (3, 600));
}

#[test]
fn a_blocked_or_full_output_drops_and_counts_records() {
    let dir = TempDir::new().expect("a temporary directory");
    let pipe = dir.path().join("pipe").display().to_string();
    succeed(Command::new("mkfifo").arg(&pipe));
    let _clusters =
        [(&pipe[..], "too slow"), ("/dev/full", "No space left")].map(|(output, why)| {
            let mut cluster = Cluster::start_with(1, &["--audit-log-outputs", output]);
            flood(&cluster.own_etcdctl());
            cluster.members[0].wait_for_log(&["dropped audit records", why]);
            let (_, metrics) = cluster.client().http_get("/metrics").expect("the member responds");
            let dropped = metrics
                .lines()
                .find_map(|it| it.strip_prefix("etcdd_audit_records_dropped_total "));
            assert!(dropped.is_some_and(|count| count != "0"), "{dropped:?}");
            let report = cluster.own_etcdctl().output(&["doctor"], "");
            assert!(String::from_utf8_lossy(&report.stdout).contains("has gaps"), "{report:?}");
            cluster
        });
    let mut lines = BufReader::new(File::open(pipe).expect("it exists")).lines();
    let mut accounted = 0;
    while accounted < FLOOD_TXNS {
        let line = lines.next().expect("the pipe is open").expect("it is readable");
        accounted += calls_in(&line);
    }
    assert_eq!(accounted, FLOOD_TXNS);
}

#[test]
fn doctor_reports_a_member_without_an_audit_log() {
    let mut cluster = Cluster::prepare(integration::Server::under_test(), 3, &[]);
    cluster.members[0].add_flag("--audit-log-outputs=stdout".to_owned());
    cluster.start_all();
    let report = cluster.own_etcdctl().output(&["doctor"], "");
    assert!(String::from_utf8_lossy(&report.stdout).contains("--audit-log-outputs"), "{report:?}");
}

#[test]
fn a_record_has_a_size_limit_and_keeps_its_writes() {
    let it = AuditedMember::start(&["--audit-log-reads"]);
    let key = |at: usize| format!("\"{at}{}\"", "\\x01".repeat(4_000));
    let compares = String::from_iter((0..128).map(|at| format!("version({}) = \"0\"\n", key(at))));
    let gets = String::from_iter((0..127).map(|at| format!("get {}\n", key(at))));
    let txn = format!("{compares}\n{gets}put hidden v\n\n\n");
    it.ctl.run_with_input(&["txn"], &txn);
    it.run(&["user add root:secret", "auth enable"]);
    it.ctl.try_run_with_input(&["txn"], &txn).unwrap_err();
    let text = it.stop_and_read_log();
    let records = Vec::from_iter(text.lines().filter(|line| line.contains("KV/Txn")));
    for (line, limit) in records.iter().zip([64 << 10, 5 << 10]) {
        let record: Value = serde_json::from_str(line).unwrap();
        let listed = record["keys"].as_array().unwrap().len() as u64;
        assert!(line.len() <= limit && record["keys"][0]["key"] == "hidden", "{}", line.len());
        assert_eq!(listed + record["keys_omitted"].as_u64().unwrap(), 256);
    }
    assert_eq!(records.len(), 2);
}

#[test]
fn an_unauthorized_call_that_times_out_has_the_size_limit_of_a_denial() {
    let mut it = AuditedMember::start(&[]);
    it.run(&["user add root:secret", "auth enable"]);
    // Adding a voter that never starts removes the quorum, so the transaction times out before its
    // permissions are checked.
    it.ctl.run(&[
        "member",
        "add",
        "absent",
        "--peer-urls=http://127.0.0.1:1",
        "--user=root:secret",
    ]);
    let puts = String::from_iter((0..128).map(|at| format!("put {at:0200} v\n")));
    it.ctl.flags.push("--command-timeout=2s".to_owned());
    it.ctl.try_run_with_input(&["txn"], &format!("\n{puts}\n\n")).unwrap_err();
    let text = it.stop_and_read_log();
    let record = text.lines().find(|line| line.contains("KV/Txn")).expect(&text);
    assert!(record.contains("\"unknown\"") && record.len() <= 5 << 10, "{record}");
}

#[test]
fn only_a_revocation_that_deletes_keys_has_a_revision() {
    let it = AuditedMember::start(&[]);
    let grant =
        |ttl| format!("{:x}", it.ctl.json(&["lease", "grant", ttl])["ID"].as_i64().unwrap());
    let [empty, emptied, used] = ["600"; 3].map(grant);
    while it.ctl.try_run(&["put", "expires", "v", "--lease", &grant("1")]).is_err() {}
    harness::until("the expiry", || it.ctl.run(&["get", "expires"]).is_empty());
    it.run(&[
        &format!("lease revoke {empty}"),
        &format!("put k v --lease={emptied}"),
        "del k",
        &format!("lease revoke {emptied}"),
        &format!("put k v --lease={used}"),
        &format!("lease revoke {used}"),
    ]);
    let records = it.stop_and_summarize().into_iter().filter(|it| it.contains("LeaseRevoke"));
    let revisions = Vec::from_iter(records.map(|it| it.replace("@Lease/LeaseRevoke ok ", "")));
    assert_eq!(revisions, ["null", "null", "7"]);
}

#[test]
fn the_console_causes_no_denial_for_a_limited_user() {
    let it = AuditedMember::start(&["--enable-console"]);
    it.run(&["user add root:secret", "user add app:secret", "auth enable"]);
    let call = |name: &str, body: &str, token: &str| {
        let token = format!("authorization: {token}");
        let response = it.curl(
            &format!("/console/api/{name}"),
            &["--json", body, "-H", "x-console: 1", "-H", &token],
        );
        serde_json::from_str::<Value>(&response).expect(&response)
    };
    assert_eq!(call("info", "{}", "")["needs_login"], true);
    let login = call("v3/auth/authenticate", r#"{"name":"app","password":"secret"}"#, "");
    let token = login["token"].as_str().unwrap();
    assert_eq!(call("info", r#"{"user":"app"}"#, token)["is_root"], false);
    assert_eq!(call("ping", "{}", token)["needs_login"], false);
    assert!(call("survey", "{}", token)["leader"].is_string());
    let text = it.stop_and_read_log();
    assert!(!text.contains("denied"), "{text}");
}
