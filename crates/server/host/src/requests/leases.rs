//! Requests about leases. Only the leader knows the deadlines of leases, so other members ask it.

use std::sync::Arc;
use std::time::Duration;

use machine_etcd::{Answer as Reading, Request};
use pipeline::Queue;
use state::read::lease_keys;
use state::{Renewal, TimeToLive};
use tokio::time::timeout;
use units::LeaseId;
use upkeep::question::{Answer, LeaseAsked, Question};

use super::Requests;
use crate::config::Config;
use crate::disks::Reads;
use crate::error::{Error, TimeoutCause};
use crate::latest::{Latest, LeaderStatus};
use crate::monitoring::Metrics;
use crate::peers::Peers;
use crate::shutdown::catch_panic;

/// How long the leader waits until it has applied what is committed, before it answers a question
/// about a lease. etcd's value.
const APPLYING_MAX: Duration = Duration::from_secs(1);

/// Whether the answer to a question about a lease includes its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseKeys {
    /// The keys are included.
    Named,
    /// The keys are left out.
    Omitted,
}

/// Answers requests about leases.
pub(crate) struct Leases {
    pub(crate) config: Arc<Config>,
    pub(crate) latest: Arc<Latest>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) requests: Arc<Requests>,
}

impl Leases {
    /// Renews a lease, if necessary through the leader. Returns its TTL in seconds, or `None` if
    /// there is no such lease.
    pub(crate) async fn keep_alive(&self, id: LeaseId) -> Result<Option<i64>, Error> {
        if let Some(ttl_s) = self.renew_inline(id) {
            return Ok(Some(ttl_s));
        }
        // Boxed, so that the usual renewal has a small future.
        Box::pin(self.despite_elections(|| async move {
            if self.latest.leads() {
                return self.keep_alive_here(id).await;
            }
            self.peers.ask_the_leader(Question::KeepAlive(id.0), None).await.and_then(renewed)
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
        self.despite_elections(|| async move {
            if self.latest.leads() {
                return self.time_to_live_here(id, keys).await;
            }
            let question = Question::TimeToLive(LeaseAsked { id: id.0, keys: false });
            let answer = self.peers.ask_the_leader(question, None).await?;
            let Some(mut left) = remaining(answer)? else { return Ok(None) };
            // The leader names no keys to callers of its peer port.
            if keys == LeaseKeys::Named {
                self.requests.linearize(self.config.request_timeout).await?;
                left.keys = self.reads.read(move |published| lease_keys(published, id)).await?;
            }
            Ok(Some(left))
        })
        .await
    }

    /// Repeats an attempt that fails because this member has just lost or won the leadership: the
    /// new leader can answer.
    async fn despite_elections<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let is_retried =
            |answer: &_| matches!(answer, Err(Error::LeaderChanged | Error::NotLeader));
        let answered = async {
            let answer = attempt().await;
            if !is_retried(&answer) {
                return answer;
            }
            let mut leading = self.latest.watch_leading();
            loop {
                // The node publishes a change of leadership before it passes the change to the
                // state machine. Its next answer follows both.
                // If its queue is full, the attempt may come too early, and is repeated.
                _ = self.requests.status().await;
                let answer = attempt().await;
                if !is_retried(&answer) {
                    return answer;
                }
                let changed = self.requests.shutdown.unless_stopped(leading.changed()).await;
                changed.and_then(Result::ok).ok_or(Error::Stopped)?;
            }
        };
        timeout(self.config.request_timeout, answered)
            .await
            .unwrap_or_else(|_| Err(self.no_answer()))
    }

    /// All leases that this member knows of.
    pub(crate) async fn list(&self) -> Result<Vec<LeaseId>, Error> {
        match self.requests.ask_applier(|ticket| Request::Leases { ticket }).await? {
            Reading::Leases(leases) => Ok(leases),
            answer => unreachable!("expected the leases, got {answer:?}"),
        }
    }

    /// Renews a lease on the leader. A lease that is past its deadline is never renewed: the state
    /// machine answers after the lease is revoked. If the lease has a checkpoint, it answers after
    /// the checkpoint is removed.
    pub(crate) async fn keep_alive_here(&self, id: LeaseId) -> Result<Option<i64>, Error> {
        match self.renew_inline(id) {
            Some(ttl_s) => Ok(Some(ttl_s)),
            None => self.as_leader(self.renew(id)).await,
        }
    }

    /// Renews a lease on this thread if the state machine is idle, which costs far less than waking
    /// its thread. Returns `None` if [`as_leader`](Self::as_leader) or [`renew`](Self::renew) would
    /// wait or fail.
    fn renew_inline(&self, id: LeaseId) -> Option<i64> {
        let began = self.latest.leading();
        let leads = began.ready && began.leadership.leader == Some(self.latest.identity.node);
        if !leads || self.config.renewals_wait {
            return None;
        }
        let Requests { effects, queues, shutdown, .. } = &*self.requests;
        let mut applier = queues.applier.take_idle()?;
        let renewed = catch_panic(|| Ok(applier.machine_mut().try_renew(effects.clock.now(), id)));
        let ttl_s = renewed.map_err(|reason| shutdown.stop(reason)).ok()?;
        queues.applier.put_back(applier);
        // This follows the renewal, because the process can be stopped at any moment.
        let still_leads = effects.stalls.unconfirmed(effects.clock.now()).is_none()
            && self.latest.leading().leadership == began.leadership;
        ttl_s.filter(|_| still_leads).inspect(|_| self.metrics.leases.renewed.add(1))
    }

    /// The remaining time of a lease, on the leader.
    pub(crate) async fn time_to_live_here(
        &self,
        id: LeaseId,
        keys: LeaseKeys,
    ) -> Result<Option<TimeToLive>, Error> {
        self.as_leader(self.look_up(id, keys)).await
    }

    /// Does work that only the leader can do, once this member has applied the entries of earlier
    /// terms. Fails with [`Error::LeaderChanged`] as soon as it does not lead its current term,
    /// because the work may wait for a quorum or a disk that the next leader does not need.
    async fn as_leader<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let (began, node) = (self.latest.leading(), self.latest.identity.node);
        let is_deposed = |seen: &LeaderStatus| {
            (seen.leadership.term, seen.leadership.leader) != (began.leadership.term, Some(node))
        };
        let answered = async {
            if !began.ready {
                let ready = self.latest.until_leading(|seen| seen.ready);
                self.requests.shutdown.unless_stopped(ready).await.ok_or(Error::Stopped)?;
                // The node's answer follows its report to the state machine.
                self.requests.status().await?;
            }
            work.await
        };
        let answer = tokio::select! {
            biased;
            _ = self.latest.until_leading(is_deposed) => return Err(Error::LeaderChanged),
            answer = timeout(self.config.request_timeout, answered) => answer,
        };
        // Any leader can confirm a read, so a read does not prove that this member still leads.
        if is_deposed(&self.latest.leading()) {
            return Err(Error::LeaderChanged);
        }
        answer.unwrap_or(Err(Error::TimedOut(TimeoutCause::Unknown)))
    }

    async fn renew(&self, id: LeaseId) -> Result<Option<i64>, Error> {
        if self.config.renewals_wait {
            let applied = timeout(APPLYING_MAX, self.apply_committed()).await;
            applied.unwrap_or(Err(Error::TimedOut(TimeoutCause::Applying)))?;
        }
        let mut sure = false;
        loop {
            let answer =
                self.requests.ask_applier(|ticket| Request::KeepAlive { ticket, id }).await?;
            let Reading::Renewal(renewal) = answer else {
                unreachable!("expected a renewal, got {answer:?}");
            };
            match renewal {
                Renewal::Renewed { ttl_s } => {
                    // This follows the renewal, because the process can be stopped at any moment.
                    self.ensure_leadership().await?;
                    self.metrics.leases.renewed.add(1);
                    return Ok(Some(ttl_s));
                }
                Renewal::Unknown if sure => return Ok(None),
                // An entry that is committed but not applied here may have granted the lease.
                Renewal::Unknown => {
                    self.catch_up().await?;
                    sure = true;
                }
                Renewal::NotPrimary => return Err(Error::LeaderChanged),
                Renewal::Expired | Renewal::NeedsCheckpoint => {
                    unreachable!("the state machine must hold a keep-alive that is {renewal:?}")
                }
            }
        }
    }

    async fn look_up(&self, id: LeaseId, keys: LeaseKeys) -> Result<Option<TimeToLive>, Error> {
        self.catch_up().await?;
        let answer = self.requests.ask_applier(|ticket| Request::TimeToLive { ticket, id }).await?;
        let Reading::Remaining(known) = answer else {
            unreachable!("expected a remaining time, got {answer:?}");
        };
        let Some(left) = known.ok_or(Error::LeaderChanged)? else { return Ok(None) };
        let named = match keys {
            LeaseKeys::Named => self.reads.read(move |published| lease_keys(published, id)).await?,
            LeaseKeys::Omitted => Vec::new(),
        };
        // A new leader gives leases more time, but as in etcd none shows more than its TTL.
        Ok(Some(TimeToLive {
            remaining_s: left.remaining_s.min(left.ttl_s),
            ttl_s: left.ttl_s,
            keys: named,
        }))
    }

    /// Makes sure that this member still leads. If it has stalled since a quorum confirmed that,
    /// another leader may have been elected, so this asks a quorum again.
    async fn ensure_leadership(&self) -> Result<(), Error> {
        let effects = &self.requests.effects;
        let Some(stalls) = effects.stalls.unconfirmed(effects.clock.now()) else { return Ok(()) };
        let span = self.config.request_timeout;
        self.requests.linearize(span).await.map_err(|_| Error::NotPrimary)?;
        effects.stalls.confirm(stalls);
        Ok(())
    }

    /// Waits until this member has applied every entry that it knows to be committed.
    async fn apply_committed(&self) -> Result<(), Error> {
        let commit = self.requests.status().await?.consensus.commit;
        let mut published = self.latest.watch_published();
        let applied = published.wait_for(|seen| seen.applied.index >= commit).await;
        applied.map(|_| ()).map_err(|_| Error::Stopped)
    }

    /// Waits until this member has applied every write that was completed before this call. Fails
    /// if the state machine is late. Goes on waiting if the quorum is, because an election follows
    /// then. The caller limits the time.
    async fn catch_up(&self) -> Result<(), Error> {
        loop {
            match self.requests.linearize(APPLYING_MAX).await {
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
    fn no_answer(&self) -> Error {
        if self.latest.leading().leadership.leader.is_none() {
            Error::NoLeader
        } else {
            Error::TimedOut(TimeoutCause::Unknown)
        }
    }
}

/// The TTL in a leader's answer to a keep-alive.
fn renewed(answer: Answer) -> Result<Option<i64>, Error> {
    match answer {
        Answer::Renewed(ttl_s) => Ok((ttl_s > 0).then_some(ttl_s)),
        _ => Err(Error::TimedOut(TimeoutCause::Unknown)),
    }
}

/// The remaining time in a leader's answer.
fn remaining(answer: Answer) -> Result<Option<TimeToLive>, Error> {
    match answer {
        Answer::Left(left) => Ok(left.known.then_some(TimeToLive {
            remaining_s: left.remaining_s,
            ttl_s: left.ttl_s,
            keys: left.keys,
        })),
        _ => Err(Error::TimedOut(TimeoutCause::Unknown)),
    }
}
