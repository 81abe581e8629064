//! Sends questions to other members, and answers theirs.

use std::time::Instant;

use bytes::Bytes;
use node::Ticket;
use state::Level;
use state::read::hash_kv;
use transport::{CallError, CallTicket};
use units::{LeaseId, NodeId, Revision};

use crate::ask::{Answer, Hashed, LeaseAsked, LeaseLeft, Nothing, Question, from_number};
use crate::leases::Keys;
use crate::shared::Shared;
use crate::{Cause, Error};

/// The highest level of versions that ask the leader for the keys of a lease. Above it, no member
/// asks for them.
const KEYS_ASKED_UP_TO: Level = Level(4);

/// A question that waits for its answer. Dropping it removes its ticket, and a late answer is
/// ignored.
struct Asking<'a> {
    shared: &'a Shared,
    ticket: Ticket,
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        drop(self.shared.calls.take(self.ticket));
    }
}

impl Shared {
    /// Sends a question to a member, and waits for the answer. If there is none, the member may
    /// still have done what the question asks for.
    pub(crate) async fn ask(&self, to: NodeId, question: Question) -> Result<Answer, Error> {
        let answer = self.call(to, question.into_wire()).await?;
        let bytes = answer.map_err(|_| Error::TimedOut(Cause::ConnectionLost))?;
        match Answer::from_wire(&bytes) {
            Some(Answer::Refused(number)) => Err(from_number(number)),
            Some(answer) => Ok(answer),
            None => Err(Error::TimedOut(Cause::Unknown)),
        }
    }

    /// Sends an encoded question. The inner result is the transport's.
    pub(crate) async fn call(
        &self,
        to: NodeId,
        question: Bytes,
    ) -> Result<Result<Bytes, CallError>, Error> {
        let ticket = Ticket(self.ids.draw());
        let answered = self.calls.register(ticket)?;
        let asking = Asking { shared: self, ticket };
        let transport = self.peers.transport().ok_or(Error::Stopped)?;
        transport.call(to, CallTicket(ticket.0), question);
        let answer = answered.await.map_err(|_| Error::Stopped);
        drop(asking);
        answer
    }

    /// Answers a question of another member; `None` if the question cannot be decoded.
    pub(crate) async fn answer_question(&self, question: &[u8]) -> Option<Bytes> {
        let answer = match Question::from_wire(question)? {
            Question::KeepAlive(id) => self.renewed(LeaseId(id)).await,
            Question::TimeToLive(asked) => self.left(asked).await,
            Question::Promote(id) => {
                let promoted = self.promote_here(NodeId(id)).await;
                promoted.map(|_| Answer::Done(Nothing {}))
            }
            Question::Versions(Nothing {}) => Ok(Answer::Version(self.config.version.to_string())),
            Question::Level(Nothing {}) => Ok(Answer::Level(self.config.state.level.0.into())),
            Question::Repair(step) => Ok(self.answer_step(step).await?),
            Question::Deliver(delivery) => Ok(self.repairs.mailbox.receive(delivery)),
            Question::Sample(sample) => self.sample(sample).await,
            Question::Hash(revision) => self.hashed(Revision(revision)).await.map(Answer::Hashed),
        };
        Some(answer.unwrap_or_else(Answer::from).into_wire())
    }

    async fn renewed(&self, id: LeaseId) -> Result<Answer, Error> {
        // 0 means that there is no such lease.
        Ok(Answer::Renewed(self.keep_alive_here(id).await?.unwrap_or(0)))
    }

    async fn left(&self, LeaseAsked { id, keys }: LeaseAsked) -> Result<Answer, Error> {
        if keys && self.published().level > KEYS_ASKED_UP_TO {
            return Err(Error::NotCapable);
        }
        let keys = if keys { Keys::Named } else { Keys::Omitted };
        let left = self.time_to_live_here(LeaseId(id), keys).await?;
        Ok(Answer::Left(left.map_or_else(LeaseLeft::default, |left| LeaseLeft {
            known: true,
            remaining_s: left.remaining_s,
            ttl_s: left.ttl_s,
            keys: left.keys,
        })))
    }

    /// A hash of this member's keyspace at the revision; 0 is the newest.
    pub(crate) async fn hashed(&self, revision: Revision) -> Result<Hashed, Error> {
        if let Some(kept) = self.reads.hashes.find(revision).await {
            // The kept answer has the newest revision from the time of the compaction.
            return Ok(Hashed { newest: self.published().snapshot.revision().0, ..kept });
        }
        let began = Instant::now();
        let hashed = self.read(move |published| hash_kv(published, revision)).await??;
        self.figures.hash_kv.took(began.elapsed());
        Ok(hashed.into())
    }
}
