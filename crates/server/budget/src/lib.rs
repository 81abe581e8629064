//! The memory budget of a member.
//!
//! [`Shares`] divides the limit. Caches, memtables and the log's buffers get fixed parts. All work
//! for clients draws [`Grant`]s from the rest, through the member's [`Memory`]. At the limit, work
//! waits for some seconds, and is then refused with [`Exhausted`].
//!
//! # Invariants
//!
//! - Small grants have a reserve that large grants and charges cannot use. They do not wait behind
//!   large ones.
//! - Connections, watchers and leases always leave some room for large grants.
//! - Every wait ends, so a task may wait for one grant while it has another.
//! - A client that stops reading or sending cannot keep memory that others need. [`Reclaimer`] has
//!   its connection closed.
//! - Bytes that arrive before anything can refuse them have a share; see [`Holder::set_unread`].
//!
//! # What it does not know
//!
//! The allocator, sockets, and the contents of the memory. It only counts.
//!
//! # Where to start
//!
//! [`Memory::take`].

mod holders;
mod memory;
mod purpose;
mod shares;

pub use self::holders::{Holder, QueuedRequest, Reclaimer};
pub use self::memory::{Grant, Memory, SMALL_BYTES_MAX};
pub use self::purpose::{Exhausted, Purpose};
pub use self::shares::{LIMIT_BYTES_MIN, Shares};
