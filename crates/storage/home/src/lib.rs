//! The on-disk directory handling that the storage engines and Raft logs share.
//!
//! Each such component has a *home directory* to itself. Its database is in a numbered *content
//! directory* inside that, and a *marker file* names the current one. To replace all data
//! atomically, a component writes the next content directory, and then switches the marker.
//!
//! This crate also tracks how much of a database is durable, frees deleted files
//! [gradually](free_gradually), and provides [file locks](LockableFile) that are released on drop.
//!
//! ```text
//!   member/fjall/ engine       the marker: owning component, format version, current content
//!                 lock         locked for as long as the directory is open
//!                 content-7/   the current content directory; the component defines its files
//!                   synced     the number of batches that the last sync covered
//!                 content-8/   the next one, while it is being written or after a crash
//! ```
//!
//! [`Home::open`] locks the home directory that a path and a [`HomeKind`] describe, and provides a
//! [`ContentDir`] for each content directory.
//!
//! A storage engine implements [`ContentStore`], which creates, opens and writes the database in
//! one content directory. [`Engine`] builds a single-writer [`Backend`](backend::Backend) on that.
//! It rejects writes after a fault, and replaces its data by creating the next content directory.
//! It reclaims the space of deleted records the same way, by copying the live records while writes
//! continue.
//!
//! # Invariants
//!
//! - The marker is created before any content directory. So a directory that has content but no
//!   marker belongs to something else, and is never modified.
//! - The marker is replaced by a rename, and only names content that is complete and durable. So a
//!   crash leaves either the old or the new content, and the next open removes all others.
//! - New directories, including their parents, are synced before anything inside them is used.
//! - A [`Watermark`] never records more batches than were synced.
//!
//! # What it does not know
//!
//! The files inside a content directory, and which components exist.
//!
//! # Where to start
//!
//! [`Home`], then [`Engine`]. The `testing` module (feature `testing`) has tests that engines
//! share.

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
