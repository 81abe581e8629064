//! Scenarios for member removal, and for leaders that step down.

use std::time::Duration;

use units::NodeId;

use super::{Scenario, exactly, fault_free, put};
use crate::consensus_kind::ConsensusKind;
use crate::parameters::{FailoverParameters, Parameters};

/// The voters at the highest index that any member has applied.
fn voters(scenario: &Scenario) -> &[NodeId] {
    &scenario.0.configuration.1.voters
}

/// One of two voters removes itself, and knows that the removal is committed. The other voter does
/// not know that, and has a shorter log. So it does not get the first voter's vote, and could never
/// lead. But a vote rejection also carries the commit index, from which the other voter learns that
/// it is the only one left.
#[test]
fn the_last_voter_learns_from_a_rejected_vote_that_it_is_alone() {
    for consensus in ConsensusKind::RAFTS {
        run_last_voter_scenario(consensus);
    }
}

fn run_last_voter_scenario(consensus: ConsensusKind) {
    let mut scenario = Scenario::with_consensus(consensus, 2);
    let leader = scenario.leader();
    let other = 3 - leader;
    scenario.put("a", "what all know");
    let before = scenario.0.checks.last_committed();
    scenario.request_removal(leader, leader);
    scenario.wait_until("it is committed", |world| world.checks.last_committed() > before);
    scenario.isolate(leader);
    scenario.send(leader, put("a", "what only the leader holds"));
    scenario
        .wait_until("the leader has left", |world| world.configuration.1.voters == [NodeId(other)]);
    scenario.run_for(Duration::from_millis(10));
    scenario.crash(leader);
    scenario.restart(leader);
    scenario.heal_network();
    scenario.wait_until("the other leads", |world| super::leader(world) == Some(NodeId(other)));
    scenario.put("a", "what the other was told");
}

/// A leader announces a commit only after it has persisted the commit index. Otherwise a removed
/// voter could leave, and the leader could forget the removal in a crash. It would then wait
/// forever for the vote of the removed voter.
#[test]
fn no_member_leaves_before_the_leader_has_persisted_the_commit() {
    for consensus in ConsensusKind::RAFTS {
        run_early_leave_scenario(consensus);
    }
}

fn run_early_leave_scenario(consensus: ConsensusKind) {
    let mut scenario = Scenario::with_consensus(consensus, 2);
    let leader = scenario.leader();
    let other = 3 - leader;
    scenario.put("a", "what all know");
    let before = scenario.0.checks.last_committed();
    scenario.request_removal(leader, other);
    scenario.run_due_events();
    scenario.stall_next_sync(leader);
    scenario.wait_until("it is committed", |world| world.checks.last_committed() > before);
    scenario.run_for(Duration::from_millis(200));
    assert_eq!(voters(&scenario).len(), 2, "the leader announced a commit that it may forget");
    scenario.crash(leader);
    scenario.restart(leader);
    scenario.wait_until("it has left", |world| world.configuration.1.voters == [NodeId(leader)]);
    scenario.wait_until("the remaining one leads", |world| {
        super::leader(world) == Some(NodeId(leader))
    });
    scenario.put("a", "all is well");
}

/// A membership change may be requested through a lagging member. Here, two of three voters are
/// removed through members that do not know of the earlier removals yet. The last voter must become
/// the leader.
#[test]
fn the_last_voter_leads_after_removals_through_lagging_members() {
    for consensus in ConsensusKind::RAFTS {
        run_double_removal_scenario(consensus);
    }
}

fn run_double_removal_scenario(consensus: ConsensusKind) {
    let mut scenario = Scenario::with_consensus(consensus, 3);
    let leader = scenario.leader();
    let first = leader % 3 + 1;
    let second = (leader + 1) % 3 + 1;
    scenario.request_removal(first, first);
    scenario.request_removal(first, second);
    scenario.wait_until("one has left", |world| world.configuration.1.voters.len() == 2);
    scenario.request_removal(second, second);
    scenario.wait_until("one is left", |world| world.configuration.1.voters.len() == 1);
    scenario.crash(leader);
    scenario.restart(leader);
    scenario.wait_until("it leads", |world| super::leader(world) == Some(NodeId(leader)));
}

/// A leader that has removed itself keeps replicating until the remaining members know of the
/// removal. This includes a member that was partitioned and needs a snapshot. Then one of them
/// becomes the leader.
#[test]
fn a_removed_leader_replicates_to_a_lagging_member_before_it_leaves() {
    for consensus in ConsensusKind::RAFTS {
        let mut scenario = Scenario::with_consensus(consensus, 3);
        let leader = scenario.leader();
        let lagging = leader % 3 + 1;
        scenario.isolate(lagging);
        for value in 0..30 {
            scenario.put("a", &value.to_string());
            scenario.run_for(Duration::from_millis(20));
        }
        scenario.request_removal(leader, leader);
        scenario.wait_until("the leader has left", |world| world.configuration.1.voters.len() == 2);
        scenario.heal_network();
        scenario.wait_for_catch_up(lagging);
        scenario.wait_until("a remaining one leads", |world| {
            super::leader(world).is_some_and(|id| id != NodeId(leader))
        });
        scenario.put("a", "what the others were told");
    }
}

/// A leader is paused after another member has acknowledged an entry. When the leader resumes, its
/// own sync has completed, so it commits the entry. In the same step it finds that it has not heard
/// from a quorum for too long, and steps down. The entry is committed nevertheless. So the
/// simulator must not rely on a leader's effects to detect its commits.
#[test]
fn an_entry_that_a_leader_commits_while_it_steps_down_is_committed() {
    for consensus in ConsensusKind::RAFTS {
        let engine_sync = exactly(Duration::from_secs(1_000));
        // Disable failover handling, because a leadership transfer attempt would restart the timer
        // at which the leader steps down.
        let failover = FailoverParameters { unbound_permille: 1_000, ..Default::default() };
        let mut scenario = Scenario::with_parameters(Parameters {
            consensus,
            engine_sync,
            failover,
            ..fault_free(3)
        });
        let leader = scenario.leader();
        scenario.put("a", "what all know");
        let before = scenario.0.checks.last_committed();
        scenario.stall_next_sync(leader);
        scenario.pause(leader % 3 + 1, Duration::from_secs(11));
        scenario.send(leader, put("a", "what one acknowledges"));
        scenario.run_for(Duration::from_millis(20));
        scenario.pause((leader + 1) % 3 + 1, Duration::from_secs(10));
        // A leader checks once in each election timeout which members have sent messages.
        scenario.run_for(Duration::from_secs(1));
        scenario.pause(leader, Duration::from_millis(8_900));
        assert_eq!(scenario.0.checks.last_committed(), before, "its sync is under way");
        scenario.wait_until("it is committed", |world| world.checks.last_committed() > before);
        assert_eq!(super::leader(&scenario.0), None);
    }
}
