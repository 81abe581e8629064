//! Runs each member's [`TimelineMonitor`](lifecycle::timeline_monitor::TimelineMonitor) in the
//! disaster recovery model. The monitor watches for a *successor*, a cluster that was forced or
//! restored from the member's own, and may then fence the member. This module checks that exactly
//! the right members are fenced.

use std::collections::VecDeque;
use std::time::Duration;

use lifecycle::StopReason;
use lifecycle::fencing::{FenceReason, TimelineRecord, TimelineReport};
use lifecycle::force::REPEATED_FLAG_TIMEOUT;
use lifecycle::timeline_monitor::{Effect, Event, MonitorObservation};
use recovery::ForkCause;
use units::NodeId;

use super::{CLUSTER, DisasterRun, DiskImage, MACHINES, PRODUCTION};
use crate::violation::{Violation, ensure};

impl DisasterRun<'_> {
    /// Runs one tick of the member's monitor. All of its requests complete within the tick.
    pub(super) fn tick_monitor(&mut self, at: usize) -> Result<(), Violation> {
        self.disk_mut(at).cloned_from = None;
        let own = self.disk(at);
        let has_removed = |peer: &usize| {
            let other = self.can_reach(at, *peer).then(|| self.disk(*peer));
            other.is_some_and(|it| it.removed.contains(&at) && it.history != own.history)
        };
        let claimants = Vec::from_iter(
            own.voters.iter().copied().filter(|it| own.has_had_leader && has_removed(it)),
        );
        let has_live_peer = own.voters.iter().any(|peer| *peer != at && self.responds(at, *peer));
        // A third voter can be added while the member waits.
        let has_two_voters = own.voters.len() == 2;
        self.process_mut(at).must_force_if_alone &= !has_live_peer && has_two_voters;

        let mut dialed = self.handle(at, self.observe(at))?;
        if !claimants.is_empty() && self.hosts[at].process.is_some() {
            let peers = claimants.iter().map(|peer| NodeId(*peer as u64)).collect();
            dialed.extend(self.handle(at, Event::RemovalClaimed(peers))?);
        }
        let Some(process) = &self.hosts[at].process else { return Ok(()) };
        ensure!(
            !process.must_force_if_alone
                || self.now - process.started_at < REPEATED_FLAG_TIMEOUT.as_secs(),
            "machine {at} is alone among the voters {:?}, and ignores the force flag",
            self.disk(at).voters
        );
        for peer in claimants {
            let is_superseded = self.successor_at(at, peer) == Some(ForkCause::Forced);
            ensure!(!is_superseded, "machine {at} keeps serving next to the forced machine {peer}");
        }
        dialed.into_iter().try_for_each(|peer| self.check_survival(at, peer))
    }

    /// Returns the timeline report that machine `from` gets from a peer URL, or `None` if the peer
    /// is unreachable.
    fn report_at(&self, from: usize, url: &str) -> Option<TimelineReport> {
        let peer = url.parse().ok().filter(|peer| self.can_reach(from, *peer))?;
        let other = self.disk(peer);
        Some(TimelineReport {
            cluster: CLUSTER,
            timeline: other.timeline.clone(),
            revision: other.revision(),
            has_leader: self.quorum_of(peer).is_some(),
            peer_urls: vec![url.into()],
            removed: Some(other.removed.iter().map(|id| *id as u64).collect()),
            forks: other.record.forks.clone(),
        })
    }

    /// Like [`report_at`](Self::report_at), for a report that the member really receives. It then
    /// knows of the coexisting restores that the peer knows of.
    pub(super) fn receive_report(&mut self, at: usize, url: &str) -> Option<TimelineReport> {
        let report = self.report_at(at, url)?;
        let coexisting = self.disk(url.parse().ok()?).heard_coexisting.clone();
        if let Some(own) = &mut self.hosts[at].disk {
            own.heard_coexisting.extend(coexisting);
        }
        Some(report)
    }

    /// Returns how the history of `peer` forked from the member's own, if it is a successor.
    /// Returns `None` if the peer is unreachable, or if an operator has rejected its history.
    pub(super) fn successor_at(&self, at: usize, peer: usize) -> Option<ForkCause> {
        self.fork_cause(at, self.can_reach(at, peer).then(|| self.disk(peer))?)
    }

    fn fork_cause(&self, at: usize, other: &DiskImage) -> Option<ForkCause> {
        let own = self.disk(at);
        let counts =
            own.has_had_leader && other.has_had_leader && !own.rejected.contains(&other.history);
        let is_removed = other.removed.contains(&own.cloned_from.unwrap_or(at));
        let Some(first) = other.forks.iter().position(|(parent, _)| *parent == own.history) else {
            let is_second_bootstrap = counts && is_removed && own.forks.is_empty();
            let last = other.forks.last().map(|(_, cause)| *cause);
            return last.filter(|cause| is_second_bootstrap && *cause == ForkCause::Forced);
        };
        let is_forced = other.forks[first..].iter().all(|(_, cause)| *cause == ForkCause::Forced);
        counts.then_some(if is_forced && is_removed {
            ForkCause::Forced
        } else {
            ForkCause::Restored(0)
        })
    }

    /// Stores a timeline record. If it adds a fence, checks that the fence is justified.
    pub(super) fn save_record(
        &mut self,
        at: usize,
        record: TimelineRecord,
    ) -> Result<(), Violation> {
        let own = self.disk(at);
        // A fence from a forced start replaces one from a restore.
        let previous = own.record.fence().map(FenceReason::restore);
        if let Some(fence) = record.fence().filter(|it| previous != Some(it.restore())) {
            let peer: usize = fence.url().parse().expect("a URL is a machine's number");
            ensure!(peer < PRODUCTION, "the copy on machine {peer} fences machine {at}");
            // A running member acts on the last report that it has fetched, even if the peer has
            // stopped since.
            let process = self.hosts[at].process.as_ref();
            let dialed = process.and_then(|process| process.last_dialed[peer].as_ref());
            let other = dialed.or_else(|| self.can_reach(at, peer).then(|| self.disk(peer)));
            let Some(other) = other else {
                return Err(Violation(format!("machine {at} is fenced without a report")));
            };
            let cause = self.fork_cause(at, other);
            // The record of a member that has crashed may be behind its data.
            ensure!(
                cause.is_some() || record.timeline != own.timeline,
                "machine {peer} wrongly fences {at}"
            );
            let pair = (own.history, other.history);
            let is_known = [own, other].iter().any(|disk| disk.survived.contains(&pair));
            ensure!(
                !is_known || cause == Some(ForkCause::Forced),
                "the restore on machine {peer} ends the working cluster of {at}"
            );
            self.tally.count("disaster: fenced");
            let disk = self.disk_mut(at);
            disk.must_stay_fenced = cause == Some(ForkCause::Forced);
            disk.fenced_by = pair.1;
        }
        self.disk_mut(at).record = record;
        Ok(())
    }

    fn observe(&self, at: usize) -> Event {
        let leader = self.quorum_of(at).map(|group| NodeId(group[0] as u64));
        Event::Observed(Box::new(MonitorObservation {
            view: self.view(at),
            leader,
            machine_urls: Vec::new(),
        }))
    }

    /// Handles an event and all events that result from it. Returns the machines that were dialed.
    fn handle(&mut self, at: usize, event: Event) -> Result<Vec<usize>, Violation> {
        let mut events = VecDeque::from([event]);
        let mut dialed = Vec::new();
        while let Some(event) = events.pop_front() {
            let now = self.now;
            let Some(process) = &mut self.hosts[at].process else { break };
            for effect in
                process.monitor.handle(Duration::from_secs(now - process.started_at), event)
            {
                if let Effect::Dial(url) = &effect {
                    dialed.extend(url.parse::<usize>());
                }
                match self.execute_monitor_effect(at, effect)? {
                    // A restore that is seen during a quorum check must wait for the next one.
                    // Finish the check first, so that the tick covers every restore.
                    Some(result @ Event::QuorumChecked(_)) => events.push_front(result),
                    result => events.extend(result),
                }
            }
        }
        Ok(dialed)
    }

    fn execute_monitor_effect(
        &mut self,
        at: usize,
        effect: Effect,
    ) -> Result<Option<Event>, Violation> {
        match effect {
            Effect::Ping(peer) => {
                // An announcement can cause a ping between the member's own ticks.
                let responds = self.responds(at, peer.0 as usize);
                self.process_mut(at).must_force_if_alone &= !responds;
                return Ok(Some(Event::Pinged(peer, responds)));
            }
            Effect::Dial(url) => {
                let report = self.receive_report(at, &url);
                let peer = url.parse().expect("a URL is a machine's number");
                let seen = self.can_reach(at, peer).then(|| self.disk(peer).lineage());
                self.process_mut(at).last_dialed[peer] = seen;
                return Ok(Some(Event::Dialed(url, report)));
            }
            Effect::CheckQuorum => return Ok(Some(Event::QuorumChecked(self.check_quorum(at)))),
            Effect::ReadMemberships => {
                return Ok(Some(Event::MembershipsRead(vec![self.view(at).members])));
            }
            Effect::Announce(url) => {
                let peer = url.parse().expect("a URL is a machine's number");
                if self.can_reach(at, peer)
                    && let Some(report) = self.receive_report(peer, &at.to_string())
                {
                    self.handle(peer, self.observe(peer))?;
                    self.handle(peer, Event::Announced(report))?;
                }
            }
            Effect::Save(record) => self.save_record(at, *record)?,
            Effect::ReportConflicts(conflicts) => {
                self.process_mut(at).conflicts =
                    conflicts.into_iter().map(|(url, _)| url).collect();
            }
            Effect::AcceptRemoval => ensure!(false, "another history removes machine {at}"),
            Effect::Stop(reason) => {
                let process = self.hosts[at].process.take().expect("the member runs");
                if reason == StopReason::ForceDue {
                    let is_alone =
                        !self.disk(at).voters.iter().any(|peer| self.responds(at, *peer));
                    let has_waited =
                        self.now - process.started_at >= REPEATED_FLAG_TIMEOUT.as_secs();
                    ensure!(is_alone && has_waited, "machine {at} forces next to a voter");
                    ensure!(self.disk(at).voters.len() == 2, "machine {at} forces as a minority");
                    self.tally.count("disaster: forced again");
                }
                self.handle_stop(at, process.lifecycle, reason)?;
            }
        }
        Ok(None)
    }

    /// Returns whether the member has a quorum. If so, the forks of its history that it has dialed
    /// coexist with it.
    fn check_quorum(&mut self, at: usize) -> bool {
        let has_quorum = self.quorum_of(at).is_some();
        let history = self.disk(at).history;
        let dialed = self.process_mut(at).last_dialed.iter().flatten();
        let forks = dialed.filter(|other| other.forks.iter().any(|(parent, _)| *parent == history));
        let coexisting = Vec::from_iter(forks.map(|other| other.history).filter(|_| has_quorum));
        self.disk_mut(at).heard_coexisting.extend(coexisting);
        has_quorum
    }

    /// If `peer` is a restore of this member's history, and the member still has a quorum, records
    /// that and checks that both sides report the conflict.
    fn check_survival(&mut self, at: usize, peer: usize) -> Result<(), Violation> {
        let is_restore = self.successor_at(at, peer).is_some_and(|it| it != ForkCause::Forced);
        if !is_restore || self.quorum_of(at).is_none() {
            return Ok(());
        }
        let pair = (self.disk(at).history, self.disk(peer).history);
        self.survivors.insert(pair.0);
        self.tally.count("disaster: restore survived");
        for (side, other) in [(at, peer), (peer, at)] {
            self.disk_mut(side).survived.insert(pair);
            let is_reported = self.process_mut(side).conflicts.contains(&other.to_string());
            ensure!(is_reported, "machine {side} does not report the other history at {other}");
        }
        Ok(())
    }

    /// Checks that the fencing rules report a conflict if this member and one of its voters both
    /// serve, but with different histories.
    pub(super) fn check_conflicts(&mut self, at: usize) -> Result<(), Violation> {
        for peer in (0..MACHINES).filter(|peer| *peer != at) {
            let own = self.disk(at);
            let url = peer.to_string();
            let Some(report) = self.report_at(at, &url) else { continue };
            let other = self.disk(peer);
            let is_split =
                own.has_had_leader && other.has_had_leader && own.history != other.history;
            if is_split
                && report.has_leader
                && self.quorum_of(at).is_some()
                && own.voters.contains(&peer)
            {
                let is_reported = own.record.conflicts_with(&url, &report);
                ensure!(is_reported, "machine {at} does not report the other history at {peer}");
                self.tally.count("disaster: split reported");
            }
        }
        Ok(())
    }

    /// Whether a peer RPC gets a response.
    fn responds(&self, from: usize, to: usize) -> bool {
        self.can_reach(from, to) && self.accepts(to, from)
    }
}
