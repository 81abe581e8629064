//! A model-based test: runs random sequences of log operations and crashes, and compares the log
//! with a simple list of entries.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use units::{Entry, HardState, Index, Position};

use super::{Subject, create_log, entries, entry, marker, open_log, position, read_all_entries};
use crate::{Fault, Marker, Opened, RaftLog, TermRun};

const SEEDS: u64 = 100;
const STEPS: u64 = 80;

/// The log always returns the same entries as the model. After a crash, it returns the entries that
/// the model had at some point since the last sync.
pub fn random_histories_match_a_model<S: Subject>(subject: impl Fn() -> S) {
    for seed in 0..SEEDS {
        let subject = subject();
        let mut test = ModelTest::new(create_log(&subject), seed);
        for _ in 0..STEPS {
            test.step(&subject);
        }
    }
}

/// One run of the test: the log under test, and the model that it must match.
struct ModelTest {
    /// `None` only while the log is being reopened.
    log: Option<Box<dyn RaftLog>>,
    random: fastrand::Rng,
    seed: u64,
    /// Whether the simulated power failure is scheduled or has happened.
    is_power_cut_armed: bool,
    /// The newest term used.
    term: u64,
    marker: Marker,
    /// The markers of trims and installs that a power failure interrupted. They may have reached
    /// the disk, so the log may report one of them after any later restart.
    unconfirmed_markers: Vec<Marker>,
    /// The model's states since the last sync. The first one is durable, and readers must see the
    /// last one. Each differs from its predecessor by one entry or by one install.
    states: Vec<ModelLogState>,
    /// The last synced hard state and all later ones, each paired with the index into `states` of
    /// the state in which it was appended.
    hard_states: Vec<(usize, HardState)>,
}

/// One state of the model: all entries since the last install or, if there was none, since the log
/// was created. Trimmed entries are included.
#[derive(Clone, Debug, Default)]
struct ModelLogState {
    /// The index before the first entry.
    base: u64,
    entries: Vec<Entry>,
}

impl ModelTest {
    fn new(log: Box<dyn RaftLog>, seed: u64) -> Self {
        Self {
            log: Some(log),
            random: fastrand::Rng::with_seed(seed),
            seed,
            is_power_cut_armed: false,
            term: 1,
            marker: Marker::default(),
            unconfirmed_markers: Vec::new(),
            states: vec![ModelLogState::default()],
            hard_states: vec![(0, HardState::default())],
        }
    }

    /// Runs one random operation, and compares the log with the model.
    fn step(&mut self, subject: &impl Subject) {
        let result = match self.random.u64(..24) {
            0..=9 => self.append(),
            10..=14 => self.sync(),
            15 | 16 => self.trim(),
            17 => self.install(),
            18 | 19 => {
                self.restart(subject, ShutdownKind::Crash);
                Ok(())
            }
            20 if !self.is_power_cut_armed => {
                self.restart(subject, ShutdownKind::Clean);
                Ok(())
            }
            _ => {
                self.is_power_cut_armed |= subject.lose_power_after(self.random.u64(..12));
                Ok(())
            }
        };
        if let Err(fault) = result {
            assert!(self.is_power_cut_armed, "seed {}: {fault}", self.seed);
            self.restart(subject, ShutdownKind::Crash);
        }
        self.assert_matches_model();
    }

