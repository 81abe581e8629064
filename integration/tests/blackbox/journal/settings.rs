//! Tests the journal's settings: cluster names, passwords, TLS, and the flags and data directories
//! that a member rejects at startup.

use std::fs;

use harness::until;
use integration::postgres::{PASSWORD, Postgres, ServerTls, url_for, without_password};
use integration::{Cluster, Member, Server, Tools, WAIT_MAX, eventually, free_address};

use super::{SHORT_TIMEOUTS, has_key, metric, put};

/// The HTTP endpoints that can reveal settings or errors.
const HTTP_ENDPOINTS: [&str; 4] = ["metrics", "health", "debug/vars", "debug/pprof/cmdline"];

#[test]
fn clusters_in_one_database_are_isolated_and_reject_foreign_data_directories() {
    const ODD_NAME: &str = "--journal-cluster=team's \"prod\"; 100% é";
    let database = Postgres::start();
    let [mut one, mut other] = ["--journal-cluster=team", ODD_NAME].map(|name| {
        Cluster::start_journaled(&database.url(), 1, &[&SHORT_TIMEOUTS[..], &[name]].concat())
    });
    let one = &mut one.members[0];
    let other = &mut other.members[0];
    put(one, "of-one");
    put(other, "of-the-other");
    other.kill();
    other.wipe();
    other.start();
    assert!(has_key(one, "of-one") && !has_key(one, "of-the-other"));
    assert!(has_key(other, "of-the-other") && !has_key(other, "of-one"));

    one.terminate();
    one.add_flag(ODD_NAME.to_owned());
    one.fail_to_start(&["the data directory belongs to cluster"]);
    one.add_flag("--journal-cluster=missing".to_owned());
    one.fail_to_start(&["has no cluster with this name", "has data of cluster"]);
    one.remove_flags("--journal");
    one.remove_flags("--consensus");
    one.fail_to_start(&["belongs to a journal's member"]);

    let flags = ["--journal-cluster=missing"];
    let mut missing = Cluster::prepare_journaled(&database.url(), 1, &flags);
    missing.members[0].add_flag("--initial-cluster-state=existing".to_owned());
    missing.members[0].fail_to_start(&["has no cluster with this name", "does not create it"]);
    assert_eq!(database.sql("select count(*) from etcdd_heads"), "2");
}

#[test]
fn a_password_from_the_url_a_file_or_the_environment_works_and_never_leaks() {
    let mut database = Postgres::start();
    let flags = [&SHORT_TIMEOUTS[..], &["--log-level=debug", "--enable-pprof"]].concat();
    let mut cluster = Cluster::prepare_journaled(&without_password(&database.url()), 4, &flags);
    let file = cluster.path().join("password");
    fs::write(&file, format!("{PASSWORD}\n")).expect("the folder is writable");
    cluster.members[0].add_flag(format!("--journal={}", database.url()));
    cluster.members[1].add_flag(format!("--journal-password-file={}", file.display()));
    cluster.members[2].set_launcher(&["env", &format!("PGPASSWORD={PASSWORD}")]);
    cluster.start_members(&[0, 1, 2]);

    let wrong = database.url().replace(PASSWORD, &format!("not-{PASSWORD}"));
    cluster.members[3].add_flag(format!("--journal={wrong}"));
    cluster.members[3].fail_to_start(&["refuses this member", "password authentication failed"]);

    // A fault adds the database's address and error text to logs and status responses.
    database.kill();
    for member in &cluster.members[..3] {
        until("a fault", || metric(member, "etcdd_journal_healthy") < 1.0);
        let mut client = member.client();
        for path in HTTP_ENDPOINTS {
            let (code, page) = eventually(WAIT_MAX, path, || client.http_get(path));
            assert!(code != 404 && !page.contains(PASSWORD), "{path}: {code} {page}");
        }
        let status = eventually(WAIT_MAX, "a status", || client.status());
        assert!(!status.errors.concat().contains(PASSWORD), "{status:?}");
    }
    cluster.members.iter().for_each(check_log_has_no_password);
}

#[test]
fn a_member_connects_to_the_database_with_mutual_tls() {
    let database = Postgres::start_with(ServerTls::Mutual, &[]);
    let directory = database.data_dir().display().to_string();
    let url = format!("{}?sslmode=verify-full&sslrootcert={directory}/ca.pem", database.url());
    let mut cluster = Cluster::prepare_journaled(&url, 1, &SHORT_TIMEOUTS);
    let member = &mut cluster.members[0];
    member.fail_to_start(&["refuses this member", "certificate"]);
    let own = format!("sslcert={directory}/client.pem&sslkey={directory}/client-key.pem");
    member.add_flag(format!("--journal={url}&{own}"));
    member.start();
    put(member, "key");
}

#[test]
fn bad_flags_are_refused_before_any_connection() {
    // No server listens at this address. A member that connects would wait for it.
    let url = url_for(&[&free_address()]);
    let peers = format!("--initial-cluster=<own>,m1=http://{}", free_address());
    let with_url = |url: &str| format!("--journal={url}");
    let rows: [(&str, &str); 12] = [
        ("--consensus=raft", "need --consensus=journal"),
        ("--journal=", "needs --journal,"),
        ("--journal-cluster=", "needs --journal-cluster"),
        ("--journal-checkpoint-bytes=0", "--journal-checkpoint-bytes must be"),
        ("--journal-password-file=/dev/null", "it has a password, although a file"),
        ("--force-new-cluster", "--force-new-cluster cannot be used"),
        ("--raft-log=wal", "--raft-log cannot be used"),
        (&peers, "--initial-cluster with several members cannot be used"),
        (&with_url(&url.replace("postgres://", "")), "--journal needs a URL"),
        (&with_url(&url.replace("postgres://", "mysql://")), "no such kind of journal"),
        (&with_url(&format!("{url}?sslmode=maybe")), "sslmode must be"),
        (&with_url(&format!("{url}?colour=blue")), "the journal's URL is invalid"),
    ];
    for (flag, message) in rows {
        let mut cluster = Cluster::prepare_journaled(&url, 1, &[]);
        let member = &mut cluster.members[0];
        member.add_flag(flag.replace("<own>", &member.initial_cluster_entry()));
        member.fail_to_start(&[message]);
        check_log_has_no_password(member);
    }
}

#[test]
fn the_directory_of_a_member_with_a_raft_log_is_refused_and_stays_usable() {
    for server in [Server::under_test().clone(), Server::at(Tools::installed().etcd_3_7())] {
        let mut cluster = Cluster::start_server(&server, 1, &SHORT_TIMEOUTS);
        let member = &mut cluster.members[0];
        put(member, "key");
        member.terminate();
        member.replace_binary(Server::under_test());
        member.add_flag("--consensus=journal".to_owned());
        member.add_flag(format!("--journal={}", url_for(&[&free_address()])));
        member.add_flag("--journal-cluster=test".to_owned());
        member.fail_to_start(&["a member with a raft log", "etcdutl snapshot restore --journal"]);
        member.remove_flags("--consensus");
        member.remove_flags("--journal");
        member.replace_binary(&server);
        member.start();
        assert!(has_key(member, "key"));
    }
}

fn check_log_has_no_password(member: &Member) {
    let log = member.log_tail(usize::MAX);
    let leaks: Vec<&str> = log.lines().filter(|line| line.contains(PASSWORD)).collect();
    assert!(!log.is_empty() && leaks.is_empty(), "{} has logged {leaks:#?}", member.name);
}
