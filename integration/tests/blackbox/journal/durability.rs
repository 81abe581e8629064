//! Tests a journal cluster that loses members, their disks, or the PostgreSQL primary under load.
//! No acknowledged write may be lost or applied twice, and all members must end with the same hash.

use harness::until;
use integration::postgres::{PgBouncer, Postgres, Replication, url_for};
use integration::{Cluster, Load, Member};

use super::{SHORT_TIMEOUTS, metric};

const WRITERS: usize = 4;

/// The number of acknowledged writes between two faults.
const WRITES: u64 = 50;

/// A checkpoint threshold so low that one large value exceeds it.
const EARLY_CHECKPOINTS: &str = "--journal-checkpoint-bytes=4096";

#[test]
fn acknowledged_writes_survive_leader_failures() {
    let database = Postgres::start().with_standby();
    let mut cluster = Cluster::start_journaled(&database.url(), 3, &SHORT_TIMEOUTS);
    let load = start_load(&cluster);
    for _ in 0..2 {
        cluster.kill_leader();
        load.wait_for_more(WRITES);
    }
    cluster.start_all();
    check(&mut cluster, load);
}

#[test]
fn acknowledged_writes_survive_a_failover_to_a_synchronous_standby() {
    let mut primary = Postgres::start();
    let standby = primary.standby(Replication::Synchronous);
    // The standby is listed first, so members must skip it until it is promoted.
    let url = url_for(&[standby.address(), primary.address()]);
    let mut cluster = Cluster::start_journaled(&url, 3, &SHORT_TIMEOUTS);
    let load = start_load(&cluster);
    primary.kill();
    standby.promote();
    load.wait_for_more(WRITES);
    assert_eq!(cluster.running().len(), 3, "a member has stopped after the failover");
    // Wipe only one member. The others keep their data from before the failover.
    cluster.members[0].kill();
    cluster.members[0].wipe();
    cluster.start_all();
    check(&mut cluster, load);
}

#[test]
fn acknowledged_writes_survive_the_loss_of_all_members_and_their_disks() {
    let database = Postgres::start().with_standby();
    lose_all_disks_twice(Cluster::start_journaled(&database.url(), 3, &SHORT_TIMEOUTS), &database);
}

#[test]
fn entries_and_checkpoints_pass_through_pgbouncer() {
    let database = Postgres::start();
    let pooler = PgBouncer::start(&database);
    lose_all_disks_twice(Cluster::start_journaled(&pooler.url(), 2, &SHORT_TIMEOUTS), &database);
}

/// Replaces all members under load, before and after the first checkpoint.
fn lose_all_disks_twice(mut cluster: Cluster, database: &Postgres) {
    // A checkpoint is due when the entries exceed half the size of the state. Make the state large
    // enough that the load's entries alone do not.
    let mut client = cluster.members[0].client();
    let large = "v".repeat(1 << 20);
    for _ in 0..4 {
        client.put("large", &large).expect("a put succeeds");
    }
    let load = start_load(&cluster);
    assert_eq!(database.sql("select count(*) from etcdd_pieces"), "0");
    cluster.members.iter_mut().for_each(|member| member.add_flag(EARLY_CHECKPOINTS.to_owned()));
    replace_all(&mut cluster);
    load.wait_for_more(WRITES);
    replace_all_after_a_trim(&mut cluster, database);
    check(&mut cluster, load);
}

fn start_load(cluster: &Cluster) -> Load {
    let load = Load::start("load", cluster.endpoints(), WRITERS);
    load.wait_for_more(WRITES);
    load
}

/// Kills all members, and starts them with empty disks.
fn replace_all(cluster: &mut Cluster) {
    cluster.members.iter_mut().for_each(Member::kill);
    cluster.members.iter_mut().for_each(Member::wipe);
    cluster.start_all();
}

/// Like [`replace_all`], but first waits until the journal's first entry is trimmed, so that the
/// members need the checkpoint.
fn replace_all_after_a_trim(cluster: &mut Cluster, database: &Postgres) {
    let has_stored = |member: &Member| metric(member, "etcdd_journal_checkpoints_total") > 0.0;
    until("a checkpoint", || cluster.members.iter().any(has_stored));
    database.wait_for("select count(*) from etcdd_batches where first_index = 1", "0");
    replace_all(cluster);
    for member in &mut cluster.members {
        member.wait_for_log(&["fetched a checkpoint"]);
    }
}

/// Checks that writes continue, and then that each member has exactly the load's writes.
fn check(cluster: &mut Cluster, load: Load) {
    load.wait_for_more(WRITES);
    cluster.check_only_writes(&load.finish());
}
