//! The entry point of the binary.

use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use mimalloc::MiMalloc;

use crate::tree;

/// Uses mimalloc, because a restore allocates records on one thread and frees them on another,
/// which is slow with the system allocator.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Runs `etcdutl` with the arguments of this process.
pub fn run() -> ExitCode {
    datadir::raise_descriptors_max();
    let arguments: Vec<Vec<u8>> = std::env::args_os().skip(1).map(OsStringExt::into_vec).collect();
    match cmdline::command::run(&tree::ROOT, &arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
