//! Finds the state that a majority of the voters has, fetches a copy of it, and verifies that.

use std::collections::BTreeMap;

use bytes::Bytes;
use state::{Machine, TABLES};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tracing::{debug, info};
use transport::{Source, UnreadableSnapshot};
use units::NodeId;

use super::Action;
use super::wire::{Attempt, Calls};
use super::{Digest, Roster, Scratch, Unrepaired};
use crate::disks::Chunks;
use crate::disks::content::Import;
use crate::peers::ask::Answer;

/// Chunks that may wait for the engine. With two, the network and the disk work at the same time.
const CHUNKS_MAX: usize = 2;

/// Where a copy goes.
pub(super) struct Destination<'a> {
    pub(super) scratch: &'a Scratch,
    pub(super) config: state::Config,
    /// Whether the disk has room to continue after so many bytes were received.
    pub(super) has_room: &'a (dyn Fn(u64) -> bool + Sync),
}

impl<C: Calls> Attempt<'_, C> {
    /// Returns a state machine over a durable copy that a majority of these voters confirms.
    pub(super) async fn fetch(
        &self,
        voters: &[NodeId],
        destination: &Destination<'_>,
    ) -> Result<Machine, Unrepaired> {
        let mut ballot = Ballot { voters: voters.len(), ..Ballot::default() };
        for &id in voters.iter().filter(|id| **id != self.member) {
            ballot.note(id, self.ask(id, Action::Prepare).await);
        }
        let copy = match self.agree(&mut ballot).await {
            Ok((digest, source)) => self.copy(source, digest, destination).await,
            Err(error) => Err(error),
        };
        for &id in ballot.digests.keys() {
            if let Err(error) = self.ask(id, Action::Release).await {
                debug!("error" = %error, "failed to release a kept state; it expires by itself");
            }
        }
        let copy = copy?;
        if Roster::of(&copy.published().members).ids() != voters {
            return Err(Unrepaired::because(
                "the copy has other voters than those that were asked",
            ));
        }
        Ok(copy)
    }

    /// Returns the digest of a majority, and a member of that majority.
    async fn agree(&self, ballot: &mut Ballot) -> Result<(Digest, NodeId), Unrepaired> {
        ballot.majority()?;
        self.ask(self.choose(&ballot.members()), Action::Mark).await?;
        // A member waits before it answers that it is still hashing, so this loop needs no pause.
        // Members that have a digest are asked as well, so that they keep their states.
        loop {
            for id in ballot.members() {
                ballot.note(id, self.ask(id, Action::Digest).await);
                if let Some((digest, members)) = ballot.majority()? {
                    return Ok((digest, self.choose(&members)));
                }
            }
        }
    }

    /// Chooses at random, so that one broken member does not make every attempt fail.
    fn choose(&self, members: &[NodeId]) -> NodeId {
        members[usize::from(self.id.to_le_bytes()[0]) % members.len()]
    }

    async fn copy(
        &self,
        source: NodeId,
        digest: Digest,
        destination: &Destination<'_>,
    ) -> Result<Machine, Unrepaired> {
        info!("remote-peer-id" = %source, "content" = %digest, "fetching a copy for a repair");
        let (chunks, received) = mpsc::channel(CHUNKS_MAX);
        let (scratch, config) = (destination.scratch.clone(), destination.config);
        let stored = spawn_blocking(move || {
            let (engine, mut received) = (scratch.create()?, Received(received));
            let name = format!("the copy from member {source}");
            engine.replace(&mut Import::new(name.clone(), Chunks::new(&mut received), &TABLES))?;
            let copy = Machine::open(engine, config)?;
            let found = Digest::of(copy.published())?;
            if found != digest {
                return Err(Unrepaired(format!("{name} has {found}; the majority has {digest}")));
            }
            Ok(copy)
        });
        let downloaded = self.download(source, chunks, destination).await;
        // The engine must be closed before an error is returned, because its directory is removed.
        let copy = downloaded.and(stored.await?)?;
        info!("content" = %digest, "verified the copy for a repair");
        Ok(copy)
    }

    async fn download(
        &self,
        source: NodeId,
        chunks: mpsc::Sender<Bytes>,
        destination: &Destination<'_>,
    ) -> Result<(), Unrepaired> {
        let mut bytes = 0;
        loop {
            let chunk = self.next_chunk(source).await?;
            bytes += chunk.len() as u64;
            if !(destination.has_room)(bytes) {
                return Err(Unrepaired::because("the disk has no room for two copies of the data"));
            }
            // If the engine accepts no more chunks, it reports the reason.
            if chunk.is_empty() || chunks.send(chunk).await.is_err() {
                return Ok(());
            }
        }
    }
}

struct Received(mpsc::Receiver<Bytes>);

impl Source for Received {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        Ok(self.0.blocking_recv())
    }
}

/// The answers of the voters.
#[derive(Default)]
struct Ballot {
    /// The number of all voters, including the member that is repaired if it is one.
    voters: usize,
    /// The members that take part. The value is `None` until the member has hashed its state.
    digests: BTreeMap<NodeId, Option<Digest>>,
    /// Why the other members do not take part.
    failures: Vec<String>,
}

impl Ballot {
    fn note(&mut self, id: NodeId, answer: Result<Answer, Unrepaired>) {
        match answer {
            Ok(Answer::Digest(digest)) => self.digests.insert(id, Some(digest)),
            Ok(Answer::Done(_) | Answer::Pending(_)) => self.digests.insert(id, None),
            other => {
                self.failures.push(other.err().unwrap_or_else(|| Unrepaired::unexpected(id)).0);
                self.digests.remove(&id)
            }
        };
    }

    fn members(&self) -> Vec<NodeId> {
        self.digests.keys().copied().collect()
    }

    fn having(&self, digest: Option<Digest>) -> Vec<NodeId> {
        self.digests.iter().filter(|(_, one)| **one == digest).map(|(id, _)| *id).collect()
    }

    /// The digest of a majority with its members; `None` if a majority is still possible.
    fn majority(&self) -> Result<Option<(Digest, Vec<NodeId>)>, Unrepaired> {
        let needed = self.voters / 2 + 1;
        let groups = self.digests.values().flatten().map(|one| (*one, self.having(Some(*one))));
        let largest = groups.max_by_key(|(_, members)| members.len());
        let agreeing = largest.as_ref().map_or(0, |(_, members)| members.len());
        if agreeing + self.having(None).len() >= needed {
            return Ok(largest.filter(|_| agreeing >= needed));
        }
        let mut reasons = vec![format!(
            "no majority, so nothing is changed: {needed} of the {} voters must have the same \
             data, not counting the member that is repaired",
            self.voters
        )];
        let digests = self.digests.iter().filter_map(|(id, one)| Some((id, (*one)?)));
        reasons.extend(digests.map(|(id, digest)| format!("member {id}: {digest}")));
        reasons.extend_from_slice(&self.failures);
        Err(Unrepaired(reasons.join("; ")))
    }
}

#[cfg(test)]
mod tests;
