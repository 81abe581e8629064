//! Serves lease keep-alives and TTL queries. Only the leader knows the lease deadlines, so the
//! other members forward these requests to it.
//!
//! On the leader, the deadlines are in the state machine, which runs on its own thread. A query to
//! that thread has a `ticket` (a request ID), and its response is a `MachineResponse`.

use std::sync::Arc;
use std::time::Duration;

use machine_etcd::{MachineRequest, MachineResponse};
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

/// How long the leader waits for committed entries to be applied before it serves a lease request.
/// Same as in etcd.
const APPLY_WAIT_MAX: Duration = Duration::from_secs(1);

/// Whether the response to a lease TTL query includes the attached keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseKeys {
    /// The keys are included.
    Named,
    /// The keys are left out.
    Omitted,
}

/// Serves lease requests.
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
        if let Some(ttl_s) = self.try_renew_inline(id) {
            return Ok(Some(ttl_s));
        }
        // Boxed, so that this path does not enlarge the future of the common case above.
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

    /// Returns the remaining TTL of a lease, if necessary from the leader; `None` if there is no
    /// such lease.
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
            // Read the keys locally, because the leader does not reveal key names on its peer port.
            if keys == LeaseKeys::Named {
                self.requests.linearize(self.config.request_timeout).await?;
                ttl.keys = self.reads.read(move |published| lease_keys(published, id)).await?;
            }
            Ok(Some(ttl))
        })
        .await
    }

    /// Retries `attempt` while it fails because this member has just lost or won leadership. The
    /// new leader can serve the request. Gives up after the request timeout.
    async fn retry_across_elections<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let should_retry =
            |response: &_| matches!(response, Err(Error::LeaderChanged | Error::NotLeader));
        let attempts = async {
            let response = attempt().await;
            if !should_retry(&response) {
                return response;
            }
            let mut status = self.latest.watch_leader_status();
            loop {
                // The node publishes a leadership change first, and notifies the state machine
                // afterwards. A status request completes after both steps, so it serves as a
                // barrier. If the node's queue is full, the barrier fails; the attempt may then
                // fail again, and is retried.
                _ = self.requests.status().await;
                let response = attempt().await;
                if !should_retry(&response) {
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

    /// Lists all leases that this member knows of.
    pub(crate) async fn list(&self) -> Result<Vec<LeaseId>, Error> {
        match self.requests.query_machine(|ticket| MachineRequest::ListLeases { ticket }).await? {
            MachineResponse::Leases(leases) => Ok(leases),
            response => unreachable!("expected the leases, got {response:?}"),
        }
    }

    /// Renews a lease on the leader. An expired lease is never renewed: the state machine delays
    /// its response until the lease is revoked. If the lease's remaining TTL is checkpointed in the
    /// log, the response is delayed until the checkpoint is cleared.
    pub(crate) async fn keep_alive_as_leader(&self, id: LeaseId) -> Result<Option<i64>, Error> {
        match self.try_renew_inline(id) {
            Some(ttl_s) => Ok(Some(ttl_s)),
            None => self.as_leader(self.renew(id)).await,
        }
    }

    /// The fast path: renews a lease on the calling thread if the state machine is idle, which
    /// costs far less than waking its thread. Returns `None` if the renewal would have to wait or
    /// would fail. The caller then takes the slow path through [`renew`](Self::renew).
    fn try_renew_inline(&self, id: LeaseId) -> Option<i64> {
        let initial_status = self.latest.leader_status();
        let is_leader = initial_status.ready
            && initial_status.leadership.leader == Some(self.latest.identity.node);
        if !is_leader || self.config.renewals_wait {
            return None;
        }
        let LocalRequests { effects, queues, shutdown, .. } = &*self.requests;
        let mut applier = queues.applier.take_idle()?;
        let result = catch_panic(|| Ok(applier.machine_mut().try_renew(effects.clock.now(), id)));
        let ttl_s = result.map_err(|reason| shutdown.stop(reason)).ok()?;
        queues.applier.put_back(applier);
        // Check leadership after the renewal, not before, because the process can be suspended at
        // any moment. After such a stall, another leader may have been elected.
        let is_still_leader = effects.stalls.unconfirmed_stalls(effects.clock.now()).is_none()
            && self.latest.leader_status().leadership == initial_status.leadership;
        ttl_s.filter(|_| is_still_leader).inspect(|_| self.metrics.leases.renewed.add(1))
    }

    /// Returns the remaining TTL of a lease, on the leader.
    pub(crate) async fn time_to_live_as_leader(
        &self,
        id: LeaseId,
        keys: LeaseKeys,
    ) -> Result<Option<TimeToLive>, Error> {
        self.as_leader(self.read_time_to_live(id, keys)).await
    }

    /// Runs `work`, which only the leader can do, once this member has applied the entries of
    /// earlier terms.
    ///
    /// Fails with [`Error::LeaderChanged`] as soon as this member loses leadership or the term
    /// changes. It does not wait for `work` then, because `work` may be blocked on a quorum or a
    /// disk that the next leader does not need.
    async fn as_leader<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let initial_status = self.latest.leader_status();
        let node = self.latest.identity.node;
        let is_deposed = |current: &LeaderStatus| {
            (current.leadership.term, current.leadership.leader)
                != (initial_status.leadership.term, Some(node))
        };
        let serve = async {
            if !initial_status.ready {
                let ready = self.latest.wait_for_leader_status(|current| current.ready);
                self.requests.shutdown.unless_stopped(ready).await.ok_or(Error::Stopped)?;
                // A barrier: the node responds to a status request only after it has notified the
                // state machine that this member is the leader.
                self.requests.status().await?;
            }
            work.await
        };
        let response = tokio::select! {
            biased;
            _ = self.latest.wait_for_leader_status(is_deposed) => return Err(Error::LeaderChanged),
            response = timeout(self.config.request_timeout, serve) => response,
        };
        // `work` may have succeeded with a linearizable read that a new leader confirmed, so its
        // success does not prove that this member is still the leader.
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
            let MachineResponse::Renewal(renewal) = response else {
                unreachable!("expected a renewal, got {response:?}");
            };
            match renewal {
                RenewalOutcome::Renewed { ttl_s } => {
                    // Check leadership after the renewal, not before, because the process can be
                    // suspended at any moment.
                    self.ensure_leadership().await?;
                    self.metrics.leases.renewed.add(1);
                    return Ok(Some(ttl_s));
                }
                RenewalOutcome::Unknown if has_caught_up => return Ok(None),
                // The lease may have been granted by an entry that is committed but not yet applied
                // here.
                RenewalOutcome::Unknown => {
                    self.catch_up().await?;
                    has_caught_up = true;
                }
                RenewalOutcome::NotPrimary => return Err(Error::LeaderChanged),
                RenewalOutcome::Expired | RenewalOutcome::NeedsCheckpoint => {
                    unreachable!(
                        "the state machine must defer its response to a keep-alive that is \
                         {renewal:?}"
                    )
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
        let MachineResponse::TimeToLive(ttl_on_leader) = response else {
            unreachable!("expected a remaining TTL, got {response:?}");
        };
        let Some(ttl) = ttl_on_leader.ok_or(Error::LeaderChanged)? else { return Ok(None) };
        let attached_keys = match keys {
            LeaseKeys::Named => self.reads.read(move |published| lease_keys(published, id)).await?,
            LeaseKeys::Omitted => Vec::new(),
        };
        // A new leader extends all leases, so the remaining time can exceed the TTL. As in etcd,
        // report at most the TTL.
        Ok(Some(TimeToLive {
            remaining_s: ttl.remaining_s.min(ttl.ttl_s),
            ttl_s: ttl.ttl_s,
            keys: attached_keys,
        }))
    }

    /// Checks that this member is still the leader. If the node has stalled since a quorum last
    /// confirmed its leadership, another leader may have been elected meanwhile. In that case, this
    /// confirms leadership again with a linearizable read.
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

    /// Waits until this member has applied every write that completed before this call. Fails if
    /// the delay is caused by slow applies. If it is caused by a slow quorum, this keeps waiting,
    /// because an election will follow. The caller must apply a timeout.
    async fn catch_up(&self) -> Result<(), Error> {
        loop {
            match self.requests.linearize(APPLY_WAIT_MAX).await {
                Err(Error::TimedOut(TimeoutCause::Unknown)) => {}
                result => return result,
            }
            let status = self.requests.status().await?.consensus;
            if status.applied < status.commit {
                return Err(Error::TimedOut(TimeoutCause::Applying));
            }
        }
    }

    /// Returns the error for a request that no leader has served in time.
    fn timeout_error(&self) -> Error {
        if self.latest.leader_status().leadership.leader.is_none() {
            Error::NoLeader
        } else {
            Error::TimedOut(TimeoutCause::Unknown)
        }
    }
}

/// Extracts the TTL from the leader's response to a keep-alive.
fn parse_keep_alive(response: PeerResponse) -> Result<Option<i64>, Error> {
    match response {
        PeerResponse::Renewed(ttl_s) => Ok((ttl_s > 0).then_some(ttl_s)),
        _ => Err(Error::TimedOut(TimeoutCause::Unknown)),
    }
}

/// Extracts the remaining TTL from the leader's response to a TTL query.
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
