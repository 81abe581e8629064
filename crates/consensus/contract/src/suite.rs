//! The conformance tests that every [`Consensus`] implementation must pass. This file lists them
//! and defines their shared helpers; each test is documented where it is defined. Two macros
//! instantiate them:
//!
//! ```text
//! fn make(now: Time, config: Config, start: Start) -> Box<dyn Consensus> { … }
//! consensus::suite!(make);            // one member: for every implementation
//! consensus::suite_of_peers!(make);   // several members: for implementations with peers
//! ```
//!
//! The tests check the outcome of consensus, not how members reach it. They run on [`Cluster`] and
//! [`Member`], which give each instance a simulated disk, state machine and network. An
//! implementation's own tests can use these too. A simulated cluster only makes progress when the
//! test drives it.

mod cluster;
mod failover;
mod member;
mod peers;
mod single_member;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use units::{ConfState, NodeId, Time};

use crate::{Config, Consensus, Effect, Limits, ReadPolicy, Refused, Start};

pub use cluster::{Cluster, Seen};
pub use failover::{
    a_leader_is_not_forgotten_if_that_is_unsafe, a_quorum_that_forgets_elects_at_once,
    a_silent_follower_delays_nothing, a_transfer_needs_no_write_of_the_leader,
    an_early_campaign_can_be_repeated, an_early_campaign_leaves_the_timer_running,
    an_early_campaign_needs_pre_votes_and_check_quorum, one_follower_that_forgets_deposes_nobody,
    reads_do_not_flood_a_stalled_follower,
};
pub use member::{Image, Member, encode};
pub use peers::{
    a_follower_promises_only_what_is_durable, a_heartbeat_commits_no_entry_of_an_old_copy,
    a_joint_change_is_left_by_itself, a_laggard_is_brought_back_by_a_snapshot,
    a_leader_is_calm_if_a_peer_loses_entries, a_leader_without_quorum_commits_nothing,
    a_learner_becomes_a_voter, a_learner_reads_only_through_a_quorum,
    a_log_may_be_trimmed_while_it_is_read, a_lost_snapshot_is_wanted_again,
    a_new_voter_learns_that_it_is_one, a_removed_voter_is_not_needed,
    a_returning_member_raises_no_term, a_snapshot_is_not_mixed_with_what_came_before,
    a_stale_leader_answers_no_read, a_stale_leader_steps_down, a_successor_is_chosen,
    a_term_is_durable_before_it_has_entries, all_may_restart_at_once,
    an_election_and_a_timeout_may_come_together, entries_reach_everybody,
    followers_pass_on_what_they_are_asked, what_is_committed_outlives_its_leader,
};
pub use single_member::{
    a_change_is_handed_out_as_proposed, a_crash_loses_only_what_is_not_durable,
    a_restart_applies_what_is_missing, a_restart_begins_a_newer_term, a_sole_voter_leads,
    a_trimmed_log_is_no_obstacle, groups_to_apply_are_bounded, messages_for_others_change_nothing,
    nothing_is_applied_before_it_is_durable, only_voters_can_lead,
    proposals_are_applied_in_their_order, proposals_of_a_round_share_a_write,
    reads_cover_what_is_applied, too_much_uncommitted_is_refused,
};

/// A factory function that creates the implementation under test.
pub type Make = fn(Time, Config, Start) -> Box<dyn Consensus>;

/// Defines a `#[test]` for each single-member conformance test.
#[macro_export]
macro_rules! suite {
    ($make:expr) => {
        $crate::suite!($make;
            a_change_is_handed_out_as_proposed
            a_crash_loses_only_what_is_not_durable
            a_restart_applies_what_is_missing
            a_restart_begins_a_newer_term
            a_sole_voter_leads
            a_trimmed_log_is_no_obstacle
            groups_to_apply_are_bounded
            messages_for_others_change_nothing
            nothing_is_applied_before_it_is_durable
            only_voters_can_lead
            proposals_are_applied_in_their_order
            proposals_of_a_round_share_a_write
            reads_cover_what_is_applied
            too_much_uncommitted_is_refused
        );
    };
    ($make:expr; $($test:ident)*) => {
        $(#[test]
        fn $test() {
            $crate::suite::$test($make);
        })*
    };
}

