//! A write buffer on top of a view of the storage engine, so that a batch can read its own
//! uncommitted changes.

mod changes;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::iter::Peekable;
use core::ops::Bound;

use backend::{Batch, Bounds, Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;

use self::changes::TableChanges;

/// The initial capacity of the table list: the number of tables that a put with a lease changes.
const TABLES_CAPACITY: usize = 7;

/// A view with buffered changes on top. Reads return what the engine will contain once the changes
/// are written, so a command sees the earlier commands of its batch through the ordinary [`View`]
/// interface.
///
/// A key that changes several times is written once, with its last value.
pub struct Overlay {
    view: Arc<dyn View>,
    /// The changes by table. Only a few tables exist, so this is searched linearly. Tables without
    /// changes are left out.
    tables: Vec<(Table, TableChanges)>,
}

impl Overlay {
    /// Creates an overlay without changes.
    #[must_use]
    pub fn new(view: Arc<dyn View>) -> Self {
        Self { view, tables: Vec::with_capacity(TABLES_CAPACITY) }
    }

    /// Sets the value of a key.
    pub fn put(&mut self, table: Table, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.changes_mut(table).insert(key.into(), Some(value.into()));
    }

    /// Deletes a key.
    pub fn delete(&mut self, table: Table, key: impl Into<Bytes>) {
        self.changes_mut(table).insert(key.into(), None);
    }

    /// Returns the keys of `table` that have a buffered put, in ascending order.
    pub fn written(&self, table: Table) -> impl Iterator<Item = &Bytes> {
        let changes = self.changes(table).into_iter();
        let changes = changes
            .flat_map(|table_changes| table_changes.range((Bound::Unbounded, Bound::Unbounded)));
        changes.filter(|(_, value)| value.is_some()).map(|(key, _)| key)
    }

    /// Converts the changes into a batch.
    #[must_use]
    pub fn into_batch(self) -> Batch {
        let mut batch = Batch::with_capacity(
            self.tables.iter().map(|(_, table_changes)| table_changes.len()).sum(),
        );
        for (table, changes) in self.tables {
            changes.write(table, &mut batch);
        }
        batch
    }

    fn changes(&self, table: Table) -> Option<&TableChanges> {
        self.tables.iter().find(|(existing, _)| existing.id == table.id).map(|(_, changes)| changes)
    }

    fn changes_mut(&mut self, table: Table) -> &mut TableChanges {
        let index = self.tables.iter().position(|(existing, _)| existing.id == table.id);
        let index = index.unwrap_or_else(|| {
            self.tables.push((table, TableChanges::default()));
            self.tables.len() - 1
        });
        &mut self.tables[index].1
    }
}

impl View for Overlay {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        match self.changes(table).and_then(|changes| changes.get(key)) {
            Some(value) => Ok(value.clone()),
            None => self.view.get(table, key),
        }
    }

    fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        if is_empty(bounds) {
            return Ok(());
        }
        let Some(changes) = self.changes(table) else {
            return self.view.scan(table, bounds, direction, projection, visit);
        };
        let mut merge = MergingScan {
            changes,
            bounds,
            direction,
            projection,
            pending: changes_within(changes, bounds, direction).peekable(),
            seek_target: None,
            stopped: false,
            visit,
        };
        if merge.pending.peek().is_none() {
            return self.view.scan(table, bounds, direction, projection, merge.visit);
        }
        self.view.scan(table, bounds, direction, projection, &mut |key, value| {
            merge.visit_view_record(key, value)
        })?;
        merge.visit_remaining_changes();
        Ok(())
    }
}

type PendingChanges<'a> = Box<dyn Iterator<Item = (&'a Bytes, &'a Option<Bytes>)> + 'a>;

/// The state of a scan that merges the buffered changes with the view's records.
struct MergingScan<'a, 'v> {
    changes: &'a TableChanges,
    bounds: Bounds<'a>,
    direction: Direction,
    projection: Projection,
    /// The buffered changes that have not been visited yet.
    pending: Peekable<PendingChanges<'a>>,
    /// The visitor's pending seek target.
    seek_target: Option<Vec<u8>>,
    stopped: bool,
    visit: &'v mut dyn FnMut(&[u8], &[u8]) -> Step,
}

impl MergingScan<'_, '_> {
    /// Handles the view's next record, after visiting the buffered changes that sort before it.
    fn visit_view_record(&mut self, key: &[u8], value: &[u8]) -> Step {
        loop {
            if self.stopped {
                return Step::Stop;
            }
            // The visitor may have requested a seek while visiting a buffered change. Pass that
            // seek on to the view.
            if let Some(seek_target) =
                self.seek_target.take_if(|seek_target| is_before(self.direction, key, seek_target))
            {
                self.seek_target = Some(seek_target.clone());
                return Step::Seek(seek_target);
            }
            let Some((pending, _)) = self.pending.peek() else {
                break;
            };
            // A buffered change replaces the view's record of the same key.
            if *pending == key {
                self.visit_next_change();
                return self.next_step();
            }
            if is_before(self.direction, key, pending) {
                break;
            }
            self.visit_next_change();
        }
        self.emit(key, value);
        self.next_step()
    }

    /// Visits the changes that sort after the view's last record.
    fn visit_remaining_changes(&mut self) {
        while !self.stopped && self.pending.peek().is_some() {
            self.visit_next_change();
        }
    }

    fn visit_next_change(&mut self) {
        let Some((key, value)) = self.pending.next() else {
            return;
        };
        if let Some(value) = value {
            let value = if self.projection == Projection::Keys { &[] } else { &value[..] };
            self.emit(key, value);
        }
    }

    fn emit(&mut self, key: &[u8], value: &[u8]) {
        match (self.visit)(key, value) {
            Step::Next => self.seek_target = None,
            Step::Seek(seek_target) if is_before(self.direction, key, &seek_target) => {
                let bounds = match self.direction {
                    Direction::Ascending => (Bound::Included(&seek_target[..]), self.bounds.1),
                    Direction::Descending => (self.bounds.0, Bound::Included(&seek_target[..])),
                };
                self.pending = if is_empty(bounds) {
                    (Box::new(core::iter::empty()) as PendingChanges<'_>).peekable()
                } else {
                    changes_within(self.changes, bounds, self.direction).peekable()
                };
                self.seek_target = Some(seek_target);
            }
            Step::Seek(_) => self.seek_target = None,
            Step::Stop => self.stopped = true,
        }
    }

    fn next_step(&self) -> Step {
        match &self.seek_target {
            _ if self.stopped => Step::Stop,
            Some(seek_target) => Step::Seek(seek_target.clone()),
            None => Step::Next,
        }
    }
}

fn changes_within<'a>(
    changes: &'a TableChanges,
    bounds: Bounds<'_>,
    direction: Direction,
) -> PendingChanges<'a> {
    let range = changes.range(bounds);
    match direction {
        Direction::Ascending => Box::new(range),
        Direction::Descending => Box::new(range.rev()),
    }
}

/// Returns whether a scan in `direction` visits `left` before `right`.
pub(crate) fn is_before(direction: Direction, left: &[u8], right: &[u8]) -> bool {
    match direction {
        Direction::Ascending => left < right,
        Direction::Descending => left > right,
    }
}

/// Returns whether the bounds contain no key. `BTreeMap::range` panics on some such bounds.
fn is_empty((start, end): Bounds<'_>) -> bool {
    match (start, end) {
        (Bound::Included(start), Bound::Included(end)) => start > end,
        (
            Bound::Included(start) | Bound::Excluded(start),
            Bound::Included(end) | Bound::Excluded(end),
        ) => start >= end,
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
    }
}
