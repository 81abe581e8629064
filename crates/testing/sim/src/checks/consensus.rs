//! Checks leaders, logs and commits against the safety properties in Figure 3 of the Raft paper.

use units::{Entry, EntryKind, Index, NodeId, Position, Term};

use super::{Checks, Violation, ensure};

impl Checks {
    /// Records the bootstrap entries, which are committed from the start.
    pub(crate) fn record_bootstrap(&mut self, entries: &[Entry]) {
        let mut previous = Term(0);
        for entry in entries {
            let Entry { kind, term, index, data } = entry.clone();
            self.entries.insert((index, term), ((kind, data), Some(previous)));
            self.commits.insert(index, (term, term));
            previous = term;
        }
    }

    /// Checks an entry that a member's consensus implementation appends. The leader of the entry's
    /// term must have created it, and must be the first member to append it.
    pub(crate) fn check_appended(&mut self, node: NodeId, entry: &Entry) -> Result<(), Violation> {
        self.compared += 1;
        let Entry { kind, term, index, data } = entry;
        if let Some((known, _)) = self.entries.get(&(*index, *term)) {
            let same = (known.0, &known.1) == (*kind, data);
            ensure!(same, "two entries have index {index} and term {term}");
            return Ok(());
        }
        let leader = self.leaders.get(term);
        ensure!(leader == Some(&node), "{node} creates {index} of term {term}, but did not lead");
        // With two pending membership changes, two quorums need not overlap (§4.1 of the
        // dissertation).
        ensure!(
            *kind == EntryKind::Normal || !self.has_pending_change(*term),
            "{node} creates a change at {index} before its previous one is committed"
        );
        self.entries.insert((*index, *term), ((*kind, data.clone()), None));
        Ok(())
    }

    /// Checks election safety: a term has at most one leader.
    pub(crate) fn check_sole_leader(&mut self, node: NodeId, term: Term) -> Result<(), Violation> {
        self.compared += 1;
        let leader = *self.leaders.entry(term).or_insert(node);
        ensure!(leader == node, "{leader} and {node} both lead term {term}");
        Ok(())
    }

    /// Checks leader completeness: a leader has every entry that was committed in earlier terms. It
    /// may lack entries of later terms, because a member can learn late that it was elected.
    pub(crate) fn check_completeness(
        &mut self,
        node: NodeId,
        term: Term,
        holds: impl Fn(Position) -> bool,
    ) -> Result<(), Violation> {
        self.compared += 1;
        let before = self.commits.iter().rev().find(|(_, (_, commit_term))| *commit_term < term);
        let Some((index, (committed, _))) = before else { return Ok(()) };
        let position = Position { term: *committed, index: *index };
        ensure!(holds(position), "{node} leads term {term} without {position:?}, committed before");
        Ok(())
    }

    /// Checks log matching: an index and a term identify one entry and all entries before it. If
    /// this holds for each entry and its predecessor, it holds for whole logs. `previous` is the
    /// predecessor's term, or `None` if the log starts with this entry.
    pub(crate) fn check_log_matching(
        &mut self,
        previous: Option<Term>,
        entry: &Entry,
    ) -> Result<(), Violation> {
        self.check_stored_entry(entry)?;
        let Entry { term, index, .. } = entry;
        if let (Some(previous), Some((_, known))) =
            (previous, self.entries.get_mut(&(*index, *term)))
        {
            let known = *known.get_or_insert(previous);
            ensure!(known == previous, "{index} of term {term} follows two different entries");
        }
        // A delayed message from an earlier leader can still deliver a different entry to a
        // follower. Only the leaders of later terms must have the committed one.
        if let Some((committed, commit_term)) = self.commits.get(&entry.index) {
            ensure!(
                entry.term == *committed || entry.term <= *commit_term,
                "an entry of term {} replaces the one that term {commit_term} committed at {}",
                entry.term,
                entry.index
            );
        }
        Ok(())
    }

