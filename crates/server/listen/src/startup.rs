//! Delays connections that arrive while the server is still starting.
//!
//! As with etcd, these connections wait. An HTTP/2 client gets no response to its preface, so its
//! load balancer picks another server. Only HTTP/1 health checks get a response in the meantime.

use std::time::Duration;

use hyper::StatusCode;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

/// The number of bytes read from a connection to find the path of its first request.
const LINE_BYTES_MAX: usize = 256;

/// How long to drain the rest of the request after responding. Closing with unread bytes would
/// reset the connection, and the client could lose the response.
const LINGER: Duration = Duration::from_secs(1);

/// Makes connections wait until the server has started, and defines the responses to health checks
/// in the meantime.
#[derive(Clone, Debug)]
pub struct StartupGate {
    /// A description of what the server is waiting for, or `None` once it is serving. If the sender
    /// is dropped before then, the waiting connections are closed.
    pub waiting_for: watch::Receiver<Option<String>>,
    /// When startup began.
    pub started_at: Instant,
    /// Given the path of a `GET` request, returns how long startup must have lasted before the
    /// request gets an early [`response`](Self::response). `None` means that the request waits
    /// until the server is serving.
    pub respond_after: fn(&str) -> Option<Duration>,
    /// Given the path and what the server is waiting for, returns the status and body of the
    /// response.
    pub response: fn(&str, &str) -> (StatusCode, String),
}

/// Waits until the server is serving, and returns the stream with none of its bytes consumed.
/// Returns `None` if the gate has already responded to the request, or if the server will never
/// start.
pub(crate) async fn until_serving<S: AsyncRead + AsyncWrite + Unpin>(
    gate: Option<StartupGate>,
    stream: S,
) -> Option<BufReader<S>> {
    match gate.filter(|gate| gate.waiting_for.borrow().is_some()) {
        // Boxed, to keep the tasks of all other connections small.
        Some(gate) => Box::pin(gate.wait_or_respond(stream)).await,
        // `BufReader` bypasses its buffer for reads that are at least as large, so a capacity of
        // one byte adds no buffering.
        None => Some(BufReader::with_capacity(1, stream)),
    }
}

impl StartupGate {
    /// Waits until the server is serving, or until an early response to the first request is due.
    /// Returns the stream in the first case. In the second, sends the response and returns `None`.
    async fn wait_or_respond<S: AsyncRead + AsyncWrite + Unpin>(
        self,
        stream: S,
    ) -> Option<BufReader<S>> {
        let mut stream = BufReader::with_capacity(LINE_BYTES_MAX, stream);
        let mut waiting_for = self.waiting_for.clone();
        let due_path = async {
            let path =
                parse_get_path(stream.fill_buf().await.ok().filter(|read| !read.is_empty())?);
            match path.and_then(|path| Some(((self.respond_after)(&path)?, path))) {
                Some((delay, path)) => {
                    sleep_until(self.started_at + delay).await;
                    Some(path)
                }
                None => std::future::pending().await,
            }
        };
        let path = tokio::select! {
            biased;
            is_serving = async { waiting_for.wait_for(Option::is_none).await.is_ok() } => {
                return is_serving.then_some(stream);
            }
            path = due_path => path?,
        };
        let Some(waiting_for) = self.waiting_for.borrow().clone() else { return Some(stream) };
        let (status, text) = (self.response)(&path, &waiting_for);
        let response = format!(
            "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\n\
             X-Content-Type-Options: nosniff\r\nContent-Length: {}\r\n\
             Connection: close\r\n\r\n{text}",
            text.len()
        );
        let respond = async {
            stream.write_all(response.as_bytes()).await?;
            stream.shutdown().await?;
            tokio::io::copy_buf(&mut stream, &mut tokio::io::sink()).await
        };
        if let Ok(Err(error)) = timeout(LINGER, respond).await {
            tracing::debug!("error" = %error, "a connection ended");
        }
        None
    }
}

/// Extracts the path from the first bytes of a `GET` request.
fn parse_get_path(bytes: &[u8]) -> Option<String> {
    let target = bytes.strip_prefix(b"GET ")?;
    let end = target.iter().position(|byte| b" ?".contains(byte))?;
    String::from_utf8(target[..end].to_vec()).ok()
}
