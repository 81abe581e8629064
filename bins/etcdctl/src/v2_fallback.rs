//! Recognizes an `ETCDCTL_API=2` that is left over from an old installation.
//!
//! The `etcdctl` of etcd 3.7 only warns about this variable, so scripts for the v3 API run with it.
//! Scripts for the v2 API need it, and `get` or `member list` can be either. The members decide.

use std::time::Duration;

use client::Error;
use tokio::runtime::Builder;
use tools::probe::{V2Support, v2_support};

use crate::call::{env_vars, new_client};
use crate::features::V2;
use crate::flags::ParsedArgs;
use crate::global::GlobalSettings;
use crate::{command, tree, v2};

/// The default timeout of a command in both APIs.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The commands of the v3 API that call no member, so that they must not wait for one.
const LOCAL_COMMANDS: [&str; 3] = ["completion", "options", "version"];

/// Whether the arguments are a command of the v3 API, and must run as one.
pub(crate) fn should_run_as_v3(arguments: &[Vec<u8>]) -> bool {
    // The help is that of the command that would run.
    let arguments = match arguments {
        [first, rest @ ..] if first == b"help" => rest,
        [rest @ .., last] if last == b"--help" || last == b"-h" => rest,
        all => all,
    };
    let Some(flags) = command::parse(&tree::ROOT, arguments) else { return false };
    if LOCAL_COMMANDS.iter().any(|name| flags.command == [*name]) {
        return true;
    }
    // Each API has its own variables for endpoints and certificates, so both can be tried.
    let at_v2_endpoints = if V2.is_enabled { v2::probe_support(arguments, TIMEOUT) } else { None };
    match at_v2_endpoints {
        Some(V2Support::Served | V2Support::TimedOut) => false,
        Some(V2Support::Absent) => true,
        Some(_) => probe_v3_endpoints(&flags) == V2Support::Absent,
        None => probe_v3_endpoints(&flags) != V2Support::Served,
    }
}

/// What the members say that a command of the v3 API would call. The command itself reports
/// mistakes in its settings.
fn probe_v3_endpoints(flags: &ParsedArgs) -> V2Support {
    let settings = GlobalSettings::read(flags, env_vars(), || Ok(String::new()));
    let runtime = Builder::new_current_thread().enable_all().build();
    let (Ok(settings), Ok(runtime)) = (settings, runtime) else { return V2Support::Unknown };
    let settings = GlobalSettings { credentials: None, ..settings };
    let http_probe = v2_support(&settings.endpoints, settings.tls.as_ref(), TIMEOUT);
    let mut support = runtime.block_on(http_probe);
    // With `--listen-client-http-urls`, a member's other URLs serve only gRPC.
    if support == V2Support::Unknown
        && let Ok(client) = new_client(&settings, &runtime)
        && let Ok(_) | Err(Error::Refused { .. }) =
            runtime.block_on(client.with_timeout(Some(TIMEOUT)).status())
    {
        support = V2Support::Absent;
    }
    // The program does not wait for name lookups.
    runtime.shutdown_background();
    support
}
