//! Members stop if the database has lost entries that it had acknowledged.

use std::process::Command;

use integration::postgres::{Postgres, Replication, url_of};
use integration::{Cluster, Server, succeed};

use super::{QUICK, has, put, restore_command};

/// What has happened, and a part of the remedy.
const MESSAGE: [&str; 2] =
    ["the journal's database has lost acknowledged entries", "etcdutl snapshot save --data-dir"];

/// More entries than the failover loses, with those for members that come and go.
const NEW_ENTRIES: usize = 30;

#[test]
fn a_failover_to_a_lagging_standby_stops_the_members_and_their_data_can_be_saved() {
    let mut primary = Postgres::start();
    let mut standby = primary.standby(Replication::Asynchronous);
    let url = url_of(&[primary.address(), standby.address()]);
    let mut cluster = Cluster::prepare_journaled(&url, 4, &QUICK);
    let (running, down, new) = ([0_usize, 1], 2, 3);
    cluster.start_these(&[0, 1, down]);
    put(&cluster.members[0], "replicated");
    primary.wait_for_replay(&standby);
    standby.kill();
    put(&cluster.members[0], "lost");
    assert!(cluster.members[..new].iter().all(|member| has(member, "lost")));
    cluster.terminate(down);

    primary.kill();
    standby.restart();
    standby.promote();
    for position in running {
        cluster.members[position].wait_for_log(&MESSAGE);
        assert_eq!(cluster.members[position].wait_for_end().code(), Some(1));
    }
    cluster.members[down].fail_to_start(&MESSAGE);

    // A member without data cannot notice the loss. It makes the journal longer than it was.
    cluster.members[new].start();
    assert!(has(&cluster.members[new], "replicated") && !has(&cluster.members[new], "lost"));
    (0..NEW_ENTRIES).for_each(|_| put(&cluster.members[new], "another-history"));
    for position in [0, down] {
        cluster.members[position].fail_to_start(&MESSAGE);
    }

    let file = cluster.path().join("saved.db");
    let mut save = Command::new(Server::under_test().beside("etcdutl"));
    succeed(
        save.args(["snapshot", "save", "--data-dir"]).arg(&cluster.members[0].data_dir).arg(&file),
    );
    succeed(&mut restore_command(&file, &standby, "saved"));
    let saved = Cluster::start_journaled(&standby.url(), 1, &["--journal-cluster=saved"]);
    assert!(has(&saved.members[0], "lost") && !has(&saved.members[0], "another-history"));
}

#[test]
fn a_restored_database_stops_a_member_that_was_killed_before() {
    let database = Postgres::start();
    let mut cluster = Cluster::start_journaled(&database.url(), 1, &QUICK);
    let member = &mut cluster.members[0];
    put(member, "dumped");
    let dump = database.dump();
    // A killed member may lose its newest entries, but it remembers the newest term.
    member.restart();
    put(member, "lost");
    member.kill();
    database.sql(&dump);
    member.fail_to_start(&MESSAGE);

    // This accepts the loss.
    member.wipe();
    member.start();
    assert!(has(member, "dumped") && !has(member, "lost"));
}
