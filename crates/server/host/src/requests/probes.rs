//! Probes this member's health, to tell whether its clients would be better served by another
//! member.
//!
//! A *probe* is a linearizable read that the member makes at short intervals. If a probe is late,
//! or disk space is low, the member also queries its peers, to distinguish its own problem from one
//! that all members share. The result is a [`ServingHealth`].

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
    /// Probes until the future is dropped. A probe starts at most half an election timeout after a
    /// failure, and counts as late after a quarter. So by the time one member has waited for a
    /// whole timeout, all others that are affected by the same failure know that they are late too.
    pub(crate) async fn run(&self) {
        let (election_timeout, mut low_since) = (self.election_timeout(), None);
        let (mut patience, mut health) = (ProbeGracePeriod::default(), ServingHealth::Healthy);
        loop {
            let (began, mut probe, mut verdict) =
                (Instant::now(), pin!(self.requests.probe()), ServingHealth::Healthy);
            let is_late = timeout(election_timeout / 4, &mut probe).await.is_err();
            if is_late {
                self.requests.latest.probe.lock().report = ProbeReport::Late;
                // A member with a full disk has rejected writes since its space became low, so
                // count from then.
                let is_full = self.requests.free_space.intake() == Intake::Closed;
                let since = low_since.filter(|_| is_full).unwrap_or(began);
                tokio::select! {
                    biased;
                    () = probe => {}
                    () = self.assess_while_late(since, patience, &mut verdict) => {}
                }
            }
            patience.record(began.elapsed(), self.requests.config.request_timeout);
            // The member is serving again, but only a probe that is not late shows that it has
            // caught up.
            if matches!(
                verdict,
                ServingHealth::Behind | ServingHealth::Slow | ServingHealth::BehindAndFull
            ) {
                (self.report)(ServingHealth::Slow);
                continue;
            }
            let is_low = !self.requests.free_space.is_ample();
            let report = match (is_late, is_low) {
                (true, true) => ProbeReport::Late,
                (true, false) => ProbeReport::Slow,
                (false, true) => ProbeReport::LowOnSpace,
                (false, false) => ProbeReport::Timely,
            };
            *self.requests.latest.probe.lock() = ProbeState { report, has_lost_leader: false };
            low_since = low_since.or(Some(began)).filter(|_| is_low);
            health = match low_since {
                Some(since) if since.elapsed() >= election_timeout => {
                    // Over slow links, a peer's response takes about as long as the probe.
                    let wait = (2 * began.elapsed()).clamp(election_timeout / 4, election_timeout);
                    self.collect_peer_reports(wait).await.assess_low_on_space().unwrap_or(health)
                }
                _ => ServingHealth::Healthy,
            };
            (self.report)(match (health, self.requests.free_space.intake()) {
                (ServingHealth::LowOnSpace, Intake::Closed) => ServingHealth::OutOfSpace,
                _ => health,
            });
            sleep_until(began + election_timeout / 2).await;
        }
    }

    fn election_timeout(&self) -> Duration {
        self.requests.config.consensus.election_timeout
    }

    /// Once the probe has waited for an election timeout, repeatedly assesses this member's health
    /// from its peers' reports. Never returns.
    async fn assess_while_late(
        &self,
        began: Instant,
        patience: ProbeGracePeriod,
        verdict: &mut ServingHealth,
    ) {
        let LocalRequests { free_space, latest, .. } = self.requests;
        let (local_id, election_timeout) = (latest.identity.node, self.election_timeout());
        sleep_until(began + election_timeout).await;
        loop {
            let (reports, waited) =
                (self.collect_peer_reports(election_timeout / 4).await, began.elapsed());
            let members = latest.peek(|state| Arc::clone(&state.members));
            // A learner has no election timer, so consensus never notices that its leader is gone.
            let is_learner = members.current.get(&local_id).is_some_and(|member| member.is_learner);
            let has_working_leader = latest
                .leader_status()
                .leadership
                .leader
                .is_some_and(|id| reports.confirms_leader(id));
            latest.probe.lock().has_lost_leader =
                is_learner && !has_working_leader && !patience.covers(waited);
            *verdict = match reports.assess_late(local_id, &members, waited, election_timeout) {
                ServingHealth::Behind if free_space.intake() == Intake::Closed => {
                    ServingHealth::BehindAndFull
                }
                ServingHealth::Behind if patience.covers(waited) => ServingHealth::Slow,
                ServingHealth::Partitioned if patience.covers(waited) => ServingHealth::Healthy,
                health => health,
            };
            (self.report)(*verdict);
        }
    }

    /// Queries all peers, and returns the reports that arrive within `wait`. This always waits for
    /// the whole time, so that the local probe can complete after an election whose result a peer
    /// has seen first.
    async fn collect_peer_reports(&self, wait: Duration) -> PeerReports {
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
        sleep(wait).await;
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
