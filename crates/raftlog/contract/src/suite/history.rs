//! Random sequences of operations and crashes, compared with a model.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use units::{Entry, HardState, Index, Position};

use super::{Subject, contents, created, entries, entry, marker, opened, position};
use crate::{Fault, Marker, Opened, RaftLog, TermRun};

const HISTORIES: u64 = 100;
const STEPS: u64 = 80;

/// The log always shows the same entries as a simple list. After a crash it shows the entries that
/// the list had at some moment since the last sync.
pub fn random_histories_match_a_model<S: Subject>(subject: impl Fn() -> S) {
    for seed in 0..HISTORIES {
        let subject = subject();
        let mut history = History::new(created(&subject), seed);
        for _ in 0..STEPS {
            history.step(&subject);
        }
    }
}

struct History {
    /// `None` only while the log is being opened again.
    log: Option<Box<dyn RaftLog>>,
    random: fastrand::Rng,
    seed: u64,
    /// Whether the simulated power failure is scheduled or has happened.
    doomed: bool,
    /// The newest term used.
    term: u64,
    marker: Marker,
    /// The markers given to calls that the power failure interrupted. Any later start may find
    /// them.
    markers_given: Vec<Marker>,
    /// The states since the last sync. The first one is durable, and readers must see the last one.
    /// Each differs from its predecessor by one entry or by one install.
    moments: Vec<Moment>,
    /// The last synced hard state and all later ones, each with the index of its moment in
    /// `moments`.
    hard_states: Vec<(usize, HardState)>,
}

/// All entries since the last installed marker or since the beginning, including trimmed entries.
#[derive(Clone, Debug, Default)]
struct Moment {
    /// The index before the first entry.
    base: u64,
    entries: Vec<Entry>,
}

impl History {
    fn new(log: Box<dyn RaftLog>, seed: u64) -> Self {
        Self {
            log: Some(log),
            random: fastrand::Rng::with_seed(seed),
            seed,
            doomed: false,
            term: 1,
            marker: Marker::default(),
            markers_given: Vec::new(),
            moments: vec![Moment::default()],
            hard_states: vec![(0, HardState::default())],
        }
    }

    fn step(&mut self, subject: &impl Subject) {
        let done = match self.random.u64(..24) {
            0..=9 => self.append(),
            10..=14 => self.sync(),
            15 | 16 => self.trim(),
            17 => self.install(),
            18 | 19 => {
                self.start(subject, Ending::Crash);
                Ok(())
            }
            20 if !self.doomed => {
                self.start(subject, Ending::Stop);
                Ok(())
            }
            _ => {
                self.doomed |= subject.lose_power_after(self.random.u64(..12));
                Ok(())
            }
        };
        if let Err(fault) = done {
            assert!(self.doomed, "seed {}: {fault}", self.seed);
            self.start(subject, Ending::Crash);
        }
        self.compare();
    }

    fn append(&mut self) -> Result<(), Fault> {
        let (last, commit, kept) = (self.now().last(), self.hard_state().commit.0, self.kept());
        let truncates = last > kept && self.random.u64(..4) == 0;
        if truncates || self.random.u64(..10) == 0 {
            self.term += 1;
        }
        let first = if truncates { kept + 1 + self.random.u64(..last - kept) } else { last + 1 };
        let new = match self.random.u64(..5) {
            0 if !truncates => Vec::new(),
            _ => entries(self.term, first, first + self.random.u64(..12)),
        };
        for one in &new {
            let mut next = self.now().clone();
            next.entries.truncate(usize::try_from(one.index.0 - 1 - next.base).expect("few"));
            next.entries.push(one.clone());
            self.moments.push(next);
        }
        let hard_state = (self.random.u64(..3) > 0).then(|| {
            let commit = commit + self.random.u64(..self.now().last() - commit + 1);
            super::hard_state(self.term, commit)
        });
        self.hard_states.extend(hard_state.map(|state| (self.moments.len() - 1, state)));
        self.log().append(&new, hard_state)
    }

    fn sync(&mut self) -> Result<(), Fault> {
        self.log().sync()?;
        self.settle();
        Ok(())
    }

    /// Trims up to a committed entry, as a member does.
    fn trim(&mut self) -> Result<(), Fault> {
        let (from, commit) = (self.marker.position.index.0, self.hard_state().commit.0);
        if commit <= from {
            return Ok(());
        }
        // A member applies only entries that are durable, and trims only entries that it has
        // applied.
        self.sync()?;
        let index = from + 1 + self.random.u64(..commit - from);
        let term = self.now().term(index).expect("the model holds committed entries");
        self.markers_given.push(marker(term, index));
        self.log().trim(&marker(term, index))?;
        self.marker = marker(term, index);
        self.markers_given.clear();
        self.settle();
        Ok(())
    }

    /// Installs a marker above the commit index, sometimes also above the last entry.
    fn install(&mut self) -> Result<(), Fault> {
        let (last, newest, kept) = (self.now().last(), self.hard_state(), self.kept());
        let index = kept + 1 + self.random.u64(..last - kept + 20);
        self.term += 1;
        let marker = marker(self.term, index);
        self.markers_given.push(marker.clone());
        self.moments.push(Moment { base: index, entries: Vec::new() });
        let commit = Index(index);
        self.hard_states.push((self.moments.len() - 1, HardState { commit, ..newest }));
        self.log().install(&marker)?;
        self.marker = marker;
        self.markers_given.clear();
        self.settle();
        Ok(())
    }

