//! The server program. It passes its arguments and environment variables to [`server::run`].

use std::process::ExitCode;

use mimalloc::MiMalloc;
use server::ProfiledAllocator;

/// The messages of a request are allocated on one thread and freed on another. With the system's
/// allocator, this costs a fifth of the time of a put.
#[global_allocator]
static ALLOCATOR: ProfiledAllocator<MiMalloc> = ProfiledAllocator(MiMalloc);

fn main() -> ExitCode {
    // All flags and variables of etcd are text, so bytes that are not UTF-8 are replaced.
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    let arguments = std::env::args_os().skip(1).map(text);
    let variables = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
    server::run(arguments, variables)
}
