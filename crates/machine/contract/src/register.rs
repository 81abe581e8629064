//! The simplest [`StateMachine`]: a single value, stored in a storage engine. It shows how to
//! implement the trait.
//!
//! Errors are [`Fault`]s, which mean that the engine has failed or its data is corrupt.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::convert::Infallible;
use core::mem;

use backend::{Backend, Batch, Fault, Records, Table, View};
use bytes::Bytes;
use node::Marker;
use units::{Entry, Index};

use crate::contract::{BasicContext, Snapshot, StateMachine, Verdicts};
use crate::kit::{AppliedPosition, snapshot_of};

const TABLE: Table = Table { id: 1, name: "register" };
const POSITION_KEY: &[u8] = b"position";
const VALUE_KEY: &[u8] = b"value";

/// The engine is synced after this many entries. The log retains them until then.
const UNSYNCED_ENTRIES_MAX: usize = 8;

/// A state machine with a single value. Each command replaces the value, and returns the previous
/// one.
pub struct Register {
    engine: Arc<dyn Backend>,
    position: AppliedPosition,
    value: Bytes,
    unsynced_entries: usize,
}

impl Register {
    /// Opens the register in an engine. In a new engine, the value is empty.
    ///
    /// # Errors
    ///
    /// Fails if the engine fails, or if a record is malformed.
    pub fn open(engine: Arc<dyn Backend>) -> Result<Self, Fault> {
        // Make the stored state durable, because the previous process may have written it without a
        // sync.
        engine.sync()?;
        let view = engine.view();
        let position = view.get(TABLE, POSITION_KEY)?.map(|bytes| AppliedPosition::decode(&bytes));
        let position = position.transpose()?.unwrap_or_default();
        let value = Self::read(&*view)?;
        Ok(Self { engine, position, value, unsynced_entries: 0 })
    }

    /// Reads the value from a view of the register's engine.
    ///
    /// # Errors
    ///
    /// Fails if the engine cannot be read.
    pub fn read(view: &dyn View) -> Result<Bytes, Fault> {
        Ok(view.get(TABLE, VALUE_KEY)?.unwrap_or_default())
    }

    fn records(&self) -> [(Table, Bytes, Bytes); 2] {
        [
            (TABLE, POSITION_KEY.into(), self.position.encode()),
            (TABLE, VALUE_KEY.into(), self.value.clone()),
        ]
    }
}

impl StateMachine for Register {
    type Context = dyn BasicContext;
    type Error = Fault;
    /// The request ID and the response of each command that is applied, but not yet published.
    type Group = Vec<(u64, Bytes)>;
    type Request = Infallible;

    const TABLES: &'static [Table] = &[TABLE];

    fn applied(&self) -> Index {
        self.position.index()
    }

    /// Returns Raft's snapshot metadata: the last applied position, and the voters.
    fn marker(&self) -> Marker {
        self.position.marker()
    }

    fn apply(
        &mut self,
        _: &Self::Context,
        entries: &[Entry],
        verdicts: &mut Verdicts,
    ) -> Result<Self::Group, Fault> {
        let mut responses = Vec::new();
        for entry in entries {
            if let Some(command) = self.position.advance(entry, verdicts) {
                responses.push((command.request, mem::replace(&mut self.value, command.data)));
            }
        }
        self.unsynced_entries += entries.len();
        Ok(responses)
    }

    /// Readers use views of the engine, so writing to it publishes the state.
    fn publish(&mut self, context: &Self::Context, responses: Self::Group) -> Result<(), Fault> {
        let mut batch = Batch::new();
        self.records().into_iter().for_each(|(table, key, value)| batch.put(table, key, value));
        self.engine.write(batch)?;
        responses.into_iter().for_each(|(request, previous)| context.answer(request, previous));
        if self.unsynced_entries >= UNSYNCED_ENTRIES_MAX {
            self.engine.sync()?;
            self.unsynced_entries = 0;
            context.report_durable(self.applied());
        }
        Ok(())
    }

    fn snapshot(&self) -> Snapshot {
        snapshot_of(self.records().into())
    }

    fn install(
        &mut self,
        _: &Self::Context,
        records: &mut dyn Records,
    ) -> Result<Self::Group, Fault> {
        self.engine.replace(records)?;
        *self = Self::open(Arc::clone(&self.engine))?;
        Ok(Vec::new())
    }

    fn handle(&mut self, _: &Self::Context, request: Infallible) -> Result<(), Fault> {
        match request {}
    }
}
