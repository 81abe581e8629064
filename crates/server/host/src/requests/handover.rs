//! Transfers leadership: on a client's request, when the leader stops, when its disk is full, and
//! when it cannot read its own data to send a snapshot. If that data is damaged, the member stops
//! afterwards.

use std::sync::Arc;
use std::time::Duration;

use backend::Fault;
use node::{Event, Ticket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use units::NodeId;
use upkeep::Incident;
use upkeep::peer_rpc::{PeerRequest, PeerResponse, ProbeReport};

use super::{LocalRequests, wait_for_result};
use crate::config::Config;
use crate::error::{Error, TimeoutCause};
use crate::latest::LatestState;
use crate::log_lines::transfers;
use crate::peers::PeerNetwork;

/// The pause before a leader with a full or damaged disk tries again to transfer leadership.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The pause after a transfer that was caused by unreadable data. It limits leader changes if no
/// voter can read its data.
const READ_FAILURE_BACKOFF: Duration = Duration::from_secs(60);

/// Each step of choosing a successor times out after the election timeout divided by this number. A
/// healthy member responds much sooner, and after a whole election timeout the other members would
/// elect a leader by themselves.
const SELECTION_TIMEOUT_DIVISOR: u32 = 4;

/// Transfers leadership to other voters.
pub(crate) struct LeadershipHandover {
    pub(crate) config: Arc<Config>,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) peers: Arc<PeerNetwork>,
    pub(crate) requests: Arc<LocalRequests>,
}

impl LeadershipHandover {
    /// Transfers leadership, and waits until this member sees `to` as the leader.
    pub(crate) async fn transfer(&self, to: NodeId) -> Result<(), Error> {
        let mut status = self.latest.watch_leader_status();
        let started = transfers::log_starting(self.latest.identity.node, to);
        let ticket = Ticket(self.requests.ids.next_id());
        let sent = self.requests.send(ticket, Event::Transfer { ticket, to });
        let rejection = wait_for_result(sent, self.config.request_timeout);
        // The node responds to this request only if it rejects the transfer. Success is detected as
        // a leader change.
        let new_leader = status.wait_for(|status| status.leadership.leader == Some(to));
        tokio::select! {
            new_leader = new_leader => {
                drop(new_leader.map_err(|_| Error::Stopped)?);
                transfers::log_finished(self.latest.identity.node, to, started);
                Ok(())
            }
            rejection = rejection => match rejection {
                Some(Err(error)) => Err(error),
                Some(Ok(_)) | None => Err(Error::TimedOut(TimeoutCause::Transfer)),
            },
        }
    }

    /// Returns the other connected voters, longest connected first. Empty if this member is not the
    /// leader.
    pub(crate) fn successors(&self) -> Vec<NodeId> {
        let Some(transport) = self.peers.transport() else { return Vec::new() };
        if !self.latest.is_leader() {
            return Vec::new();
        }
        let published = self.latest.published();
        let others =
            published.conf_state.voters.iter().filter(|id| **id != self.latest.identity.node);
        let mut connected: Vec<(Duration, NodeId)> =
            others.filter_map(|id| Some((transport.connected(*id)?, *id))).collect();
        connected.sort_unstable_by(|a, b| b.cmp(a));
        connected.into_iter().map(|(_, id)| id).collect()
    }

    /// If this member is the leader, transfers leadership to another voter. Gives up after an
    /// election timeout. Also gives up if that voter disconnects, because it may be stopping as
    /// well. The other members then elect a leader by themselves.
    pub(crate) async fn transfer_before_stop(&self) {
        let Some(to) = self.best_successor().await else {
            return transfers::log_skipped(&self.latest);
        };
        let disconnected = self.peers.wait_for_connections(|| !self.peers.is_connected(to));
        let error = tokio::select! {
            result = timeout(self.config.consensus.election_timeout, self.transfer(to)) => {
                match result {
                    Ok(Ok(())) => return,
                    Ok(Err(error)) => error,
                    Err(_) => Error::TimedOut(TimeoutCause::Transfer),
                }
            }
            () = disconnected => Error::Unhealthy,
        };
        transfers::log_failed(self.latest.identity.node, &error.to_string());
    }

