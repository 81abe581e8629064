//! Checks leaders, logs and commits against the properties in figure 3 of the Raft paper.

use units::{Entry, EntryKind, Index, NodeId, Position, Term};

use super::{Checks, Violation, ensure};

impl Checks {
    /// Records the founders' log. It is committed from the start.
    pub(crate) fn founded(&mut self, entries: &[Entry]) {
        let mut previous = Term(0);
        for entry in entries {
            let Entry { kind, term, index, data } = entry.clone();
            self.entries.insert((index, term), ((kind, data), Some(previous)));
            self.decided.insert(index, (term, term));
            previous = term;
        }
    }

    /// Checks an entry that a member's consensus machine appends. The leader of the term must have
    /// created the entry, and is the first member that appends it.
    pub(crate) fn made(&mut self, node: NodeId, entry: &Entry) -> Result<(), Violation> {
        self.compared += 1;
        let Entry { kind, term, index, data } = entry;
        if let Some((known, _)) = self.entries.get(&(*index, *term)) {
            let same = (known.0, &known.1) == (*kind, data);
            ensure!(same, "two entries have index {index} and term {term}");
            return Ok(());
        }
        let leader = self.leaders.get(term);
        ensure!(leader == Some(&node), "{node} creates {index} of term {term}, but did not lead");
        // Otherwise two quorums need not overlap (§4.1 of the dissertation).
        ensure!(
            *kind == EntryKind::Normal || !self.has_pending_change(*term),
            "{node} creates a change at {index} before its previous one is committed"
        );
        self.entries.insert((*index, *term), ((*kind, data.clone()), None));
        Ok(())
    }

    /// Election safety: a term has one leader.
    pub(crate) fn leads(&mut self, node: NodeId, term: Term) -> Result<(), Violation> {
        self.compared += 1;
        let leader = *self.leaders.entry(term).or_insert(node);
        ensure!(leader == node, "{leader} and {node} both lead term {term}");
        Ok(())
    }

    /// Leader completeness: a leader holds everything that was committed in earlier terms. It may
    /// lack entries of later terms, because a member can learn late that it was elected.
    pub(crate) fn is_complete(
        &mut self,
        node: NodeId,
        term: Term,
        holds: impl Fn(Position) -> bool,
    ) -> Result<(), Violation> {
        self.compared += 1;
        let before = self.decided.iter().rev().find(|(_, (_, led))| *led < term);
        let Some((index, (decided, _))) = before else { return Ok(()) };
        let position = Position { term: *decided, index: *index };
        ensure!(holds(position), "{node} leads term {term} without {position:?}, committed before");
        Ok(())
    }

    /// Log matching: an index and a term identify one entry and all entries before it. If this
    /// holds for each entry and the one before it, it holds for whole logs. `previous` is `None` if
    /// the log begins with this entry.
    pub(crate) fn written(
        &mut self,
        previous: Option<Term>,
        entry: &Entry,
    ) -> Result<(), Violation> {
        self.found(entry)?;
        let Entry { term, index, .. } = entry;
        if let (Some(previous), Some((_, known))) =
            (previous, self.entries.get_mut(&(*index, *term)))
        {
            let known = *known.get_or_insert(previous);
            ensure!(known == previous, "{index} of term {term} follows two different entries");
        }
        // A late message of an earlier leader can still bring another entry to a follower. Only the
        // leaders of later terms must have the committed one.
        if let Some((decided, led)) = self.decided.get(&entry.index) {
            ensure!(
                entry.term == *decided || entry.term <= *led,
                "an entry of term {} replaces the one that term {led} committed at {}",
                entry.term,
                entry.index
            );
        }
        Ok(())
    }

    /// Checks an entry that was read from a log. It must be one that a leader created, even if the
    /// disk was damaged.
    pub(crate) fn found(&mut self, entry: &Entry) -> Result<(), Violation> {
        self.compared += 1;
        let Entry { kind, term, index, data } = entry;
        let made = self.entries.get(&(*index, *term));
        ensure!(
            made.is_some_and(|(made, _)| (made.0, &made.1) == (*kind, data)),
            "a log's entry {index} of term {term} is not the one that was created: {made:?}"
        );
        Ok(())
    }

    /// Checks a leader's commit. A quorum must hold each entry durably, and the last entry must be
    /// of the leader's own term (§3.6.2 of the dissertation). `quorum` returns whether a quorum
    /// holds the entry at a position.
    pub(crate) fn decides(
        &mut self,
        (leader, leads): (NodeId, Term),
        commit: Index,
        quorum: impl Fn(Position) -> bool,
    ) -> Result<(), Violation> {
        let mut index = self.decided.last_key_value().map_or(Index(0), |(index, _)| *index).next();
        while index <= commit {
            self.compared += 1;
            let place = |term: u64| (index, Term(term));
            let written = self.entries.range(place(0)..=place(u64::MAX));
            let term = written.map(|((_, term), _)| *term);
            let held = term.rev().find(|term| quorum(Position { term: *term, index }));
            let Some(term) = held else {
                return Err(Violation(format!(
                    "{leader} commits {index}, which no quorum holds durably"
                )));
            };
            ensure!(
                index < commit || term == leads,
                "{leader} leads term {leads}, and commits {index} of term {term} by counting"
            );
            self.decided.insert(index, (term, leads));
            index = index.next();
        }
        Ok(())
    }

    /// Records an entry that a journal holds durably. That commits it.
    pub(crate) fn is_durable(&mut self, entry: &Entry) {
        self.decided.insert(entry.index, (entry.term, entry.term));
    }

    /// State machine safety: all members apply the same entry at an index, and no request is
    /// applied twice. The first member that applies an entry passes it to the model.
    pub(crate) fn handed_out(&mut self, entry: &Entry) -> Result<(), Violation> {
        self.compared += 1;
        let fact = (entry.term, (entry.kind, entry.data.clone()));
        if let Some(known) = self.committed.get(&entry.index) {
            ensure!(*known == fact, "two entries were committed at {}", entry.index);
            return Ok(());
        }
        let decided = self.decided_term(entry.index);
        ensure!(
            decided == Some(entry.term),
            "{} of term {} is applied, but of term {decided:?} was committed",
            entry.index,
            entry.term
        );
        self.committed.insert(entry.index, fact);
        self.model.apply(entry);
        self.request_applied(entry)
    }

    /// The position of the last committed entry.
    pub(crate) fn decided(&self) -> Position {
        self.decided.last_key_value().map_or(Position::default(), |(index, (term, _))| Position {
            term: *term,
            index: *index,
        })
    }

    /// The committed entry at this index, if a member has applied it.
    pub(crate) fn committed(&self, index: Index) -> Option<Entry> {
        let (term, (kind, data)) = self.committed.get(&index)?.clone();
        Some(Entry { kind, term, index, data })
    }

    /// The last entry that the leader of this term has created.
    pub(crate) fn last_of(&self, term: Term) -> Option<Position> {
        let (index, _) = self.entries.keys().rfind(|(_, of)| *of == term)?;
        Some(Position { term, index: *index })
    }

    /// Whether the leader of this term has created a change of members that is not committed.
    fn has_pending_change(&self, term: Term) -> bool {
        let mut pending = self.entries.range((self.decided().index.next(), Term(0))..);
        pending.any(|((_, of), ((kind, _), _))| *of == term && *kind != EntryKind::Normal)
    }

    fn decided_term(&self, index: Index) -> Option<Term> {
        self.decided.get(&index).map(|(term, _)| *term)
    }
}