    fn append(&mut self) -> Result<(), Fault> {
        let last = self.current().last();
        let commit = self.hard_state().commit.0;
        let floor = self.commit_floor();
        let truncates = last > floor && self.random.u64(..4) == 0;
        if truncates || self.random.u64(..10) == 0 {
            self.term += 1;
        }
        let first = if truncates { floor + 1 + self.random.u64(..last - floor) } else { last + 1 };
        let appended = match self.random.u64(..5) {
            0 if !truncates => Vec::new(),
            _ => entries(self.term, first, first + self.random.u64(..12)),
        };
        for item in &appended {
            let mut next = self.current().clone();
            next.entries.truncate(usize::try_from(item.index.0 - 1 - next.base).expect("fits"));
            next.entries.push(item.clone());
            self.states.push(next);
        }
        let hard_state = (self.random.u64(..3) > 0).then(|| {
            let commit = commit + self.random.u64(..self.current().last() - commit + 1);
            super::hard_state(self.term, commit)
        });
        self.hard_states.extend(hard_state.map(|state| (self.states.len() - 1, state)));
        self.log().append(&appended, hard_state)
    }

    fn sync(&mut self) -> Result<(), Fault> {
        self.log().sync()?;
        self.mark_synced();
        Ok(())
    }

    /// Trims up to a committed entry, as a member does.
    fn trim(&mut self) -> Result<(), Fault> {
        let from = self.marker.position.index.0;
        let commit = self.hard_state().commit.0;
        if commit <= from {
            return Ok(());
        }
        // A member applies only entries that are durable, and trims only entries that it has
        // applied.
        self.sync()?;
        let index = from + 1 + self.random.u64(..commit - from);
        let term = self.current().term(index).expect("committed entries are in the model");
        self.unconfirmed_markers.push(marker(term, index));
        self.log().trim(&marker(term, index))?;
        self.marker = marker(term, index);
        self.unconfirmed_markers.clear();
        self.mark_synced();
        Ok(())
    }

    /// Installs a marker above the commit index, sometimes also above the last entry.
    fn install(&mut self) -> Result<(), Fault> {
        let last = self.current().last();
        let newest = self.hard_state();
        let floor = self.commit_floor();
        let index = floor + 1 + self.random.u64(..last - floor + 20);
        self.term += 1;
        let marker = marker(self.term, index);
        self.unconfirmed_markers.push(marker.clone());
        self.states.push(ModelLogState { base: index, entries: Vec::new() });
        let commit = Index(index);
        self.hard_states.push((self.states.len() - 1, HardState { commit, ..newest }));
        self.log().install(&marker)?;
        self.marker = marker;
        self.unconfirmed_markers.clear();
        self.mark_synced();
        Ok(())
    }

    /// Closes and reopens the log, checks what it recovered, and resets the model to that state.
    fn restart(&mut self, subject: &impl Subject, shutdown: ShutdownKind) {
        let log = self.log.take().expect("the log is open");
        match shutdown {
            ShutdownKind::Crash => subject.crash(log),
            ShutdownKind::Clean => drop(log),
        }
        self.is_power_cut_armed = false;
        let reopened = open_log(subject);
        let marker = reopened.marker.position.index;
        let commit = reopened.hard_state.commit;
        assert!(marker <= commit, "seed {}: {marker} is not committed", self.seed);
        let state_index = self.matching_state(&reopened);
        self.states = vec![self.states.swap_remove(state_index)];
        self.hard_states = vec![(0, reopened.hard_state)];
        if reopened.marker != self.marker {
            let is_unconfirmed = self.unconfirmed_markers.contains(&reopened.marker);
            assert!(is_unconfirmed, "seed {}: expected the marker {:?}", self.seed, self.marker);
            self.marker = reopened.marker;
        }
        let expected = self.states[0].clone();
        let Position { term, index } = self.marker.position;
        assert!(expected.base <= index.0 && index.0 <= expected.last(), "seed {}", self.seed);
        let term = expected.term(expected.last()).unwrap_or(term.0);
        assert_eq!(reopened.last, position(term, expected.last()), "seed {}", self.seed);
        let first = reopened.log.reader().bounds().0;
        assert_eq!(Some(reopened.runs), expected.runs_from(first), "seed {}", self.seed);
        // The power may have failed after a marker was written, but before its commit index was. A
        // later restart then uses that marker once the commit index has reached it.
        self.unconfirmed_markers.retain(|is_unconfirmed| {
            let Position { term, index } = is_unconfirmed.position;
            index > self.marker.position.index && expected.term(index.0) == Some(term.0)
        });
        self.log = Some(reopened.log);
    }

