//! A console on a loopback address, for a cluster or a file.

use std::net::SocketAddr;
use std::time::Duration;

use grpc::Grpc;
use listen::{BindError, BoundSockets, ConnectionThreads, Keepalive, Listeners, PortSharing};
use port::{HttpAccessPolicy, NoGrpc, Port};
use services::Connection;
use tokio::sync::watch;
use urls::Urls;

use crate::front_end::{Console, ROOT};
use crate::guard::RequestGuard;
use crate::source::ConsoleSource;

/// The longest message of a call. It is above what etcd recommends, so the cluster's limit applies.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Browsers use HTTP/2 only with TLS, so these two settings only restrict other clients.
const STREAMS_MAX: u32 = 100;
const KEEPALIVE: Keepalive =
    Keepalive { interval: Duration::from_secs(60), timeout: Duration::from_secs(20) };

/// A console that acts as the user of its source's client. Only a browser on this machine that
/// knows its [URL](Self::url) can use it.
pub struct LocalConsole {
    listening: Listeners,
    address: SocketAddr,
    secret: String,
}

/// Why a [`LocalConsole`] cannot listen.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ListenError {
    /// Other machines could connect to the address.
    #[error("{0} is not a loopback address; use an SSH tunnel to reach the console from elsewhere")]
    NotLoopback(SocketAddr),
    /// The address cannot be written as a URL.
    #[error("cannot listen on {0}")]
    Address(SocketAddr),
    /// The system refuses the address.
    #[error(transparent)]
    Bind(#[from] BindError),
}

impl LocalConsole {
    /// Begins to listen, and chooses the secret. With the port 0, the system chooses a port.
    ///
    /// # Errors
    ///
    /// When the address is not a loopback address, or is in use.
    pub async fn listen(address: SocketAddr) -> Result<Self, ListenError> {
        if !address.ip().is_loopback() {
            return Err(ListenError::NotLoopback(address));
        }
        let urls = Urls::parse(&[format!("http://{address}")]);
        let urls = urls.map_err(|_| ListenError::Address(address))?;
        let listening = BoundSockets::bind(&urls, PortSharing::Exclusive).await?.listen()?;
        let address = listening.address().unwrap_or(address);
        Ok(Self { listening, address, secret: new_secret() })
    }

    /// The URL of the page. The secret is in its fragment, which a browser sends to no server.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}{ROOT}#secret={}", self.address, self.secret)
    }

    /// Serves the console until the returned future is dropped.
    pub async fn serve(self, source: ConsoleSource) {
        let Self { listening, secret, .. } = self;
        let stop = watch::Sender::new(false);
        let options = port::Options::new(MESSAGE_BYTES_MAX, stop.subscribe());
        let calls = Grpc::new(source.client.remote_as_user(), options);
        let console = Console::with_guard(calls, source, RequestGuard::Local { secret });
        // The port offers no gRPC, because such calls would need no secret.
        let port = Port::new(NoGrpc, HttpAccessPolicy::default()).with_front_end(console);
        let service = move |_: listen::ClientInfo| port.for_connection(Connection::default());
        let options = listen::Options::clients(STREAMS_MAX, KEEPALIVE, None);
        listening
            .serve(
                service,
                ConnectionThreads::per_core(),
                options,
                stop.subscribe(),
                Duration::ZERO,
            )
            .await;
    }
}

fn new_secret() -> String {
    let mut bytes = [0; size_of::<u128>()];
    aws_lc_rs::rand::fill(&mut bytes).expect("AWS-LC ends the process if it has no random numbers");
    format!("{:032x}", u128::from_be_bytes(bytes))
}
