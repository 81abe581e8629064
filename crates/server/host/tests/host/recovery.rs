//! Tests `--force-new-cluster`, from each state in which a crash can leave the member's log.

use host::StopReason;
use recovery::ForkCause;
use state::{Member, MemberChange};
use units::{Entry, EntryKind, HardState, Index, NodeId};

use crate::cluster::{TestCluster, member, put, read, read_local, until, until_idle, write};

const SURVIVOR: NodeId = NodeId(1);

/// Returns a stopped cluster of three whose first member has applied a write.
async fn stopped_cluster() -> TestCluster {
    let mut cluster = TestCluster::new(3);
    write(cluster.member(SURVIVOR), "before", "1").await;
    cluster.kill(NodeId(2));
    cluster.kill(NodeId(3));
    cluster.stop(SURVIVOR).await;
    cluster
}

/// Appends an entry to the log of the first member, without committing it.
fn append(cluster: &TestCluster, kind: EntryKind, data: bytes::Bytes) {
    let mut opened = cluster.slots[&SURVIVOR].log.open().expect("the member is stopped");
    let entry = Entry { kind, term: opened.last.term, index: opened.last.index.next(), data };
    opened.log.append(&[entry], None).and_then(|()| opened.log.sync()).expect("the disk is sound");
}

/// Forces a new cluster, simulates a power loss, and checks that the cluster then accepts writes
/// and a new member.
async fn recover(cluster: &mut TestCluster, id: NodeId) {
    cluster.adjust(|config| config.force_new_cluster = true);
    cluster.start(id);
    cluster.kill(id);
    cluster.adjust(|_| {});
    cluster.start(id);
    assert_eq!(cluster.member(id).cluster().published().conf_state.voters, [id]);
    assert_eq!(cluster.member(id).cluster().published().members.current.len(), 1);
    write(cluster.member(id), "after", "1").await;
    // A new leader drops a change until it has applied the entries of earlier terms.
    until_idle(cluster.member(id)).await;
    let new = NodeId(9);
    cluster
        .member(id)
        .cluster()
        .change_members(MemberChange::Add(member(new)))
        .await
        .expect("it is added");
    cluster.join(new);
    until(cluster.member(new), "the change", |state| state.conf_state.voters == [id, new]).await;
    assert_eq!(read(cluster.member(new), "before").await.as_deref(), Some("1"));
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uncommitted_entries_are_kept_unless_they_remove_the_member() {
    // The first case is the entry that an interrupted recovery leaves behind.
    for change in [
        MemberChange::Remove { id: NodeId(2) },
        MemberChange::Remove { id: SURVIVOR },
        MemberChange::Add(member(NodeId(4))),
    ] {
        let mut cluster = stopped_cluster().await;
        append(&cluster, EntryKind::Normal, state::encode(&put("late", "1")));
        append(&cluster, EntryKind::ConfChange, node::encode_change(&change.to_conf_change(0)));
        recover(&mut cluster, SURVIVOR).await;
        assert_eq!(
            read_local(cluster.member(SURVIVOR), "late").as_deref(),
            Some("1"),
            "{change:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_may_be_empty_after_a_snapshot() {
    let mut cluster = stopped_cluster().await;
    // Without its peers, the member applies only the entries that it knows to be committed.
    let commit =
        cluster.slots[&SURVIVOR].log.open().expect("the member is stopped").hard_state.commit;
    cluster.start(SURVIVOR);
    until(cluster.member(SURVIVOR), "the entries", |state| state.applied.index >= commit).await;
    let marker = machine_etcd::marker(&cluster.member(SURVIVOR).keyspace().published());
    cluster.stop(SURVIVOR).await;
    let mut opened = cluster.slots[&SURVIVOR].log.open().expect("the member is stopped");
    opened.log.install(&marker).expect("the disk is sound");
    drop(opened);
    recover(&mut cluster, SURVIVOR).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_becomes_the_voter_if_it_has_data() {
    let mut cluster = TestCluster::new(1);
    let id = NodeId(2);
    write(cluster.member(SURVIVOR), "before", "1").await;
    cluster.join(id);
    cluster.kill(id);
    cluster.adjust(|config| config.force_new_cluster = true);
    let reason = cluster.try_start(id).map(|_| ()).expect_err("it has no data");
    assert!(
        matches!(&reason, StopReason::Unfit(message) if message.contains("has not received")),
        "{reason}"
    );
    cluster.kill(id);
    cluster.adjust(|_| {});
    let learner = Member { is_learner: true, ..member(id) };
    until_idle(cluster.member(SURVIVOR)).await;
    cluster
        .member(SURVIVOR)
        .cluster()
        .change_members(MemberChange::Add(learner))
        .await
        .expect("it is added");
    cluster.start(id);
    until(cluster.member(id), "the change", |state| state.conf_state.contains(id)).await;
    cluster.kill(SURVIVOR);
    cluster.kill(id);
    recover(&mut cluster, id).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_recovery_of_a_learner_still_forks_as_a_learner() {
    let mut cluster = TestCluster::new(1);
    let id = NodeId(2);
    until(cluster.member(SURVIVOR), "the timeline", |state| state.timeline().id.is_some()).await;
    until_idle(cluster.member(SURVIVOR)).await;
    let learner = Member { is_learner: true, ..member(id) };
    cluster
        .member(SURVIVOR)
        .cluster()
        .change_members(MemberChange::Add(learner))
        .await
        .expect("it is added");
    cluster.join(id);
    until(cluster.member(id), "the change", |state| state.conf_state.contains(id)).await;
    let before = cluster.member(id).cluster().published().applied.index;
    cluster.kill(SURVIVOR);
    cluster.kill(id);
    cluster.adjust(|config| config.force_new_cluster = true);
    cluster.start(id);
    cluster.kill(id);
    let forced = cluster.slots[&id].log.open().expect("the member is stopped");
    let entries = forced.log.reader().read(Index(1), forced.last.index, usize::MAX).unwrap();

    for (at, last) in entries.iter().enumerate().filter(|(_, entry)| entry.index > before) {
        cluster.add_empty_slot(id);
        let mut log = cluster.slots[&id].log.open().expect("the member is stopped").log;
        let hard_state = HardState { term: last.term, vote: None, commit: last.index };
        log.append(&entries[..=at], Some(hard_state)).and_then(|()| log.sync()).unwrap();
        drop(log);
        cluster.start(id);
        let first_fork =
            cluster.member(id).cluster().published().timeline().ancestors.last().copied();
        assert_eq!(first_fork.map(|fork| fork.cause), Some(ForkCause::Restored(0)), "{last:?}");
        cluster.kill(id);
    }
}