    /// Returns the connected voter with the longest log. If several are tied, this picks the first
    /// one that responds to a request, because in an idle cluster even the log of a frozen member
    /// looks up to date.
    async fn best_successor(&self) -> Option<NodeId> {
        let step_timeout = self.config.consensus.election_timeout / SELECTION_TIMEOUT_DIVISOR;
        let mut successors = self.successors();
        if successors.len() > 1
            && let Ok(Ok(status)) = timeout(step_timeout, self.requests.status()).await
        {
            let peers = &status.consensus.peers;
            let match_index = |id: NodeId| Some(peers.iter().find(|peer| peer.id == id)?.matched);
            let highest = successors.iter().filter_map(|id| match_index(*id)).max();
            successors.retain(|id| match_index(*id) == highest);
        }
        if successors.len() > 1
            && let Ok(Some(id)) = timeout(step_timeout, self.first_to_respond(&successors)).await
        {
            return Some(id);
        }
        successors.first().copied()
    }

    /// Sends a request to all `members`, and returns the first that responds; `None` if none does.
    async fn first_to_respond(&self, members: &[NodeId]) -> Option<NodeId> {
        let mut requests = JoinSet::new();
        for &id in members {
            let peers = Arc::clone(&self.peers);
            requests.spawn(async move { peers.version_of(id).await.map(|_| id) });
        }
        while let Some(response) = requests.join_next().await {
            if let Ok(Some(id)) = response {
                return Some(id);
            }
        }
        None
    }

    /// Transfers leadership whenever this member cannot read its data to send a snapshot. The
    /// `failed_receiver` channel carries the ID of the peer that needs the snapshot. This member
    /// keeps running and voting, because the others may have no quorum until that peer has caught
    /// up.
    pub(crate) async fn transfer_when_damaged(
        &self,
        mut failed_receiver: watch::Receiver<Option<NodeId>>,
    ) {
        while failed_receiver.changed().await.is_ok() {
            let lagging_peer = *failed_receiver.borrow();
            // If the transfer fails, the next failed snapshot triggers another attempt.
            if let Some(to) = self.best_successor().await.filter(|to| Some(*to) != lagging_peer)
                && self.transfer(to).await.is_ok()
            {
                let cause = "the former leader cannot read its data";
                self.latest.events.record_caused(&Incident::Elected(to), cause);
                sleep(READ_FAILURE_BACKOFF).await;
                failed_receiver.mark_unchanged();
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Stops this member after a snapshot has found `damage` in its data, as any other read would.
    /// The next start can then repair it. It first waits until the other voters form a quorum
    /// without it, which may need the peer that the snapshot was for.
    pub(crate) async fn stop_when_dispensable(&self, mut damage: watch::Receiver<Option<Fault>>) {
        let found = damage.wait_for(Option::is_some).await.map(|fault| fault.clone());
        let Ok(Some(fault)) = found else { return };
        loop {
            // Wait first, because a peer's report can be almost an election timeout old.
            sleep(self.config.consensus.election_timeout).await;
            if self.do_others_form_a_quorum().await {
                break;
            }
        }
        self.transfer_before_stop().await;
        self.requests.shutdown.fail(fault);
    }

    /// Returns whether a majority of the voters, not counting this member, serves linearizable
    /// reads.
    async fn do_others_form_a_quorum(&self) -> bool {
        let voters = self.latest.peek(|state| state.conf_state.voters.clone());
        let mut serving = 0;
        for &id in voters.iter().filter(|id| **id != self.latest.identity.node) {
            if let Ok(PeerResponse::Probe(report)) =
                self.peers.request(id, PeerRequest::Probe(())).await
                && report == i32::from(ProbeReport::Timely)
            {
                serving += 1;
            }
        }
        serving > voters.len() / 2
    }

    /// Transfers leadership whenever this member is the leader and its disk is full. It tries each
    /// voter in turn, because a voter whose disk is full too ignores the transfer.
    ///
    /// Low space is no reason for a transfer. The leader then still commits writes, so a transfer
    /// to a stalled voter would cause an outage, and `--leader-priority` would keep reversing it.
    pub(crate) async fn transfer_when_disk_full(&self, mut is_full: watch::Receiver<bool>) {
        let mut status = self.latest.watch_leader_status();
        let local_id = Some(self.latest.identity.node);
        let election_timeout = self.config.consensus.election_timeout;
        while is_full.wait_for(|is_full| *is_full).await.is_ok()
            && status.wait_for(|status| status.leadership.leader == local_id).await.is_ok()
        {
            for to in self.successors() {
                if !*is_full.borrow() || !self.latest.is_leader() {
                    break;
                }
                // A failure is ignored, because the next voter or the next round retries.
                if let Ok(Ok(())) = timeout(election_timeout, self.transfer(to)).await {
                    let cause = "the former leader's disk is full";
                    self.latest.events.record_caused(&Incident::Elected(to), cause);
                }
            }
            if *is_full.borrow() {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
