//! A file system for tests that loses unsynced data when its power is cut. It can also stall, fail
//! and fill. It is in memory, and programs use it through FUSE.
//!
//! ```text
//!   let disk = Disk::temporary();
//!
//!   one cut:     disk.cut_power(seed);  kill the program;  disk.power_on();  start it again
//!
//!   every sync:  disk.record();  run the program;  end it
//!                for cut in cuts(&disk, &disk.images(), 20) { start it again;  check it;  end it }
//! ```
//!
//! # What a power cut loses
//!
//! - A sync of a file makes its content and its length durable, but not its name.
//! - A sync of a directory makes its entries durable, but not its own name.
//! - Each unsynced sector of 512 bytes has any of its versions since the last sync. The length is
//!   one of those since then. So a file can have its new length, and zeros for its content.
//! - Each unsynced creation, link, rename and removal survives completely or not at all. They
//!   survive in any combination, except that the changes of one name stay in order, and that a
//!   directory is only removed when it is empty.
//!
//! The seed decides. [`LOSE_ALL`], [`KEEP_NAMES`] and [`KILL_ONLY`] are the seeds of extremes.
//!
//! # Invariants
//!
//! - The mount ends with its [`Disk`], and also if the test's process is killed.
//! - A process that waits for a stalled disk can be killed.
//! - Files that were open at a power cut cannot change the disk afterwards.
//!
//! # Known limits
//!
//! - It needs Linux, `/dev/fuse` and the right to mount.
//! - It has only files and directories. Owners and modes are durable at once, and not enforced.
//! - The kernel answers some reads from its cache, even while the disk is off.
//!
//! # Where to start
//!
//! [`Disk`]. `file.rs` and `names.rs` decide what a power cut loses.

#![cfg_attr(not(target_os = "linux"), expect(unused, reason = "only Linux can mount a disk"))]

mod cuts;
mod device;
mod disk;
mod file;
#[cfg(target_os = "linux")]
mod fuse;
mod loss;
#[cfg(target_os = "linux")]
mod mount;
mod names;
mod tree;

pub use cuts::{Cut, check_recovery, cuts, first_seed, is_long_run};
pub use device::{Image, IoCalls};
pub use disk::Disk;
pub use loss::{KEEP_NAMES, KILL_ONLY, LOSE_ALL};
