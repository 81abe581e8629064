//! A simulated member's storage engine, and the state that its state machine has published to
//! readers. Reads, snapshots and injected corruption go through this module.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::time::Duration;

use backend::{Backend, Direction, Fault, MemBackend, MemDisk, Projection, Step, Table, View};
use bytes::Bytes;
use raftlog::Marker;
use state::auth::{Access, Caller};
use state::permit::{self, LeasePermit};
use state::{Level, Published, Refusal, StateExport, TABLES};
use units::{Index, LeaseId, NodeId, Revision};
use watch::{PendingResponse, ReadOutcome, ReadRequest, Response};

use crate::checks::real_time::ReadPoint;
use crate::disk::Disk;
use crate::engine::Engine;
use crate::model::{RevisionRange, TTL_MIN_S};
use crate::parameters::Parameters;
use crate::stop::{MemberStop, or_stop};
use crate::tally::TraceHasher;
use crate::workload::{Query, QueryResponse};

/// All records of an engine, as they are sent to a peer.
pub(crate) type Records = Arc<Vec<(Table, Bytes, Bytes)>>;

/// A member's engine and its last published state. The state machine itself belongs to the
/// pipeline.
pub(crate) struct MemberStore {
    config: state::Config,
    /// The state machine writes a batch when its pending changes use this much memory.
    batch_bytes_max: NonZeroUsize,
    engine: Arc<Engine>,
    published: RefCell<Arc<Published>>,
    /// Cached permission checks for lease renewals, by user and lease ID.
    permits: RefCell<BTreeMap<(String, i64), LeasePermit>>,
}

impl MemberStore {
    pub(crate) fn open(
        (id, level): (NodeId, Level),
        disk: &Disk,
        parameters: &Parameters,
    ) -> Result<(Self, state::ReplicatedState), MemberStop> {
        let engine = Arc::new(disk.open_engine()?);
        let config = state::Config { level, ..config(id, parameters) };
        // Members differ in this limit, which must have no effect on their state. With the small
        // limit, a command with more than two changes is written in several batches.
        let is_small = parameters.ring_bytes == 500 && id.0 % 2 == 1;
        let small = NonZeroUsize::new(mvcc::change_memory(100, 0)).filter(|_| is_small);
        let batch_bytes_max = small.unwrap_or(NonZeroUsize::MAX);
        let machine = state::ReplicatedState::open(engine.clone(), config)?;
        let machine = machine.with_batch_bytes_max(batch_bytes_max);
        let published = RefCell::new(Arc::clone(machine.published()));
        Ok((
            Self { config, batch_bytes_max, engine, published, permits: RefCell::default() },
            machine,
        ))
    }

    /// Makes this state visible to reads.
    pub(crate) fn publish(&self, published: &Arc<Published>) {
        *self.published.borrow_mut() = Arc::clone(published);
    }

    pub(crate) fn published(&self) -> Arc<Published> {
        Arc::clone(&self.published.borrow())
    }

    /// The last applied position, and the configuration there.
    pub(crate) fn applied(&self) -> Marker {
        machine_etcd::marker(&self.published())
    }

    pub(crate) fn index(&self) -> Index {
        self.published().applied.index
    }

    pub(crate) fn revision(&self) -> Revision {
        self.published().snapshot.revision()
    }

    /// Returns the range of readable revisions.
    pub(crate) fn revisions(&self) -> RevisionRange {
        revision_range(&self.published())
    }

    /// The applied index and the revision, for comparison with what clients have seen.
    pub(crate) fn read_point(&self) -> ReadPoint {
        ReadPoint { index: self.index(), revision: self.revision() }
    }

    /// Checks the caller's permission and serves the query from the published state, in the same
    /// way as `api`.
    pub(crate) fn read(
        &self,
        query: &Query,
        caller: Caller<'_>,
    ) -> Result<Result<QueryResponse, Refusal>, MemberStop> {
        let published = &*self.published();
        let permitted = match query {
            Query::Range(request) => permit::range(published, caller, request),
            Query::Txn(request) => or_stop(permit::txn(published, caller, request))?,
        };
        if let Err(refusal) = permitted {
            return Ok(Err(refusal));
        }
        Ok(match query {
            Query::Range(request) => {
                or_stop(state::read::range(published, request))?.map(QueryResponse::Range)
            }
            Query::Txn(request) => or_stop(state::read::txn(published, request))?.map(|response| {
                QueryResponse::Txn(response.expect("the workload has only small answers"))
            }),
        })
    }

