//! `Maintenance.Snapshot`: streams the state as a database file of etcd, followed by its SHA-256.
//!
//! ```text
//!   one view ──► first pass: the file's size and first pages
//!            └─► second pass ──► messages ──► a task that watches for the end ──► client
//! ```
//!
//! The file begins with the position of its root and with its size, which are known only at its
//! end. The state is therefore read twice. Nothing is written to the disk, so a download needs no
//! space and leaves nothing behind.

use std::io::{self, Write};
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bolt::digest::Hasher;
use bolt::{Head, Writer};
use futures_util::{StreamExt, stream};
use host::Pace;
use proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use state::database::{Item, dump};
use state::{Fault, Published};
use tokio::sync::{mpsc, watch};
use tonic::Status;
use tracing::{info, warn};

use crate::caller::Caller;
use crate::error;
use crate::long_range::STALL_MAX;
use crate::service::{Answers, Service};

/// Downloads that run at once; others wait. Each occupies one of the threads for long reads.
pub(crate) const DOWNLOADS_MAX: usize = 4;

/// Bytes of the file in one message, as in etcd.
const MESSAGE_BYTES: usize = 32 << 10;

/// Messages in each of the two queues of a download. They bridge the time to wake a thread.
const QUEUED_MAX: usize = 16;

impl Service {
    pub(crate) async fn snapshot(
        &self,
        caller: &Caller,
        _: SnapshotRequest,
    ) -> Result<Answers<SnapshotResponse>, Status> {
        let (to_client, mut messages) = mpsc::channel(QUEUED_MAX);
        let (service, mut end) = (self.clone(), self.ends.of(caller));
        // A stream is not polled while its client does not read. The download must end then too,
        // because a member that stops waits for its reads.
        let task = tokio::spawn(async move {
            let sent = tokio::select! {
                sent = service.download(&to_client) => sent,
                status = end.wait() => Err(status),
                _ = service.handle.ended() => Err(error::stopped()),
                () = to_client.closed() => Err(Status::cancelled("context canceled")),
            };
            sent.inspect_err(|status| {
                warn!("error" = status.message(), "failed to send database snapshot to client");
            })
        });
        let failure = stream::once(task)
            .filter_map(async |sent| sent.unwrap_or_else(|_| Err(error::stopped())).err().map(Err));
        let messages = stream::poll_fn(move |context| messages.poll_recv(context));
        Ok(messages.map(Ok).chain(failure).boxed())
    }

    /// Sends the file. Dropping the future ends the read.
    async fn download(&self, to_client: &mpsc::Sender<SnapshotResponse>) -> Result<(), Status> {
        let _turn = self.downloads.acquire().await.map_err(|_| error::stopped())?;
        let (sender, mut messages) = mpsc::channel(QUEUED_MAX);
        let writes = Writes { states: self.handle.watch_published(), quiet: 0 };
        let read = async {
            let sent = self.handle.read(move |published| send(published, &sender, writes)).await;
            sent.map_err(error::of_read)?.map_err(|error| Status::unknown(error.to_string()))
        };
        let forward = async {
            while let Some(message) = messages.recv().await {
                to_client.send_timeout(message, STALL_MAX).await.map_err(|_| {
                    Status::deadline_exceeded("the client has stopped reading the snapshot")
                })?;
            }
            Ok(())
        };
        let began = Instant::now();
        tokio::try_join!(read, forward)?;
        self.handle.metrics().exports.took(began.elapsed());
        Ok(())
    }
}

/// Sends all messages, on a thread that may block.
fn send(
    published: &Published,
    sender: &mpsc::Sender<SnapshotResponse>,
    mut writes: Writes,
) -> Result<io::Result<()>, Fault> {
    let began = Instant::now();
    let mut pass = |out: &mut dyn Write, mut pace: Pace| -> Result<io::Result<Head>, Fault> {
        let mut writer = Writer::new(out);
        let dumped = dump(published, &mut |item| match item {
            _ if sender.is_closed() => Err(io::ErrorKind::BrokenPipe.into()),
            Item::Bucket(name) => writer.bucket(name.as_bytes()),
            Item::Record(key, value) => {
                pace.worked(key.len() + value.len(), || writes.go_on());
                writer.put(key, value)
            }
        })?;
        Ok(dumped.and_then(|()| writer.finish()).map(|(_, head)| head))
    };
    let head = match pass(&mut io::sink(), Pace::begin())? {
        Ok(head) => head,
        Err(error) => return Ok(Err(error)),
    };
    let version = published.cluster_version.map(|version| version.to_string()).unwrap_or_default();
    let announce = |message: &str, took: Option<Duration>| {
        info!(
            "total-bytes" = head.size(),
            "size" = go::format_size(head.size()),
            "took" = took.map(go::format_duration),
            "storage-version" = version,
            "{message}"
        );
    };
    announce("sending database snapshot to client", None);
    let (blob, remaining) = (head.pages(), head.size());
    let mut out = Messages { sender, version: &version, blob, remaining, hasher: Hasher::new() };
    Ok(pass(&mut out, Pace::begin_sending())?.and_then(|again| {
        assert_eq!(head, again, "a view does not change");
        info!(
            "total-bytes" = head.size(),
            "checksum-size" = 32,
            "sending database sha256 checksum to client"
        );
        out.finish()?;
        announce("successfully sent database snapshot to client", Some(began.elapsed()));
        Ok(())
    }))
}

/// Cuts the bytes of the file into messages.
struct Messages<'a> {
    sender: &'a mpsc::Sender<SnapshotResponse>,
    version: &'a str,
    /// The bytes of the next message.
    blob: Vec<u8>,
    /// The bytes of the file that are not sent yet.
    remaining: u64,
    hasher: Hasher,
}

impl Messages<'_> {
    fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        let digest = mem::replace(&mut self.hasher, Hasher::new()).finish();
        self.send(digest.to_vec())
    }

    fn send(&self, blob: Vec<u8>) -> io::Result<()> {
        let message = SnapshotResponse {
            header: None,
            remaining_bytes: self.remaining,
            blob: blob.into(),
            version: self.version.to_owned(),
        };
        self.sender.blocking_send(message).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for Messages<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.blob.len() >= MESSAGE_BYTES {
            self.flush()?;
        }
        let taken = bytes.len().min(MESSAGE_BYTES - self.blob.len());
        self.blob.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.blob.is_empty() {
            return Ok(());
        }
        let blob = mem::replace(&mut self.blob, Vec::with_capacity(MESSAGE_BYTES));
        self.hasher.update(&blob);
        self.remaining -= blob.len() as u64;
        self.send(blob)
    }
}

/// After so many stretches of work without a new entry, the member counts as idle.
const IDLE_AFTER: u32 = 200;

/// Notices whether clients write. A download from an idle member does not rest.
struct Writes {
    states: watch::Receiver<Arc<Published>>,
    /// The stretches since the last new state.
    quiet: u32,
}

impl Writes {
    fn go_on(&mut self) -> bool {
        let has_changed = self.states.borrow_and_update().has_changed();
        self.quiet = if has_changed { 0 } else { self.quiet.saturating_add(1) };
        self.quiet < IDLE_AFTER
    }
}
