//! Tests that bound how many storage engine records a request reads.

use alloc::format;
use alloc::sync::Arc;
use core::sync::atomic::{AtomicUsize, Ordering};

use backend::{Bounds, Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;
use mvcc::Overlay;

use super::fixture::TestStore;

/// A view that counts the records that its scans visit.
struct CountingView {
    records: Overlay,
    visited: AtomicUsize,
}

impl View for CountingView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.records.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        self.records.scan(table, bounds, direction, projection, &mut |key, value| {
            self.visited.fetch_add(1, Ordering::Relaxed);
            visit(key, value)
        })
    }
}

#[test]
fn the_work_of_a_sync_is_linear_in_the_expired_nodes() {
    let mut filled = TestStore::new();
    for number in 1..=200 {
        filled.run(&format!("PUT /{number} expiry={number}"));
    }
    let engine = Arc::new(CountingView { records: filled.tables, visited: AtomicUsize::new(0) });
    let mut world = TestStore { tables: Overlay::new(engine.clone()), ..TestStore::new() };
    world.run("SYNC 200");
    assert_eq!(world.store().summary().bytes, 0);
    assert!(engine.visited.load(Ordering::Relaxed) < 1000);
}
