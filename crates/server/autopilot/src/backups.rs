//! The backups that a cluster saves and restores by itself.
//!
//! The functions of the crate `backup` block on files, and a target can hang. So they run on
//! threads of their own, and no request and no stop waits for them.

mod current;
mod error;
mod mounts;
mod ownership;
mod problems;
mod restore;
mod schedule;
mod scratch;
mod target;
mod target_state;

pub use current::CurrentSchedule;
pub(crate) use current::{check_new_target, older_than};
pub use error::BackupTaskError;
pub use restore::{
    check_flags, has_backup, must_restore, restore, restore_point, was_restored_before,
};
pub use target::{is_snapshot, open, open_to_restore};
