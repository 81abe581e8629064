//! Scenarios about leases whose leaders change.

use std::time::Duration;

use proto::etcdserverpb::LeaseGrantRequest;
use state::Command;
use units::NodeId;

use super::{MILLISECOND, Story, exactly, with_reports};
use crate::parameters::Parameters;
use crate::part::ConsensusPart;
use crate::workload::ClientRequest;

/// A lease whose client sends keep-alives, and one whose client is dead.
const LIVE: i64 = 7;
const DEAD: i64 = 8;

impl Story {
    #[track_caller]
    fn grants(&mut self, id: i64) {
        let lease_grant = Some(LeaseGrantRequest { id, ttl: 5 });
        self.command(Command { lease_grant, ..Command::default() });
    }

    /// Sends a keep-alive to the leader, and waits until the lease is renewed.
    #[track_caller]
    fn renews(&mut self, id: i64) {
        let leader = NodeId(self.leader());
        self.sound(|world| world.request(0, leader, ClientRequest::KeepAlive(id)));
        self.until_next("lease renewed");
    }
}

/// No leader lasts for a whole TTL, and each has restarted a short time before.
#[test]
fn a_dead_lease_ends_and_a_live_one_stays_while_leaders_change_again_and_again() {
    for part in ConsensusPart::RAFTS {
        let mut story = Story::like(with_reports(part, 3));
        story.grants(LIVE);
        story.grants(DEAD);
        for _ in 0..12 {
            let leader = story.leader();
            story.passes(1_200 * MILLISECOND);
            story.renews(LIVE);
            story.passes(300 * MILLISECOND);
            story.kill(leader);
            story.leader();
            story.restart(leader);
        }
        let leases: Vec<i64> = story.0.checks.model.leases.keys().copied().collect();
        assert_eq!(leases, [LIVE], "{part:?}");
    }
}

/// The next leader would shorten the lease to the checkpoint. The planted bug
/// `CheckpointAfterRenewal` answers the keep-alive at once.
#[test]
fn a_keep_alive_waits_for_the_removal_of_a_checkpoint_that_is_under_way() {
    for part in ConsensusPart::RAFTS {
        let (sync, checkpoint_every) = (exactly(100 * MILLISECOND), Some(Duration::from_secs(2)));
        let mut story = Story::like(Parameters { sync, checkpoint_every, ..with_reports(part, 3) });
        story.passes(Duration::from_secs(1));
        story.grants(LIVE);
        story.until_next("checkpoint or removal proposed");
        story.renews(LIVE);
        assert_eq!(story.count("checkpoint or removal proposed"), 2);
        story.passes(500 * MILLISECOND);
        let checks = &story.0.checks;
        assert_eq!(checks.model.leases[&LIVE].checkpoint_at(checks.decided().index), None);
    }
}

/// The successor is elected at once, while the former leader still answers keep-alives.
#[test]
fn a_lease_lasts_for_its_ttl_after_a_renewal_by_a_leader_that_is_cut_off() {
    for part in ConsensusPart::RAFTS {
        let mut story = Story::like(with_reports(part, 3));
        story.grants(LIVE);
        story.passes(200 * MILLISECOND);
        let leader = story.leader();
        story.cut_off(leader);
        story.passes(10 * MILLISECOND);
        for id in story.0.ids() {
            story.0.report_down(id, NodeId(leader));
        }
        story.passes(700 * MILLISECOND);
        assert!(story.count("leader forgotten") > 0, "the reports had no effect");
        story.sound(|world| world.request(0, NodeId(leader), ClientRequest::KeepAlive(LIVE)));
        story.until_next("lease renewed");
        let renewed = story.0.now;
        story.until("the lease has ended", |world| world.checks.model.leases.is_empty());
        assert!(story.0.now.since(renewed) >= Duration::from_secs(5));
    }
}
