//! The TCP gateway's main loop: accepts connections, and copies bytes between each client and a
//! member.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use go::format_duration;
use listen::{BindError, BoundSockets, Listeners, PortSharing};
use parking_lot::Mutex;
use tls::Connector;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::{debug, info, warn};
use urls::{Url, Urls};

use crate::balancer::{Endpoint, EndpointBalancer};

/// The timeout for connecting to an endpoint. It allows for one lost packet, and leaves time for a
/// second endpoint within the five seconds that etcd's clients wait.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The retry delay to use if 0 is configured, as in etcd.
const RETRY_DELAY_FOR_ZERO: Duration = Duration::from_secs(300);

/// The file descriptors reserved for the runtime, DNS lookups and retries.
const RESERVED_DESCRIPTORS: u64 = 64;

/// The configuration of a gateway.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// `--listen-addr`, as one `http` URL.
    pub listen: Urls,
    /// `--endpoints`, or the SRV records.
    pub endpoints: Vec<Endpoint>,
    /// `--retry-delay`: the interval between attempts to reach an inactive endpoint. An endpoint
    /// becomes inactive when connecting to it fails.
    pub retry_delay: Duration,
}

impl Config {
    /// Creates a gateway configuration.
    #[must_use]
    pub fn new(listen: Urls, endpoints: Vec<Endpoint>, retry_delay: Duration) -> Self {
        Self { listen, endpoints, retry_delay }
    }
}

/// An error that prevents a gateway from starting. The messages match etcd's.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The address cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The gateway would forward connections to itself.
    #[error(
        "SRV or endpoint ({endpoint}->{resolved}) should not resolve to the gateway listen addr \
         ({own_address})"
    )]
    Loop {
        /// The endpoint's host and port.
        endpoint: String,
        /// The address that the endpoint resolves to.
        resolved: SocketAddr,
        /// The gateway's listen address.
        own_address: SocketAddr,
    },
    /// There is no endpoint.
    #[error("no endpoints found")]
    NoEndpoints,
}

