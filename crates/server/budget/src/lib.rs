//! A member's memory budget, which keeps the process within `--memory-limit`.
//!
//! [`Shares`] divides the limit. Caches, memtables and the Raft log's buffers get fixed shares. The
//! rest is *working memory*. Every task that works for a client reserves its memory there, through
//! the member's [`Memory`], and holds the reservation as a [`Grant`]. When the working memory is
//! used up, a task waits for a few seconds, and then fails with [`Exhausted`].
//!
//! # Invariants
//!
//! - Small grants have a reserve, which neither large grants nor [charges](Memory::charge) (memory
//!   that is counted after it was allocated) can use. Small grants never wait behind large ones.
//! - Connections, watchers and leases always leave some memory for large grants.
//! - Every wait has a timeout, so a task can wait for one grant while it holds another without
//!   deadlock.
//! - A client that stops reading or sending cannot hold on to memory that others need. The
//!   [`Reclaimer`] evicts its connection.
//! - Bytes that arrive before the server can reject them have their own limit; see
//!   [`Holder::set_unread`].
//!
//! # Out of scope
//!
//! This crate only counts bytes. It knows nothing about the allocator, sockets, or what the memory
//! contains.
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
