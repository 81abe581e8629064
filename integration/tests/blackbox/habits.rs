//! Tests everyday usage that is easy to overlook: unnormalized paths, compressed requests, local
//! time zones, shell completion, and tools that run as root.

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::process::Command;

use flate2::Compression;
use flate2::write::GzEncoder;
use integration::{Client, Cluster, Consistency, Relay, Server, WAIT_MAX, eventually, succeed};
use prost::Message;
use proto::etcdserverpb::{PutRequest, RangeRequest};
use serde_json::Value;

const PUT: &str = "/etcdserverpb.KV/Put";

fn encode_put(value_bytes: usize) -> Vec<u8> {
    PutRequest { key: "key".into(), value: vec![b'v'; value_bytes].into(), ..PutRequest::default() }
        .encode_to_vec()
}

fn gzip(message: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(message).and_then(|()| encoder.finish()).expect("a vector takes everything")
}

#[test]
fn directory_flags_accept_trailing_slashes_symlinks_and_existing_directories() {
    for (directories, data, wal) in [
        (&[][..], "data/", "wal/"),
        (&["data", "wal"], "./data//", "wal/."),
        (&["data/lost+found", "wal/lost+found", "wal/.tmp"], "data/.", "data/../wal"),
        (&["disk"], "new/data", "link/"),
    ] {
        let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
        let root = cluster.path().to_owned();
        let listing = cluster.initial_cluster();
        directories
            .iter()
            .for_each(|name| fs::create_dir_all(root.join(name)).expect("it is writable"));
        symlink("disk", root.join("link")).expect("it is writable");
        let member = &mut cluster.members[0];
        member.data_dir = root.join(data);
        member.add_flag(format!("--wal-dir={}", root.join(wal).display()));
        member.start();
        member.client().put("kept", wal).expect("it serves");
        member.kill();
        member.start();
        assert!(matches!(member.client().get("kept", Consistency::Linearizable), Ok(Some(_))));
        if directories.is_empty() {
            let file = root.join("snapshot.db");
            let etcdutl = Server::under_test().sibling("etcdutl");
            cluster.own_etcdctl().run(&["snapshot", "save", &file.to_string_lossy()]);
            cluster.members[0].data_dir = root.join("restored/");
            let mut restore = cluster.members[0].restore_command(&etcdutl, &file, &listing);
            succeed(restore.arg("--wal-dir").arg(root.join("restored-wal/")));
        }
    }
}

#[test]
fn gzip_requests_are_served_within_the_size_limit() {
    let cluster = Cluster::start(1);
    let proxy = Relay::proxy(Server::under_test(), &cluster.endpoints(), &[]);
    let etcd = Cluster::start_genuine("3.7", 1, &[]);
    for mut client in [etcd.client(), cluster.client(), proxy.client()] {
        let send =
            |client: &mut Client, path, bytes: &[u8]| client.send_encoded(path, "gzip", bytes);
        eventually(WAIT_MAX, "a put", || send(&mut client, PUT, &gzip(&encode_put(100_000))));
        let read = client.get("key", Consistency::Linearizable).expect("it serves");
        assert_eq!(read.map(|record| record.value.len()), Some(100_000));
        let range = RangeRequest { key: "key".into(), ..RangeRequest::default() }.encode_to_vec();
        assert!(
            send(&mut client, "/etcdserverpb.KV/RangeStream", &gzip(&range))
                .is_ok_and(|it| !it.is_empty())
        );
        let bomb = send(&mut client, PUT, &gzip(&encode_put(20 << 20)));
        assert!(
            bomb.as_ref().is_err_and(|it| it.has_message("after decompression larger than max")),
            "{bomb:?}"
        );
        assert!(send(&mut client, PUT, b"no gzip").is_err());
    }
}

#[test]
fn etcdctl_rejects_a_large_request_with_the_same_error_as_etcd() {
    let cluster = Cluster::start(1);
    let value = "v".repeat(2_097_200);
    for etcdctl in [cluster.etcdctl("3.7"), cluster.own_etcdctl()] {
        let error = etcdctl.try_run_with_input(&["put", "k"], &value).expect_err("it is too large");
        let text =
            "ResourceExhausted desc = trying to send message larger than max (2097208 vs. 2097152)";
        assert!(error.contains(text), "{error}");
    }
}

