//! Converts a batch into the changes that a memtable stores.

use std::ops::{Bound, RangeBounds};

use backend::{Batch, Direction, Fault, Operation, Projection, Step, View};
use bytes::Bytes;

use crate::memtable::KeyWrite;

/// The changes of single keys. `view` must show everything before the batch.
pub(crate) fn from_batch(batch: Batch, view: &dyn View) -> Result<Vec<KeyWrite>, Fault> {
    let mut changes: Vec<KeyWrite> = Vec::with_capacity(batch.operations().len());
    for (table, operation) in batch.into_operations() {
        match operation {
            Operation::Put { key, value } => changes.push((table, key, Some(value))),
            Operation::Delete { key } => changes.push((table, key, None)),
            Operation::DeleteRange { start, end } => {
                let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                let bounds = (Bound::Included(&start[..]), end);
                // The view does not contain the earlier changes of this batch.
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
