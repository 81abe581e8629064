//! Decides whether to fall back to the v3 API although `ETCDCTL_API=2` is set.
//!
//! The variable is often left over from an old installation. etcd 3.7's `etcdctl` only warns about
//! it, so some v3 scripts run with it set, while v2 scripts depend on it. Commands such as `get`
//! and `member list` exist in both APIs, so the arguments alone do not decide. This module
//! therefore probes whether the members serve the v2 API.

use std::time::Duration;

use client::Error;
use tokio::runtime::Builder;
use tools::probe::{V2Support, v2_support};

use crate::call::{env_vars, new_client};
use crate::features::V2;
use crate::flags::ParsedArgs;
use crate::global::GlobalSettings;
use crate::{command, tree, v2};

/// The probe timeout, which equals the default command timeout in both APIs.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The v3 commands that contact no member, and so must not wait for a probe.
const LOCAL_COMMANDS: [&str; 3] = ["completion", "options", "version"];

/// Returns whether the arguments are a valid v3 command that should run as v3.
pub(crate) fn should_run_as_v3(arguments: &[Vec<u8>]) -> bool {
    // Decide a help request in the same way as the command that it is about.
    let arguments = match arguments {
        [first, rest @ ..] if first == b"help" => rest,
        [rest @ .., last] if last == b"--help" || last == b"-h" => rest,
        all => all,
    };
    let Some(flags) = command::parse(&tree::ROOT, arguments) else { return false };
    if LOCAL_COMMANDS.iter().any(|name| flags.command == [*name]) {
        return true;
    }
    // Each API has its own environment variables for endpoints and certificates, so both sets of
    // endpoints may have to be probed.
    let support_at_v2_endpoints =
        if V2.is_enabled { v2::probe_support(arguments, TIMEOUT) } else { None };
    match support_at_v2_endpoints {
        Some(V2Support::Served | V2Support::TimedOut) => false,
        Some(V2Support::Absent) => true,
        Some(_) => probe_v3_endpoints(&flags) == V2Support::Absent,
        // The command cannot run as v2, so prefer v3 unless the members do serve the v2 API.
        None => probe_v3_endpoints(&flags) != V2Support::Served,
    }
}

/// Probes whether the endpoints of the v3 command serve the v2 API. Invalid settings yield
/// `Unknown`, because the command itself reports them later.
fn probe_v3_endpoints(flags: &ParsedArgs) -> V2Support {
    let settings = GlobalSettings::read(flags, env_vars(), || Ok(String::new()));
    let runtime = Builder::new_current_thread().enable_all().build();
    let (Ok(settings), Ok(runtime)) = (settings, runtime) else { return V2Support::Unknown };
    let settings = GlobalSettings { credentials: None, ..settings };
    let http_probe = v2_support(&settings.endpoints, settings.tls.as_ref(), TIMEOUT);
    let mut support = runtime.block_on(http_probe);
    // With `--listen-client-http-urls`, a member's other client URLs serve only gRPC, so the HTTP
    // probe fails. A gRPC response then shows that there is no v2 API at this endpoint.
    if support == V2Support::Unknown
        && let Ok(client) = new_client(&settings, &runtime)
        && let Ok(_) | Err(Error::Refused { .. }) =
            runtime.block_on(client.with_timeout(Some(TIMEOUT)).status())
    {
        support = V2Support::Absent;
    }
    // Do not wait for pending DNS lookups.
    runtime.shutdown_background();
    support
}