/// Defines a `#[test]` for each multi-member conformance test.
#[macro_export]
macro_rules! suite_of_peers {
    ($make:expr) => {
        $crate::suite!($make;
            a_follower_promises_only_what_is_durable
            a_joint_change_is_left_by_itself
            a_laggard_is_brought_back_by_a_snapshot
            a_leader_is_calm_if_a_peer_loses_entries
            a_leader_is_not_forgotten_if_that_is_unsafe
            a_leader_without_quorum_commits_nothing
            a_learner_becomes_a_voter
            a_learner_reads_only_through_a_quorum
            a_log_may_be_trimmed_while_it_is_read
            a_lost_snapshot_is_wanted_again
            a_new_voter_learns_that_it_is_one
            a_quorum_that_forgets_elects_at_once
            a_removed_voter_is_not_needed
            a_returning_member_raises_no_term
            a_silent_follower_delays_nothing
            a_snapshot_is_not_mixed_with_what_came_before
            a_stale_leader_answers_no_read
            a_stale_leader_steps_down
            a_successor_is_chosen
            a_term_is_durable_before_it_has_entries
            a_transfer_needs_no_write_of_the_leader
            all_may_restart_at_once
            an_early_campaign_can_be_repeated
            an_early_campaign_leaves_the_timer_running
            an_early_campaign_needs_pre_votes_and_check_quorum
            an_election_and_a_timeout_may_come_together
            entries_reach_everybody
            followers_pass_on_what_they_are_asked
            one_follower_that_forgets_deposes_nobody
            reads_do_not_flood_a_stalled_follower
            what_is_committed_outlives_its_leader
        );
    };
}

const HEARTBEAT: Duration = Duration::from_millis(100);
const ELECTION_TIMEOUT: Duration = Duration::from_millis(1000);

/// Every healthy cluster must elect a leader within this many election timeouts.
const ELECTION_TIMEOUTS_MAX: u32 = 20;

/// Limits that are high enough that no test reaches them by accident.
pub const LIMITS: Limits = Limits {
    message_bytes_max: 1 << 20,
    inflight_messages_max: 512,
    inflight_bytes_max: 1 << 24,
    uncommitted_bytes_max: 1 << 24,
    cached_bytes_max: 1 << 24,
    apply_bytes_max: 1 << 20,
};

/// Returns a member's test configuration, with etcd's default timeouts.
#[must_use]
pub fn config(id: NodeId) -> Config {
    Config {
        id,
        heartbeat: HEARTBEAT,
        election_timeout: ELECTION_TIMEOUT,
        pre_vote: true,
        check_quorum: true,
        reads: ReadPolicy::Quorum,
        limits: LIMITS,
        seed: 7,
    }
}

/// Starts a cluster with members 1 to `voters`, without delivering any messages.
fn start_cluster(make: Make, voters: u64, adjust: impl Fn(&mut Config)) -> Cluster {
    let ids: Vec<_> = (1..=voters).map(NodeId).collect();
    let mut cluster = Cluster::new(make, ConfState { voters: ids.clone(), ..ConfState::default() });
    for id in ids {
        let mut config = config(id);
        adjust(&mut config);
        cluster.add(config);
    }
    cluster
}

/// Starts a cluster, and elects a leader that has committed an entry in its term.
fn start_with_leader(make: Make, voters: u64) -> (Cluster, NodeId) {
    let mut cluster = start_cluster(make, voters, |_| {});
    let leader = elect(&mut cluster);
    (cluster, leader)
}

/// Advances time until a running member is the leader and has committed an entry in its term.
fn elect(cluster: &mut Cluster) -> NodeId {
    let ids = cluster.ids();
    for _ in 0..ELECTION_TIMEOUTS_MAX * 10 {
        cluster.run();
        if let Some(leader) = cluster.leader() {
            let status = cluster.member(leader).status().expect("the leader must be running");
            // `given` is the log as this member has written it, including writes that are not
            // durable yet.
            let commit_term = cluster.member(leader).given.term(status.commit);
            if commit_term == Some(status.term) {
                return leader;
            }
        }
        cluster.elapse(&ids, HEARTBEAT);
    }
    panic!("no leader after {ELECTION_TIMEOUTS_MAX} election timeouts");
}

fn propose(cluster: &mut Cluster, id: NodeId, commands: &[&'static str]) -> Result<(), Refused> {
    let commands = commands.iter().map(|command| Bytes::from_static(command.as_bytes())).collect();
    cluster
        .call(id, |consensus, now| consensus.propose(now, commands))
        .expect("the member must be running")
}

/// Returns the commands that the member's state machine has applied, skipping empty entries.
fn commands(cluster: &mut Cluster, id: NodeId) -> Vec<Bytes> {
    let history = cluster.member(id).history.iter().map(|entry| entry.data.clone());
    history.filter(|data| !data.is_empty()).collect()
}

/// Returns the member's effects since the last call, and discards those of the other members.
fn take_effects(cluster: &mut Cluster, member_id: NodeId) -> Vec<Effect> {
    let seen = core::mem::take(&mut cluster.seen).into_iter();
    seen.filter_map(|seen| match seen {
        Seen::Effect(id, effect) if id == member_id => Some(effect),
        _ => None,
    })
    .collect()
}

/// Runs the cluster for this many election timeouts, without client requests.
fn idle_for(cluster: &mut Cluster, election_timeouts: u32) {
    let ids = cluster.ids();
    cluster.elapse(&ids, ELECTION_TIMEOUT * election_timeouts);
}
