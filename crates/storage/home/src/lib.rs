//! A directory that one part has to itself. This crate records the directory's owner, locks it,
//! determines its current content, and records how much of that content is durable. It also
//! frees removed files [gradually](free_gradually), and [releases locks](LockableFile) when their
//! owner is dropped.
//!
//! ```text
//!   member/fjall/ engine       the marker: the directory's owner, its format, the current content
//!                 lock         locked for as long as the directory is open
//!                 content-7/   the current content; the part defines its files
//!                   synced     the number of batches that the last sync covered
//!                 content-8/   the next content while it is written, or a leftover of a crash
//! ```
//!
//! A [`HomeKind`] and a path open a [`Home`], which is locked, and each content has a
//! [`ContentDir`].
//!
//! An engine implements [`ContentStore`]: how a content is created, opened and written to. [`Engine`]
//! turns that into a [`Backend`](backend::Backend) with one writer, which accepts no writes after a
//! fault and replaces its content by creating the next one. It also returns the space of deleted
//! records in this way: it copies the remaining records into the next content while writes
//! continue.
//!
//! # Invariants
//!
//! - The marker is created before any content. So a directory with contents but without a marker
//!   belongs to something else, and nothing in it is changed.
//! - The marker changes by a rename, and only to a content that is complete and durable. So a crash
//!   leaves the old or the new content, and the next opening removes all others.
//! - When a directory and its parents are created, their names are durable before anything inside
//!   them is used.
//! - A [`Watermark`] never records more batches than were synced.
//!
//! # What it does not know
//!
//! The files of a content, and which parts exist.
//!
//! # Where to start
//!
//! [`Home`], then [`Engine`]. `testing` (feature `testing`) contains tests for parts.

mod batch_counter;
mod copy;
mod defragmenter;
mod directories;
mod engine;
mod fault;
mod freeing;
mod high_water;
mod home;
mod lock;
mod priority;
mod progress;
mod space;
#[cfg(feature = "testing")]
pub mod testing;
mod watermark;

pub use batch_counter::BatchCounter;
pub use directories::{
    ContentDir, allocated_bytes, disk_usage, fsync_dir, sync_ancestors, sync_directory,
    sync_recursively,
};
pub use engine::{ContentStore, Engine};
pub use fault::{Fault, catch_damage, is_damage};
pub use freeing::{SoleLink, free_gradually, register_freeing_pacer};
pub use high_water::HighWaterMark;
pub use home::{Home, HomeKind};
pub use lock::{LockMode, LockableFile};
pub use priority::lower_priority;
pub use progress::EngineProgress;
pub use space::{SpaceDemand, SpaceLimits};
pub use watermark::Watermark;
