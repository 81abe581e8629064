//! Tests of leader failover.

use super::*;

/// Starts three members and commits one command. Returns the cluster, its leader and a follower.
fn running_cluster() -> (TestCluster, NodeId, NodeId) {
    let mut world = TestCluster::new(raft, 3);
    let leader = world.elect();
    world.propose(leader, "first");
    world.run_until("a write", |world| world.all_have("first"));
    let follower = world.other_than(leader);
    (world, leader, follower)
}

#[test]
fn requests_survive_a_killed_leader_before_the_election_timeout() {
    let (mut world, leader, follower) = running_cluster();
    world.member(leader).up = false;
    world.propose(follower, "lost");
    let read = world.read(follower);
    world.run_until_idle();
    for id in [follower, world.third(leader)] {
        world.handle(id, Event::PeerDown { peer: leader });
    }
    world.run_for(Duration::from_millis(350));
    let member = world.member(follower);
    assert_eq!(member.applied, ["first", "lost"]);
    assert!(member.completed_reads.contains(&read) && member.refused.is_empty());
}

#[test]
fn a_leader_that_is_killed_after_a_followers_restart_is_replaced_early() {
    for (observer, restarted) in [(0, 1), (1, 0)] {
        let (mut world, leader, follower) = running_cluster();
        let followers = [follower, world.third(leader)];
        world.handle(followers[observer], Event::PeerDown { peer: followers[restarted] });
        world.run_for(Duration::from_millis(300));
        world.member(leader).up = false;
        world.propose(follower, "lost");
        world.run_until_idle();
        for id in followers {
            world.handle(id, Event::PeerDown { peer: leader });
        }
        world.run_for(Duration::from_millis(350));
        assert_eq!(world.member(follower).applied, ["first", "lost"]);
    }
}

#[test]
fn one_false_peer_down_report_does_not_depose_the_leader() {
    let (mut world, leader, follower) = running_cluster();
    let before = world.member(leader).node.leadership();
    world.handle(follower, Event::PeerDown { peer: leader });
    world.run_for(Duration::from_secs(3));
    assert_eq!((world.leader(), world.member(leader).node.leadership()), (Some(leader), before));
}

#[test]
fn a_former_leader_retries_its_lost_proposal_exactly_once() {
    let (mut world, leader, _) = running_cluster();
    world.member(leader).up = false;
    world.propose(leader, "lost");
    world.run_until("another leader", |world| world.leader().is_some_and(|id| id != leader));
    world.member(leader).up = true;
    world.run_until("the write", |world| world.all_have("lost"));
    world.run_for(Duration::from_secs(1));
    assert_eq!(world.member(leader).applied, ["first", "lost"]);
}

#[test]
fn a_change_waits_until_a_new_leader_has_applied_the_earlier_terms() {
    for is_forwarded in [false, true] {
        let (mut world, former, next) = running_cluster();
        let other = world.third(former);
        // Only one follower receives an uncommitted entry, so only that follower can be elected.
        world.propose(former, "left over");
        while let Some(effect) = world.member(former).node.poll() {
            world.perform(former, effect);
        }
        for (from, to, frame) in std::mem::take(&mut world.frames) {
            if to == next {
                world.handle(to, Event::Receive { from, frame });
            }
        }
        let (proposer, away) = if is_forwarded { (other, next) } else { (next, other) };
        world.member(former).up = false;
        world.member(away).up = false;
        world.run_until("the leader to be missed", |world| {
            world.members[&proposer].node.leadership().leader.is_none()
        });
        world.change(proposer, ConfChangeKind::AddLearnerNode, NodeId(4));
        world.member(away).up = true;
        world.run_until("the change", |world| {
            world.members[&proposer].node.conf_state().learners.contains(&NodeId(4))
        });
        assert_eq!(world.member(proposer).applied, ["first", "left over"]);
    }
}

#[test]
fn a_leader_whose_disk_stalls_transfers_leadership() {
    let (mut world, leader, follower) = running_cluster();
    world.run_for(Duration::from_secs(6));
    world.member(leader).is_disk_stalled = true;
    world.propose(follower, "before");
    world.run_until("a hand-over", |world| world.members[&leader].transferee.is_some());
    world.propose(follower, "after");
    world.run_until("the write", |world| world.has_applied(follower, "after"));
    let successor = world.member(leader).transferee;
    assert_eq!(world.member(follower).node.leadership().leader, successor);
    assert_eq!(world.member(follower).applied, ["first", "before", "after"]);
}

#[test]
fn a_stalled_leader_stays_if_a_followers_disk_stalls_too() {
    let (mut world, leader, follower) = running_cluster();
    world.run_for(Duration::from_secs(6));
    let before = world.member(leader).node.leadership();
    world.member(leader).is_disk_stalled = true;
    world.member(follower).is_disk_stalled = true;
    world.propose(leader, "waits");
    world.run_for(Duration::from_secs(5));
    let member = world.member(leader);
    assert_eq!((member.transferee, member.node.leadership()), (None, before));
}
