//! Tests `Log` against a simple model: a list with the term of each entry.

extern crate std;

use std::vec;
use std::vec::Vec;

use crate::TermRun;
use bytes::Bytes;
use units::{Entry, EntryKind, Index, Position, Term};

use super::{Log, fitting, weight};

/// The term of each entry, starting with the entry at index `head`.
struct Model {
    head: u64,
    terms: Vec<u64>,
}

impl Model {
    fn last(&self) -> u64 {
        self.head + self.terms.len() as u64 - 1
    }

    fn term(&self, index: u64) -> Option<Term> {
        let offset = usize::try_from(index.checked_sub(self.head)?).ok()?;
        self.terms.get(offset).copied().map(Term)
    }
}

fn entry(index: u64, term: u64) -> Entry {
    let data = Bytes::from(vec![0; (index % 5) as usize]);
    Entry { kind: EntryKind::Normal, term: Term(term), index: Index(index), data }
}

fn position(index: u64, term: u64) -> Position {
    Position { term: Term(term), index: Index(index) }
}

fn assert_matches_model(log: &Log, model: &Model) {
    assert_eq!(log.last().index.0, model.last());
    assert_eq!(Some(log.last().term), model.term(model.last()));
    for index in 0..model.last() + 3 {
        assert_eq!(log.term(Index(index)), model.term(index), "term at {index}");
        for term in 0..8 {
            let matches = model.term(index) == Some(Term(term));
            assert_eq!(log.matches(position(index, term)), matches);
            let below = |at: &u64| model.term(*at).is_some_and(|found| found <= Term(term));
            let expected = (model.head..=index.min(model.last())).rev().find(below);
            let found = log.not_above(position(index, term));
            assert_eq!(found.index.0, expected.unwrap_or(model.head), "{index}@{term}");
            assert_eq!(Some(found.term), model.term(found.index.0));
        }
    }
    let first = log.cache_first();
    let cached: Vec<_> = log.cached(first, log.last().index).cloned().collect();
    let bytes: usize = cached.iter().map(weight).sum();
    assert_eq!(log.cached_bytes, bytes);
    for (offset, found) in cached.iter().enumerate() {
        assert_eq!(found.index.0, first.0 + offset as u64);
        assert_eq!(Some(found.term), model.term(found.index.0));
    }
}

#[test]
fn terms_always_match_a_simple_list() {
    for seed in 1..200_u64 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut log = Log::new(Position::default(), Vec::new(), Position::default());
        let mut model = Model { head: 0, terms: vec![0] };
        for _ in 0..60 {
            match random.u64(..8) {
                0 => {
                    let keep = model.head + random.u64(..model.terms.len() as u64);
                    log.truncate(Index(keep));
                    model.terms.truncate((keep - model.head) as usize + 1);
                }
                1 => {
                    let head = model.head + random.u64(..model.terms.len() as u64);
                    log.trim(Index(head));
                    model.terms.drain(..(head - model.head) as usize);
                    model.head = head;
                }
                2 => log.evict(Index(model.last()), random.usize(..400)),
                _ => {
                    let term = model.terms[model.terms.len() - 1].max(1) + random.u64(..6) / 5;
                    log.push(entry(model.last() + 1, term));
                    model.terms.push(term);
                }
            }
            assert_matches_model(&log, &model);
        }
    }
}

#[test]
fn a_log_from_disk_knows_its_terms() {
    let runs =
        [(4, 2), (6, 5)].map(|(first, term)| TermRun { first: Index(first), term: Term(term) });
    let log = Log::new(position(3, 1), runs.to_vec(), position(7, 5));
    assert_matches_model(&log, &Model { head: 3, terms: vec![1, 2, 2, 5, 5] });
    assert_eq!(log.cache_first(), Index(8));
}

#[test]
fn entries_replaced_during_a_read_are_discarded() {
    let mut log = Log::new(Position::default(), Vec::new(), Position::default());
    for (index, term) in [(1, 1), (2, 1), (3, 3)] {
        log.push(entry(index, term));
    }
    let read = [entry(1, 1), entry(2, 1), entry(3, 2)];
    assert_eq!(log.still_valid(Index(1), &read).len(), 2);
    assert_eq!(log.still_valid(Index(2), &read[1..]).len(), 1);
    assert!(log.still_valid(Index(2), &read).is_empty(), "they begin elsewhere");
}

#[test]
fn a_batch_contains_at_least_one_entry() {
    let entries: Vec<_> = (1..=4).map(|index| entry(index, 1)).collect();
    let (taken, bytes) = fitting(entries.iter(), 1);
    assert_eq!((taken.len(), bytes), (1, weight(&entries[0])));
    let two = weight(&entries[0]) + weight(&entries[1]);
    assert_eq!(fitting(entries.iter(), two).1, two);
    assert_eq!(fitting(entries.iter(), two + 1).0.len(), 2);
    assert!(fitting([].iter(), 9).0.is_empty());
}
