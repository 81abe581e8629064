//! Scenarios about members that leave the cluster or lose their leadership.

use std::time::Duration;

use units::NodeId;

use super::{Story, calm, exactly, put};
use crate::parameters::{FailoverParameters, Parameters};
use crate::part::ConsensusPart;

/// The voters at the highest index that any member has applied.
fn voters(story: &Story) -> &[NodeId] {
    &story.0.configuration.1.voters
}

/// One of two voters removes itself and knows that this is committed. The other voter does not know
/// it, and has a shorter log. So it does not get the first voter's vote, and could never lead. But
/// a member that rejects a vote also reports what is committed. From this, the other voter learns
/// that it is the only one.
#[test]
fn the_last_voter_learns_from_a_rejected_vote_that_it_is_alone() {
    for part in ConsensusPart::RAFTS {
        the_last_voter_learns(part);
    }
}

fn the_last_voter_learns(part: ConsensusPart) {
    let mut story = Story::by(part, 2);
    let leader = story.leader();
    let other = 3 - leader;
    story.put("a", "what all know");
    let before = story.0.checks.decided();
    story.asks_to_remove(leader, leader);
    story.until("it is committed", |world| world.checks.decided() > before);
    story.cut_off(leader);
    story.asks(leader, put("a", "what only the leader holds"));
    story.until("the leader has left", |world| world.configuration.1.voters == [NodeId(other)]);
    story.passes(Duration::from_millis(10));
    story.crash(leader);
    story.restart(leader);
    story.mend();
    story.until("the other leads", |world| super::leader(world) == Some(NodeId(other)));
    story.put("a", "what the other was told");
}

/// A leader announces a commit only after it has persisted that itself. Otherwise a removed voter
/// could leave, and the leader could forget the removal in a crash. It would then wait for the vote
/// of the removed voter for ever.
#[test]
fn no_member_leaves_before_the_leader_has_persisted_the_commit() {
    for part in ConsensusPart::RAFTS {
        no_member_leaves_too_soon(part);
    }
}

fn no_member_leaves_too_soon(part: ConsensusPart) {
    let mut story = Story::by(part, 2);
    let leader = story.leader();
    let other = 3 - leader;
    story.put("a", "what all know");
    let before = story.0.checks.decided();
    story.asks_to_remove(leader, other);
    story.settles();
    story.syncs_take_long(leader);
    story.until("it is committed", |world| world.checks.decided() > before);
    story.passes(Duration::from_millis(200));
    assert_eq!(voters(&story).len(), 2, "the leader announced a commit that it may forget");
    story.crash(leader);
    story.restart(leader);
    story.until("it has left", |world| world.configuration.1.voters == [NodeId(leader)]);
    story.until("the remaining one leads", |world| super::leader(world) == Some(NodeId(leader)));
    story.put("a", "all is well");
}

/// A change may be requested from a member that is behind. Here two of three voters are removed
/// through members that do not know of the earlier removals yet. The last voter must become the
/// leader.
#[test]
fn the_last_voter_leads_after_removals_through_lagging_members() {
    for part in ConsensusPart::RAFTS {
        three_become_one(part);
    }
}

fn three_become_one(part: ConsensusPart) {
    let mut story = Story::by(part, 3);
    let leader = story.leader();
    let (first, second) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    story.asks_to_remove(first, first);
    story.asks_to_remove(first, second);
    story.until("one has left", |world| world.configuration.1.voters.len() == 2);
    story.asks_to_remove(second, second);
    story.until("one is left", |world| world.configuration.1.voters.len() == 1);
    story.crash(leader);
    story.restart(leader);
    story.until("it leads", |world| super::leader(world) == Some(NodeId(leader)));
}

/// A leader that has removed itself continues until the remaining members know that. This includes
/// a member that was disconnected and needs a snapshot. Then one of them leads.
#[test]
fn a_removed_leader_replicates_to_a_lagging_member_before_it_leaves() {
    for part in ConsensusPart::RAFTS {
        let mut story = Story::by(part, 3);
        let leader = story.leader();
        let away = leader % 3 + 1;
        story.cut_off(away);
        for value in 0..30 {
            story.put("a", &value.to_string());
            story.passes(Duration::from_millis(20));
        }
        story.asks_to_remove(leader, leader);
        story.until("the leader has left", |world| world.configuration.1.voters.len() == 2);
        story.mend();
        story.catches_up(away);
        story.until("a remaining one leads", |world| {
            super::leader(world).is_some_and(|id| id != NodeId(leader))
        });
        story.put("a", "what the others were told");
    }
}

/// A leader is paused after another member has acknowledged an entry. When the leader continues,
/// its own sync has ended, so it commits the entry. In the same step it finds that it has not
/// received messages from a quorum for too long, and steps down. The entry is committed
/// nevertheless. So the simulator must not rely on a leader's effects to learn of its commits.
#[test]
fn an_entry_that_a_leader_commits_while_it_steps_down_is_committed() {
    for part in ConsensusPart::RAFTS {
        let engine_sync = exactly(Duration::from_secs(1_000));
        // An attempt to hand over would restart the timer at which the leader steps down.
        let failover = FailoverParameters { unbound_permille: 1_000, ..Default::default() };
        let mut story = Story::like(Parameters { part, engine_sync, failover, ..calm(3) });
        let leader = story.leader();
        story.put("a", "what all know");
        let before = story.0.checks.decided();
        story.syncs_take_long(leader);
        story.pause(leader % 3 + 1, Duration::from_secs(11));
        story.asks(leader, put("a", "what one acknowledges"));
        story.passes(Duration::from_millis(20));
        story.pause((leader + 1) % 3 + 1, Duration::from_secs(10));
        // A leader checks once in each election timeout which members have sent messages.
        story.passes(Duration::from_secs(1));
        story.pause(leader, Duration::from_millis(8_900));
        assert_eq!(story.0.checks.decided(), before, "its sync is under way");
        story.until("it is committed", |world| world.checks.decided() > before);
        assert_eq!(super::leader(&story.0), None);
    }
}