    /// Returns the index into `states` of the newest state that matches the reopened log.
    fn matching_state(&self, reopened: &Opened) -> usize {
        let reader = reopened.log.reader();
        let (first, last) = reader.bounds();
        let actual = read_all_entries(&*reader);
        let matching_hard_state =
            self.hard_states.iter().find(|(_, state)| *state == reopened.hard_state);
        let Some((appended_at, _)) = matching_hard_state else {
            panic!("seed {}: unexpected hard state {:?}", self.seed, reopened.hard_state);
        };
        let matches_log = |model_state: &ModelLogState| {
            model_state.last() == last.0 && model_state.entries_from(first) == Some(&actual[..])
        };
        match self.states.iter().rposition(matches_log) {
            Some(model_state) if model_state >= *appended_at => model_state,
            Some(_) => panic!("seed {}: the hard state survived without its entries", self.seed),
            None => panic!("seed {}: no model state matches {actual:?}", self.seed),
        }
    }

    fn assert_matches_model(&self) {
        let reader = self.log.as_ref().expect("the log is open").reader();
        let (first, last) = reader.bounds();
        assert!(first <= self.marker.position.index.next(), "seed {}", self.seed);
        assert_eq!(last, Index(self.current().last()), "seed {}", self.seed);
        if first > last {
            return;
        }
        match reader.read(first, last, super::NO_SIZE_LIMIT) {
            Ok(actual) => assert_eq!(Some(&actual[..]), self.current().entries_from(first)),
            Err(error) => assert!(self.is_power_cut_armed, "seed {}: {error}", self.seed),
        }
    }

    /// Records that everything appended is durable.
    fn mark_synced(&mut self) {
        self.states.drain(..self.states.len() - 1);
        self.hard_states = vec![(0, self.hard_state())];
    }

    /// Returns the highest index known to be committed. A marker's entry is committed, even if the
    /// log has lost the hard state with that commit index.
    fn commit_floor(&self) -> u64 {
        let unconfirmed =
            self.unconfirmed_markers.iter().map(|marker| marker.position.index.0).max();
        unconfirmed.unwrap_or_default().max(self.hard_state().commit.0)
    }

    fn log(&mut self) -> &mut dyn RaftLog {
        &mut **self.log.as_mut().expect("the log is open")
    }

    fn current(&self) -> &ModelLogState {
        self.states.last().expect("`states` is never empty")
    }

    fn hard_state(&self) -> HardState {
        self.hard_states.last().expect("`hard_states` is never empty").1
    }
}

impl ModelLogState {
    fn last(&self) -> u64 {
        self.base + self.entries.len() as u64
    }

    fn term(&self, index: u64) -> Option<u64> {
        let slot = index.checked_sub(self.base + 1)?;
        Some(self.entries.get(usize::try_from(slot).ok()?)?.term.0)
    }

    /// Returns the entries from index `first` on, or `None` if the last install discarded `first`.
    fn entries_from(&self, first: Index) -> Option<&[Entry]> {
        let skipped = first.0.checked_sub(self.base + 1)?;
        self.entries.get(usize::try_from(skipped).ok()?..)
    }

    fn runs_from(&self, first: Index) -> Option<Vec<TermRun>> {
        let mut runs: Vec<TermRun> = Vec::new();
        for item in self.entries_from(first)? {
            assert_eq!(*item, entry(item.term.0, item.index.0), "the model has a wrong entry");
            if runs.last().is_none_or(|run| run.term != item.term) {
                runs.push(TermRun { first: item.index, term: item.term });
            }
        }
        Some(runs)
    }
}

#[derive(Clone, Copy)]
enum ShutdownKind {
    Crash,
    Clean,
}