    fn start(&mut self, subject: &impl Subject, ending: Ending) {
        let log = self.log.take().expect("a log was opened");
        match ending {
            Ending::Crash => subject.crash(log),
            Ending::Stop => drop(log),
        }
        self.doomed = false;
        let found = opened(subject);
        let (marker, commit) = (found.marker.position.index, found.hard_state.commit);
        assert!(marker <= commit, "seed {}: {marker} is not committed", self.seed);
        let moment = self.moment_of(&found);
        self.moments = vec![self.moments.swap_remove(moment)];
        self.hard_states = vec![(0, found.hard_state)];
        if found.marker != self.marker {
            let given = self.markers_given.contains(&found.marker);
            assert!(given, "seed {}: a marker that is not {:?}", self.seed, self.marker);
            self.marker = found.marker;
        }
        let now = self.moments[0].clone();
        let Position { term, index } = self.marker.position;
        assert!(now.base <= index.0 && index.0 <= now.last(), "seed {}", self.seed);
        let term = now.term(now.last()).unwrap_or(term.0);
        assert_eq!(found.last, position(term, now.last()), "seed {}", self.seed);
        let first = found.log.reader().bounds().0;
        assert_eq!(Some(found.runs), now.runs_from(first), "seed {}", self.seed);
        // If the power failed after the marker was written and before its commit index was, a later
        // start uses the marker once the commit index has reached it.
        self.markers_given.retain(|given| {
            let Position { term, index } = given.position;
            index > self.marker.position.index && now.term(index.0) == Some(term.0)
        });
        self.log = Some(found.log);
    }

    /// Finds the last moment since the sync that matches the opened log.
    fn moment_of(&self, found: &Opened) -> usize {
        let reader = found.log.reader();
        let ((first, last), left) = (reader.bounds(), contents(&*reader));
        let known = self.hard_states.iter().find(|(_, state)| *state == found.hard_state);
        let Some((since, _)) = known else {
            panic!("seed {}: no such hard state: {:?}", self.seed, found.hard_state);
        };
        let same = |moment: &Moment| {
            moment.last() == last.0 && moment.entries_from(first) == Some(&left[..])
        };
        match self.moments.iter().rposition(same) {
            Some(moment) if moment >= *since => moment,
            Some(_) => panic!("seed {}: a hard state is shown before its entries", self.seed),
            None => panic!("seed {}: the log was never {left:?}", self.seed),
        }
    }

    fn compare(&self) {
        let reader = self.log.as_ref().expect("a log was opened").reader();
        let (first, last) = reader.bounds();
        assert!(first <= self.marker.position.index.next(), "seed {}", self.seed);
        assert_eq!(last, Index(self.now().last()), "seed {}", self.seed);
        if first > last {
            return;
        }
        match reader.read(first, last, super::EVERYTHING) {
            Ok(left) => assert_eq!(Some(&left[..]), self.now().entries_from(first)),
            Err(error) => assert!(self.doomed, "seed {}: {error}", self.seed),
        }
    }

    /// Records that everything appended is durable.
    fn settle(&mut self) {
        self.moments.drain(..self.moments.len() - 1);
        self.hard_states = vec![(0, self.hard_state())];
    }

    /// The highest index known to be committed. A marker's entry is committed, even if the log has
    /// lost the commit index that said so.
    fn kept(&self) -> u64 {
        let given = self.markers_given.iter().map(|marker| marker.position.index.0).max();
        given.unwrap_or_default().max(self.hard_state().commit.0)
    }

    fn log(&mut self) -> &mut dyn RaftLog {
        &mut **self.log.as_mut().expect("a log was opened")
    }

    fn now(&self) -> &Moment {
        self.moments.last().expect("there is always a moment")
    }

    fn hard_state(&self) -> HardState {
        self.hard_states.last().expect("there is always a hard state").1
    }
}

impl Moment {
    fn last(&self) -> u64 {
        self.base + self.entries.len() as u64
    }

    fn term(&self, index: u64) -> Option<u64> {
        let place = index.checked_sub(self.base + 1)?;
        Some(self.entries.get(usize::try_from(place).ok()?)?.term.0)
    }

    /// Returns `None` if `first` lies before the last install.
    fn entries_from(&self, first: Index) -> Option<&[Entry]> {
        let skipped = first.0.checked_sub(self.base + 1)?;
        self.entries.get(usize::try_from(skipped).ok()?..)
    }

    fn runs_from(&self, first: Index) -> Option<Vec<TermRun>> {
        let mut runs: Vec<TermRun> = Vec::new();
        for one in self.entries_from(first)? {
            assert_eq!(*one, entry(one.term.0, one.index.0), "the model holds appended entries");
            if runs.last().is_none_or(|run| run.term != one.term) {
                runs.push(TermRun { first: one.index, term: one.term });
            }
        }
        Some(runs)
    }
}

#[derive(Clone, Copy)]
enum Ending {
    Crash,
    Stop,
}
