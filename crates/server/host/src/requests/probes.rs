//! Probes this member's health, to detect when its clients would be better served by another
//! member.
//!
//! A *probe* is a linearizable read that the member makes at short intervals. It is *late* if it
//! takes more than a quarter of an election timeout. Two kinds of status result from it:
//!
//! - A [`ProbeReport`] describes this member's own probe, and is what peers get when they query it.
//!   It is `Late` while an overdue probe is still running, and `Slow` after that probe has
//!   completed.
//! - A [`ServingHealth`] compares this member with its peers' reports, to distinguish its own
//!   problem from one that all members share. It is `Behind` if the probe is stuck although another
//!   member serves normally, `Slow` if probes are late but do complete, and `Partitioned` if no
//!   quorum is reachable.
//!
//! A grace period that adapts to recent probe latency keeps an overloaded member from being judged
//! `Behind` or `Partitioned` too early.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use lifecycle::{PeerReports, ProbeGracePeriod, ServingHealth};
use node::{Event, Intake, Ticket};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use transport::CallError;
use upkeep::peer_rpc::{PeerRequest, PeerResponse, ProbeReport};

use super::{LocalRequests, wait_for_result};
use crate::latest::ProbeState;

/// Runs the health probes of one member.
pub(crate) struct HealthProber<'a, R> {
    pub(crate) requests: &'a LocalRequests,
    /// Called with each health assessment.
    pub(crate) report: R,
}

