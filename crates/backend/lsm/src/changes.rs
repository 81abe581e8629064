//! Converts a write batch into single-key puts and deletes, because memtables have no range
//! tombstones.

use std::ops::{Bound, RangeBounds};

use backend::{Batch, Direction, Fault, Operation, Projection, Step, View};
use bytes::Bytes;

use crate::memtable::KeyWrite;

/// Returns the batch's operations, with each range delete expanded into one delete per existing
/// key. `view` must include all earlier batches.
pub(crate) fn from_batch(batch: Batch, view: &dyn View) -> Result<Vec<KeyWrite>, Fault> {
    let mut changes: Vec<KeyWrite> = Vec::with_capacity(batch.operations().len());
    for (table, operation) in batch.into_operations() {
        match operation {
            Operation::Put { key, value } => changes.push((table, key, Some(value))),
            Operation::Delete { key } => changes.push((table, key, None)),
            Operation::DeleteRange { start, end } => {
                let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                let bounds = (Bound::Included(&start[..]), end);
                // The view does not see this batch, so also delete the keys that it has put so far.
                for (other_table, key, value) in &mut changes {
                    if *other_table == table && RangeBounds::<[u8]>::contains(&bounds, &key[..]) {
                        *value = None;
                    }
                }
                view.scan(table, bounds, Direction::Ascending, Projection::Keys, &mut |key, _| {
                    changes.push((table, Bytes::copy_from_slice(key), None));
                    Step::Next
                })?;
            }
        }
    }
    Ok(changes)
}
