//! Tests that members stop if the journal's database has lost entries that it had acknowledged.

use std::process::Command;

use integration::postgres::{Postgres, Replication, url_for};
use integration::{Cluster, Server, succeed};

use super::{SHORT_TIMEOUTS, has_key, put, restore_command};

/// Two fragments of the error message: the cause and the suggested fix.
const LOSS_MESSAGE: [&str; 2] =
    ["the journal's database has lost acknowledged entries", "etcdutl snapshot save --data-dir"];

/// More entries than the failover loses, including the entries for members that join and leave.
const NEW_ENTRIES: usize = 30;

#[test]
fn a_failover_to_a_lagging_standby_stops_the_members_and_their_data_can_be_saved() {
    let mut primary = Postgres::start();
    let mut standby = primary.standby(Replication::Asynchronous);
    let url = url_for(&[primary.address(), standby.address()]);
    let mut cluster = Cluster::prepare_journaled(&url, 4, &SHORT_TIMEOUTS);
    let running = [0_usize, 1];
    let down = 2;
    let new = 3;
    cluster.start_members(&[0, 1, down]);
    put(&cluster.members[0], "replicated");
    primary.wait_for_replay(&standby);
    standby.kill();
    put(&cluster.members[0], "lost");
    assert!(cluster.members[..new].iter().all(|member| has_key(member, "lost")));
    cluster.terminate(down);

    primary.kill();
    standby.restart();
    standby.promote();
    for position in running {
        cluster.members[position].wait_for_log(&LOSS_MESSAGE);
        assert_eq!(cluster.members[position].wait_for_exit().code(), Some(1));
    }
    cluster.members[down].fail_to_start(&LOSS_MESSAGE);

    // A member without data cannot detect the loss. Its writes make the journal longer than it was
    // before the loss.
    cluster.members[new].start();
    assert!(
        has_key(&cluster.members[new], "replicated") && !has_key(&cluster.members[new], "lost")
    );
    (0..NEW_ENTRIES).for_each(|_| put(&cluster.members[new], "another-history"));
    for position in [0, down] {
        cluster.members[position].fail_to_start(&LOSS_MESSAGE);
    }

    let file = cluster.path().join("saved.db");
    let mut save = Command::new(Server::under_test().sibling("etcdutl"));
    succeed(
        save.args(["snapshot", "save", "--data-dir"]).arg(&cluster.members[0].data_dir).arg(&file),
    );
    succeed(&mut restore_command(&file, &standby, "saved"));
    let saved = Cluster::start_journaled(&standby.url(), 1, &["--journal-cluster=saved"]);
    assert!(has_key(&saved.members[0], "lost") && !has_key(&saved.members[0], "another-history"));
}

#[test]
fn a_restored_database_stops_a_member_that_was_killed_before() {
    let database = Postgres::start();
    let mut cluster = Cluster::start_journaled(&database.url(), 1, &SHORT_TIMEOUTS);
    let member = &mut cluster.members[0];
    put(member, "dumped");
    let dump = database.dump();
    // A killed member may lose its newest entries, but it remembers the newest term.
    member.restart();
    put(member, "lost");
    member.kill();
    database.sql(&dump);
    member.fail_to_start(&LOSS_MESSAGE);

    // Wiping the data directory accepts the loss.
    member.wipe();
    member.start();
    assert!(has_key(member, "dumped") && !has_key(member, "lost"));
}
