//! The entry point of the binary.

use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use cmdline::command;

use crate::{features, offline, tree, v2, v2_fallback};

/// Runs `etcdctl` with the arguments of this process.
pub fn run() -> ExitCode {
    let arguments: Vec<Vec<u8>> = std::env::args_os().skip(1).map(OsStringExt::into_vec).collect();
    let is_v2_requested = std::env::var_os("ETCDCTL_API").is_some_and(|api| api == "2");
    let outcome = match is_v2_requested && !v2_fallback::should_run_as_v3(&arguments) {
        true if features::V2.is_enabled => return v2::run(&arguments),
        true => Err(features::V2.missing_error()),
        false => command::run(&tree::ROOT, &arguments).map_err(offline::explain_unknown_flag),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