    /// Checks whether a caller may renew a lease. As in `api`, the lease's keys are not checked
    /// again while the permit from an earlier check is valid.
    pub(crate) fn may_renew(
        &self,
        caller: Caller<'_>,
        lease: i64,
    ) -> Result<Result<(), Refusal>, MemberStop> {
        let published = self.published();
        let mut permits = self.permits.borrow_mut();
        let key = (caller.user.to_owned(), lease);
        if permits.get(&key).is_some_and(|permit| permit.is_valid(&published, caller)) {
            return Ok(Ok(()));
        }
        let checked = permit::lease(&published, caller, Access::Write, LeaseId(lease));
        Ok(or_stop(checked)?.map(|permit| {
            permits.insert(key, permit);
        }))
    }

    /// Syncs the engine. Returns the index up to which it is durable, or `None` if the disk is
    /// full.
    pub(crate) fn sync(&self) -> Result<Option<Index>, MemberStop> {
        match self.engine.sync() {
            Ok(()) => Ok(Some(self.index())),
            // The log retains the entries until the disk has free space again.
            Err(Fault::Full { .. }) => Ok(None),
            Err(other) => or_stop(Err(other)),
        }
    }

    /// Damages a record of the engine. Returns whether there is one.
    pub(crate) fn corrupt_record(&self, nth: usize) -> bool {
        self.engine.rot(nth)
    }

    /// Silently changes a stored value. Returns whether there is one.
    pub(crate) fn alter_value(&self, nth: usize) -> bool {
        self.engine.alter_value(nth)
    }

    /// All records of the published state.
    pub(crate) fn records(&self) -> Result<Records, MemberStop> {
        collect_records(&mut StateExport::new(&self.published()))
    }

    /// Reads the whole engine, to find damage.
    pub(crate) fn scrub(&self) -> Result<(), MemberStop> {
        self.engine.scrub()
    }

    /// Replaces the engine's content with these records, and opens the state machine again.
    pub(crate) fn replace(&self, records: &Records) -> Result<state::ReplicatedState, state::Halt> {
        self.engine.replace(&mut RecordsReader::new(records))?;
        let machine = state::ReplicatedState::open(self.engine.clone(), self.config)?;
        Ok(machine.with_batch_bytes_max(self.batch_bytes_max))
    }

    /// Reads old changes for a watcher. `host` does this on another thread.
    pub(crate) fn read_changes(&self, request: &ReadRequest) -> Result<ReadOutcome, MemberStop> {
        // With these small limits, lagging watchers need several reads, and even a revision with a
        // few events is too large to load, so that it is read lazily.
        let request =
            ReadRequest { bytes_max: 1 << 10, revision_bytes_max: 300, ..request.clone() };
        or_stop(request.read(&self.published().snapshot))
    }

    /// Completes a lazy watch response with its events from the engine. Returns `None` if they are
    /// compacted.
    pub(crate) fn load_events(&self, pending: &PendingResponse) -> Result<Option<Response>, Fault> {
        pending.load(&self.published().snapshot)
    }

    /// Returns the key's record before the event, for watchers that request `prev_kv`.
    pub(crate) fn prev_kv(
        &self,
        revision: Revision,
        event: &mvcc::Event,
    ) -> Result<Option<Bytes>, MemberStop> {
        or_stop(self.published().snapshot.previous(revision, event))
    }
}

/// Returns all changes of a batch of applied entries. Those that are not in memory are read from
/// the engine.
pub(crate) fn all_events(
    applied: &state::AppliedBatch,
) -> Result<Vec<Arc<mvcc::Changes>>, MemberStop> {
    let mut events = applied.events.clone();
    if let Some(mvcc::LargeRevision { revision, lowest, highest }) = &applied.large_revision {
        let wants = &mut |_, key: &[u8]| (&lowest[..]..=&highest[..]).contains(&key);
        let selection = mvcc::Selection {
            wants,
            kept_bytes_max: 0,
            read_bytes_max: 0,
            revision_bytes_max: usize::MAX,
        };
        let read = applied.published.snapshot.select(*revision, *revision, selection);
        events.extend(or_stop(read)?.0);
    }
    Ok(events)
}

