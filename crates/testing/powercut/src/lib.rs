//! An in-memory FUSE file system for tests, which loses unsynced data on a simulated power cut. It
//! can also stall, return I/O errors and run out of space.
//!
//! ```text
//!   let disk = Disk::temporary();
//!
//!   one cut:     disk.cut_power(seed);  kill the process;  disk.power_on();  restart it
//!
//!   every sync:  disk.record();  run the workload;  stop it
//!                for cut in cuts(&disk, &disk.images(), 20) { restart it;  check it;  stop it }
//! ```
//!
//! # What a power cut loses
//!
//! - Syncing a file makes its content and length durable, but not its directory entry.
//! - Syncing a directory makes its entries durable, but not its own entry in its parent.
//! - Each unsynced 512-byte sector reverts to any version that it has had since the last sync, and
//!   so does the file's length. A file can therefore have its new length, but contain zeros.
//! - Each unsynced create, link, rename and unlink survives completely or not at all. They survive
//!   in any combination, except that changes to the same name stay in order, and that a directory
//!   is removed only if it is empty.
//!
//! A seed decides what survives. [`LOSE_ALL`], [`KEEP_NAMES`] and [`KILL_ONLY`] select the extreme
//! cases.
//!
//! # Invariants
//!
//! - The file system is unmounted when its [`Disk`] is dropped, or when the test process is killed.
//! - A process that is blocked on a stalled disk can be killed.
//! - Files that were open during a power cut cannot modify the disk afterwards.
//!
//! # Known limits
//!
//! - It needs Linux, `/dev/fuse` and permission to mount.
//! - It supports only regular files and directories. Owners and modes are durable immediately, and
//!   are not enforced.
//! - The kernel serves some reads from its cache, even while the disk is off.
//!
//! # Where to start
//!
//! Start with [`Disk`]. `file.rs` and `names.rs` decide what a power cut loses.

mod cuts;
mod device;
mod disk;
mod file;
mod fuse;
mod loss;
mod mount;
mod names;
mod tree;

pub use cuts::{Cut, check_recovery, cuts, first_seed, is_long_run};
pub use device::{Image, IoCalls};
pub use disk::Disk;
pub use loss::{KEEP_NAMES, KILL_ONLY, LOSE_ALL};
