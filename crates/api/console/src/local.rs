//! A standalone web console on a loopback address, for a remote cluster or a file.

use std::net::SocketAddr;
use std::time::Duration;

use grpc::Grpc;
use listen::{BindError, BoundSockets, ConnectionThreads, Keepalive, Listeners, PortSharing};
use port::{Access, NoGrpc, Port};
use services::Connection;
use tokio::sync::watch;
use urls::Urls;

use crate::front_end::{Console, ROOT};
use crate::guard::RequestGuard;
use crate::source::ConsoleSource;

/// The maximum message size. It exceeds etcd's recommended limit, so that the cluster's own limit
/// applies.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The HTTP/2 stream limit and keepalive settings. Browsers use HTTP/2 only over TLS, so these
/// affect only other clients.
const STREAMS_MAX: u32 = 100;
const KEEPALIVE: Keepalive =
    Keepalive { interval: Duration::from_secs(60), timeout: Duration::from_secs(20) };

/// A console that acts with the credentials of the client in its [`ConsoleSource`]. Only a browser
/// on this machine that knows the secret [URL](Self::url) can use it.
pub struct LocalConsole {
    listeners: Listeners,
    address: SocketAddr,
    secret: String,
}

/// An error from [`LocalConsole::listen`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ListenError {
    /// The address would be reachable from other machines.
    #[error("{0} is not a loopback address; use an SSH tunnel to reach the console from elsewhere")]
    NotLoopback(SocketAddr),
    /// The address cannot be written as a URL.
    #[error("cannot listen on {0}")]
    Address(SocketAddr),
    /// Binding to the address failed.
    #[error(transparent)]
    Bind(#[from] BindError),
}

impl LocalConsole {
    /// Binds to `address`, and generates the secret. With port 0, the operating system picks a
    /// port.
    ///
    /// # Errors
    ///
    /// Fails if `address` is not a loopback address, or is in use.
    pub async fn listen(address: SocketAddr) -> Result<Self, ListenError> {
        if !address.ip().is_loopback() {
            return Err(ListenError::NotLoopback(address));
        }
        let urls = Urls::parse(&[format!("http://{address}")]);
        let urls = urls.map_err(|_| ListenError::Address(address))?;
        let listeners = BoundSockets::bind(&urls, PortSharing::Exclusive).await?.listen()?;
        let address = listeners.address().unwrap_or(address);
        Ok(Self { listeners, address, secret: new_secret() })
    }

    /// Returns the console's URL. The secret is in the fragment, which browsers do not send to
    /// servers.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}{ROOT}#secret={}", self.address, self.secret)
    }

    /// Serves the console until the returned future is dropped.
    pub async fn serve(self, source: ConsoleSource) {
        let Self { listeners, secret, .. } = self;
        let stop = watch::Sender::new(false);
        let options = port::Options::new(MESSAGE_BYTES_MAX, stop.subscribe());
        let grpc = Grpc::new(source.client.remote_as_user(), options);
        let console = Console::with_guard(grpc, source, RequestGuard::Local { secret });
        // Serve no gRPC on this port, because gRPC calls would bypass the secret.
        let port = Port::new(NoGrpc, Access::default()).with_front_end(console);
        let service = move |_, _| port.for_connection(Connection::default());
        let options = listen::Options::clients(STREAMS_MAX, KEEPALIVE, None);
        listeners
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
    aws_lc_rs::rand::fill(&mut bytes)
        .expect("AWS-LC aborts instead of returning an error if it cannot get random bytes");
    format!("{:032x}", u128::from_be_bytes(bytes))
}