#[test]
fn a_slow_request_is_logged_with_its_statistics_in_local_time() {
    let mut cluster =
        Cluster::prepare(Server::under_test(), 1, &["--warning-unary-request-duration=1ns"]);
    let member = &mut cluster.members[0];
    member.set_launcher(&["env", "TZ=IST-5:30"]);
    member.start();
    member.client().send(PUT, &encode_put(7)).expect("it serves");
    let line = member.wait_for_log(&["request stats", PUT]);
    let line: Value = serde_json::from_str(&line).expect("the line is JSON");
    for time in ["ts", "start time"] {
        assert!(line[time].as_str().is_some_and(|text| text.ends_with("+0530")), "{line}");
    }
    assert_eq!(
        [&line["request count"], &line["request size"], &line["response count"]],
        [1, 14, 0]
    );
    assert_eq!(line["request content"], r#"key:"key" value_size:7"#);
}

#[test]
fn bash_completes_a_command_after_endpoints() {
    let line = "etcdctl --endpoints=127.0.0.1:2379 memb";
    let script = format!(
        "source <(etcdctl completion bash); COMP_LINE='{line}' COMP_POINT={} COMP_CWORD=6; \
         COMP_WORDS=(etcdctl --endpoints = 127.0.0.1 : 2379 memb); _etcdctl etcdctl; \
         echo \"${{COMPREPLY[*]}}\"",
        line.len()
    );
    assert_eq!(succeed(&mut crate::doctor::shell(&script)).trim(), "member");
}

#[test]
fn backup_retention_accepts_days_and_get_reads_from_a_backup_directory() {
    let cluster = Cluster::start(1);
    let etcdctl = cluster.own_etcdctl();
    let target = cluster.path().join("backups").display().to_string();
    for value in ["full", "changed"] {
        etcdctl.run(&["put", "key", value]);
        etcdctl.run(&["backup", "save", &target, "--keep-for", "7d"]);
    }
    let read = succeed(Command::new(etcdctl.path).args(["get", "key", "--snapshot", &target]));
    assert_eq!(read, "key\nchanged\n");
}

#[test]
fn files_keep_their_owner_if_root_runs_a_tool() {
    harness::require_root();
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
    let root = cluster.members[0].data_dir.clone();
    let wal = cluster.path().join("wal");
    cluster.members[0].add_flag(format!("--wal-dir={}", wal.display()));
    // Each stop flushes new files, so that `defrag` has some to merge.
    for _ in 0..2 {
        cluster.start_all();
        cluster.own_etcdctl().run(&["put", "key", "value"]);
        cluster.terminate(0);
    }
    let etcdutl = Server::under_test().sibling("etcdutl").display().to_string();
    let [root, wal] = [&root, &wal].map(|path| path.display().to_string());
    for (command, directory) in [
        (format!("defrag --data-dir={root}"), &root),
        (format!("snapshot save --data-dir={root} --wal-dir={wal} {root}.db"), &wal),
    ] {
        succeed(Command::new("chown").args(["-R", "65534:65534", &root, &wal]));
        succeed(Command::new(&etcdutl).args(command.split(' ')));
        assert_eq!(succeed(Command::new("find").args([directory, "-uid", "0"])), "");
    }
}

#[test]
fn a_name_that_is_not_utf_8_deletes_no_other_user() {
    let cluster = Cluster::start(1);
    let etcdctl = cluster.own_etcdctl();
    eventually(WAIT_MAX, "a user", || etcdctl.try_run(&["user", "add", "m\u{fffd}ller:secret"]));
    let line = format!(r"etcdctl --endpoints={} user delete $'m\xfcller'", etcdctl.endpoints[0]);
    let output = harness::output(&mut crate::doctor::shell(&line), "", WAIT_MAX);
    assert!(String::from_utf8_lossy(&output.stderr).contains("is not UTF-8"), "{output:?}");
    assert_eq!(etcdctl.run(&["user", "list"]).lines().count(), 1);
}
