//! Answers the questions of other members.

use std::time::Instant;

use bytes::Bytes;
use state::Level;
use state::read::hash_kv;
use units::{LeaseId, NodeId, Revision};

use super::Upkeep;
use crate::disks::KeyspaceHash;
use crate::error::{Error, TimeoutCause};
use crate::peers::ask::{Answer, Hashed, LeaseAsked, LeaseLeft, Nothing, Question};
use crate::requests::LeaseKeys;

/// The highest level of versions that ask the leader for the keys of a lease. Above it, no member
/// asks for them.
const KEYS_ASKED_UP_TO: Level = Level(4);

impl Upkeep {
    /// Answers a question of another member; `None` if the question cannot be decoded.
    pub(crate) async fn answer_question(&self, question: &[u8]) -> Option<Bytes> {
        let answer = match Question::from_wire(question)? {
            Question::KeepAlive(id) => self.renewed(LeaseId(id)).await,
            Question::TimeToLive(asked) => self.left(asked).await,
            Question::Promote(id) => {
                let promoted = self.members.promote_here(NodeId(id)).await;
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
        Ok(Answer::Renewed(self.leases.keep_alive_here(id).await?.unwrap_or(0)))
    }

    async fn left(&self, LeaseAsked { id, keys }: LeaseAsked) -> Result<Answer, Error> {
        if keys && self.latest.published().level > KEYS_ASKED_UP_TO {
            return Err(Error::NotCapable);
        }
        let keys = if keys { LeaseKeys::Named } else { LeaseKeys::Omitted };
        let left = self.leases.time_to_live_here(LeaseId(id), keys).await?;
        Ok(Answer::Left(left.map_or_else(LeaseLeft::default, |left| LeaseLeft {
            known: true,
            remaining_s: left.remaining_s,
            ttl_s: left.ttl_s,
            keys: left.keys,
        })))
    }

    /// A hash of this member's keyspace at the revision; 0 is the newest.
    pub(crate) async fn hashed(&self, revision: Revision) -> Result<Hashed, Error> {
        if let Some(kept) = self.hashes.find(revision).await {
            // The kept answer has the newest revision from the time of the compaction.
            return Ok(Hashed {
                newest: self.latest.published().snapshot.revision().0,
                ..kept.into()
            });
        }
        let began = Instant::now();
        let hashed = self.reads.read(move |published| hash_kv(published, revision)).await??;
        self.metrics.hash_kv.took(began.elapsed());
        Ok(KeyspaceHash::of(hashed).into())
    }

    /// A hash of a member's keyspace at a revision; 0 is the newest.
    pub(crate) async fn hash(&self, of: NodeId, revision: Revision) -> Result<KeyspaceHash, Error> {
        let hashed = if of == self.latest.identity.node {
            self.hashed(revision).await?
        } else {
            match self.peers.ask(of, Question::hash(revision)).await? {
                Answer::Hashed(hashed) => hashed,
                _ => return Err(Error::TimedOut(TimeoutCause::Unknown)),
            }
        };
        let Hashed { hash, revision, compacted, newest } = hashed;
        let (revision, compacted) = (Revision(revision), Revision(compacted));
        Ok(KeyspaceHash { hash, revision, compacted, newest: Revision(newest) })
    }
}

impl From<KeyspaceHash> for Hashed {
    fn from(KeyspaceHash { hash, revision, compacted, newest }: KeyspaceHash) -> Self {
        Self { hash, revision: revision.0, compacted: compacted.0, newest: newest.0 }
    }
}
