//! Small functions that both `host` and `replica` need to run the pipeline: log reads, lane
//! conversion and panic handling.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use raftlog::{LogReader, ReadError};
use transport::Lane;
use units::{Entry, Index};

/// Reads entries from the Raft log. Returns no entries if the range has been trimmed or truncated
/// in the meantime.
///
/// # Errors
///
/// Fails if the log cannot be read.
pub fn read_entries(
    reader: &dyn LogReader,
    first: Index,
    last: Index,
    bytes_max: usize,
) -> Result<Vec<Entry>, raftlog::Fault> {
    match reader.read(first, last, bytes_max) {
        Ok(entries) => Ok(entries),
        Err(ReadError::Trimmed { .. } | ReadError::Missing { .. }) => Ok(Vec::new()),
        Err(ReadError::Fault(fault)) => Err(fault),
    }
}

/// Converts the `node` crate's lane type into the `transport` crate's.
pub fn transport_lane(lane: node::Lane) -> Lane {
    match lane {
        node::Lane::Heartbeat => Lane::Heartbeat,
        node::Lane::Append => Lane::Append,
        node::Lane::Bulk => Lane::Bulk,
    }
}

/// Runs `work`. If it panics, `on_panic` converts the panic message into an error. The error must
/// stop the member, so that state left inconsistent by the panic is never used again.
///
/// # Errors
///
/// Fails if `work` fails or panics.
pub fn catch_panic<T, S>(
    work: impl FnOnce() -> Result<T, S>,
    on_panic: impl FnOnce(String) -> S,
) -> Result<T, S> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|panic| Err(on_panic(panic_message(&*panic))))
}

/// Extracts the message from a panic payload.
pub fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(ToString::to_string);
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    text.unwrap_or_else(|| "a thread panicked without a message".into())
}
