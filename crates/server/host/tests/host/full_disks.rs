//! Full disks: which requests are refused, and which are not.

use host::{Cause, Error, Handle};
use state::{Command, Refusal, Verdict};
use tokio::task::yield_now;
use units::NodeId;

use crate::world::{World, local, poll, put, read, until_idle, within, write};

const NO_SPACE: Error = Error::Refused(Refusal::NoSpace);

fn delete(key: &str) -> Command {
    let mut command = Command::default();
    let delete = command.delete_range.get_or_insert_default();
    delete.key = key.as_bytes().to_vec().into();
    command
}

/// Proposes a command until it is refused because of missing space.
async fn until_refused(handle: &Handle, command: impl Fn() -> Command) {
    within("a refusal", async {
        loop {
            match handle.execute(command()).await {
                Err(NO_SPACE) => return,
                Ok(_) | Err(Error::NoLeader | Error::TimedOut(_)) => yield_now().await,
                other => panic!("a proposal failed: {other:?}"),
            }
        }
    })
    .await;
}

/// Writes as soon as there is room.
async fn write_with_room(handle: &Handle, key: &str, value: &str) {
    within("room", async {
        while handle.execute(put(key, value)).await == Err(NO_SPACE) {
            yield_now().await;
        }
    })
    .await;
    write(handle, key, value).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_disk_fills_up_refuses_what_takes_space() {
    let (mut world, one) = World::with_leader(1).await;
    write(world.member(one), "a", "1").await;
    assert!(world.seats[&one].disk.has_reserve());

    world.seats[&one].disk.fill();
    until_refused(world.member(one), || put("b", "1")).await;
    assert_eq!(read(world.member(one), "a").await.as_deref(), Some("1"));
    let deleted = within("a delete", world.member(one).execute(delete("b"))).await;
    assert!(matches!(deleted, Ok(Verdict::DeleteRange(_))), "{deleted:?}");
    assert!(!world.seats[&one].disk.has_reserve(), "it was removed");

    world.crash_and_restart(one);
    assert_eq!(world.member(one).execute(put("c", "1")).await, Err(NO_SPACE));
    assert_eq!(read(world.member(one), "a").await.as_deref(), Some("1"));

    world.seats[&one].disk.make_room();
    write_with_room(world.member(one), "c", "1").await;
    assert!(world.seats[&one].disk.has_reserve(), "it was created again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_enters_the_log_when_the_reserve_is_used_up() {
    let (mut world, one) = World::with_leader(1).await;
    write(world.member(one), "a", "1").await;
    world.seats[&one].disk.fill_wholly();
    until_refused(world.member(one), || delete("b")).await;
    assert_eq!(read(world.member(one), "a").await.as_deref(), Some("1"));

    world.crash_and_restart(one);
    assert_eq!(read(world.member(one), "a").await.as_deref(), Some("1"));
    until_refused(world.member(one), || delete("b")).await;
    world.seats[&one].disk.make_room();
    write_with_room(world.member(one), "a", "2").await;
    assert_eq!(read(world.member(one), "a").await.as_deref(), Some("2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_room_makes_way_for_one_that_has_some() {
    let (world, full) = World::with_leader(3).await;
    write(world.member(full), "a", "1").await;
    world.seats[&full].disk.fill_wholly();
    let other = world.other_than(full);
    let mut leading = world.member(other).watch_leading();
    let led =
        leading.wait_for(|leading| leading.leadership.leader.is_some_and(|leader| leader != full));
    drop(within("another leader", led).await.expect("the member runs"));
    // The leader can change before the member has closed its log.
    until_refused(world.member(full), || delete("b")).await;
    for number in 2..22 {
        write(world.member(other), "a", &format!("{number}")).await;
    }
    assert_eq!(local(world.member(full), "a").as_deref(), Some("1"), "nothing enters its log");

    world.seats[&full].disk.make_room();
    write(world.member(other), "a", "last").await;
    world.assert_equal().await;
}

/// Every check finds the same small room, as if all entries arrived between two checks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_accepts_no_more_entries_than_fit_on_its_disk() {
    let world = World::with(3, |config| {
        (config.trim.kept_entries_max, config.trim.kept_bytes_max) = (100_000, 100 << 20);
    });
    let leader = world.leader().await;
    let id = world.other_than(leader);
    let (follower, seat) = (world.member(id), &world.seats[&id]);
    write(follower, "a", "1").await;
    seat.disk.fill();
    until_refused(follower, || put("b", "1")).await;
    seat.engine.fill();

    let (value, mut written) = ("x".repeat(100_000), 0);
    while follower.linearize().await != Err(Error::TimedOut(Cause::Applying)) {
        assert!(written < 16 << 20, "the follower has accepted more than its disk can hold");
        write(world.member(leader), "large", &value).await;
        written += value.len();
    }
    assert_eq!(local(follower, "a").as_deref(), Some("1"));

    seat.disk.make_room();
    seat.engine.make_room();
    write(world.member(leader), "a", "2").await;
    assert_eq!(read(follower, "a").await.as_deref(), Some("2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_without_room_elect_another_leader_and_read() {
    // The member that notices first falls behind. It needs the log, because a snapshot needs room.
    let mut world = World::with(3, |config| config.trim.kept_entries_max = 100_000);
    let former = world.leader().await;
    write(world.member(former), "a", "1").await;
    for id in [1, 2, 3].map(NodeId) {
        world.seats[&id].disk.fill_wholly();
    }
    for id in [1, 2, 3].map(NodeId) {
        until_refused(world.member(id), || delete("b")).await;
    }
    world.kill(former);
    for (_, handle) in world.running() {
        assert_eq!(read(handle, "a").await.as_deref(), Some("1"));
    }
    world.start(former);
    for id in [1, 2, 3].map(NodeId) {
        world.seats[&id].disk.make_room();
    }
    for id in [1, 2, 3].map(NodeId) {
        write_with_room(world.member(id), "a", "2").await;
    }
    world.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_engine_that_finds_no_room_is_not_given_more() {
    let (mut world, one) = World::with_leader(1).await;
    write(world.member(one), "a", "1").await;
    // With nothing left to sync, the member can notice the full disk only after the next write.
    until_idle(world.member(one)).await;
    poll("a sync", || (world.seats[&one].engine.unsynced() == 0).then_some(())).await;
    world.seats[&one].engine.fill();
    until_refused(world.member(one), || put("b", "1")).await;
    assert_eq!(read(world.member(one), "a").await.as_deref(), Some("1"));

    // The log holds what the engine could not sync.
    world.crash_and_restart(one);
    assert_eq!(read(world.member(one), "b").await.as_deref(), Some("1"));
    world.seats[&one].engine.make_room();
    write_with_room(world.member(one), "c", "1").await;
    world.stop(one).await;
    assert_eq!(world.seats[&one].engine.unsynced(), 0, "all of it is durable");
}
