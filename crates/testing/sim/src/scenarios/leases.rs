//! Scenarios for lease expiry across leader changes.

use std::time::Duration;

use proto::etcdserverpb::LeaseGrantRequest;
use state::Command;
use units::NodeId;

use super::{MILLISECOND, Scenario, exactly, with_peer_down_reports};
use crate::consensus_kind::ConsensusKind;
use crate::parameters::Parameters;
use crate::workload::ClientRequest;

/// `LIVE` is a lease whose client sends keep-alives. `DEAD` is one whose client has died.
const LIVE: i64 = 7;
const DEAD: i64 = 8;

impl Scenario {
    #[track_caller]
    fn grant_lease(&mut self, id: i64) {
        let lease_grant = Some(LeaseGrantRequest { id, ttl: 5 });
        self.execute(Command { lease_grant, ..Command::default() });
    }

    /// Sends a keep-alive to the leader, and waits until the lease is renewed.
    #[track_caller]
    fn renew_lease(&mut self, id: i64) {
        let leader = NodeId(self.leader());
        self.expect_ok(|world| world.send_request(0, leader, ClientRequest::KeepAlive(id)));
        self.wait_for_next("lease renewed");
    }
}

/// No leader lasts for a whole TTL, and each has restarted a short time before.
#[test]
fn only_an_abandoned_lease_expires_during_repeated_leader_changes() {
    for consensus in ConsensusKind::RAFTS {
        let mut scenario = Scenario::with_parameters(with_peer_down_reports(consensus, 3));
        scenario.grant_lease(LIVE);
        scenario.grant_lease(DEAD);
        for _ in 0..12 {
            let leader = scenario.leader();
            scenario.run_for(1_200 * MILLISECOND);
            scenario.renew_lease(LIVE);
            scenario.run_for(300 * MILLISECOND);
            scenario.kill(leader);
            scenario.leader();
            scenario.restart(leader);
        }
        let leases: Vec<i64> = scenario.0.checks.model.leases.keys().copied().collect();
        assert_eq!(leases, [LIVE], "{consensus:?}");
    }
}

/// Otherwise the next leader would shorten the lease to its checkpointed TTL. The planted bug
/// `CheckpointAfterRenewal` acknowledges the keep-alive immediately.
#[test]
fn a_keep_alive_waits_until_an_in_flight_checkpoint_is_cleared() {
    for consensus in ConsensusKind::RAFTS {
        let sync = exactly(100 * MILLISECOND);
        let checkpoint_every = Some(Duration::from_secs(2));
        let mut scenario = Scenario::with_parameters(Parameters {
            sync,
            checkpoint_every,
            ..with_peer_down_reports(consensus, 3)
        });
        scenario.run_for(Duration::from_secs(1));
        scenario.grant_lease(LIVE);
        scenario.wait_for_next("checkpoint or removal proposed");
        scenario.renew_lease(LIVE);
        assert_eq!(scenario.count("checkpoint or removal proposed"), 2);
        scenario.run_for(500 * MILLISECOND);
        let checks = &scenario.0.checks;
        assert_eq!(checks.model.leases[&LIVE].checkpoint_at(checks.last_committed().index), None);
    }
}

/// The successor is elected immediately, while the old leader still acknowledges keep-alives.
#[test]
fn a_lease_lasts_for_its_ttl_after_a_renewal_by_a_partitioned_leader() {
    for consensus in ConsensusKind::RAFTS {
        let mut scenario = Scenario::with_parameters(with_peer_down_reports(consensus, 3));
        scenario.grant_lease(LIVE);
        scenario.run_for(200 * MILLISECOND);
        let leader = scenario.leader();
        scenario.isolate(leader);
        scenario.run_for(10 * MILLISECOND);
        for id in scenario.0.live_ids() {
            scenario.0.report_down(id, NodeId(leader));
        }
        scenario.run_for(700 * MILLISECOND);
        assert!(scenario.count("leader forgotten") > 0, "the reports had no effect");
        scenario.expect_ok(|world| {
            world.send_request(0, NodeId(leader), ClientRequest::KeepAlive(LIVE))
        });
        scenario.wait_for_next("lease renewed");
        let renewed = scenario.0.now;
        scenario.wait_until("the lease has ended", |world| world.checks.model.leases.is_empty());
        assert!(scenario.0.now.since(renewed) >= Duration::from_secs(5));
    }
}
