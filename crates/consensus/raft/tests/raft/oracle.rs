//! Checks Raft's safety properties while a simulated cluster runs (figure 3.2, §4, §6.4).

use std::collections::BTreeMap;

use consensus::suite::{Cluster, Image, Member, Seen};
use consensus::{Body, Effect, Message, Role, Status};
use units::{ConfState, Entry, EntryKind, Index, NodeId, Term};

/// An entry that a leader has committed, and the first term in which a leader did.
struct CommittedEntry {
    entry: Entry,
    in_term: Term,
}

/// Counts events, so that the test output shows whether every kind is still exercised.
#[derive(Debug, Default)]
pub(crate) struct CoverageCounts {
    pub(crate) elections: usize,
    pub(crate) entries: usize,
    pub(crate) truncations: usize,
    pub(crate) changes: usize,
    pub(crate) joint: usize,
    pub(crate) snapshots: usize,
    pub(crate) log_reads: usize,
    pub(crate) reads_served: usize,
    pub(crate) reads_lost: usize,
    pub(crate) transfers: usize,
    pub(crate) crashes: usize,
    pub(crate) stuck: usize,
}

/// Checks every event for consistency with all earlier ones.
#[derive(Default)]
pub(crate) struct Oracle {
    leaders: BTreeMap<Term, NodeId>,
    votes: BTreeMap<(NodeId, Term), NodeId>,
    committed: Vec<CommittedEntry>,
    confs: BTreeMap<Index, ConfState>,
    /// The newest term and commit index of each member since its start.
    progress: BTreeMap<NodeId, (Term, Index)>,
    /// The last entry that each member has written.
    written: BTreeMap<NodeId, Index>,
    /// The highest applied index of any member. Clients may have seen results up to this index.
    applied_max: Index,
    /// The lowest valid read index for each read ticket.
    reads: BTreeMap<u64, Index>,
    pub(crate) tally: CoverageCounts,
}

