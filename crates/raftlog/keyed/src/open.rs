//! Creates a Raft log in a key-value store, or opens an existing one and checks its consistency.

use std::path::{Path, PathBuf};

use home::{Fault, StorageDir, Watermark, sync_recursively};
use raftlog::{Identity, Marker};
use units::{HardState, Index, Position, Term};

use crate::codec::{self, LogGeneration};
use crate::state::KeyedLogState;
use crate::store::{KeyValueStore, WriteGroup};

const STORE_DIR: &str = "store";
const WATERMARK_FILE: &str = "synced";
/// The number of the group (atomic write) that creates the log.
const FIRST_GROUP: u64 = 1;

/// The state of a log that was just created or opened.
pub(crate) struct LoadedLog<S> {
    pub(crate) identity: Identity,
    pub(crate) hard_state: HardState,
    pub(crate) marker: Marker,
    pub(crate) group_count: u64,
    pub(crate) state: KeyedLogState,
    pub(crate) watermark: Watermark,
    pub(crate) store: S,
    /// The directory of the store.
    pub(crate) store_dir: PathBuf,
    /// The log's directory, which stays locked until this value is dropped.
    pub(crate) storage_dir: StorageDir,
}

/// Creates an empty log.
pub(crate) fn create<S: KeyValueStore>(
    directory: &Path,
    identity: Identity,
    options: &S::Options,
) -> Result<LoadedLog<S>, Fault> {
    let mut storage_dir = StorageDir::open(directory, S::KIND)?;
    if storage_dir.current().is_some() {
        return Err(foreign_fault(directory, "it already contains a log"));
    }
    let content_dir = storage_dir.create_next()?;
    let store_dir = content_dir.path().join(STORE_DIR);
    let store = S::create(&store_dir, options)?;
    let generation = LogGeneration::default();
    let marker = Marker::default();
    let puts = vec![
        (codec::IDENTITY_KEY.to_vec(), codec::encode_identity(identity)),
        (codec::MARKER_KEY.to_vec(), codec::encode_marker(generation, &marker)),
        (codec::GROUP_COUNT_KEY.to_vec(), codec::encode_count(FIRST_GROUP)),
    ];
    store.write(WriteGroup { puts, deleted: None })?;
    sync_recursively(&store_dir)?;
    let watermark = Watermark::create(&content_dir.path().join(WATERMARK_FILE), FIRST_GROUP)?;
    // This marks the log as complete, so everything in it must already be durable.
    storage_dir.advance()?;
    let state = KeyedLogState::empty(generation, Position::default());
    let hard_state = HardState::default();
    let group_count = FIRST_GROUP;
    Ok(LoadedLog {
        identity,
        hard_state,
        marker,
        group_count,
        state,
        watermark,
        store,
        store_dir,
        storage_dir,
    })
}

/// Opens a log, and checks it for lost or inconsistent data.
pub(crate) fn open<S: KeyValueStore>(
    directory: &Path,
    options: &S::Options,
) -> Result<LoadedLog<S>, Fault> {
    // Check first, because `StorageDir::open` would create a missing directory.
    if !StorageDir::has_content(directory, S::KIND)? {
        return Err(foreign_fault(directory, "it contains no log"));
    }
    let storage_dir = StorageDir::open(directory, S::KIND)?;
    let Some(content_dir) = storage_dir.current() else {
        return Err(foreign_fault(directory, "it contains no log"));
    };
    let watermark = Watermark::open(&content_dir.path().join(WATERMARK_FILE))?;
    let store_dir = content_dir.path().join(STORE_DIR);
    let store = S::open(&store_dir, options)?;
    let metadata = LogMetadata::read(&store, &store_dir, &watermark)?;
    let state = load_terms(&store, &store_dir, &metadata)?;
    let LogMetadata { group_count, identity, marker, hard_state, .. } = metadata;
    check_consistency(&state, &marker, hard_state)
        .map_err(|reason| Fault::corrupt(&store_dir, reason))?;
    // Delete any entries of earlier generations that an interrupted install left behind.
    let start = Index(0);
    store.remove(
        codec::entry_key(LogGeneration::default(), start)
            ..codec::entry_key(metadata.generation, start),
    )?;
    Ok(LoadedLog {
        identity,
        hard_state,
        marker,
        group_count,
        state,
        watermark,
        store,
        store_dir,
        storage_dir,
    })
}

