//! The tests that every engine must pass. An engine's own crate runs them with a few lines:
//!
//! ```text
//! struct Subject(TempDir);
//! impl backend::suite::Subject for Subject { fn open .. fn crash .. fn directory .. }
//! backend::suite!(Subject::new());
//! backend::returns_space!(Subject::new());   // if it implements `defragment` and `merge_soon`
//! ```
//!
//! The engine under test should have small limits, so that the tests reach events that are rare in
//! use.

mod batches;
mod crashes;
mod directories;
mod records;
mod space;

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::ops::Bound;
use std::path::Path;

use bytes::Bytes;

use crate::{Backend, Bounds, Direction, Fault, Projection, Step, Table, View};

pub use batches::{
    a_batch_takes_effect_in_its_order, a_range_delete_deletes_its_range, stats_grow_with_records,
    views_are_whole_batches, views_do_not_change,
};
pub use crashes::{
    a_clean_stop_loses_nothing, a_crash_leaves_a_prefix, a_failed_replacement_changes_nothing,
    a_replacement_is_durable, a_sync_runs_beside_writes, random_histories_match_a_model,
};
pub use directories::{
    a_foreign_directory_is_left_alone, a_second_engine_is_refused, damage_is_never_served,
};
pub use records::{
    big_values_are_kept, keys_are_unsigned_bytes, keys_come_without_values,
    no_key_is_too_long_to_be_sought, ranges_match_a_model, seeks_skip, stops_stop,
    tables_are_apart, what_is_put_is_found,
};
pub use space::{defragmenting_returns_space_beside_writes, merging_soon_needs_no_further_write};

/// One engine under test, and the place where it stores its data.
pub trait Subject {
    /// Opens the engine over the data that the previous one left.
    ///
    /// # Errors
    ///
    /// The engine's error.
    fn open(&self) -> Result<Box<dyn Backend>, Fault>;

    /// Ends the engine as a crash does: unsynced data may be lost.
    fn crash(&self, engine: Box<dyn Backend>);

    /// The directory that contains the engine's files, if there is one.
    fn directory(&self) -> Option<&Path> {
        None
    }
}

/// Runs every test of the suite. The expression creates a new, empty [`Subject`] for each test.
/// `suite!(without_directory: …)` leaves out the tests that need [`Subject::directory`].
/// In the other form, those tests check nothing if the subject has no directory.
#[macro_export]
macro_rules! suite {
    (without_directory: $subject:expr) => {
        $crate::suite!($subject;
            a_batch_takes_effect_in_its_order
            a_clean_stop_loses_nothing
            a_crash_leaves_a_prefix
            a_failed_replacement_changes_nothing
            a_range_delete_deletes_its_range
            a_replacement_is_durable
            a_second_engine_is_refused
            a_sync_runs_beside_writes
            big_values_are_kept
            keys_are_unsigned_bytes
            keys_come_without_values
            no_key_is_too_long_to_be_sought
            random_histories_match_a_model
            ranges_match_a_model
            seeks_skip
            stats_grow_with_records
            stops_stop
            tables_are_apart
            views_are_whole_batches
            views_do_not_change
            what_is_put_is_found
        );
    };
    ($subject:expr) => {
        $crate::suite!(without_directory: $subject);
        $crate::suite!($subject; a_foreign_directory_is_left_alone damage_is_never_served);
    };
    ($subject:expr; $($case:ident)+) => {
        $(
            #[test]
            fn $case() {
                $crate::suite::$case(&$subject);
            }
        )+
    };
}

/// Runs the tests of engines that implement [`Backend::defragment`] and [`Backend::merge_soon`].
#[macro_export]
macro_rules! returns_space {
    ($subject:expr) => {
        $crate::suite!($subject;
            defragmenting_returns_space_beside_writes
            merging_soon_needs_no_further_write
        );
    };
}

const LEFT: Table = Table { id: 201, name: "left" };
const RIGHT: Table = Table { id: 202, name: "right" };
const ALL: Bounds<'static> = (Bound::Unbounded, Bound::Unbounded);

type KeyValuePair = (Vec<u8>, Vec<u8>);

fn open(subject: &dyn Subject) -> Box<dyn Backend> {
    subject.open().expect("the engine opens")
}

fn get(view: &dyn View, table: Table, key: &[u8]) -> Option<Bytes> {
    view.get(table, key).expect("written records are readable")
}

fn scan_records(
    view: &dyn View,
    table: Table,
    bounds: Bounds<'_>,
    direction: Direction,
) -> Vec<KeyValuePair> {
    let mut found = Vec::new();
    view.scan(table, bounds, direction, Projection::Records, &mut |key, value| {
        found.push((key.to_vec(), value.to_vec()));
        Step::Next
    })
    .expect("written records are readable");
    found
}

fn all_records(engine: &dyn Backend, table: Table) -> Vec<KeyValuePair> {
    scan_records(&*engine.view(), table, ALL, Direction::Ascending)
}

/// Reads a number in big-endian order. A missing record counts as zero.
fn read_u32(view: &dyn View, table: Table, key: &[u8]) -> u32 {
    let decode = |bytes: Bytes| u32::from_be_bytes((*bytes).try_into().expect("it has four bytes"));
    get(view, table, key).map_or(0, decode)
}

/// About 100 bytes that depend on the seed. They make an engine with small limits write files.
fn filler_value(seed: u32) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(u64::from(seed));
    format!("{seed:08} ").into_bytes().into_iter().chain((0..91).map(|_| random.u8(..))).collect()
}
