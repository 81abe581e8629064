//! Reads, copies and hashes the Raft log of a stopped member.
//!
//! A restart needs the entries after the log's snapshot [`Marker`].

use raftlog::{Identity, LogReader, Marker, Opened, RaftLog, ReadError};
use units::{Entry, HardState, Index, Position};
use xxhash_rust::xxh3::Xxh3;

use crate::progress::ProgressFn;
use crate::{Error, Progress, Step};

/// The maximum size of the entries that are read into memory at once.
const CHUNK_BYTES: usize = 8 << 20;

/// The metadata and a hash of a Raft log, used to compare two logs. Entries up to the snapshot
/// marker are excluded even if they are still readable: only slow followers need them, and they can
/// receive a snapshot instead.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LogDigest {
    identity: Identity,
    hard_state: HardState,
    marker: Marker,
    last: Position,
    pub(crate) entries: u64,
    digest: u128,
}

impl LogDigest {
    pub(crate) fn read(opened_log: &Opened) -> Result<Self, Error> {
        let mut digest = Xxh3::new();
        let mut entries = 0;
        for_each_chunk(opened_log, opened_log.marker.position.index, &mut |chunk| {
            for entry in &chunk {
                digest_entry(&mut digest, entry);
                entries += 1;
            }
            Ok(())
        })?;
        Ok(Self {
            identity: opened_log.identity,
            hard_state: opened_log.hard_state,
            marker: opened_log.marker.clone(),
            last: opened_log.last,
            entries,
            digest: digest.digest128(),
        })
    }

    /// Copies one log to another, and syncs it. The destination must be empty, and belong to the
    /// same member.
    pub(crate) fn copy_entries(
        &self,
        from: &Opened,
        into: Opened,
        on_progress: ProgressFn<'_>,
    ) -> Result<(), Error> {
        let mut done = 0;
        copy(from, into, &self.marker, &mut |entry| {
            done += 1;
            on_progress(Progress { step: Step::MoveLog, done, total: Some(self.entries) });
            Ok(entry)
        })
    }
}

/// Durably writes the hard state and the entries after `marker` to an empty log. Each entry passes
/// through `translate`.
pub(crate) fn copy(
    from: &Opened,
    into: Opened,
    marker: &Marker,
    translate: &mut dyn FnMut(Entry) -> Result<Entry, Error>,
) -> Result<(), Error> {
    let mut log = into.log;
    initialize(&mut *log, from.hard_state, marker)?;
    for_each_chunk(from, marker.position.index, &mut |chunk| {
        let chunk: Result<Vec<_>, _> = chunk.into_iter().map(&mut *translate).collect();
        append_and_sync(&mut *log, &chunk?, None)
    })?;
    // The commit index is set last, because it must not exceed the log's last index.
    let commit = from.hard_state.commit.max(marker.position.index);
    append_and_sync(&mut *log, &[], Some(HardState { commit, ..from.hard_state }))
}

/// Writes the term and the vote to an empty log, and makes it start after `marker`.
pub(crate) fn initialize(
    log: &mut dyn RaftLog,
    state: HardState,
    marker: &Marker,
) -> Result<(), Error> {
    append_and_sync(log, &[], Some(HardState { commit: Index(0), ..state }))?;
    // A new log already has the default marker.
    if *marker != Marker::default() {
        log.install(marker)?;
    }
    Ok(())
}

fn append_and_sync(
    log: &mut dyn RaftLog,
    entries: &[Entry],
    hard_state: Option<HardState>,
) -> Result<(), Error> {
    log.append(entries, hard_state).and_then(|()| log.sync()).map_err(Error::Raftlog)
}

/// Passes all entries after an index to `visit`, in chunks.
pub(crate) fn for_each_chunk(
    opened_log: &Opened,
    after: Index,
    visit: &mut dyn FnMut(Vec<Entry>) -> Result<(), Error>,
) -> Result<(), Error> {
    let reader = opened_log.log.reader();
    let last = opened_log.last.index;
    let mut next = after.next();
    while next <= last {
        let chunk = read(&*reader, next, last)?;
        next = chunk.last().map_or(last, |entry| entry.index).next();
        visit(chunk)?;
    }
    Ok(())
}

/// Passes all entries after an index to `visit`, one by one.
pub(crate) fn for_each_entry(
    opened_log: &Opened,
    after: Index,
    visit: &mut dyn FnMut(Entry) -> Result<(), Error>,
) -> Result<(), Error> {
    for_each_chunk(opened_log, after, &mut |chunk| chunk.into_iter().try_for_each(&mut *visit))
}

/// Returns the term and index of the entry at `index`, which must not precede the log's marker.
pub(crate) fn position_at(opened_log: &Opened, index: Index) -> Position {
    let marker = opened_log.marker.position;
    // At the marker's index, use the marker's term: a snapshot may have superseded the stored
    // entry.
    let run = opened_log.runs.iter().rfind(|run| run.first <= index && marker.index < index);
    Position { term: run.map_or(marker.term, |run| run.term), index }
}

fn read(reader: &dyn LogReader, first: Index, last: Index) -> Result<Vec<Entry>, Error> {
    reader.read(first, last, CHUNK_BYTES).map_err(|error| match error {
        ReadError::Fault(fault) => Error::Raftlog(fault),
        unavailable @ (ReadError::Missing { .. } | ReadError::Trimmed { .. }) => {
            Error::DataDir(format!("entry {first} of the raft log cannot be read: {unavailable}"))
        }
    })
}

fn digest_entry(digest: &mut Xxh3, entry: &Entry) {
    digest.update(&[entry.kind as u8]);
    for number in [entry.term.0, entry.index.0, entry.data.len() as u64] {
        digest.update(&number.to_be_bytes());
    }
    digest.update(&entry.data);
}
