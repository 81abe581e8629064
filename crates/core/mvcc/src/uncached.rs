//! A view whose scans do not fill the engine's cache, so that they do not evict the data of other
//! reads.

use alloc::sync::Arc;

use backend::{Bounds, Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;

/// A view that uses [`View::scan_once`] for every scan.
pub(crate) struct UncachedView(pub(crate) Arc<dyn View>);

impl View for UncachedView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.0.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        self.0.scan_once(table, bounds, direction, projection, visit)
    }
}
