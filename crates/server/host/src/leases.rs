//! Requests about leases. Only the leader knows the deadlines of leases, so other members ask it.

use std::time::Duration;

use node::{Ticket, Urgency};
use pipeline::{Answer as Reading, StateWork as Work};
use state::read::lease_keys;
use state::{Machine, Renewal, TimeToLive};
use tokio::time::{sleep, timeout};
use units::{LeaseId, NodeId};

use crate::ask::{Answer, Question};
use crate::environment::rejected_as;
use crate::requests::On;
use crate::shared::Shared;
use crate::{Cause, Error};

/// How long the leader waits until it has applied what is committed, before it answers a question
/// about a lease. etcd's value.
const APPLYING_MAX: Duration = Duration::from_secs(1);

/// How long to wait before the leader is asked again. etcd's value.
const AGAIN: Duration = Duration::from_millis(50);

/// If a leader has not handled its timers for this many heartbeat intervals, another leader may
/// have been elected. It then asks a quorum before it answers a question about a lease.
const HEARTBEATS_MISSED_MAX: u32 = 3;

/// Work that may wait for the state machine when a question about a lease arrives. Beyond it, the
/// question is refused.
const WORK_MAX: usize = 16_384;

/// Whether the answer to a question about a lease includes its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// The keys are included.
    Named,
    /// The keys are left out.
    Omitted,
}

impl Shared {
    /// Renews a lease, if necessary through the leader. Returns its TTL in seconds, or `None` if
    /// there is no such lease.
    pub(crate) async fn keep_alive(&self, id: LeaseId) -> Result<Option<i64>, Error> {
        self.despite_elections(|| async move {
            if self.leads() {
                return self.keep_alive_here(id).await;
            }
            self.ask_the_leader(&Question::keep_alive(id)).await.and_then(renewed)
        })
        .await
    }

