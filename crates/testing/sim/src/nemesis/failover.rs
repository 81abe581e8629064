//! Faults that exercise leader failover: lost leaders, stalled logs, and the true or false reports
//! of a transport that a peer is down.

use std::time::Duration;

use node::Event;
use units::NodeId;

use super::millis;
use crate::checks::Violation;
use crate::fault_kinds::FaultKind;
use crate::world::{MemberEvent, World, WorldEvent};

impl World {
    /// Injects a fault of this module. Returns whether it happened.
    pub(super) fn inject_failover(
        &mut self,
        kind: FaultKind,
        picked: NodeId,
        ids: &[NodeId],
    ) -> Result<bool, Violation> {
        let Some(leader) = self.leader(ids) else { return Ok(false) };
        // Failover concerns the leader, but the same faults on another member must not confuse it.
        let target = if self.nemesis.permille(700) { leader } else { picked };
        match kind {
            FaultKind::DeafFollower if picked != leader => {
                self.network.block_incoming(picked, ids);
                let span = self.nemesis.duration(&millis(300, 2_500));
                self.schedule_after(span, WorldEvent::Reconnect { node: picked });
            }
            FaultKind::FalseReport if self.nemesis.permille(500) => {
                ids.iter().for_each(|id| self.report_down(*id, target));
            }
            FaultKind::FalseReport if picked != target => self.report_down(picked, target),
            FaultKind::LoseLeader => return self.lose_leader(leader, ids),
            FaultKind::SlowLogs => {
                let span = self.nemesis.duration(&millis(1_000, 6_000));
                self.slow_down_logs(span);
            }
            FaultKind::StalledLog => {
                let span = self.nemesis.duration(&millis(500, 6_000));
                self.stall_log(target, span);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Reports a member's exit to those peers whose transports detect it.
    pub(crate) fn report_exit(&mut self, exited: NodeId) {
        for id in self.live_ids() {
            let is_linked =
                self.network.is_link_up(id, exited) && self.network.is_link_up(exited, id);
            if is_linked && self.reports.permille(self.parameters.failover.reported_permille) {
                self.report_down(id, exited);
            }
        }
    }

    /// Notifies a member that a peer is down, whether that is true or not. The report arrives after
    /// the peer's frames, except those with a latency spike.
    pub(crate) fn report_down(&mut self, node: NodeId, peer: NodeId) {
        if node == peer || self.running(node).is_none() {
            return;
        }
        let one_way = *self.parameters.network.delay.end();
        let delay = self.reports.duration(&(one_way..=one_way * 3));
        let incarnation = self.members[&node].incarnation;
        let what = MemberEvent::Node(Box::new(Event::PeerDown { peer }));
        self.count("peer reported as down");
        self.log.add(self.now, || format!("{node} is told that {peer} is down"));
        self.schedule_after(delay, WorldEvent::Member { node, incarnation, what });
    }

    /// Delivers old proposals once more to a member that was just elected.
    pub(crate) fn replay_proposals(&mut self, to: NodeId) {
        for (from, frame) in self.network.replays_for(to) {
            let delay = self.network.delay();
            self.schedule_after(delay, WorldEvent::Frame { from, to, frame });
        }
    }

    /// Prevents any further sync of the member's log from completing for this long.
    pub(crate) fn stall_log(&mut self, id: NodeId, span: Duration) {
        let until = self.now + span;
        self.member(id).stalled_until = until;
    }

    /// Makes the logs of all members slow for this long.
    pub(crate) fn slow_down_logs(&mut self, span: Duration) {
        let until = self.now + span;
        self.members.values_mut().for_each(|member| member.slow_until = until);
    }

    /// Kills, crashes, pauses or isolates the leader. It comes back while proposals from its term
    /// may still be in flight.
    fn lose_leader(&mut self, leader: NodeId, ids: &[NodeId]) -> Result<bool, Violation> {
        match self.nemesis.below(5) {
            0 | 1 => self.kill(leader)?,
            2 => self.crash(leader)?,
            3 => return Ok(self.pause(leader, millis(1_000, 3_000))),
            _ => {
                self.network.isolate(leader, ids);
                let span = self.nemesis.duration(&millis(1_000, 3_000));
                self.schedule_after(span, WorldEvent::Reconnect { node: leader });
            }
        }
        Ok(true)
    }
}