    /// Checks an entry that was read from a log. It must be one that a leader created, even if the
    /// disk was damaged.
    pub(crate) fn check_stored_entry(&mut self, entry: &Entry) -> Result<(), Violation> {
        self.compared += 1;
        let Entry { kind, term, index, data } = entry;
        let created = self.entries.get(&(*index, *term));
        ensure!(
            created.is_some_and(|(created, _)| (created.0, &created.1) == (*kind, data)),
            "a log's entry {index} of term {term} is not the one that was created: {created:?}"
        );
        Ok(())
    }

    /// Checks a leader's commit. A quorum must hold each entry durably, and the last entry must be
    /// of the leader's own term (§3.6.2 of the dissertation). `quorum` returns whether a quorum
    /// holds the entry at a position.
    pub(crate) fn check_commit(
        &mut self,
        (leader, leader_term): (NodeId, Term),
        commit: Index,
        quorum: impl Fn(Position) -> bool,
    ) -> Result<(), Violation> {
        let mut index = self.commits.last_key_value().map_or(Index(0), |(index, _)| *index).next();
        while index <= commit {
            self.compared += 1;
            let key = |term: u64| (index, Term(term));
            let written = self.entries.range(key(0)..=key(u64::MAX));
            let term = written.map(|((_, term), _)| *term);
            let held = term.rev().find(|term| quorum(Position { term: *term, index }));
            let Some(term) = held else {
                return Err(Violation(format!(
                    "{leader} commits {index}, which no quorum holds durably"
                )));
            };
            ensure!(
                index < commit || term == leader_term,
                "{leader} leads term {leader_term}, and commits {index} of term {term} by counting"
            );
            self.commits.insert(index, (term, leader_term));
            index = index.next();
        }
        Ok(())
    }

    /// Records that an entry is durable in the journal, which commits it.
    pub(crate) fn record_durable(&mut self, entry: &Entry) {
        self.commits.insert(entry.index, (entry.term, entry.term));
    }

    /// Checks state machine safety: all members apply the same entry at an index, and no request is
    /// applied twice. The entry is passed to the model when the first member applies it.
    pub(crate) fn check_applied_entry(&mut self, entry: &Entry) -> Result<(), Violation> {
        self.compared += 1;
        let content = (entry.term, (entry.kind, entry.data.clone()));
        if let Some(known) = self.applied.get(&entry.index) {
            ensure!(*known == content, "two entries were committed at {}", entry.index);
            return Ok(());
        }
        let committed = self.committed_term(entry.index);
        ensure!(
            committed == Some(entry.term),
            "{} of term {} is applied, but of term {committed:?} was committed",
            entry.index,
            entry.term
        );
        self.applied.insert(entry.index, content);
        self.model.apply(entry);
        self.check_applied_once(entry)
    }

    /// The position of the last committed entry.
    pub(crate) fn last_committed(&self) -> Position {
        self.commits.last_key_value().map_or(Position::default(), |(index, (term, _))| Position {
            term: *term,
            index: *index,
        })
    }

    /// The committed entry at this index, if a member has applied it.
    pub(crate) fn committed_entry(&self, index: Index) -> Option<Entry> {
        let (term, (kind, data)) = self.applied.get(&index)?.clone();
        Some(Entry { kind, term, index, data })
    }

    /// The last entry that the leader of this term has created.
    pub(crate) fn last_entry_of_term(&self, term: Term) -> Option<Position> {
        let (index, _) = self.entries.keys().rfind(|(_, of)| *of == term)?;
        Some(Position { term, index: *index })
    }

    /// Returns whether the leader of this term has created a membership change that is not
    /// committed yet.
    fn has_pending_change(&self, term: Term) -> bool {
        let mut pending = self.entries.range((self.last_committed().index.next(), Term(0))..);
        pending.any(|((_, of), ((kind, _), _))| *of == term && *kind != EntryKind::Normal)
    }

    fn committed_term(&self, index: Index) -> Option<Term> {
        self.commits.get(&index).map(|(term, _)| *term)
    }
}
