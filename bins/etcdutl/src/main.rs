//! `etcdutl`: works on snapshot files and on the data directories of stopped members.
//!
//! ```text
//!   arguments ─► cmdline: finds the command, reads the flags ─► a command ─► datadir
//! ```
//!
//! The program reads arguments and data directories. It prints results to standard output, and
//! progress and errors to standard error. Flags, output formats and exit codes follow `etcdutl` of
//! etcd 3.7. Only `snapshot restore --journal` reads environment variables and opens a connection.
//!
//! # Invariants
//!
//! - Only `cleanup`, `defrag` and `migrate` change existing data.
//!
//! # Where to start
//!
//! `tree.rs` is the table of all commands.

mod call;
mod convert;
mod snapshot;
mod tree;
mod upkeep;

use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use mimalloc::MiMalloc;

/// A restore allocates records on one thread and frees them on another, which is slow with the
/// system's allocator.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    datadir::raise_descriptors_max();
    let arguments: Vec<Vec<u8>> = std::env::args_os().skip(1).map(OsStringExt::into_vec).collect();
    match cmdline::command::run(&tree::ROOT, &arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