    /// The remaining time of a lease, if necessary from the leader; `None` if there is no such
    /// lease.
    pub(crate) async fn time_to_live(
        &self,
        id: LeaseId,
        keys: Keys,
    ) -> Result<Option<TimeToLive>, Error> {
        self.despite_elections(|| async move {
            if self.leads() {
                return self.time_to_live_here(id, keys).await;
            }
            let answer = self.ask_the_leader(&Question::time_to_live(id)).await?;
            let Some(mut left) = remaining(answer)? else { return Ok(None) };
            // The leader names no keys to callers of its peer port.
            if keys == Keys::Named {
                self.linearize(self.request_timeout()).await?;
                left.keys = self.read(move |published| lease_keys(published, id)).await?;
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
        let answered = async {
            loop {
                match attempt().await {
                    Err(Error::LeaderChanged | Error::NotLeader) => sleep(AGAIN).await,
                    answer => return answer,
                }
            }
        };
        timeout(self.request_timeout(), answered).await.unwrap_or_else(|_| Err(self.no_answer()))
    }

    /// All leases that this member knows of.
    pub(crate) async fn leases(&self) -> Result<Vec<LeaseId>, Error> {
        match self.ask_applier(|ticket| Work::Leases { ticket }).await? {
            Reading::Leases(leases) => Ok(leases),
            answer => unreachable!("expected the leases, got {answer:?}"),
        }
    }

    /// The numbers of watch streams and watchers.
    pub(crate) async fn watchers(&self) -> Result<watch::Numbers, Error> {
        match self.ask_applier(|ticket| Work::Watchers { ticket }).await? {
            Reading::Watchers(numbers) => Ok(numbers),
            answer => unreachable!("expected numbers of watchers, got {answer:?}"),
        }
    }

    /// Renews a lease on the leader. A lease that is past its deadline is never renewed: the state
    /// machine answers after the lease is revoked.
    pub(crate) async fn keep_alive_here(&self, id: LeaseId) -> Result<Option<i64>, Error> {
        self.ensure_leadership().await?;
        if self.config.renewals_wait {
            let applied = timeout(APPLYING_MAX, self.apply_committed()).await;
            applied.unwrap_or(Err(Error::TimedOut(Cause::Applying)))?;
        }
        let mut sure = false;
        loop {
            let answer = self.ask_applier(|ticket| Work::KeepAlive { ticket, id }).await?;
            let Reading::Renewal(renewal) = answer else {
                unreachable!("expected a renewal, got {answer:?}");
            };
            match renewal {
                Renewal::Renewed { ttl_s } => {
                    self.figures.leases.renewed.add(1);
                    return Ok(Some(ttl_s));
                }
                Renewal::Unknown if sure => return Ok(None),
                // An entry that is committed but not applied here may have granted the lease.
                Renewal::Unknown => {
                    self.catch_up().await?;
                    sure = true;
                }
                Renewal::NeedsCheckpoint => {
                    // If the stored remaining time stayed, the next leader would use it despite
                    // this renewal.
                    let term = self.leading().leadership.term;
                    let command = Machine::clear_checkpoint(id);
                    self.propose(command, Urgency::Urgent, On::Leading(term)).await?;
                }
                Renewal::Expired | Renewal::NotPrimary => return Err(Error::LeaderChanged),
            }
        }
    }

    /// The remaining time of a lease, on the leader.
    pub(crate) async fn time_to_live_here(
        &self,
        id: LeaseId,
        keys: Keys,
    ) -> Result<Option<TimeToLive>, Error> {
        self.catch_up().await?;
        let answer = self.ask_applier(|ticket| Work::TimeToLive { ticket, id }).await?;
        let Reading::Remaining(known) = answer else {
            unreachable!("expected a remaining time, got {answer:?}");
        };
        let Some(left) = known.ok_or(Error::LeaderChanged)? else { return Ok(None) };
        let named = match keys {
            Keys::Named => self.read(move |published| lease_keys(published, id)).await?,
            Keys::Omitted => Vec::new(),
        };
        Ok(Some(TimeToLive { remaining_s: left.remaining_s, ttl_s: left.ttl_s, keys: named }))
    }

    /// Makes sure that this member still leads. If it has not handled its timers for a while,
    /// another leader may have been elected, so this asks a quorum.
    async fn ensure_leadership(&self) -> Result<(), Error> {
        if self.absent() <= self.config.consensus.heartbeat * HEARTBEATS_MISSED_MAX {
            return Ok(());
        }
        let span = self.request_timeout();
        // As in etcd, the client gets this error at once, so that it can turn to another member.
        self.linearize(span).await.map_err(|_| Error::NotPrimary)
    }

    /// Waits until this member has applied every entry that it knows to be committed.
    async fn apply_committed(&self) -> Result<(), Error> {
        let commit = self.status().await?.consensus.commit;
        let mut published = self.published.subscribe();
        let applied = published.wait_for(|seen| seen.applied.index >= commit).await;
        applied.map(|_| ()).map_err(|_| Error::Stopped)
    }

    /// Waits until this member has applied every write that was completed before this call.
    async fn catch_up(&self) -> Result<(), Error> {
        match self.linearize(APPLYING_MAX).await {
            Err(Error::TimedOut(_)) => Err(Error::TimedOut(Cause::Applying)),
            done => done,
        }
    }

    /// Sends a question to the leader. Repeats it, if necessary to a new leader, until there is an
    /// answer. The caller limits the time.
    pub(crate) async fn ask_the_leader(&self, question: &Question) -> Result<Answer, Error> {
        loop {
            let leader = self.other_leader().await?;
            match self.ask(leader, question.clone()).await {
                Err(Error::Stopped) => return Err(Error::Stopped),
                // After these errors, another attempt or another leader can succeed. All other
                // errors are the leader's final answer.
                Err(
                    Error::LeaderChanged
                    | Error::NoLeader
                    | Error::NotLeader
                    | Error::NotPrimary
                    | Error::TimedOut(_)
                    | Error::TooManyRequests,
                ) => sleep(AGAIN).await,
                answer => return answer,
            }
        }
    }

    /// Waits until a leader is known. Fails if that is this member, because the caller has found
    /// before that another member leads.
    async fn other_leader(&self) -> Result<NodeId, Error> {
        let mut leading = self.leading.subscribe();
        let known = leading.wait_for(|leading| leading.leadership.leader.is_some()).await;
        let leader = known.map_err(|_| Error::Stopped)?.leadership.leader;
        match leader.filter(|leader| *leader != self.identity.node) {
            Some(leader) => Ok(leader),
            None => Err(Error::LeaderChanged),
        }
    }

    /// The error of a question that no leader answered in time.
    fn no_answer(&self) -> Error {
        if self.leading().leadership.leader.is_none() {
            Error::NoLeader
        } else {
            Error::TimedOut(Cause::Unknown)
        }
    }

    /// Gives work to the state machine's owner, and waits for the answer.
    async fn ask_applier(&self, work: impl FnOnce(Ticket) -> Work) -> Result<Reading, Error> {
        let ticket = Ticket(self.ids.draw());
        let answered = self.inquiries.register(ticket)?;
        if let Err(rejected) = self.applier.offer(work(ticket), WORK_MAX) {
            self.inquiries.take(ticket);
            return Err(rejected_as(&rejected));
        }
        let asking = Asking { shared: self, ticket };
        let answer = answered.await.map_err(|_| Error::Stopped)?;
        drop(asking);
        answer
    }
}

/// The TTL in a leader's answer to a keep-alive.
fn renewed(answer: Answer) -> Result<Option<i64>, Error> {
    match answer {
        Answer::Renewed(ttl_s) => Ok((ttl_s > 0).then_some(ttl_s)),
        _ => Err(Error::TimedOut(Cause::Unknown)),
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
        _ => Err(Error::TimedOut(Cause::Unknown)),
    }
}

/// A question that the state machine's owner has not answered yet. Dropping it withdraws the
/// question.
struct Asking<'a> {
    shared: &'a Shared,
    ticket: Ticket,
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        let Self { shared, ticket } = *self;
        if shared.inquiries.take(ticket).is_some() {
            shared.applier.post(Work::Withdraw { ticket });
        }
    }
}
