//! The conformance tests that every storage engine must pass. An engine's crate runs them like
//! this:
//!
//! ```text
//! struct Subject(TempDir);
//! impl backend::suite::Subject for Subject { fn open .. fn crash .. fn directory .. }
//! backend::suite!(Subject::new());
//! backend::returns_space!(Subject::new());   // if it implements `defragment` and `merge_soon`
//! ```
//!
//! Configure the engine under test with small limits, so that the tests trigger events that are
//! rare in production, such as flushes and merges.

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

/// A test fixture that opens and crashes the engine under test, and owns its storage.
pub trait Subject {
    /// Opens the engine with the data that the previous instance left.
    ///
    /// # Errors
    ///
    /// Returns the fault with which the engine failed to open.
    fn open(&self) -> Result<Box<dyn Backend>, Fault>;

    /// Stops the engine as a crash would: unsynced data may be lost.
    fn crash(&self, engine: Box<dyn Backend>);

    /// Returns the directory that contains the engine's files, if it has one.
    fn directory(&self) -> Option<&Path> {
        None
    }
}

/// Generates a `#[test]` for every test in the suite. The expression must create a new, empty
/// [`Subject`], and is evaluated once per test.
///
/// `suite!(without_directory: …)` omits the tests that need [`Subject::directory`]. Otherwise those
/// tests pass trivially if the subject has no directory.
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

/// Generates the tests that check that an engine returns unused disk space to the file system. Use
/// it for engines that implement [`Backend::defragment`] and [`Backend::merge_soon`].
#[macro_export]
macro_rules! returns_space {
    ($subject:expr) => {
        $crate::suite!($subject;
            defragmenting_returns_space_beside_writes
            merging_soon_needs_no_further_write
        );
    };
}

// The two tables that the tests write to.
const LEFT: Table = Table { id: 201, name: "left" };
const RIGHT: Table = Table { id: 202, name: "right" };
const ALL: Bounds<'static> = (Bound::Unbounded, Bound::Unbounded);

type KeyValuePair = (Vec<u8>, Vec<u8>);

fn open(subject: &dyn Subject) -> Box<dyn Backend> {
    subject.open().expect("the engine should open")
}

fn get(view: &dyn View, table: Table, key: &[u8]) -> Option<Bytes> {
    view.get(table, key).expect("the read should succeed")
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
    .expect("the read should succeed");
    found
}

fn all_records(engine: &dyn Backend, table: Table) -> Vec<KeyValuePair> {
    scan_records(&*engine.view(), table, ALL, Direction::Ascending)
}

/// Reads a value as a big-endian `u32`. A missing record counts as zero.
fn read_u32(view: &dyn View, table: Table, key: &[u8]) -> u32 {
    let decode = |bytes: Bytes| {
        u32::from_be_bytes((*bytes).try_into().expect("the value should be four bytes long"))
    };
    get(view, table, key).map_or(0, decode)
}

/// Returns 100 pseudo-random bytes, enough to make an engine with small limits flush often.
fn filler_value(seed: u32) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(u64::from(seed));
    format!("{seed:08} ").into_bytes().into_iter().chain((0..91).map(|_| random.u8(..))).collect()
}
