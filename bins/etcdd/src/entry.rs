//! The entry point of the binary.

use std::process::ExitCode;

/// The subcommands that are compiled into this build, for `--help`.
const COMMANDS: &[(&str, &str)] = &[
    #[cfg(feature = "gateway")]
    ("gateway start [flags]", "Forward TCP connections to the members of a cluster."),
    #[cfg(feature = "grpc-proxy")]
    ("grpc-proxy start [flags]", "Start a gRPC proxy for a cluster."),
    #[cfg(feature = "init")]
    ("init [flags]", "Bootstrap a cluster with mTLS and RBAC on this machine."),
    #[cfg(feature = "init")]
    ("join TOKEN [flags]", "Add this machine to a cluster from `etcdd init`."),
    #[cfg(feature = "init")]
    ("move --address=NEW [flags]", "Change this machine's address after `init` or `join`."),
    #[cfg(feature = "init")]
    ("verify [flags]", "Check the files and certificates from `init` or `join`."),
];

/// Runs `etcdd` with the arguments of this process.
pub fn run() -> ExitCode {
    // All of etcd's flags and environment variables are text, so invalid UTF-8 is replaced.
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    let arguments: Vec<String> = std::env::args_os().skip(1).map(text).collect();
    let env_vars = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
    // Only the first argument names a command. A later one can be a value: `--name gateway`.
    #[cfg(feature = "gateway")]
    if let Some(code) = crate::command::run(&crate::gateway::COMMAND, &arguments) {
        return code;
    }
    #[cfg(feature = "grpc-proxy")]
    if let Some(code) = crate::command::run(&crate::grpc_proxy::COMMAND, &arguments) {
        return code;
    }
    #[cfg(feature = "init")]
    if let Some(code) = crate::setup::run(&arguments) {
        return code;
    }
    // Without a subcommand, run a member with the default components. `listing` adds the
    // subcommands to its `--help`.
    let assembly = member::Assembly::usual().listing(COMMANDS).with_release(release::RELEASE);
    member::run_of(assembly, arguments, env_vars)
}
