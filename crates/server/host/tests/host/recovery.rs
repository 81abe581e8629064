//! A member that forces a new cluster, from each state in which a crash can leave its log.

use host::Ending;
use recovery::ForkCause;
use state::{Member, MemberChange};
use units::{Entry, EntryKind, HardState, Index, NodeId};

use crate::world::{World, local, member, put, read, until, until_idle, write};

const OWN: NodeId = NodeId(1);

/// A stopped cluster of three whose first member has applied a write.
async fn stopped() -> World {
    let mut world = World::new(3);
    write(world.member(OWN), "before", "1").await;
    world.kill(NodeId(2));
    world.kill(NodeId(3));
    world.stop(OWN).await;
    world
}

/// Appends an entry to the log of the first member, without committing it.
fn append(world: &World, kind: EntryKind, data: bytes::Bytes) {
    let mut opened = world.seats[&OWN].log.open().expect("the member is stopped");
    let entry = Entry { kind, term: opened.last.term, index: opened.last.index.next(), data };
    opened.log.append(&[entry], None).and_then(|()| opened.log.sync()).expect("the disk is sound");
}

/// Forces a new cluster, cuts the power, and checks that the cluster works and grows afterwards.
async fn recover(world: &mut World, id: NodeId) {
    world.adjust(|config| config.force_new_cluster = true);
    world.start(id);
    world.kill(id);
    world.adjust(|_| {});
    world.start(id);
    assert_eq!(world.member(id).published().conf_state.voters, [id]);
    assert_eq!(world.member(id).published().members.current.len(), 1);
    write(world.member(id), "after", "1").await;
    // A new leader drops a change until it has applied the entries of earlier terms.
    until_idle(world.member(id)).await;
    let new = NodeId(9);
    world.member(id).change(MemberChange::Add(member(new))).await.expect("it is added");
    world.join(new);
    until(world.member(new), "the change", |seen| seen.conf_state.voters == [id, new]).await;
    assert_eq!(read(world.member(new), "before").await.as_deref(), Some("1"));
    world.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uncommitted_entries_are_kept_unless_they_remove_the_member() {
    // The first change is what an interrupted recovery leaves.
    for change in [
        MemberChange::Remove { id: NodeId(2) },
        MemberChange::Remove { id: OWN },
        MemberChange::Add(member(NodeId(4))),
    ] {
        let mut world = stopped().await;
        append(&world, EntryKind::Normal, state::encode(&put("late", "1")));
        append(&world, EntryKind::ConfChange, node::encode_change(&change.to_conf_change(0)));
        recover(&mut world, OWN).await;
        assert_eq!(local(world.member(OWN), "late").as_deref(), Some("1"), "{change:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_may_be_empty_after_a_snapshot() {
    let mut world = stopped().await;
    // Without its peers, the member applies the entries that it knows as committed, and no others.
    let commit = world.seats[&OWN].log.open().expect("the member is stopped").hard_state.commit;
    world.start(OWN);
    until(world.member(OWN), "the entries", |seen| seen.applied.index >= commit).await;
    let marker = machine_etcd::marker(&world.member(OWN).published());
    world.stop(OWN).await;
    let mut opened = world.seats[&OWN].log.open().expect("the member is stopped");
    opened.log.install(&marker).expect("the disk is sound");
    drop(opened);
    recover(&mut world, OWN).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_becomes_the_voter_if_it_has_data() {
    let (mut world, id) = (World::new(1), NodeId(2));
    write(world.member(OWN), "before", "1").await;
    world.join(id);
    world.kill(id);
    world.adjust(|config| config.force_new_cluster = true);
    let ending = world.try_start(id).map(|_| ()).expect_err("it has no data");
    assert!(matches!(&ending, Ending::Unfit(why) if why.contains("has not received")), "{ending}");
    world.kill(id);
    world.adjust(|_| {});
    let learner = Member { is_learner: true, ..member(id) };
    until_idle(world.member(OWN)).await;
    world.member(OWN).change(MemberChange::Add(learner)).await.expect("it is added");
    world.start(id);
    until(world.member(id), "the change", |seen| seen.conf_state.contains(id)).await;
    world.kill(OWN);
    world.kill(id);
    recover(&mut world, id).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_force_of_a_learner_is_not_repeated_as_that_of_a_voter() {
    let (mut world, id) = (World::new(1), NodeId(2));
    until(world.member(OWN), "the timeline", |seen| seen.timeline().id.is_some()).await;
    until_idle(world.member(OWN)).await;
    let learner = Member { is_learner: true, ..member(id) };
    world.member(OWN).change(MemberChange::Add(learner)).await.expect("it is added");
    world.join(id);
    until(world.member(id), "the change", |seen| seen.conf_state.contains(id)).await;
    let before = world.member(id).published().applied.index;
    world.kill(OWN);
    world.kill(id);
    world.adjust(|config| config.force_new_cluster = true);
    world.start(id);
    world.kill(id);
    let forced = world.seats[&id].log.open().expect("the member is stopped");
    let entries = forced.log.reader().read(Index(1), forced.last.index, usize::MAX).unwrap();

    for (at, last) in entries.iter().enumerate().filter(|(_, entry)| entry.index > before) {
        world.seat_empty(id);
        let mut log = world.seats[&id].log.open().expect("the member is stopped").log;
        let hard_state = HardState { term: last.term, vote: None, commit: last.index };
        log.append(&entries[..=at], Some(hard_state)).and_then(|()| log.sync()).unwrap();
        drop(log);
        world.start(id);
        let first_fork = world.member(id).published().timeline().ancestors.last().copied();
        assert_eq!(first_fork.map(|fork| fork.cause), Some(ForkCause::Restored(0)), "{last:?}");
        world.kill(id);
    }
}
