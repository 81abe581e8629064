//! Answers the questions of other members.

use std::sync::Arc;
use std::time::Instant;

use hosting::Ids;
use journal::FaultKind;
use mvcc::HashCache;
use node::Ticket;
use proto::autopilotpb::EventList;
use proto::upgradepb::StatusResponse;
use state::Level;
use state::open::ClusterTransition;
use state::read::{cached_hash_kv, hash_kv};
use tokio::sync::{Mutex, OwnedMutexGuard};
use units::{LeaseId, NodeId, Revision};
use upkeep::question::{Answer, Hashed, LeaseAsked, LeaseLeft, PeerFeatures, Question};
use upkeep::{Event, QuestionId, UpgradeAction};

use super::{LeaseKeys, Leases, MemberChanges};
use crate::config::Config;
use crate::disks::{CompactionHashes, Images, KeyspaceHash, Reads};
use crate::error::{Error, TimeoutCause};
use crate::latest::Latest;
use crate::monitoring::Metrics;
use crate::peers::Peers;
use crate::queues::Queues;

/// The highest level of versions that ask the leader for the keys of a lease. Above it, no member
/// asks for them.
const KEYS_ASKED_UP_TO: Level = Level(4);

/// Answers the questions about requests of clients and the journal. Upkeep gets the others.
pub(crate) struct Answers {
    pub(crate) config: Arc<Config>,
    pub(crate) ids: Arc<Ids>,
    pub(crate) images: Arc<Images>,
    pub(crate) latest: Arc<Latest>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) queues: Arc<Queues>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) hashes: Arc<CompactionHashes>,
    pub(crate) hash_cache: Arc<Mutex<HashCache>>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) members: Arc<MemberChanges>,
}

impl Answers {
    /// Answers a question of another member; `None` if it gets no answer.
    pub(crate) async fn answer(&self, question: Question) -> Option<Answer> {
        let answer = match question {
            Question::KeepAlive(id) => self.renewed(LeaseId(id)).await,
            Question::TimeToLive(asked) => self.left(asked).await,
            Question::Promote(id) => {
                self.members.promote_here(NodeId(id)).await.map(|_| Answer::Done(()))
            }
            Question::Hash(revision) => self.hashed(Revision(revision)).await.map(Answer::Hashed),
            Question::JournalFull(()) => {
                Ok(Answer::JournalFull(self.latest.journal_refusal() == Some(FaultKind::Full)))
            }
            Question::Probe(()) => Ok(Answer::Probe(self.latest.probe.lock().report.into())),
            Question::Events(()) => {
                Ok(Answer::Events(proto::message!(EventList { events: self.latest.events.list() })))
            }
            Question::Features(()) => Ok(Answer::Features(PeerFeatures {
                image_format: self.images.format().unwrap_or_default().to_owned(),
                checks_compactions: self.config.checks.compactions.is_some(),
            })),
            _ => match self.ask_upkeep(|id| Event::Asked { id, question }).await.ok()?? {
                Answer::Candidacy(mut candidacy) => {
                    let saves = *self.latest.saves_backups.lock();
                    candidacy.saves_backups = saves.unwrap_or(candidacy.saves_backups);
                    Ok(Answer::Candidacy(candidacy))
                }
                answer => Ok(answer),
            },
        };
        Some(answer.unwrap_or_else(Answer::from))
    }

    /// Has upkeep close or open the cluster. The inner error lists the reasons that prevent it.
    pub(crate) async fn migrate(
        &self,
        transition: ClusterTransition,
    ) -> Result<Result<(), Vec<String>>, Error> {
        if !self.latest.policy.can_admit_etcd && matches!(transition, ClusterTransition::Reopen(_))
        {
            return Err(Error::NotCapable);
        }
        let answer = self.ask_upkeep(|id| Event::Migrate { id, transition }).await?;
        match answer.ok_or(Error::Stopped)?.into_result()? {
            Answer::Done(()) => Ok(Ok(())),
            Answer::Prevented(obstacles) => Ok(Err(obstacles.reasons)),
            _ => Err(Error::TimedOut(TimeoutCause::Unknown)),
        }
    }

    /// Has upkeep ask for the releases of the members, and perhaps raise the level.
    pub(crate) async fn upgrade(&self, action: UpgradeAction) -> Result<StatusResponse, Error> {
        let answer = self.ask_upkeep(|id| Event::Upgrade { id, action }).await?;
        match answer.ok_or(Error::Stopped)?.into_result()? {
            Answer::Releases(status) => Ok(status),
            _ => Err(Error::TimedOut(TimeoutCause::Unknown)),
        }
    }

    /// Gives upkeep an event with a new id, and waits for its answer.
    pub(crate) async fn ask_upkeep(
        &self,
        event: impl FnOnce(QuestionId) -> Event,
    ) -> Result<Option<Answer>, Error> {
        let id = self.ids.draw();
        let answer = self.queues.questions.register(Ticket(id))?;
        self.queues.upkeep.post(event(QuestionId(id)));
        answer.await.map_err(|_| Error::Stopped)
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
    async fn hashed(&self, revision: Revision) -> Result<Hashed, Error> {
        self.hashed_with(revision, None).await
    }

    /// The same hash, from the previous one of this function and the changes since then.
    pub(crate) async fn cached_hash(&self, revision: Revision) -> Result<KeyspaceHash, Error> {
        // The state is taken after the lock, so the cache never sees an older one than before.
        let cache = Arc::clone(&self.hash_cache).lock_owned().await;
        self.hashed_with(revision, Some(cache)).await.map(KeyspaceHash::of)
    }

    async fn hashed_with(
        &self,
        revision: Revision,
        cache: Option<OwnedMutexGuard<HashCache>>,
    ) -> Result<Hashed, Error> {
        // A leader that runs etcd would raise the alarm CORRUPT.
        if self.latest.is_out_of_service() {
            return Err(Error::Unhealthy);
        }
        if let Some(kept) = self.hashes.find(revision).await {
            // The kept answer has the newest revision from the time of the compaction.
            return Ok(Hashed { newest: self.latest.published().snapshot.revision().0, ..kept });
        }
        let began = Instant::now();
        let pace = Arc::clone(&self.hashes.pace);
        let hashed = self.reads.read(move |state| match cache {
            Some(mut cache) => cached_hash_kv(&pace.awaited_state(state), revision, &mut cache),
            None => hash_kv(&pace.awaited_state(state), revision),
        });
        let hashed = hashed.await??;
        self.metrics.hash_kv.took(began.elapsed());
        Ok(hashed.into())
    }

    /// A hash of a member's keyspace at a revision; 0 is the newest.
    pub(crate) async fn hash(&self, of: NodeId, revision: Revision) -> Result<KeyspaceHash, Error> {
        let hashed = if of == self.latest.identity.node {
            self.hashed(revision).await?
        } else {
            match self.peers.ask(of, Question::Hash(revision.0)).await? {
                Answer::Hashed(hashed) => hashed,
                _ => return Err(Error::TimedOut(TimeoutCause::Unknown)),
            }
        };
        Ok(KeyspaceHash::of(hashed))
    }
}
