//! Paths, logs and requests as people and their libraries write them.

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::process::Command;

use flate2::Compression;
use flate2::write::GzEncoder;
use integration::{Client, Cluster, Consistency, PATIENCE, Relay, Server, eventually, succeed};
use prost::Message;
use proto::etcdserverpb::{PutRequest, RangeRequest};
use serde_json::Value;

const PUT: &str = "/etcdserverpb.KV/Put";

fn put_of(value_bytes: usize) -> Vec<u8> {
    PutRequest { key: "key".into(), value: vec![b'v'; value_bytes].into(), ..PutRequest::default() }
        .encode_to_vec()
}

fn packed(message: &[u8]) -> Vec<u8> {
    let mut packer = GzEncoder::new(Vec::new(), Compression::fast());
    packer.write_all(message).and_then(|()| packer.finish()).expect("a vector takes everything")
}

#[test]
fn directories_are_accepted_as_people_spell_and_prepare_them() {
    for (folders, data, wal) in [
        (&[][..], "data/", "wal/"),
        (&["data", "wal"], "./data//", "wal/."),
        (&["data/lost+found", "wal/lost+found", "wal/.tmp"], "data/.", "data/../wal"),
        (&["disk"], "new/data", "link/"),
    ] {
        let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
        let (root, listing) = (cluster.path().to_owned(), cluster.listing());
        folders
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
        if folders.is_empty() {
            let (file, etcdutl) =
                (root.join("snapshot.db"), Server::under_test().beside("etcdutl"));
            cluster.own_etcdctl().run(&["snapshot", "save", &file.to_string_lossy()]);
            cluster.members[0].data_dir = root.join("restored/");
            let mut restore = cluster.members[0].restore_command(&etcdutl, &file, &listing);
            succeed(restore.arg("--wal-dir").arg(root.join("restored-wal/")));
        }
    }
}

#[test]
fn requests_with_gzip_are_served_within_the_limits() {
    let cluster = Cluster::start(1);
    let proxy = Relay::proxy(Server::under_test(), &cluster.endpoints(), &[]);
    let etcd = Cluster::start_genuine("3.7", 1, &[]);
    for mut client in [etcd.client(), cluster.client(), proxy.client()] {
        let send =
            |client: &mut Client, path, bytes: &[u8]| client.send_encoded(path, "gzip", bytes);
        eventually(PATIENCE, "a put", || send(&mut client, PUT, &packed(&put_of(100_000))));
        let read = client.get("key", Consistency::Linearizable).expect("it serves");
        assert_eq!(read.map(|record| record.value.len()), Some(100_000));
        let range = RangeRequest { key: "key".into(), ..RangeRequest::default() }.encode_to_vec();
        assert!(
            send(&mut client, "/etcdserverpb.KV/RangeStream", &packed(&range))
                .is_ok_and(|it| !it.is_empty())
        );
        let bomb = send(&mut client, PUT, &packed(&put_of(20 << 20)));
        assert!(
            bomb.as_ref().is_err_and(|it| it.says("after decompression larger than max")),
            "{bomb:?}"
        );
        assert!(send(&mut client, PUT, b"no gzip").is_err());
    }
}

#[test]
fn etcdctl_refuses_a_large_request_in_etcd_s_words() {
    let (cluster, value) = (Cluster::start(1), "v".repeat(2_097_200));
    for etcdctl in [cluster.etcdctl("3.7"), cluster.own_etcdctl()] {
        let error = etcdctl.attempt_with_input(&["put", "k"], &value).expect_err("it is too large");
        let text =
            "ResourceExhausted desc = trying to send message larger than max (2097208 vs. 2097152)";
        assert!(error.contains(text), "{error}");
    }
}

#[test]
fn a_slow_request_is_logged_with_its_figures_in_the_local_time() {
    let mut cluster =
        Cluster::prepare(Server::under_test(), 1, &["--warning-unary-request-duration=1ns"]);
    let member = &mut cluster.members[0];
    member.run_by(&["env", "TZ=IST-5:30"]);
    member.start();
    member.client().send(PUT, &put_of(7)).expect("it serves");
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
fn backups_are_kept_for_days_and_read_in_their_folder() {
    let cluster = Cluster::start(1);
    let (etcdctl, target) =
        (cluster.own_etcdctl(), cluster.path().join("backups").display().to_string());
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
    let (root, wal) = (cluster.members[0].data_dir.clone(), cluster.path().join("wal"));
    cluster.members[0].add_flag(format!("--wal-dir={}", wal.display()));
    // Each stop leaves files, so that there are some to merge.
    for _ in 0..2 {
        cluster.start_all();
        cluster.own_etcdctl().run(&["put", "key", "value"]);
        cluster.terminate(0);
    }
    let etcdutl = Server::under_test().beside("etcdutl").display().to_string();
    let [root, wal] = [&root, &wal].map(|path| path.display().to_string());
    for (command, folder) in [
        (format!("defrag --data-dir={root}"), &root),
        (format!("snapshot save --data-dir={root} --wal-dir={wal} {root}.db"), &wal),
    ] {
        succeed(Command::new("chown").args(["-R", "65534:65534", &root, &wal]));
        succeed(Command::new(&etcdutl).args(command.split(' ')));
        assert_eq!(succeed(Command::new("find").args([folder, "-uid", "0"])), "");
    }
}

#[test]
fn a_name_that_is_not_utf_8_deletes_no_other_user() {
    let cluster = Cluster::start(1);
    let etcdctl = cluster.own_etcdctl();
    eventually(PATIENCE, "a user", || etcdctl.attempt(&["user", "add", "m\u{fffd}ller:secret"]));
    let line = format!(r"etcdctl --endpoints={} user delete $'m\xfcller'", etcdctl.endpoints[0]);
    let output = harness::output(&mut crate::doctor::shell(&line), "", PATIENCE);
    assert!(String::from_utf8_lossy(&output.stderr).contains("is not UTF-8"), "{output:?}");
    assert_eq!(etcdctl.run(&["user", "list"]).lines().count(), 1);
}