/// Binds the listener. The returned future forwards connections until `stop` is true, and then
/// closes them all.
///
/// # Errors
///
/// Fails if the address cannot be bound, if there is no endpoint, or if an endpoint is the gateway
/// itself.
pub async fn start(
    config: Config,
    mut stop: watch::Receiver<bool>,
) -> Result<impl Future<Output = ()>, Error> {
    let Config { listen, endpoints, retry_delay } = config;
    if endpoints.is_empty() {
        return Err(Error::NoEndpoints);
    }
    let listeners = BoundSockets::bind(&listen, PortSharing::Exclusive).await?.listen()?;
    if let Some(own_address) = listeners.address() {
        reject_loops(&endpoints, own_address).await?;
    }
    let pool = Arc::new(EndpointPool {
        balancer: Mutex::new(EndpointBalancer::new(&endpoints)),
        endpoints,
        connector: Connector::new(&tls::Settings::default(), &[])
            .with_connect_timeout(CONNECT_TIMEOUT),
        retry_delay: if retry_delay.is_zero() { RETRY_DELAY_FOR_ZERO } else { retry_delay },
    });
    Ok(async move {
        let addresses: Vec<_> =
            pool.endpoints.iter().map(|endpoint| endpoint.url.address()).collect();
        info!("endpoints" = ?addresses, "ready to proxy client requests");
        tokio::select! {
            () = accept_loop(&listeners, &pool) => {}
            () = pool.retry_inactive() => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
    })
}

async fn reject_loops(endpoints: &[Endpoint], own_address: SocketAddr) -> Result<(), Error> {
    for Endpoint { url, .. } in endpoints {
        if let Some(resolved) = resolve_to_listener(url, own_address).await {
            return Err(Error::Loop { endpoint: url.address(), resolved, own_address });
        }
    }
    Ok(())
}

/// Resolves `endpoint`, and returns its first address that leads to the listener at `own_address`,
/// if any. A failed DNS lookup is only logged, because the name may exist later.
pub async fn resolve_to_listener(endpoint: &Url, own_address: SocketAddr) -> Option<SocketAddr> {
    match lookup_host((endpoint.host(), endpoint.port())).await {
        Ok(mut addresses) => addresses.find(|address| reaches_listener(*address, own_address)),
        Err(error) => {
            warn!("host" = endpoint.host(), "error" = %error, "failed to resolve endpoint host");
            None
        }
    }
}

/// Returns whether a connection to `address` would reach the listener at `own_address`.
fn reaches_listener(address: SocketAddr, own_address: SocketAddr) -> bool {
    let ip = address.ip();
    // Binding succeeds only for an address of this machine.
    let is_local = || UdpSocket::bind((ip, 0)).is_ok();
    address.port() == own_address.port()
        && (ip == own_address.ip()
            || ip.is_unspecified() && own_address.ip().is_loopback()
            || own_address.ip().is_unspecified() && is_local())
}

/// Forwards connections until the future is dropped, which closes them.
async fn accept_loop(listeners: &Listeners, pool: &Arc<EndpointPool>) {
    // Each connection uses two descriptors. Excess connections wait in the listen backlog, because
    // running out of descriptors would make a healthy endpoint look unreachable.
    let connections_max = listen::connections_max(RESERVED_DESCRIPTORS).div_ceil(2);
    let mut connections = JoinSet::new();
    loop {
        // A `JoinSet` retains finished tasks until they are joined.
        while connections.try_join_next().is_some() {}
        if connections.len() >= connections_max {
            connections.join_next().await;
        }
        let client = listeners.accept_tcp().await;
        connections.spawn(Arc::clone(pool).forward(client));
    }
}

/// The endpoints, and which of them are reachable.
struct EndpointPool {
    endpoints: Vec<Endpoint>,
    balancer: Mutex<EndpointBalancer>,
    connector: Connector,
    retry_delay: Duration,
}

impl EndpointPool {
    async fn forward(self: Arc<Self>, mut client: TcpStream) {
        let Some(mut member) = self.connect_any().await else { return };
        if let Err(error) = copy_bidirectional(&mut client, &mut member).await {
            debug!("error" = %error, "a forwarded connection broke");
        }
    }

    /// Connects to the next active endpoint, and deactivates each one that fails on the way.
    async fn connect_any(&self) -> Option<TcpStream> {
        for _ in 0..self.endpoints.len() {
            let index = self.balancer.lock().choose()?;
            match self.connect(index).await {
                Ok(stream) => return Some(stream),
                Err(error) => {
                    self.balancer.lock().deactivate(index);
                    self.warn(index, &error, "deactivated endpoint");
                }
            }
        }
        None
    }

    /// Periodically tries the inactive endpoints, and reactivates those that accept a connection.
    async fn retry_inactive(&self) {
        loop {
            sleep(self.retry_delay).await;
            let inactive = self.balancer.lock().inactive();
            join_all(inactive.into_iter().map(|index| self.retry(index))).await;
        }
    }

    async fn retry(&self, index: usize) {
        if let Err(error) = self.connect(index).await {
            let message = "failed to activate endpoint (stay inactive for another interval)";
            self.warn(index, &error, message);
        } else {
            self.balancer.lock().activate(index);
            info!("address" = self.endpoints[index].url.address(), "activated");
        }
    }

    async fn connect(&self, index: usize) -> io::Result<TcpStream> {
        let url = &self.endpoints[index].url;
        let stream = self.connector.connect_plain(url.host(), url.port()).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    fn warn(&self, index: usize, error: &io::Error, message: &str) {
        warn!(
            "address" = self.endpoints[index].url.address(),
            "interval" = format_duration(self.retry_delay),
            "error" = %error,
            "{message}"
        );
    }
}

#[cfg(test)]
mod tests {
    use harness::{free_address, soon};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    fn urls(address: &str) -> Urls {
        Urls::parse(&[format!("http://{address}")]).unwrap()
    }

    fn config(own_address: &str, members: &[&str]) -> Config {
        let endpoint = |address: &&str| {
            let urls = urls(address);
            Endpoint::new(urls.iter().next().unwrap().clone(), 0, 0)
        };
        Config::new(urls(own_address), members.iter().map(endpoint).collect(), Duration::ZERO)
    }

    #[tokio::test]
    async fn a_response_is_forwarded_after_the_client_half_closes() {
        let own_address = free_address();
        let unreachable = free_address();
        let reachable = free_address();
        let listener = TcpListener::bind(&reachable).await.unwrap();
        let stop = watch::Sender::new(false);
        let serving = start(config(&own_address, &[&unreachable, &reachable]), stop.subscribe())
            .await
            .unwrap();
        let exchange = async {
            let mut client = TcpStream::connect(&own_address).await.unwrap();
            client.write_all(b"request").await.unwrap();
            client.shutdown().await.unwrap();
            let (mut member, _) = listener.accept().await.unwrap();
            let mut received = String::new();
            member.read_to_string(&mut received).await.unwrap();
            member.write_all(b", answer").await.unwrap();
            drop(member);
            client.read_to_string(&mut received).await.unwrap();
            stop.send_replace(true);
            received
        };
        let ((), received) = soon(async { tokio::join!(serving, exchange) }).await;
        assert_eq!(received, "request, answer");
    }

    #[tokio::test]
    async fn the_gateway_needs_an_endpoint_other_than_itself() {
        let own_address = free_address();
        let stop = watch::Sender::new(false);
        let result = start(config(&own_address, &[&own_address]), stop.subscribe()).await;
        assert!(matches!(result, Err(Error::Loop { .. })));
        let result = start(config(&own_address, &[]), stop.subscribe()).await;
        assert!(matches!(result, Err(Error::NoEndpoints)));
    }

    #[test]
    fn a_wildcard_listener_is_reachable_through_loopback() {
        let is_loop = |to: &str, own_address: &str| {
            reaches_listener(to.parse().unwrap(), own_address.parse().unwrap())
        };
        assert!(is_loop("127.0.0.1:1", "[::]:1"));
        assert!(!is_loop("127.0.0.1:2", "[::]:1"));
        assert!(!is_loop("127.0.0.2:1", "127.0.0.1:1"));
    }
}
