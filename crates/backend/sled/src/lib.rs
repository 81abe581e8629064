//! An ordered storage engine based on `sled`: a tree whose pages are stored as fragments in a log.
//!
//! ```text
//!   write ──► the old values, for existing views ──► the log's buffer, as one batch
//!   sync  ──► the buffer to the file ──► the file to the disk ──► the number of synced batches
//!   view  ──► the number of the last batch, and the old values of later changes
//! ```
//!
//! In the directory:
//!
//! | name | what |
//! |---|---|
//! | `engine` | marks the directory as this engine's, and names the current content |
//! | `lock` | locked by the engine that has the directory open |
//! | `content-N/sled` | `sled`'s files; [`replace`](backend::Backend::replace) adds new ones |
//! | `content-N/synced` | the number of batches that the last sync covered |
//!
//! All tables are stored in one of `sled`'s trees and distinguished by a byte of the key. The tree
//! also contains the number of the last batch.
//!
//! # What it is good for
//!
//! Comparisons, and data that can be restored from elsewhere.
//!
//! The crate uses the last release of `sled` that is not an alpha version, from 2021. Its authors
//! call it a beta that must not be trusted with important data. Neither this release nor some of
//! its dependencies are maintained.
//!
//! # Invariants
//!
//! - A batch is written as one batch of `sled`, so a reopened engine contains all of it or nothing.
//! - After the end of a process, a prefix of the batches is left, because the log is read up to the
//!   first incomplete fragment.
//! - If synced batches are missing, the engine is damaged and does not open. This check is
//!   necessary because `sled` silently drops everything after an unreadable place in its log, and
//!   overwrites it. The same holds if the records do not match their checksum ([`store_sled`]).
//! - `sled` has no snapshots. A view consists of the number of a batch, and reads the old values of
//!   later changes from memory.
//!
//! # Known limits
//!
//! - **A power failure can destroy all data.** On Linux, `sled` only starts to write pages to the
//!   disk (`sync_file_range`). This makes neither the disk's cache durable nor the positions of the
//!   pages in the file. `sled` also overwrites older pages as if the new ones were durable. A sync
//!   of this crate makes the current content of the file durable, but `sled` can write in any order
//!   between two syncs. The next start detects lost data and fails. So the options must name this
//!   risk: [`PowerFailure`].
//! - The files take several times the size of their data, and never shrink. `sled` reuses the space
//!   of deleted records, but not immediately.
//! - To return the space of deleted records, the engine copies all other records into the next
//!   content ([`home::Engine`]). Meanwhile, both contents take disk space. Writes continue, but
//!   they wait once more than 64 MB of them have been made during the copy. The old values of
//!   changes during the copy are in memory, as for any view.
//! - The old values for views are in memory as long as the views exist. If all records are
//!   overwritten while a view exists, it needs as much memory as all of them.
//! - A scan reads a chunk at a time, and the writer waits meanwhile. New views and reads wait for
//!   the writer.
//! - While a batch is written, all other operations of `sled` in the same process wait, even those
//!   in other directories.
//! - A range is deleted key by key, in one batch with all its keys.
//! - If a write or a sync finds no disk space, the engine stops. Only a replacement returns
//!   [`Fault::Full`](backend::Fault::Full).
//! - Opening the engine reads the log from `sled`'s last snapshot on, and then all records. There
//!   is no limit on their size.
//!
//! # What it does not know
//!
//! What keys and values mean, and the raft log.
//!
//! # Where to start
//!
//! [`SledBackend`], then `history.rs` and `content.rs`.

mod content;
mod undo_log;
mod view;

pub use content::{Options, PowerFailure, SledBackend};
