//! The `snapshot save` command, which downloads a member's database to a file.

use std::time::{Duration, Instant};

use backup::PendingFile;
use client::{Client, Code, Consistency, Error, Get};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use go::{format_duration, format_size};
use proto::etcdserverpb::ResponseHeader;
use serde_json::Value;
use tokio::time::timeout;
use urls::EndpointTarget;

use crate::call::CommandCall;
use crate::commands::member::{CONSISTENCY, consistency};
use crate::commands::path;
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::flags::Flag;
use crate::global::GlobalSettings;
use crate::progress::DownloadProgress;
use crate::signals::until_signal;

pub(crate) static FLAGS: [Flag; 1] = [CONSISTENCY];

/// The longest wait for a linearizable read. Without a quorum, the snapshot is still saved, so a
/// `--command-timeout` that is meant for a large download must not delay it.
const READ_TIMEOUT_MAX: Duration = Duration::from_secs(5);

pub(crate) fn save(call: &CommandCall) -> Result<(), CliFailure> {
    let [name] = call.exact_arguments("snapshot save expects one argument <filename>")?;
    let interrupted = |failure| CliFailure { exit: ExitKind::Interrupted, ..failure };
    let consistency = consistency(call)?;
    let settings = call.settings()?;
    let [endpoint] = &settings.endpoints[..] else {
        let endpoints = settings.endpoints.join(" ");
        let message =
            format!("snapshot must be requested to one selected node, not multiple [{endpoints}]");
        return Err(CliFailure::new(ExitKind::Interrupted, message));
    };
    let client = call.client().map_err(interrupted)?.waiting_at_rate_limit();
    let save = async {
        let target = path(name);
        let shown_name = String::from_utf8_lossy(name);
        let file = PendingFile::for_target(target)?;
        log(&[("msg", "created temporary db file"), ("path", &format!("{shown_name}.part"))]);
        // The snapshot request has no timeout, so send a status request first to detect an
        // unreachable member. Any response proves that the connection works, even an error.
        if let Err(Error::Deadline { last: Some(cause) }) = client.status().await {
            return Err((*cause).into());
        }
        let unconfirmed = match consistency {
            Consistency::Linearizable => catch_up(&client, settings, name).await?,
            Consistency::Serializable => None,
        };
        let download = download(&client, endpoint, &file);
        // The default timeout is too short for a large database, so apply only an explicit one.
        let version = with_explicit_timeout(settings, download).await?;
        file.replace(target)?;
        log(&[("msg", "saved"), ("path", &shown_name)]);
        if let Some(error) = unconfirmed {
            eprintln!("Warning: the snapshot may be stale, because no quorum confirms it: {error}");
        }
        Ok(version)
    };
    let version = call.block_on(until_signal(save))?.map_err(interrupted)?;
    write_stdout(&[b"Snapshot saved at ", &name[..], b"\n"].concat())?;
    if version.is_empty() {
        return Ok(());
    }
    write_stdout(format!("Server version {}\n", go::escape(&version)).as_bytes())
}

/// Runs `work`, within `--command-timeout` if the user has set that.
pub(super) async fn with_explicit_timeout<T>(
    settings: &GlobalSettings,
    work: impl Future<Output = Result<T, CliFailure>>,
) -> Result<T, CliFailure> {
    if !settings.is_command_timeout_set {
        return work.await;
    }
    timeout(settings.command_timeout, work).await.map_err(|_| Error::Deadline { last: None })?
}

/// Waits until the member has applied all acknowledged writes, and fails if only other members
/// have. Returns the reason if that cannot be confirmed. The member's data may then be all that is
/// left of the cluster, so it must still be saved.
async fn catch_up(
    client: &Client,
    settings: &GlobalSettings,
    file_name: &[u8],
) -> Result<Option<Error>, CliFailure> {
    let client = client.with_timeout(Some(settings.command_timeout.min(READ_TIMEOUT_MAX)));
    let Err(error) = read_linearizably(&client).await else { return Ok(None) };
    // An etcd learner, or any member during a CORRUPT alarm, rejects the read in any state.
    if matches!(error, Error::Refused { code, .. } if code != Code::Unavailable) {
        return Ok(Some(error));
    }
    let Some(url) = find_member_with_quorum(&client, settings).await else {
        return Ok(Some(error));
    };
    // An election may have ended since the first read.
    let Err(error) = read_linearizably(&client).await else { return Ok(None) };
    let flags = GlobalSettings { endpoints: vec![url], ..settings.clone() }.connection_flags();
    let command = tools::command_line(&flags, &[b"snapshot", b"save", file_name]);
    let message = format!(
        "{} is partitioned or behind ({error}), while the other members have a quorum; to save its \
         stale data, pass --consistency=s; otherwise run: {command}",
        settings.source_name()
    );
    Err(CliFailure::new(ExitKind::Error, message))
}

/// Returns the client URL of another member of this cluster that serves a linearizable read. A
/// quorum at a lower revision does not count, because it has lost data that this member has.
async fn find_member_with_quorum(client: &Client, settings: &GlobalSettings) -> Option<String> {
    let list = client.members(Consistency::Serializable).await.ok()?;
    let own = client.status().await.ok()?.header?;
    let is_encrypted = |url: &str| {
        EndpointTarget::parse(url, settings.tls.is_some())
            .is_ok_and(|target| target.uri.starts_with("https://"))
    };
    let others = list.members.into_iter().filter(|member| member.id != own.member_id);
    let mut reads: FuturesUnordered<_> = others
        .flat_map(|member| member.client_urls)
        // Credentials that the user sends over TLS must not go out in plaintext.
        .filter(|url| is_encrypted(url) || !is_encrypted(&settings.endpoints[0]))
        .map(async |url| {
            let other = client.separate(vec![url.clone()]).ok()?;
            let theirs = read_linearizably(&other).await.ok()?;
            (theirs.cluster_id == own.cluster_id && theirs.revision >= own.revision).then_some(url)
        })
        .collect();
    loop {
        if let Some(url) = reads.next().await? {
            return Some(url);
        }
    }
}

/// Makes a linearizable read, and returns the header of its response.
async fn read_linearizably(client: &Client) -> Result<ResponseHeader, Error> {
    let response = client.get(Get::new("health").count_only()).await?;
    Ok(response.header.unwrap_or_default())
}

/// Downloads a snapshot to `file`, and returns the member's storage version.
async fn download(
    client: &Client,
    endpoint: &str,
    file: &PendingFile,
) -> Result<String, CliFailure> {
    let started = Instant::now();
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
    Ok(download.version)
}

/// Prints a log line in the format of etcd's `etcdctl`, without the source location.
fn log(fields: &[(&str, &str)]) {
    let fields = fields.iter().map(|(name, text)| format!(",\"{name}\":{}", Value::from(*text)));
    let now = go::log_time(jiff::Timestamp::now(), 6);
    eprintln!("{{\"level\":\"info\",\"ts\":\"{now}\"{}}}", String::from_iter(fields));
}
