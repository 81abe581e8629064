//! Creating and opening a log.

use std::path::{Path, PathBuf};

use home::{Fault, Home, Watermark, sync_recursively};
use raftlog::{Identity, Marker};
use units::{HardState, Index, Position, Term};

use crate::codec::{self, Generation};
use crate::contents::Contents;
use crate::store::{Group, Store};

const FILES: &str = "store";
const SYNCED: &str = "synced";
/// The number of the group that created the log.
const FIRST: u64 = 1;

/// The state of a log that was just created or opened.
pub(crate) struct Start<S> {
    pub(crate) identity: Identity,
    pub(crate) hard_state: HardState,
    pub(crate) marker: Marker,
    pub(crate) count: u64,
    pub(crate) contents: Contents,
    pub(crate) watermark: Watermark,
    pub(crate) store: S,
    /// The directory of the store.
    pub(crate) files: PathBuf,
    pub(crate) home: Home,
}

/// Creates an empty log.
pub(crate) fn create<S: Store>(
    directory: &Path,
    identity: Identity,
    options: &S::Options,
) -> Result<Start<S>, Fault> {
    let mut home = Home::open(directory, S::KIND)?;
    if home.current().is_some() {
        return Err(foreign(directory, "it already contains a log"));
    }
    let place = home.create_next()?;
    let files = place.path().join(FILES);
    let store = S::create(&files, options)?;
    let (generation, marker) = (Generation::default(), Marker::default());
    let puts = vec![
        (codec::IDENTITY.to_vec(), codec::identity(identity)),
        (codec::MARKER.to_vec(), codec::marker(generation, &marker)),
        (codec::COUNT.to_vec(), codec::count(FIRST)),
    ];
    store.write(Group { puts, gone: None })?;
    sync_recursively(&files)?;
    let watermark = Watermark::create(&place.path().join(SYNCED), FIRST)?;
    // This call makes the content valid, so everything in it must be durable before.
    home.advance()?;
    let contents = Contents::empty(generation, Position::default());
    let (hard_state, count) = (HardState::default(), FIRST);
    Ok(Start { identity, hard_state, marker, count, contents, watermark, store, files, home })
}

/// Opens a log and checks it.
pub(crate) fn open<S: Store>(directory: &Path, options: &S::Options) -> Result<Start<S>, Fault> {
    // `Home::open` would create a missing directory.
    if !Home::has_content(directory, S::KIND)? {
        return Err(foreign(directory, "it contains no log"));
    }
    let home = Home::open(directory, S::KIND)?;
    let Some(place) = home.current() else {
        return Err(foreign(directory, "it contains no log"));
    };
    let watermark = Watermark::open(&place.path().join(SYNCED))?;
    let files = place.path().join(FILES);
    let store = S::open(&files, options)?;
    let facts = Facts::read(&store, &files, &watermark)?;
    let contents = entries(&store, &files, &facts)?;
    let Facts { count, identity, marker, hard_state, .. } = facts;
    check(&contents, &marker, hard_state).map_err(|what| Fault::corrupt(&files, what))?;
    // Remove entries of earlier generations that an interrupted install left.
    let start = Index(0);
    store.remove(codec::key(Generation::default(), start)..codec::key(facts.generation, start))?;
    Ok(Start { identity, hard_state, marker, count, contents, watermark, store, files, home })
}

fn foreign(directory: &Path, what: &str) -> Fault {
    Fault::Foreign { directory: directory.display().to_string(), what: what.to_string() }
}

/// The data of a log, except its entries.
struct Facts {
    count: u64,
    identity: Identity,
    generation: Generation,
    marker: Marker,
    hard_state: HardState,
}

impl Facts {
    fn read(store: &impl Store, files: &Path, watermark: &Watermark) -> Result<Self, Fault> {
        let count = watermark.check(files, store.get(codec::COUNT)?.as_deref())?;
        let gone = |name: &[u8]| {
            let name = String::from_utf8_lossy(name);
            Fault::corrupt(files, format!("its record `{name}` is missing"))
        };
        let identity = fact(store, files, codec::IDENTITY, codec::parse_identity)?;
        let identity = identity.ok_or_else(|| gone(codec::IDENTITY))?;
        let marker = fact(store, files, codec::MARKER, codec::parse_marker)?;
        let (generation, marker) = marker.ok_or_else(|| gone(codec::MARKER))?;
        let hard_state = fact(store, files, codec::HARD_STATE, codec::parse_hard_state)?;
        let hard_state = hard_state.unwrap_or_default();
        Ok(Self { count, identity, generation, marker, hard_state })
    }
}

/// Reads the terms of the entries of the current generation. A later generation must not exist.
fn entries(store: &impl Store, files: &Path, facts: &Facts) -> Result<Contents, Fault> {
    let damaged = |what: String| Fault::corrupt(files, what);
    let mut contents = Contents::empty(facts.generation, facts.marker.position);
    let mut is_first = true;
    store.scan(&codec::key(facts.generation, Index(0)), &mut |key, value| {
        let Some((generation, index)) = codec::parse_key(key) else {
            return Err(damaged("it contains an unknown key".to_string()));
        };
        let Some(term) = codec::parse_term(value) else {
            return Err(damaged(format!("entry {index} cannot be decoded")));
        };
        if generation != facts.generation {
            let Generation(number) = generation;
            return Err(damaged(format!("entry {index} has the unknown generation {number}")));
        }
        if !is_first && index != contents.unwritten() {
            return Err(damaged(format!("entry {} is missing", contents.unwritten())));
        }
        contents.add_written(Position { term, index });
        is_first = false;
        Ok(())
    })?;
    Ok(contents)
}

/// Why the stored entries, marker and hard state do not form a log.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InconsistentRecords {
    #[error("entries {first} to {last} are missing")]
    EntriesMissing { first: Index, last: Index },
    #[error("entry {index} does not have the term {term} of its commit")]
    TermMismatch { index: Index, term: Term },
    #[error("the log ends at {last}, but entries up to {commit} were committed")]
    CommittedEntriesMissing { last: Index, commit: Index },
    #[error("the log ends at {last}, before its marker at {marker}")]
    EndsBeforeMarker { last: Index, marker: Index },
}

/// Checks the entries against the marker and the hard state.
fn check(
    contents: &Contents,
    marker: &Marker,
    hard_state: HardState,
) -> Result<(), InconsistentRecords> {
    let Position { term, index } = marker.position;
    let (first, last) = (contents.first(), contents.last().index);
    if first > index.next() {
        return Err(InconsistentRecords::EntriesMissing {
            first: index.next(),
            last: first.previous(),
        });
    }
    if last < index {
        return Err(InconsistentRecords::EndsBeforeMarker { last, marker: index });
    }
    if contents.term(index).is_some_and(|held| held != term) {
        return Err(InconsistentRecords::TermMismatch { index, term });
    }
    if hard_state.commit > last {
        let commit = hard_state.commit;
        return Err(InconsistentRecords::CommittedEntriesMissing { last, commit });
    }
    Ok(())
}

fn fact<T>(
    store: &impl Store,
    files: &Path,
    key: &[u8],
    parse: impl FnOnce(&[u8]) -> Option<T>,
) -> Result<Option<T>, Fault> {
    let Some(bytes) = store.get(key)? else { return Ok(None) };
    let name = String::from_utf8_lossy(key);
    let parsed = parse(&bytes);
    parsed.map(Some).ok_or_else(|| Fault::corrupt(files, format!("its record `{name}` is invalid")))
}
