//! The `endpoint` commands, which query each member separately for its status, health or hash.

use std::time::Instant;

use client::{Client, Consistency, Get, Reason};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tools::probe;

use crate::call::{CommandCall, log_timeout_cause};
use crate::failure::{CliFailure, ExitKind};
use crate::flags::{Flag, FlagType};
use crate::print::{EndpointHealth, OutputFormat, Printable, alarm_name};

pub(crate) static CLUSTER_FLAG: [Flag; 1] = [Flag::new(
    "cluster",
    FlagType::Bool,
    "use the client URLs of all members instead of --endpoints",
)];

pub(crate) static HASHKV_FLAGS: [Flag; 2] = [
    Flag::new(
        "cached",
        FlagType::Bool,
        "read only the changes since the last cached hash; this misses new damage to older data",
    ),
    Flag::new(
        "rev",
        FlagType::Int,
        "hash the history up to this revision; 0 means the current one",
    ),
];

pub(crate) static STATUS_FLAGS: [Flag; 1] = [Flag::new(
    "release",
    FlagType::Bool,
    "also print each member's release of etcdd to standard error; the format table always does",
)];

/// The key that the health check reads. It need not exist.
const HEALTH_KEY: &str = "health";

pub(crate) fn status(call: &CommandCall) -> Result<(), CliFailure> {
    let mut statuses = Vec::new();
    let mut failed = false;
    for endpoint in endpoints(call)? {
        match call.try_request(call.client_at(&endpoint)?.status())? {
            Ok(status) => statuses.push((endpoint, status)),
            Err(error) => {
                eprintln!("Failed to get the status of endpoint {endpoint} ({error})");
                failed = true;
            }
        }
    }
    call.show(Printable::Statuses(&statuses))?;
    // By default, show the etcdd releases only in the `table` format. Scripts parse the other
    // formats, often with standard error merged in.
    if call.flags.bool("release") || call.settings()?.format == OutputFormat::Table {
        let endpoints: Vec<&str> = statuses.iter().map(|(endpoint, _)| endpoint.as_str()).collect();
        show_releases(call, &endpoints)?;
    }
    if failed { Err(CliFailure::silent(ExitKind::Error)) } else { Ok(()) }
}

/// Prints the etcdd release of each member that reports one. With `--release`, also explains why
/// the other members do not.
fn show_releases(call: &CommandCall, endpoints: &[&str]) -> Result<(), CliFailure> {
    let settings = call.settings()?;
    let fetch_release =
        |endpoint| probe::release(endpoint, settings.tls.as_ref(), settings.dial_timeout);
    let releases = call.block_on(join_all(endpoints.iter().copied().map(fetch_release)))?;
    for (endpoint, release) in endpoints.iter().zip(releases) {
        match release {
            Ok(Some(release)) => eprintln!("{endpoint} runs etcdd {release}"),
            _ if !call.flags.bool("release") => {}
            Ok(None) => eprintln!("{endpoint} runs etcd"),
            Err(error) => eprintln!("{endpoint} runs an unknown release: {error}"),
        }
    }
    Ok(())
}

pub(crate) fn hashkv(call: &CommandCall) -> Result<(), CliFailure> {
    let mut hashes = Vec::new();
    let mut failure = None;
    for endpoint in endpoints(call)? {
        let client = call.client_at(&endpoint)?;
        let revision = call.flags.int("rev");
        let result = if call.flags.bool("cached") {
            call.try_request(client.cached_hash(revision))
        } else {
            call.try_request(client.hash_kv(revision))
        };
        match result? {
            Ok(hash) => hashes.push((endpoint, hash)),
            Err(error) => {
                eprintln!("Failed to get the hash of endpoint {endpoint} ({error})");
                failure = Some(CliFailure::from(error));
            }
        }
    }
    call.show(Printable::Hashes(&hashes))?;
    failure.map_or(Ok(()), Err)
}

/// Checks all endpoints concurrently, so that an unreachable one does not delay the others.
pub(crate) fn health(call: &CommandCall) -> Result<(), CliFailure> {
    let checks = FuturesUnordered::new();
    for endpoint in endpoints(call)? {
        // Log in as part of the check, so that a failed login marks only this endpoint unhealthy.
        let client = call.lazy_client_at(&endpoint)?;
        checks.push(async move {
            let mut started = Instant::now();
            let error = match client.log_in().await.inspect_err(log_timeout_cause) {
                Ok(()) => {
                    // Exclude the login from the reported latency.
                    started = Instant::now();
                    check_health(&client).await.err()
                }
                Err(error) => Some(error.to_string()),
            };
            EndpointHealth { endpoint, took: started.elapsed(), error }
        });
    }
    let results: Vec<EndpointHealth> = call.block_on(checks.collect())?;
    call.show(Printable::EndpointHealth(&results))?;
    if results.iter().any(|health| health.error.is_some()) {
        return Err(CliFailure::new(ExitKind::Error, "unhealthy cluster"));
    }
    Ok(())
}

/// Checks that a member serves a linearizable read, and that no alarm is active. A read that fails
/// with "permission denied" counts as served.
async fn check_health(client: &Client) -> Result<(), String> {
    match client.get(Get::new(HEALTH_KEY)).await.inspect_err(log_timeout_cause) {
        Err(error) if error.reason() != Reason::PermissionDenied => return Err(error.to_string()),
        Ok(_) | Err(_) => {}
    }
    let alarms = client.alarms().await;
    let alarms = alarms.map_err(|_| "Unable to fetch the alarm list".to_owned())?.alarms;
    if alarms.is_empty() {
        return Ok(());
    }
    let names = alarms.iter().map(|alarm| format!("{} ", alarm_name(alarm.alarm)));
    Err(format!("Active Alarm(s): {}", names.collect::<String>()))
}

/// Returns `--endpoints`, or the client URLs of all members if `--cluster` is set.
pub(crate) fn endpoints(call: &CommandCall) -> Result<Vec<String>, CliFailure> {
    if !call.flags.bool("cluster") {
        return Ok(call.settings()?.endpoints.clone());
    }
    let members = call.try_request(call.client()?.members(Consistency::Linearizable))?;
    let members = members.map_err(|error| {
        let context = "failed to fetch endpoints from etcd cluster member list";
        CliFailure::new(ExitKind::Error, format!("{context}: {error}"))
    })?;
    Ok(members.members.into_iter().flat_map(|member| member.client_urls).collect())
}
