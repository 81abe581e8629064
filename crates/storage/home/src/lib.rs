//! Directory management shared by the storage engines and the Raft log implementations.
//!
//! Each storage engine or Raft log owns one *storage directory*. It keeps its database in a
//! numbered subdirectory, a *content directory*. A *marker file* records which content directory is
//! current. To replace all data atomically, a component writes the next content directory, and then
//! updates the marker.
//!
//! This crate also tracks how much of a database is durable, frees deleted files
//! [gradually](free_gradually), and provides [file locks](LockableFile) that are released on drop.
//!
//! ```text
//!   member/fjall/ engine       the marker: owning component, format version, current content
//!                 lock         locked for as long as the directory is open
//!                 content-7/   the current content directory; the component defines its files
//!                   synced     the number of write batches that have been synced
//!                 content-8/   the next database, while it is written or after a crash
//! ```
//!
//! [`StorageDir::open`] opens and locks a storage directory, and checks that it belongs to the
//! component described by a [`StorageDirKind`]. A [`ContentDir`] represents one content directory.
//!
//! A storage engine implements [`ContentStore`], which creates, opens and writes the database in
//! one content directory. [`Engine`] builds a single-writer [`Backend`](backend::Backend) on top of
//! that trait. It rejects writes after a disk or data error (a [`Fault`]), and replaces its data by
//! creating the next content directory. It reclaims the space of deleted records the same way, by
//! copying the live records while writes continue.
//!
//! # Invariants
//!
//! - The marker is created before any content directory. So a directory that has data but no marker
//!   is damaged or was not created by this crate, and is never modified.
//! - The marker is replaced by a rename, and only ever points to a complete, durable database. So
//!   after a crash, either the old or the new database is current, and the next open removes all
//!   other content directories.
//! - New directories, including their parents, are synced before anything inside them is used.
//! - A [`Watermark`] never records more batches than were synced.
//!
//! # Out of scope
//!
//! This crate does not interpret the database files in a content directory, and does not depend on
//! any particular engine or log.
//!
//! # Where to start
//!
//! [`StorageDir`], then [`Engine`]. The `testing` module (feature `testing`) has tests that engines
//! share.

mod batch_counter;
mod copy;
mod defragmenter;
mod directories;
mod engine;
mod fault;
mod freeing;
mod high_water;
mod lock;
mod priority;
mod progress;
mod space;
mod storage_dir;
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
pub use lock::{LockMode, LockableFile};
pub use priority::lower_priority;
pub use progress::EngineProgress;
pub use space::{SpaceDemand, SpaceLimits};
pub use storage_dir::{StorageDir, StorageDirKind};
pub use watermark::Watermark;
