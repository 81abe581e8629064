//! A replicated counter, as an example of a custom state machine that is unrelated to etcd's.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use backend::{Backend, Batch, Fault, Records, Table};
use bytes::{Buf, Bytes};
use machine::kit::{AppliedPosition, snapshot_of};
use machine::{BasicContext, Marker, Snapshot, StateMachine, Verdicts};
use units::{Entry, Index};

/// The table has one record: the sum in eight bytes, followed by the applied position.
const TABLE: Table = Table { id: 1, name: "counter" };
const KEY: &[u8] = b"state";

/// The state is persisted after this many entries. After a crash, the later entries are replayed
/// from the Raft log.
const UNSTORED_MAX: u64 = 8;

/// A replicated sum. A command is a number to add, and its response is the new sum, both as
/// big-endian `i64`. The response is empty if the command is malformed, or if the sum would
/// overflow.
pub struct Counter {
    engine: Arc<dyn Backend>,
    position: AppliedPosition,
    sum: i64,
    stored: Index,
    published: Arc<AtomicI64>,
}

impl Counter {
    /// Opens the counter in a storage engine. Readers find the sum in `published`.
    pub fn open(engine: Arc<dyn Backend>, published: Arc<AtomicI64>) -> Result<Self, Fault> {
        // A previous process may have exited between a write and its sync.
        engine.sync()?;
        let mut sum = 0;
        let mut position = AppliedPosition::default();
        if let Some(mut record) = engine.view().get(TABLE, KEY)? {
            let short = || Fault::Corrupt { file: TABLE.name.into(), what: "no sum".into() };
            sum = record.try_get_i64().map_err(|_| short())?;
            position = AppliedPosition::decode(&record)?;
        }
        published.store(sum, Ordering::Release);
        Ok(Self { engine, stored: position.index(), position, sum, published })
    }

    fn add(&mut self, command: &[u8]) -> Option<Bytes> {
        self.sum = self.sum.checked_add(i64::from_be_bytes(command.try_into().ok()?))?;
        Some(Bytes::copy_from_slice(&self.sum.to_be_bytes()))
    }

    fn record(&self) -> Bytes {
        [&self.sum.to_be_bytes()[..], &self.position.encode()[..]].concat().into()
    }
}

impl StateMachine for Counter {
    type Context = dyn BasicContext;
    type Error = Fault;
    /// The ID of each request, with its response.
    type Group = Vec<(u64, Bytes)>;
    type Request = Infallible;

    const TABLES: &'static [Table] = &[TABLE];

    fn applied(&self) -> Index {
        self.position.index()
    }

    fn marker(&self) -> Marker {
        self.position.marker()
    }

    fn apply(
        &mut self,
        _: &Self::Context,
        entries: &[Entry],
        verdicts: &mut Verdicts,
    ) -> Result<Self::Group, Fault> {
        let mut answers = Vec::new();
        for entry in entries {
            if let Some(command) = self.position.advance(entry, verdicts) {
                answers.push((command.request, self.add(&command.data).unwrap_or_default()));
            }
        }
        Ok(answers)
    }

    fn publish(&mut self, context: &Self::Context, answers: Self::Group) -> Result<(), Fault> {
        self.published.store(self.sum, Ordering::Release);
        answers.into_iter().for_each(|(request, sum)| context.answer(request, sum));
        if self.applied().0 >= self.stored.0 + UNSTORED_MAX {
            let mut batch = Batch::new();
            batch.put(TABLE, KEY, self.record());
            self.engine.write(batch)?;
            self.engine.sync()?;
            self.stored = self.applied();
            context.report_durable(self.stored);
        }
        Ok(())
    }

    fn snapshot(&self) -> Snapshot {
        snapshot_of(vec![(TABLE, KEY.into(), self.record())])
    }

    fn install(&mut self, _: &Self::Context, from: &mut dyn Records) -> Result<Self::Group, Fault> {
        self.engine.replace(from)?;
        *self = Self::open(Arc::clone(&self.engine), Arc::clone(&self.published))?;
        Ok(Vec::new())
    }

    fn handle(&mut self, _: &Self::Context, request: Infallible) -> Result<(), Fault> {
        match request {}
    }
}
