//! Steps that every environment of a pipeline takes in the same way.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use raftlog::{LogReader, ReadError};
use transport::Lane;
use units::{Entry, Index};

/// Reads entries. Those that were trimmed or truncated meanwhile are left out.
///
/// # Errors
///
/// A fault of the log.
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

/// The transport's lane for a lane of the node.
pub fn transport_lane(lane: node::Lane) -> Lane {
    match lane {
        node::Lane::Heartbeat => Lane::Heartbeat,
        node::Lane::Append => Lane::Append,
        node::Lane::Bulk => Lane::Bulk,
    }
}

/// Does some of a member's work. `on_panic` turns the message of a panic into a reason to stop, so the
/// state that the panic leaves behind is not used again.
///
/// # Errors
///
/// When the work fails or panics.
pub fn catch_panic<T, S>(
    work: impl FnOnce() -> Result<T, S>,
    on_panic: impl FnOnce(String) -> S,
) -> Result<T, S> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|panic| Err(on_panic(panic_message(&*panic))))
}

/// The message of a panic.
pub fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(ToString::to_string);
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    text.unwrap_or_else(|| "a thread panicked without a message".into())
}