fn foreign_fault(directory: &Path, reason: &str) -> Fault {
    Fault::Foreign { directory: directory.display().to_string(), what: reason.to_string() }
}

/// Everything that a log stores apart from its entries.
struct LogMetadata {
    group_count: u64,
    identity: Identity,
    generation: LogGeneration,
    marker: Marker,
    hard_state: HardState,
}

impl LogMetadata {
    fn read(
        store: &impl KeyValueStore,
        store_dir: &Path,
        watermark: &Watermark,
    ) -> Result<Self, Fault> {
        let group_count =
            watermark.check(store_dir, store.get(codec::GROUP_COUNT_KEY)?.as_deref())?;
        let missing_key_fault = |name: &[u8]| {
            let name = String::from_utf8_lossy(name);
            Fault::corrupt(store_dir, format!("its record `{name}` is missing"))
        };
        let identity = read_metadata(store, store_dir, codec::IDENTITY_KEY, codec::parse_identity)?;
        let identity = identity.ok_or_else(|| missing_key_fault(codec::IDENTITY_KEY))?;
        let marker = read_metadata(store, store_dir, codec::MARKER_KEY, codec::parse_marker)?;
        let (generation, marker) = marker.ok_or_else(|| missing_key_fault(codec::MARKER_KEY))?;
        let hard_state =
            read_metadata(store, store_dir, codec::HARD_STATE_KEY, codec::parse_hard_state)?;
        let hard_state = hard_state.unwrap_or_default();
        Ok(Self { group_count, identity, generation, marker, hard_state })
    }
}

/// Scans the entries of the current generation (those since the last snapshot install), and
/// collects their terms. Fails on a gap, or on an entry of a later generation.
fn load_terms(
    store: &impl KeyValueStore,
    store_dir: &Path,
    metadata: &LogMetadata,
) -> Result<KeyedLogState, Fault> {
    let corrupt = |reason: String| Fault::corrupt(store_dir, reason);
    let mut state = KeyedLogState::empty(metadata.generation, metadata.marker.position);
    let mut is_first = true;
    store.scan(&codec::entry_key(metadata.generation, Index(0)), &mut |key, value| {
        let Some((generation, index)) = codec::parse_key(key) else {
            return Err(corrupt("it contains an unknown key".to_string()));
        };
        let Some(term) = codec::parse_term(value) else {
            return Err(corrupt(format!("entry {index} cannot be decoded")));
        };
        if generation != metadata.generation {
            let LogGeneration(number) = generation;
            return Err(corrupt(format!("entry {index} has the unknown generation {number}")));
        }
        if !is_first && index != state.first_unwritten() {
            return Err(corrupt(format!("entry {} is missing", state.first_unwritten())));
        }
        state.add_written(Position { term, index });
        is_first = false;
        Ok(())
    })?;
    Ok(state)
}

/// An inconsistency between the stored entries, the marker and the hard state.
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
fn check_consistency(
    state: &KeyedLogState,
    marker: &Marker,
    hard_state: HardState,
) -> Result<(), InconsistentRecords> {
    let Position { term, index } = marker.position;
    let first = state.first();
    let last = state.last().index;
    if first > index.next() {
        return Err(InconsistentRecords::EntriesMissing {
            first: index.next(),
            last: first.previous(),
        });
    }
    if last < index {
        return Err(InconsistentRecords::EndsBeforeMarker { last, marker: index });
    }
    if state.term(index).is_some_and(|stored_term| stored_term != term) {
        return Err(InconsistentRecords::TermMismatch { index, term });
    }
    if hard_state.commit > last {
        let commit = hard_state.commit;
        return Err(InconsistentRecords::CommittedEntriesMissing { last, commit });
    }
    Ok(())
}

/// Reads and parses the value of a metadata key. Returns `None` if the key does not exist.
fn read_metadata<T>(
    store: &impl KeyValueStore,
    store_dir: &Path,
    key: &[u8],
    parse: impl FnOnce(&[u8]) -> Option<T>,
) -> Result<Option<T>, Fault> {
    let Some(bytes) = store.get(key)? else { return Ok(None) };
    let name = String::from_utf8_lossy(key);
    let parsed = parse(&bytes);
    parsed
        .map(Some)
        .ok_or_else(|| Fault::corrupt(store_dir, format!("its record `{name}` is invalid")))
}