impl<R: Fn(ServingHealth)> HealthProber<'_, R> {
    /// Probes until the future is dropped.
    ///
    /// Probes start every half election timeout, and are late after a quarter. So every member that
    /// a failure affects reports `Late` within three quarters of an election timeout. A member
    /// queries its peers only after a whole election timeout, when their reports already show the
    /// failure.
    pub(crate) async fn run(&self) {
        let election_timeout = self.election_timeout();
        let mut low_space_since = None;
        let mut grace_period = ProbeGracePeriod::default();
        let mut disk_health = ServingHealth::Healthy;
        loop {
            let started = Instant::now();
            let mut probe = pin!(self.requests.probe());
            let mut health_while_late = ServingHealth::Healthy;
            let is_late = timeout(election_timeout / 4, &mut probe).await.is_err();
            if is_late {
                self.requests.latest.probe.lock().report = ProbeReport::Overdue;
                // A member with a full disk has been rejecting writes ever since its space became
                // low, so measure the delay from that time.
                let is_disk_full = self.requests.free_space.intake() == Intake::Closed;
                let failing_since = low_space_since.filter(|_| is_disk_full).unwrap_or(started);
                tokio::select! {
                    biased;
                    () = probe => {}
                    () = self.assess_while_late(
                        failing_since, grace_period, &mut health_while_late,
                    ) => {}
                }
            }
            grace_period.record(started.elapsed(), self.requests.config.request_timeout);
            // The probe has completed, but it was late. Report `Slow` and probe again at once,
            // because only a timely probe shows that the member has caught up.
            if matches!(
                health_while_late,
                ServingHealth::Stalled | ServingHealth::Slow | ServingHealth::StalledOutOfSpace
            ) {
                (self.report)(ServingHealth::Slow);
                continue;
            }
            let is_low_on_space = !self.requests.free_space.is_ample();
            let report = match (is_late, is_low_on_space) {
                (true, true) => ProbeReport::Overdue,
                (true, false) => ProbeReport::SucceededLate,
                (false, true) => ProbeReport::LowOnSpace,
                (false, false) => ProbeReport::Timely,
            };
            *self.requests.latest.probe.lock() = ProbeState { report, has_lost_leader: false };
            low_space_since = low_space_since.or(Some(started)).filter(|_| is_low_on_space);
            disk_health = match low_space_since {
                Some(failing_since) if failing_since.elapsed() >= election_timeout => {
                    // Over slow links, a peer's response takes about as long as the probe, so scale
                    // the timeout with the probe's duration.
                    let response_timeout =
                        (2 * started.elapsed()).clamp(election_timeout / 4, election_timeout);
                    self.collect_peer_reports(response_timeout)
                        .await
                        .assess_low_on_space()
                        .unwrap_or(disk_health)
                }
                _ => ServingHealth::Healthy,
            };
            (self.report)(match (disk_health, self.requests.free_space.intake()) {
                (ServingHealth::LowOnSpace, Intake::Closed) => ServingHealth::OutOfSpace,
                _ => disk_health,
            });
            sleep_until(ticks::next_after(started, election_timeout / 2)).await;
        }
    }

    fn election_timeout(&self) -> Duration {
        self.requests.config.consensus.election_timeout
    }

    /// Waits until one election timeout after `started`. Then repeatedly assesses this member's
    /// health from its peers' reports, and stores the result in `health_while_late`. Never returns;
    /// the caller cancels it when the probe completes.
    async fn assess_while_late(
        &self,
        started: Instant,
        grace_period: ProbeGracePeriod,
        health_while_late: &mut ServingHealth,
    ) {
        let LocalRequests { free_space, latest, .. } = self.requests;
        let local_id = latest.identity.node;
        let election_timeout = self.election_timeout();
        sleep_until(started + election_timeout).await;
        loop {
            let reports = self.collect_peer_reports(election_timeout / 4).await;
            let waited = started.elapsed();
            let members = latest.peek(|state| Arc::clone(&state.members));
            // A learner has no election timer, so consensus never notices that its leader is gone.
            let is_learner = members.current.get(&local_id).is_some_and(|member| member.is_learner);
            let has_working_leader = latest
                .leader_status()
                .leadership
                .leader
                .is_some_and(|id| reports.confirms_leader(id));
            latest.probe.lock().has_lost_leader =
                is_learner && !has_working_leader && !grace_period.covers(waited);
            *health_while_late =
                match reports.assess_late_probe(local_id, &members, waited, election_timeout) {
                    ServingHealth::Stalled if free_space.intake() == Intake::Closed => {
                        ServingHealth::StalledOutOfSpace
                    }
                    ServingHealth::Stalled if grace_period.covers(waited) => ServingHealth::Slow,
                    ServingHealth::Partitioned if grace_period.covers(waited) => {
                        ServingHealth::Healthy
                    }
                    health => health,
                };
            (self.report)(*health_while_late);
        }
    }

    /// Queries all peers, and returns the reports that arrive within `response_timeout`.
    ///
    /// This waits for the whole timeout even if all peers respond sooner. After an election, a peer
    /// may recover slightly before this member does, and the wait gives the local probe time to
    /// complete too.
    async fn collect_peer_reports(&self, response_timeout: Duration) -> PeerReports {
        let LocalRequests { latest, peers, .. } = self.requests;
        let members = latest.peek(|state| Arc::clone(&state.members));
        let mut requests = JoinSet::new();
        for &id in members.current.keys().filter(|id| **id != latest.identity.node) {
            let peers = Arc::clone(peers);
            requests.spawn(async move {
                let response = peers.call(id, PeerRequest::Probe(())).await.ok()?;
                match response.map(|bytes| PeerResponse::from_wire(&bytes)) {
                    Ok(Some(PeerResponse::Probe(report))) => Some((id, report.try_into().ok()?)),
                    Ok(_) | Err(CallError::NoAnswer) => Some((id, ProbeReport::Unknown)),
                    Err(CallError::TimedOut | CallError::Unreachable) => None,
                }
            });
        }
        sleep(response_timeout).await;
        PeerReports(std::iter::from_fn(|| requests.try_join_next()).flatten().flatten().collect())
    }
}

impl LocalRequests {
    /// Retries a linearizable read until it succeeds, or until this is the only member. These reads
    /// are not counted in metrics or as client load.
    pub(crate) async fn probe(&self) {
        let LocalRequests { config, ids, latest, .. } = self;
        while latest.peek(|state| state.members.current.len()) > 1 {
            let ticket = Ticket(ids.next_id());
            let sent = self.send(ticket, Event::Read { ticket });
            if let Some(Ok(_)) = wait_for_result(sent, config.request_timeout).await {
                return;
            }
            sleep(config.consensus.heartbeat).await;
        }
    }
}
