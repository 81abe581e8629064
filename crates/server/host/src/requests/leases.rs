//! Requests about leases. Only the leader knows the deadlines of leases, so other members ask it.

use std::sync::Arc;
use std::time::Duration;

use machine_etcd::{MachineRequest, MachineResponse as Reading};
use pipeline::OwnerQueue;
use state::read::lease_keys;
use state::{RenewalOutcome, TimeToLive};
use tokio::time::timeout;
use units::LeaseId;
use upkeep::peer_rpc::{LeaseTtlQuery, PeerRequest, PeerResponse};

use super::LocalRequests;
use crate::config::Config;
use crate::disks::BlockingReads;
use crate::error::{Error, TimeoutCause};
use crate::latest::{LatestState, LeaderStatus};
use crate::monitoring::Metrics;
use crate::peers::PeerNetwork;
use crate::shutdown::catch_panic;

/// How long the leader waits until it has applied what is committed, before it answers a question
/// about a lease. etcd's value.
const APPLY_WAIT_MAX: Duration = Duration::from_secs(1);

/// Whether the answer to a question about a lease includes its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseKeys {
    /// The keys are included.
    Named,
    /// The keys are left out.
    Omitted,
}

/// Answers requests about leases.
pub(crate) struct LeaseRequests {
    pub(crate) config: Arc<Config>,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) peers: Arc<PeerNetwork>,
    pub(crate) reads: Arc<BlockingReads>,
    pub(crate) requests: Arc<LocalRequests>,
}

impl LeaseRequests {
    /// Renews a lease, if necessary through the leader. Returns its TTL in seconds, or `None` if
    /// there is no such lease.
    pub(crate) async fn keep_alive(&self, id: LeaseId) -> Result<Option<i64>, Error> {
        if let Some(ttl_s) = self.renew_inline(id) {
            return Ok(Some(ttl_s));
        }
        // Boxed, so that the usual renewal has a small future.
        Box::pin(self.retry_across_elections(|| async move {
            if self.latest.is_leader() {
                return self.keep_alive_as_leader(id).await;
            }
            self.peers
                .request_from_leader(PeerRequest::KeepAlive(id.0), None)
                .await
                .and_then(parse_keep_alive)
        }))
        .await
    }

    /// The remaining time of a lease, if necessary from the leader; `None` if there is no such
    /// lease.
    pub(crate) async fn time_to_live(
        &self,
        id: LeaseId,
        keys: LeaseKeys,
    ) -> Result<Option<TimeToLive>, Error> {
        self.retry_across_elections(|| async move {
            if self.latest.is_leader() {
                return self.time_to_live_as_leader(id, keys).await;
            }
            let request = PeerRequest::TimeToLive(LeaseTtlQuery { id: id.0, keys: false });
            let response = self.peers.request_from_leader(request, None).await?;
            let Some(mut ttl) = parse_time_to_live(response)? else { return Ok(None) };
            // The leader names no keys to callers of its peer port.
            if keys == LeaseKeys::Named {
                self.requests.linearize(self.config.request_timeout).await?;
                ttl.keys = self.reads.read(move |published| lease_keys(published, id)).await?;
            }
            Ok(Some(ttl))
        })
        .await
    }

