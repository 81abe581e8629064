//! The tests that every Raft log implementation must pass. An implementation runs them with a few
//! lines:
//!
//! ```text
//! struct Subject(TempDir);
//! impl raftlog::suite::Subject for Subject { fn create ..  fn open ..  fn crash .. }
//! raftlog::suite!(Subject(tempdir().unwrap()));
//! ```
//!
//! Implement [`Subject`] to tell the tests how to create, reopen and crash the log. The log under
//! test should use small size limits, so that the tests trigger events that are rare in production.

mod crashes;
mod entries;
mod history;
mod markers;
mod readers;

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use units::{ClusterId, ConfState, Entry, EntryKind, HardState, Index, NodeId, Position, Term};

use crate::{Fault, Identity, LogReader, Marker, Opened, RaftLog};

pub use crashes::{a_crash_leaves_a_prefix, a_second_opener_is_refused, hard_states_survive};
pub use entries::{
    a_new_log_is_empty, an_append_truncates, big_entries_are_kept, entries_are_found_again,
    terms_are_known_after_a_start,
};
pub use history::random_histories_match_a_model;
pub use markers::{
    a_trim_is_durable, a_trim_keeps_what_follows, an_install_forgets_everything,
    an_install_is_durable, an_old_marker_changes_nothing,
};
pub use readers::{readers_run_beside_the_owner, reads_stay_within_their_bounds};

/// A log implementation under test, together with its storage location.
pub trait Subject {
    /// Creates a log in the empty storage location.
    ///
    /// # Errors
    ///
    /// Returns the implementation's error.
    fn create(&self, identity: Identity) -> Result<Opened, Fault>;

    /// Reopens the existing log.
    ///
    /// # Errors
    ///
    /// Returns the implementation's error.
    fn open(&self) -> Result<Opened, Fault>;

    /// Drops the log as a crash would: unsynced data may be lost.
    fn crash(&self, log: Box<dyn RaftLog>);

    /// Cuts the power to the log's disk after `calls` more file operations that change or sync
    /// something. The running log operation then returns a fault, and so do all later ones until
    /// [`Subject::crash`]. Returns `false` if the disk cannot simulate this.
    fn lose_power_after(&self, _calls: u64) -> bool {
        false
    }
}

/// Runs every test of the suite. The expression creates a new, empty [`Subject`] for each test.
#[macro_export]
macro_rules! suite {
    ($subject:expr) => {
        $crate::suite!($subject;
            a_crash_leaves_a_prefix
            a_new_log_is_empty
            a_second_opener_is_refused
            a_trim_is_durable
            a_trim_keeps_what_follows
            an_append_truncates
            an_install_forgets_everything
            an_install_is_durable
            an_old_marker_changes_nothing
            big_entries_are_kept
            entries_are_found_again
            hard_states_survive
            random_histories_match_a_model
            readers_run_beside_the_owner
            reads_stay_within_their_bounds
            terms_are_known_after_a_start
        );
    };
    ($subject:expr; $($test:ident)*) => {
        $(#[test]
        fn $test() {
            $crate::suite::$test(|| $subject);
        })*
    };
}

const IDENTITY: Identity = Identity { node: NodeId(0x8e9e_05c5_2164_694d), cluster: ClusterId(7) };

/// More bytes than any test writes.
const NO_SIZE_LIMIT: usize = usize::MAX;

fn create_log(subject: &impl Subject) -> Box<dyn RaftLog> {
    let opened = subject.create(IDENTITY).expect("failed to create the log");
    assert_eq!(opened.identity, IDENTITY, "the new log has the wrong identity");
    opened.log
}

fn open_log(subject: &impl Subject) -> Opened {
    let opened = subject.open().expect("failed to reopen the log");
    assert_eq!(opened.identity, IDENTITY, "the reopened log has the wrong identity");
    opened
}

/// Appends the entries and the hard state, and syncs the log.
#[track_caller]
fn append_and_sync(log: &mut dyn RaftLog, entries: &[Entry], hard_state: Option<HardState>) {
    log.append(entries, hard_state).expect("appends");
    log.sync().expect("syncs");
}

/// Returns the entries `first..=last` of one term. Their data depends only on the index and the
/// term.
fn entries(term: u64, first: u64, last: u64) -> Vec<Entry> {
    (first..=last).map(|index| entry(term, index)).collect()
}

fn entry(term: u64, index: u64) -> Entry {
    let length = usize::try_from(index * 7 % 60).expect("the length is below 60");
    let data = match length {
        0 => Bytes::new(),
        _ => Bytes::from(vec![u8::try_from(term * 31 % 251).expect("fits in a byte"); length]),
    };
    let kind = match index % 11 {
        3 if length > 0 => EntryKind::ConfChange,
        _ => EntryKind::Normal,
    };
    Entry { kind, term: Term(term), index: Index(index), data }
}

fn hard_state(term: u64, commit: u64) -> HardState {
    HardState { term: Term(term), vote: Some(NodeId(term + 1)), commit: Index(commit) }
}

fn position(term: u64, index: u64) -> Position {
    Position { term: Term(term), index: Index(index) }
}

fn marker(term: u64, index: u64) -> Marker {
    let conf_state = ConfState {
        voters: vec![NodeId(1), NodeId(index + 1)],
        learners: vec![NodeId(u64::MAX)],
        ..ConfState::default()
    };
    Marker { position: position(term, index), conf_state }
}

/// Returns all readable entries.
fn read_all_entries(reader: &dyn LogReader) -> Vec<Entry> {
    let (first, last) = reader.bounds();
    if first > last {
        return Vec::new();
    }
    reader.read(first, last, NO_SIZE_LIMIT).expect("entries within the bounds can be read")
}
