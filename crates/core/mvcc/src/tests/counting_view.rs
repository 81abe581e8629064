//! Measures the cost of a read as the number of records that it takes from the engine.

use alloc::sync::Arc;
use core::sync::atomic::{AtomicUsize, Ordering};

use backend::{Bounds, Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;

use super::world::World;
use crate::KeyView;
use crate::tables::{HEADS, REVISIONS};

/// A view that counts the records that are read from it.
pub(super) struct CountingView {
    view: Arc<dyn View>,
    heads: AtomicUsize,
    versions: AtomicUsize,
}

impl CountingView {
    /// Wraps the world's newest view. Returns the counting view, and a key view that reads through
    /// it.
    pub(super) fn wrap(world: &World) -> (Arc<Self>, KeyView) {
        let view = world.key_view.view().clone();
        let this = Arc::new(Self { view, heads: 0.into(), versions: 0.into() });
        let key_view = KeyView::new(this.clone(), world.key_view.store().clone());
        (this, key_view)
    }

    fn count_read(&self, table: Table) {
        let counter = match table {
            HEADS => &self.heads,
            REVISIONS => &self.versions,
            _ => return,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of heads and of versions read since the last call.
    pub(super) fn take_counts(&self) -> (usize, usize) {
        let take = |counter: &AtomicUsize| counter.swap(0, Ordering::Relaxed);
        (take(&self.heads), take(&self.versions))
    }
}

impl View for CountingView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.count_read(table);
        self.view.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        self.view.scan(table, bounds, direction, projection, &mut |key, value| {
            self.count_read(table);
            visit(key, value)
        })
    }
}
