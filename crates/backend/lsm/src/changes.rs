//! Converts a batch into the changes that a memtable stores.

use std::ops::{Bound, RangeBounds};

use backend::{Batch, Direction, Fault, Operation, Projection, Step, Table, View};
use bytes::Bytes;
use byteview::ByteView;
use lsm_tree::Slice;

use crate::memtable::Change;

/// So many changes share one allocation. That saves allocations, and a search finds neighbouring
/// keys in the processor's cache.
const PACKED_CHANGES: usize = 64;
/// A larger value gets its own allocation, because readers keep it without a copy.
const PACKED_BYTES_MAX: usize = crate::view::COPIED_BYTES_MAX;

/// A key of a table with its new value; `None` deletes it.
type Single = (Table, Bytes, Option<Bytes>);

/// The changes of single keys. `view` must show everything before the batch.
pub(crate) fn of(batch: Batch, view: &dyn View) -> Result<Vec<Change>, Fault> {
    let mut singles: Vec<Single> = Vec::with_capacity(batch.operations().len());
    for (table, operation) in batch.into_operations() {
        match operation {
            Operation::Put { key, value } => singles.push((table, key, Some(value))),
            Operation::Delete { key } => singles.push((table, key, None)),
            Operation::DeleteRange { start, end } => {
                let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                let bounds = (Bound::Included(&start[..]), end);
                // The view does not contain the earlier changes of this batch.
                for (of, key, value) in &mut singles {
                    if *of == table && RangeBounds::<[u8]>::contains(&bounds, &key[..]) {
                        *value = None;
                    }
                }
                view.scan(table, bounds, Direction::Ascending, Projection::Keys, &mut |key, _| {
                    singles.push((table, Bytes::copy_from_slice(key), None));
                    Step::Next
                })?;
            }
        }
    }
    Ok(packed(&singles))
}

fn packed(singles: &[Single]) -> Vec<Change> {
    let (mut changes, mut bytes) = (Vec::with_capacity(singles.len()), Vec::new());
    let is_small = |value: &&Bytes| value.len() <= PACKED_BYTES_MAX;
    for singles in singles.chunks(PACKED_CHANGES) {
        bytes.clear();
        for (table, key, _) in singles {
            bytes.push(table.id);
            bytes.extend_from_slice(key);
        }
        let (mut key_at, mut value_at) = (0, bytes.len());
        for value in singles.iter().flat_map(|single| &single.2).filter(is_small) {
            bytes.extend_from_slice(value);
        }
        let all = ByteView::new(&bytes);
        let take = |at: &mut usize, length: usize| {
            *at += length;
            Slice::from(all.slice(*at - length..*at))
        };
        changes.extend(singles.iter().map(|(_, key, value)| {
            let value = value.as_ref().map(|value| {
                if is_small(&value) {
                    take(&mut value_at, value.len())
                } else {
                    (&value[..]).into()
                }
            });
            (take(&mut key_at, 1 + key.len()), value)
        }));
    }
    changes
}
