//! The `snapshot save` command, which downloads a member's database to a file.

use std::path::Path;
use std::time::Instant;

use backup::PendingFile;
use client::{Client, Error};
use go::{format_duration, format_size};
use serde_json::Value;
use tokio::time::timeout;

use crate::call::CommandCall;
use crate::commands::path;
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::progress::DownloadProgress;
use crate::signals::until_signal;

pub(crate) fn save(call: &CommandCall) -> Result<(), CliFailure> {
    let [name] = call.exact_arguments("snapshot save expects one argument <filename>")?;
    let interrupted = |failure| CliFailure { exit: ExitKind::Interrupted, ..failure };
    let settings = call.settings()?;
    let [endpoint] = &settings.endpoints[..] else {
        let endpoints = settings.endpoints.join(" ");
        let message =
            format!("snapshot must be requested to one selected node, not multiple [{endpoints}]");
        return Err(CliFailure::new(ExitKind::Interrupted, message));
    };
    let client = call.client().map_err(interrupted)?;
    let download = async {
        let download = download(&client, endpoint, path(name));
        // The default timeout is too short for a large database, so apply only an explicit one.
        if !settings.is_command_timeout_set {
            return download.await;
        }
        let result = timeout(settings.command_timeout, download).await;
        result.map_err(|_| Error::Deadline { last: None })?
    };
    let version = call.block_on(until_signal(download))?.map_err(interrupted)?;
    write_stdout(&[b"Snapshot saved at ", &name[..], b"\n"].concat())?;
    if version.is_empty() {
        return Ok(());
    }
    write_stdout(format!("Server version {}\n", go::escape(&version)).as_bytes())
}

/// Downloads a snapshot to `target`, and returns the member's storage version.
async fn download(client: &Client, endpoint: &str, target: &Path) -> Result<String, CliFailure> {
    let file = PendingFile::for_target(target)?;
    let name = target.to_string_lossy();
    log(&[("msg", "created temporary db file"), ("path", &format!("{name}.part"))]);
    let started = Instant::now();
    // The snapshot request has no timeout, so send a status request first to detect an unreachable
    // member. Any response proves that the connection works, even an error.
    if let Err(Error::Deadline { last: Some(cause) }) = client.status().await {
        return Err((*cause).into());
    }
    let snapshot = client.snapshot().await?;
    log(&[("logger", "client"), ("msg", "opened snapshot stream; downloading")]);
    log(&[("msg", "fetching snapshot"), ("endpoint", endpoint)]);
    let mut progress = DownloadProgress::new();
    let download =
        snapshot.download(file.buffered(), move |download| progress.show(download)).await?;
    log(&[("logger", "client"), ("msg", "completed snapshot read; closing")]);
    log(&[
        ("msg", "fetched snapshot"),
        ("endpoint", endpoint),
        ("size", &format_size(download.bytes)),
        ("took", &format_duration(started.elapsed())),
        ("etcd-version", &download.version),
    ]);
    file.replace(target)?;
    log(&[("msg", "saved"), ("path", &name)]);
    Ok(download.version)
}

/// Prints a log line in the format of etcd's `etcdctl`, without the source location.
fn log(fields: &[(&str, &str)]) {
    let fields = fields.iter().map(|(name, text)| format!(",\"{name}\":{}", Value::from(*text)));
    let now = go::log_time(jiff::Timestamp::now(), 6);
    eprintln!("{{\"level\":\"info\",\"ts\":\"{now}\"{}}}", String::from_iter(fields));
}
