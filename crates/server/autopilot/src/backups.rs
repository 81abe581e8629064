//! Saves scheduled backups, and bootstraps a cluster from a backup.
//!
//! The functions of the `backup` crate do blocking file I/O, and a backup target can hang. They
//! therefore run on dedicated threads, so that they block neither requests nor shutdown.

mod current;
mod error;
mod mounts;
mod problems;
mod restore;
mod schedule;
mod scratch;
mod spool;
mod target;
mod target_state;
mod writer;

pub use current::CurrentSchedule;
pub(crate) use current::{backups_older_than, check_new_target};
pub use error::BackupTaskError;
pub use restore::{
    check_flags, has_backup, must_restore, restore, restore_point, was_restored_before,
};
pub use target::{
    backup_ahead, is_snapshot, open, open_to_restore, retire_for_promotion, retire_replaced,
};
