//! The backups that a cluster saves and restores by itself.
//!
//! The functions of the crate `backup` block on files, and a target can hang. So they run on
//! threads of their own, and no request and no stop waits for them.

mod mounts;
mod restore;
mod schedule;
mod target;

pub use restore::{has_any, restore};
pub use schedule::Schedule;
pub use target::{check, open, open_to_restore};