impl Oracle {
    /// Returns the last index that is known to be committed.
    pub(crate) fn committed(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// Records a crash. The member's state in memory may be older after the restart.
    pub(crate) fn crashed(&mut self, id: NodeId) {
        self.progress.remove(&id);
        self.written.remove(&id);
        self.tally.crashes += 1;
    }

    /// Records a read request.
    pub(crate) fn record_read(&mut self, ticket: u64) {
        self.reads.insert(ticket, self.applied_max);
    }

    /// Checks the effects since the last call, and the state of the member `id`.
    pub(crate) fn check(&mut self, cluster: &mut Cluster, id: NodeId) {
        let status = cluster.member(id).status();
        if let Some(status) = &status {
            self.check_status(cluster, status);
        }
        for seen in std::mem::take(&mut cluster.seen) {
            if let Seen::Effect(id, effect) = seen {
                self.check_effect(cluster, id, &effect);
            }
        }
    }

    fn check_status(&mut self, cluster: &mut Cluster, status: &Status) {
        let id = status.id;
        let now = (status.term, status.commit);
        let before = self.progress.insert(id, now).unwrap_or_default();
        assert!(
            before.0 <= now.0 && before.1 <= now.1,
            "{id} went back from {before:?} to {now:?}"
        );
        assert!(
            status.applied <= status.commit && status.commit <= status.last.index,
            "{status:?}"
        );
        assert_eq!(
            status.last,
            cluster.member(id).given.last(),
            "the log in memory differs from the written one"
        );
        if status.role == Role::Leader {
            self.check_commits(cluster, status);
        }
    }

    /// Checks the configuration after a member has applied entries.
    pub(crate) fn applied(&mut self, member: &Member) {
        let index = member.applied.index;
        let conf = member.conf_at(index);
        if !self.confs.contains_key(&index) {
            self.tally.joint += usize::from(conf.is_joint());
            self.confs.insert(index, conf.clone());
        }
        assert_eq!(self.confs[&index], conf, "configurations at {index}, at {}", member.id());
        self.applied_max = self.applied_max.max(index);
    }

    fn check_effect(&mut self, cluster: &Cluster, id: NodeId, effect: &Effect) {
        let member = &cluster.members[&id];
        match effect {
            Effect::Apply { entries } => {
                entries.iter().for_each(|entry| self.check_apply(member, entry))
            }
            Effect::Append { entries, .. } => {
                if let Some((first, last)) = entries.first().zip(entries.last()) {
                    let before = self.written.insert(id, last.index).unwrap_or_default();
                    self.tally.truncations += usize::from(first.index <= before);
                }
            }
            Effect::Changed(now) if now.role == Role::Leader => {
                self.check_election(member, now.term)
            }
            Effect::InstallSnapshot { .. } => self.tally.snapshots += 1,
            Effect::ReadLog { .. } => self.tally.log_reads += 1,
            Effect::ReadLost { .. } => self.tally.reads_lost += 1,
            Effect::ReadReady { ticket, index } => {
                let floor = self.reads[&ticket.0];
                assert!(
                    *index >= floor,
                    "read {} has index {index}, but {floor} was answered before",
                    ticket.0
                );
                self.tally.reads_served += 1;
            }
            Effect::Send(message) => self.check_message(member, message),
            _ => {}
        }
    }

    /// Checks that a term has one leader, and that the leader has every entry committed in earlier
    /// terms.
    fn check_election(&mut self, member: &Member, term: Term) {
        let id = *self.leaders.entry(term).or_insert(member.id());
        assert_eq!(id, member.id(), "two leaders in term {term}");
        self.tally.elections += 1;
        for committed in self.committed.iter().filter(|committed| committed.in_term < term) {
            let entry = &committed.entry;
            let has_entry = entry.index <= member.given.head.index
                || member.given.term(entry.index) == Some(entry.term);
            assert!(has_entry, "{id} leads term {term} without {entry:?}");
        }
    }

    /// Checks that a message promises only what is durable.
    fn check_message(&mut self, member: &Member, message: &Message) {
        let Message { from, to, term, body } = message;
        let state = member.disk.state;
        let term = term.unwrap_or_default();
        match body {
            // A response to the leader of an older term has index 0, and acknowledges nothing.
            Body::AppendAccepted { matched } if matched.0 > 0 => {
                let has_entry =
                    member.disk.term(*matched).is_some() || *matched < member.disk.head.index;
                assert!(has_entry && term <= state.term, "{message:?}, but its disk has {state:?}");
            }
            Body::Vote { .. } => self.check_vote(member, *from, term),
            Body::TimeoutNow => self.tally.transfers += 1,
            Body::VoteAnswer { granted: true, .. } => self.check_vote(member, *to, term),
            _ => {}
        }
    }

    fn check_vote(&mut self, member: &Member, candidate: NodeId, term: Term) {
        let state = member.disk.state;
        let is_durable = state.term > term || (state.term, state.vote) == (term, Some(candidate));
        assert!(is_durable, "{} votes for {candidate} in {term}, on disk: {state:?}", member.id());
        let vote = *self.votes.entry((member.id(), term)).or_insert(candidate);
        assert_eq!(vote, candidate, "{} voted twice in term {term}", member.id());
    }

    /// Checks that each newly committed entry is durable on a quorum, and records it.
    fn check_commits(&mut self, cluster: &Cluster, status: &Status) {
        let leader = &cluster.members[&status.id];
        while self.committed() < status.commit {
            let index = self.committed().next();
            let entry =
                leader.given.entry(index).expect("the first leader that commits an entry holds it");
            let holds = |voter: &&NodeId| {
                cluster.members.get(voter).is_some_and(|member| is_durable(&member.disk, entry))
            };
            for voters in [&status.conf_state.voters, &status.conf_state.voters_outgoing] {
                let holders = voters.iter().filter(holds).count();
                assert!(
                    voters.is_empty() || holders * 2 > voters.len(),
                    "{entry:?} is committed, but only {holders} of {voters:?} hold it"
                );
            }
            self.tally.entries += 1;
            self.tally.changes += usize::from(entry.kind != EntryKind::Normal);
            self.committed.push(CommittedEntry { entry: entry.clone(), in_term: status.term });
        }
    }

    fn check_apply(&self, member: &Member, entry: &Entry) {
        let offset = (entry.index.0 - 1) as usize;
        let committed = self.committed.get(offset).map(|committed| &committed.entry);
        assert_eq!(committed, Some(entry), "member {} applies a committed entry", member.id());
        assert!(
            is_durable(&member.disk, entry),
            "member {} applies an entry that is not durable there",
            member.id()
        );
    }

    /// Checks that two logs with a common entry are identical up to that entry.
    pub(crate) fn check_log_matching(&self, cluster: &Cluster) {
        let logs: Vec<_> = cluster.members.values().map(|member| &member.given).collect();
        for (n, a) in logs.iter().enumerate() {
            for b in &logs[n + 1..] {
                let mut agreed = false;
                for entry in a.entries.iter().rev() {
                    let Some(other) = b.entry(entry.index) else { continue };
                    agreed |= entry.term == other.term;
                    assert!(!agreed || entry == other, "{entry:?} and {other:?} below a match");
                }
            }
        }
    }
}

fn is_durable(disk: &Image, entry: &Entry) -> bool {
    entry.index <= disk.head.index || disk.entry(entry.index) == Some(entry)
}
