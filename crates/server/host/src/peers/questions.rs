//! Sends questions to other members.

use std::time::Duration;

use bytes::Bytes;
use node::Ticket;
use state::Version;
use tokio::time::sleep;
use transport::{CallError, CallTicket};
use units::NodeId;
use upkeep::question::{Answer, Question};

use super::Peers;
use crate::error::{Error, TimeoutCause};

/// The backoff before a connected leader is asked again that could not answer. etcd's value.
const BACKOFF: Duration = Duration::from_millis(50);

/// A question that waits for its answer. Dropping it removes its ticket, and a late answer is
/// ignored.
struct Asking<'a> {
    peers: &'a Peers,
    ticket: Ticket,
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        drop(self.peers.calls.take(self.ticket));
    }
}

impl Peers {
    /// Sends a question to a member, and waits for the answer. If there is none, the member may
    /// still have done what the question asks for.
    pub(crate) async fn ask(&self, to: NodeId, question: Question) -> Result<Answer, Error> {
        self.ask_with_token(to, question, None).await
    }

    async fn ask_with_token(
        &self,
        to: NodeId,
        question: Question,
        token: Option<&str>,
    ) -> Result<Answer, Error> {
        let answer = self.call_with_token(to, question, token).await?;
        let bytes = answer.map_err(|_| Error::TimedOut(TimeoutCause::ConnectionLost))?;
        Answer::from_wire(&bytes).ok_or(Error::TimedOut(TimeoutCause::Unknown))?.into_result()
    }

    /// Sends a question. The inner result is the transport's.
    pub(crate) async fn call(
        &self,
        to: NodeId,
        question: Question,
    ) -> Result<Result<Bytes, CallError>, Error> {
        self.call_with_token(to, question, None).await
    }

    async fn call_with_token(
        &self,
        to: NodeId,
        question: Question,
        token: Option<&str>,
    ) -> Result<Result<Bytes, CallError>, Error> {
        let ticket = Ticket(self.ids.draw());
        let answered = self.calls.register(ticket)?;
        let asking = Asking { peers: self, ticket };
        let transport = self.transport().ok_or(Error::Stopped)?;
        let (call, request) = (CallTicket(ticket.0), question.into_wire());
        match token {
            Some(token) => transport.call_with_token(to, call, request, token),
            None => transport.call(to, call, request),
        }
        let answer = answered.await.map_err(|_| Error::Stopped);
        drop(asking);
        answer
    }

    /// Sends a question to the leader. Repeats it, if necessary to a new leader, until there is an
    /// answer. The caller limits the time. Fails with [`Error::LeaderChanged`] if this member
    /// leads. `token` is that of the client for which this member asks, if etcd would check it.
    pub(crate) async fn ask_the_leader(
        &self,
        question: Question,
        token: Option<&str>,
    ) -> Result<Answer, Error> {
        let mut leading = self.latest.watch_leading();
        loop {
            let known = leading.wait_for(|leading| leading.leadership.leader.is_some()).await;
            let leader = known.map_err(|_| Error::Stopped)?.leadership.leader;
            let leader =
                leader.filter(|leader| *leader != self.node).ok_or(Error::LeaderChanged)?;
            match self.ask_with_token(leader, question, token).await {
                // After these errors, another attempt or another leader can succeed. All other
                // errors are final.
                Err(
                    Error::LeaderChanged
                    | Error::NoLeader
                    | Error::NotLeader
                    | Error::NotPrimary
                    | Error::TimedOut(_)
                    | Error::TooManyRequests,
                ) => {}
                answer => return answer,
            }
            // No event tells this member when a leader that has refused can answer again.
            let may_retry = async {
                sleep(BACKOFF).await;
                self.wait_for_connections(|| {
                    self.is_connected(leader) || self.transport().is_none()
                })
                .await;
            };
            tokio::select! {
                _ = leading.changed() => {}
                () = may_retry => {}
            }
        }
    }

    /// The version of etcd that a member implements; `None` if it does not answer.
    pub(crate) async fn version_of(&self, id: NodeId) -> Option<Version> {
        match self.ask(id, Question::Version(())).await {
            Ok(Answer::Version(text)) => text.parse().ok(),
            _ => None,
        }
    }
}
