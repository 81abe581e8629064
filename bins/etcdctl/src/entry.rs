//! The entry point of the binary.

use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use cmdline::command;

use crate::{features, leftover, offline, tree, v2};

/// Runs `etcdctl` with the arguments of this process. This is not a stable API.
pub fn run() -> ExitCode {
    let arguments: Vec<Vec<u8>> = std::env::args_os().skip(1).map(OsStringExt::into_vec).collect();
    let names_v2 = std::env::var_os("ETCDCTL_API").is_some_and(|api| api == "2");
    let outcome = match names_v2 && !leftover::means_v3(&arguments) {
        true if features::V2.is_on => return v2::run(&arguments),
        true => Err(features::V2.missing()),
        false => command::run(&tree::ROOT, &arguments).map_err(offline::with_reason),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