    /// Repeats an attempt that fails because this member has just lost or won the leadership: the
    /// new leader can answer.
    async fn retry_across_elections<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let is_retried =
            |response: &_| matches!(response, Err(Error::LeaderChanged | Error::NotLeader));
        let attempts = async {
            let response = attempt().await;
            if !is_retried(&response) {
                return response;
            }
            let mut status = self.latest.watch_leader_status();
            loop {
                // The node publishes a change of leadership before it passes the change to the
                // state machine. Its next answer follows both.
                // If its queue is full, the attempt may come too early, and is repeated.
                _ = self.requests.status().await;
                let response = attempt().await;
                if !is_retried(&response) {
                    return response;
                }
                let changed = self.requests.shutdown.unless_stopped(status.changed()).await;
                changed.and_then(Result::ok).ok_or(Error::Stopped)?;
            }
        };
        timeout(self.config.request_timeout, attempts)
            .await
            .unwrap_or_else(|_| Err(self.timeout_error()))
    }

    /// All leases that this member knows of.
    pub(crate) async fn list(&self) -> Result<Vec<LeaseId>, Error> {
        match self.requests.query_machine(|ticket| MachineRequest::Leases { ticket }).await? {
            Reading::Leases(leases) => Ok(leases),
            response => unreachable!("expected the leases, got {response:?}"),
        }
    }

    /// Renews a lease on the leader. A lease that is past its deadline is never renewed: the state
    /// machine answers after the lease is revoked. If the lease has a checkpoint, it answers after
    /// the checkpoint is removed.
    pub(crate) async fn keep_alive_as_leader(&self, id: LeaseId) -> Result<Option<i64>, Error> {
        match self.renew_inline(id) {
            Some(ttl_s) => Ok(Some(ttl_s)),
            None => self.as_leader(self.renew(id)).await,
        }
    }

    /// Renews a lease on this thread if the state machine is idle, which costs far less than waking
    /// its thread. Returns `None` if [`as_leader`](Self::as_leader) or [`renew`](Self::renew) would
    /// wait or fail.
    fn renew_inline(&self, id: LeaseId) -> Option<i64> {
        let initial = self.latest.leader_status();
        let is_leader =
            initial.ready && initial.leadership.leader == Some(self.latest.identity.node);
        if !is_leader || self.config.renewals_wait {
            return None;
        }
        let LocalRequests { effects, queues, shutdown, .. } = &*self.requests;
        let mut applier = queues.applier.take_idle()?;
        let result = catch_panic(|| Ok(applier.machine_mut().try_renew(effects.clock.now(), id)));
        let ttl_s = result.map_err(|reason| shutdown.stop(reason)).ok()?;
        queues.applier.put_back(applier);
        // This follows the renewal, because the process can be stopped at any moment.
        let is_still_leader = effects.stalls.unconfirmed_stalls(effects.clock.now()).is_none()
            && self.latest.leader_status().leadership == initial.leadership;
        ttl_s.filter(|_| is_still_leader).inspect(|_| self.metrics.leases.renewed.add(1))
    }

    /// The remaining time of a lease, on the leader.
    pub(crate) async fn time_to_live_as_leader(
        &self,
        id: LeaseId,
        keys: LeaseKeys,
    ) -> Result<Option<TimeToLive>, Error> {
        self.as_leader(self.read_time_to_live(id, keys)).await
    }

    /// Does work that only the leader can do, once this member has applied the entries of earlier
    /// terms. Fails with [`Error::LeaderChanged`] as soon as it does not lead its current term,
    /// because the work may wait for a quorum or a disk that the next leader does not need.
    async fn as_leader<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let (initial, node) = (self.latest.leader_status(), self.latest.identity.node);
        let is_deposed = |current: &LeaderStatus| {
            (current.leadership.term, current.leadership.leader)
                != (initial.leadership.term, Some(node))
        };
        let result = async {
            if !initial.ready {
                let ready = self.latest.wait_for_leader_status(|current| current.ready);
                self.requests.shutdown.unless_stopped(ready).await.ok_or(Error::Stopped)?;
                // The node's answer follows its report to the state machine.
                self.requests.status().await?;
            }
            work.await
        };
        let response = tokio::select! {
            biased;
            _ = self.latest.wait_for_leader_status(is_deposed) => return Err(Error::LeaderChanged),
            response = timeout(self.config.request_timeout, result) => response,
        };
        // Any leader can confirm a read, so a read does not prove that this member still leads.
        if is_deposed(&self.latest.leader_status()) {
            return Err(Error::LeaderChanged);
        }
        response.unwrap_or(Err(Error::TimedOut(TimeoutCause::Unknown)))
    }

    async fn renew(&self, id: LeaseId) -> Result<Option<i64>, Error> {
        if self.config.renewals_wait {
            let applied = timeout(APPLY_WAIT_MAX, self.wait_for_committed()).await;
            applied.unwrap_or(Err(Error::TimedOut(TimeoutCause::Applying)))?;
        }
        let mut has_caught_up = false;
        loop {
            let response = self
                .requests
                .query_machine(|ticket| MachineRequest::KeepAlive { ticket, id })
                .await?;
            let Reading::Renewal(renewal) = response else {
                unreachable!("expected a renewal, got {response:?}");
            };
            match renewal {
                RenewalOutcome::Renewed { ttl_s } => {
                    // This follows the renewal, because the process can be stopped at any moment.
                    self.ensure_leadership().await?;
                    self.metrics.leases.renewed.add(1);
                    return Ok(Some(ttl_s));
                }
                RenewalOutcome::Unknown if has_caught_up => return Ok(None),
                // An entry that is committed but not applied here may have granted the lease.
                RenewalOutcome::Unknown => {
                    self.catch_up().await?;
                    has_caught_up = true;
                }
                RenewalOutcome::NotPrimary => return Err(Error::LeaderChanged),
                RenewalOutcome::Expired | RenewalOutcome::NeedsCheckpoint => {
                    unreachable!("the state machine must hold a keep-alive that is {renewal:?}")
                }
            }
        }
    }

    async fn read_time_to_live(
        &self,
        id: LeaseId,
        keys: LeaseKeys,
    ) -> Result<Option<TimeToLive>, Error> {
        self.catch_up().await?;
        let response =
            self.requests.query_machine(|ticket| MachineRequest::TimeToLive { ticket, id }).await?;
        let Reading::Remaining(known) = response else {
            unreachable!("expected a remaining time, got {response:?}");
        };
        let Some(ttl) = known.ok_or(Error::LeaderChanged)? else { return Ok(None) };
        let attached_keys = match keys {
            LeaseKeys::Named => self.reads.read(move |published| lease_keys(published, id)).await?,
            LeaseKeys::Omitted => Vec::new(),
        };
        // A new leader gives leases more time, but as in etcd none shows more than its TTL.
        Ok(Some(TimeToLive {
            remaining_s: ttl.remaining_s.min(ttl.ttl_s),
            ttl_s: ttl.ttl_s,
            keys: attached_keys,
        }))
    }

    /// Makes sure that this member still leads. If it has stalled since a quorum confirmed that,
    /// another leader may have been elected, so this asks a quorum again.
    async fn ensure_leadership(&self) -> Result<(), Error> {
        let effects = &self.requests.effects;
        let Some(stalls) = effects.stalls.unconfirmed_stalls(effects.clock.now()) else {
            return Ok(());
        };
        let time_limit = self.config.request_timeout;
        self.requests.linearize(time_limit).await.map_err(|_| Error::NotPrimary)?;
        effects.stalls.confirm(stalls);
        Ok(())
    }

    /// Waits until this member has applied every entry that it knows to be committed.
    async fn wait_for_committed(&self) -> Result<(), Error> {
        let commit = self.requests.status().await?.consensus.commit;
        let mut published = self.latest.watch_published();
        let applied = published.wait_for(|current| current.applied.index >= commit).await;
        applied.map(|_| ()).map_err(|_| Error::Stopped)
    }

    /// Waits until this member has applied every write that was completed before this call. Fails
    /// if the state machine is late. Goes on waiting if the quorum is, because an election follows
    /// then. The caller limits the time.
    async fn catch_up(&self) -> Result<(), Error> {
        loop {
            match self.requests.linearize(APPLY_WAIT_MAX).await {
                Err(Error::TimedOut(TimeoutCause::Unknown)) => {}
                done => return done,
            }
            let status = self.requests.status().await?.consensus;
            if status.applied < status.commit {
                return Err(Error::TimedOut(TimeoutCause::Applying));
            }
        }
    }

    /// The error of a question that no leader answered in time.
    fn timeout_error(&self) -> Error {
        if self.latest.leader_status().leadership.leader.is_none() {
            Error::NoLeader
        } else {
            Error::TimedOut(TimeoutCause::Unknown)
        }
    }
}

/// The TTL in a leader's answer to a keep-alive.
fn parse_keep_alive(response: PeerResponse) -> Result<Option<i64>, Error> {
    match response {
        PeerResponse::Renewed(ttl_s) => Ok((ttl_s > 0).then_some(ttl_s)),
        _ => Err(Error::TimedOut(TimeoutCause::Unknown)),
    }
}

/// The remaining time in a leader's answer.
fn parse_time_to_live(response: PeerResponse) -> Result<Option<TimeToLive>, Error> {
    match response {
        PeerResponse::TimeToLive(ttl) => Ok(ttl.exists.then_some(TimeToLive {
            remaining_s: ttl.remaining_s,
            ttl_s: ttl.ttl_s,
            keys: ttl.keys,
        })),
        _ => Err(Error::TimedOut(TimeoutCause::Unknown)),
    }
}