/// Returns the range of revisions that are readable in a state.
pub(crate) fn revision_range(published: &Published) -> RevisionRange {
    let keys = &published.snapshot;
    RevisionRange { newest: keys.revision().0, compacted: keys.compacted().0 }
}

/// The last finished compaction and the size of the stored data; `None` while a compaction runs.
pub(crate) fn settled_size(published: &Published) -> Option<(Revision, u64)> {
    let compacted = published.snapshot.compacted();
    (!published.is_compacting()).then(|| (compacted, published.size()))
}

/// Collects all records of an export.
pub(crate) fn collect_records(source: &mut dyn backend::Records) -> Result<Records, MemberStop> {
    let mut records = Vec::new();
    while let Some(record) = source.next()? {
        records.push(record);
    }
    Ok(Arc::new(records))
}

/// Opens a state machine on a new engine that contains these records.
pub(crate) fn load(
    records: &Records,
    config: state::Config,
) -> Result<state::ReplicatedState, state::Halt> {
    let engine = MemBackend::open(&MemDisk::new())?;
    engine.replace(&mut RecordsReader::new(records))?;
    state::ReplicatedState::open(Arc::new(engine), config)
}

/// Hashes everything that members must agree on: the keys at the newest, a recent and the oldest
/// readable revision, the keys that the oldest one changed, and all tables that do not contain
/// keys. Compaction progress is excluded, because it differs between members.
pub(crate) fn fingerprint(published: &Published) -> Result<u64, MemberStop> {
    let reader = published.snapshot.reader();
    let newest = reader.newest();
    let oldest = reader.compacted().max(Revision(1));
    let mut hasher = TraceHasher::new();
    for at in [newest, Revision(newest.0 - 3).max(oldest), oldest] {
        hasher.add(&at.0.to_le_bytes());
        let order = Direction::Ascending;
        let projection = Projection::Records;
        let walk = mvcc::Walk { order, projection, ahead: usize::MAX };
        or_stop(reader.scan(&mvcc::Interval::all(), at, walk, &mut |found| {
            hasher.add(found.bytes());
            ControlFlow::Continue(())
        }))?;
    }
    // A compaction retains the tombstones at its revision, but no range and no hash reveals them.
    // Each key counts once, because the compaction removes all but its last version in that
    // revision.
    let changes = or_stop(published.snapshot.changes(oldest, oldest, usize::MAX))?;
    let events = changes.iter().flat_map(|it| &it.events);
    for key in events.map(|event| &event.key[..]).collect::<BTreeSet<_>>() {
        hasher.add(key);
    }
    let view = published.snapshot.view();
    for table in TABLES.iter().filter(|table| !mvcc::KEY_TABLES.contains(table)) {
        add_table(&mut hasher, &**view, *table)?;
    }
    Ok(hasher.finish())
}

fn add_table(hasher: &mut TraceHasher, view: &dyn View, table: Table) -> Result<(), MemberStop> {
    let all = (Bound::Unbounded, Bound::Unbounded);
    or_stop(view.scan(table, all, Direction::Ascending, Projection::Records, &mut |key, value| {
        hasher.add(&[table.id]);
        hasher.add(key);
        hasher.add(value);
        Step::Next
    }))
}

/// Reads the records of a received snapshot.
pub(crate) struct RecordsReader {
    records: Records,
    next: usize,
}

impl RecordsReader {
    pub(crate) fn new(records: &Records) -> Self {
        Self { records: Arc::clone(records), next: 0 }
    }
}

impl backend::Records for RecordsReader {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        self.next += 1;
        Ok(self.records.get(self.next - 1).cloned())
    }
}

pub(crate) fn config(node: NodeId, parameters: &Parameters) -> state::Config {
    state::Config {
        node,
        lease: lease::Config {
            ttl_min_s: TTL_MIN_S,
            election_timeout: Duration::from_secs(1),
            retry: Duration::from_secs(7),
            checkpoint_every: parameters.checkpoint_every,
        },
        quota_bytes: None,
        learners_max: 2,
        store_checkpoints: true,
        retention: parameters.retention,
        level: Level::NEWEST,
    }
}
