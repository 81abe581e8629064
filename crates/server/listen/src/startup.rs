//! Connections that arrive before their server can serve.
//!
//! They wait, as they do with etcd. A client of HTTP/2 gets no answer to its preface, so its
//! balancer chooses another server. Only a health check over HTTP/1 is answered meanwhile.

use std::time::Duration;

use hyper::StatusCode;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

/// So many bytes of a connection are read to find the path of its first request.
const LINE_BYTES_MAX: usize = 256;

/// How long the rest of a request is read after the answer. A close with unread bytes would reset
/// the connection, and the client could lose the answer.
const LINGER: Duration = Duration::from_secs(1);

/// What a server that cannot serve yet answers.
#[derive(Clone, Debug)]
pub struct StartupGate {
    /// What the server waits for; `None` once it serves. If the sender is dropped before that, the
    /// connections are closed.
    pub waiting_for: watch::Receiver<Option<String>>,
    /// When the server began to start.
    pub started_at: Instant,
    /// From how long after that [`response`](Self::response) answers a `GET` of this path; `None` if the
    /// request waits for the server without a limit.
    pub respond_after: fn(&str) -> Option<Duration>,
    /// The status and the text for this path and this wait.
    pub response: fn(&str, &str) -> (StatusCode, String),
}

/// Returns the stream with all its bytes once the server serves; `None` if it has been answered, or
/// if the server never will.
pub(crate) async fn until_serving<S: AsyncRead + AsyncWrite + Unpin>(
    starting: Option<StartupGate>,
    stream: S,
) -> Option<BufReader<S>> {
    match starting.filter(|starting| starting.waiting_for.borrow().is_some()) {
        // Boxed, so that the tasks of all other connections stay small.
        Some(starting) => Box::pin(starting.hold(stream)).await,
        // Reads that are at least as large as the buffer go straight to the stream.
        None => Some(BufReader::with_capacity(1, stream)),
    }
}

impl StartupGate {
    async fn hold<S: AsyncRead + AsyncWrite + Unpin>(self, stream: S) -> Option<BufReader<S>> {
        let mut stream = BufReader::with_capacity(LINE_BYTES_MAX, stream);
        let mut wait = self.waiting_for.clone();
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
            serves = async { wait.wait_for(Option::is_none).await.is_ok() } => {
                return serves.then_some(stream);
            }
            path = due_path => path?,
        };
        let Some(wait) = self.waiting_for.borrow().clone() else { return Some(stream) };
        let (status, text) = (self.response)(&path, &wait);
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

/// The path of a `GET` request that begins with these bytes.
fn parse_get_path(bytes: &[u8]) -> Option<String> {
    let target = bytes.strip_prefix(b"GET ")?;
    let end = target.iter().position(|byte| b" ?".contains(byte))?;
    String::from_utf8(target[..end].to_vec()).ok()
}
