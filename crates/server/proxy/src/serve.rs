//! Assembles the proxy from the gRPC front end, the layers and the cluster client, and serves it.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use client::Client;
use grpc::Grpc;
use layers::{Counters, KeyOwner};
use listen::{BoundSockets, ConnectionThreads, Listeners, Options, PortSharing, for_all_clients};
use port::{Access, Port, not_found};
use services::{Connection, Services};
use tls::Acceptor;
use tokio::sync::watch;
use tracing::info;
use urls::{Url, Urls};

use crate::call_log::CallLogger;
use crate::config::{Config, Error};
use crate::leasing::{run_sessions, with_leasing};
use crate::members::ProxyDiscovery;
use crate::monitoring::MonitoringEndpoints;
use crate::ordering::with_monotonic_reads;
use crate::upstream;

/// How long in-flight calls may continue after shutdown begins. It is short, because watch streams
/// never finish on their own, and so always delay the shutdown by the full timeout.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A boxed future. Boxing makes the compiler generate the future's code in this crate. Otherwise it
/// would be generated in the binary's crate, which is built at a higher optimization level that the
/// proxy does not need.
type BoxedFuture<T> = Pin<Box<dyn Future<Output = T>>>;

/// Binds the listeners. The returned future serves clients until `stop` is true. The cluster need
/// not be reachable yet.
///
/// # Errors
///
/// Fails if an address, endpoint or TLS file cannot be used, or if an endpoint is the proxy itself.
pub fn start(
    config: Config,
    stop: watch::Receiver<bool>,
) -> BoxedFuture<Result<BoxedFuture<()>, Error>> {
    Box::pin(async { Ok(Box::pin(prepare(config, stop).await?) as BoxedFuture<()>) })
}

async fn prepare(
    config: Config,
    stop: watch::Receiver<bool>,
) -> Result<impl Future<Output = ()>, Error> {
    let cluster = upstream::client(config.cluster.clone())?;
    let connector = upstream::metrics_connector(&config.cluster)?;
    let profiles = if config.profiles { pprof_router()? } else { Router::new() };
    let (listeners, options) = listen_at(&config.listen, &config).await?;
    if let Some(own_address) = listeners.address() {
        upstream::reject_loops(&config.cluster, own_address).await?;
    }
    let address = config.listen.iter().map(|url| listeners.addresses().of(url));
    let address = address.collect::<Vec<_>>().join(",");
    info!("address" = address, "listening for gRPC proxy client requests");
    let mut metrics_listener = None;
    if let Some(urls) = &config.listen_metrics {
        metrics_listener = Some(listen_at(urls, &config).await?);
        info!("address" = urls.to_strings().join(","), "gRPC proxy listening for metrics");
    }

    let counters = Arc::new(Counters::default());
    let (services, proxies, owner) = build_layers(&config, &cluster, &counters);
    let mut port_options = port::Options::new(config.cluster.send_bytes_max, stop.clone());
    if config.logs_calls {
        port_options.tracers.push(Arc::new(CallLogger));
    }
    let proxy = Client::over(services.clone());
    let grpc = Grpc::new(services, port_options);
    let has_tls = config.cluster.tls.is_some();
    let monitoring = MonitoringEndpoints {
        cluster: cluster.clone(),
        proxy,
        connector,
        has_tls,
        grpc: grpc.clone(),
        counters,
    };
    let monitoring = monitoring.router();
    let port = Port::new(grpc, Access::default()).with_router(monitoring.clone().merge(profiles));
    // The cluster never sees a client's certificate, so the certificate is no credential here.
    let service = move |listen::ClientInfo { address, is_secure, .. }, _| {
        let mut connection = Connection::default();
        connection.address = address;
        connection.is_secure = is_secure;
        port.for_connection(connection)
    };
    info!("address" = address, "started gRPC proxy");

    Ok(async move {
        let clients =
            grpc::serve(listeners, Arc::new(service), options, stop.clone(), DRAIN_TIMEOUT);
        let metrics = serve_metrics(metrics_listener, monitoring, stop.clone());
        let registration = async {
            if let Some(proxies) = &proxies {
                proxies.stay_registered(stop.clone()).await;
            }
        };
        let sessions = run_sessions(owner, stop.clone());
        tokio::select! {
            _ = async { tokio::join!(clients, metrics, registration, sessions) } => {}
            () = upstream::sync_endpoints_loop(&cluster, config.sync_interval) => {}
        }
        info!("address" = address, "stop listening gRPC proxy client requests");
    })
}

/// Stacks the layers on top of `cluster`. Returns the services that clients call, the
/// [`ProxyDiscovery`] if a client URL is advertised, and the leasing layer's [`KeyOwner`] if
/// leasing is enabled.
fn build_layers(
    config: &Config,
    cluster: &Client,
    counters: &Arc<Counters>,
) -> (Services, Option<Arc<ProxyDiscovery>>, Option<KeyOwner>) {
    // Set no timeout: each client cancels its call when its own deadline expires.
    let remote = cluster.with_timeout(None).remote_retrying_for(upstream::FAILOVER_TIMEOUT);
    let namespace = layers::namespace(remote, config.namespace.clone().into());
    let proxies = config.advertised_url.clone().map(|address| {
        let client = Client::over(namespace.clone());
        Arc::new(ProxyDiscovery::new(client, address, config.registration.clone()))
    });
    let (leasing, owner) = with_leasing(namespace, &config.leasing_prefix);
    let mut services = layers::cache_counted(leasing, Arc::clone(counters));
    services = layers::merge_watches_counted(services, Arc::clone(counters));
    services = layers::merge_keep_alives(services);
    if config.monotonic_reads {
        // This layer wraps the cache, because cached responses can be stale too.
        services = with_monotonic_reads(services);
    }
    if let Some(proxies) = &proxies {
        services = Arc::clone(proxies).override_member_list(services);
    }
    (services, proxies, owner)
}

async fn listen_at(urls: &Urls, config: &Config) -> Result<(Listeners, Options), Error> {
    let is_secure = urls.iter().any(Url::is_secure);
    let acceptor = is_secure.then(|| Acceptor::new(&config.listen_tls, &[b"h2", b"http/1.1"]));
    if let Some(acceptor) = &acceptor {
        // Load the TLS files now, so that a bad file fails startup instead of every handshake.
        acceptor.config()?;
    }
    let listeners = BoundSockets::bind(urls, PortSharing::Exclusive).await?.listen()?;
    Ok((listeners, Options::clients(config.streams_max, config.keepalive, acceptor)))
}

async fn serve_metrics(
    listeners: Option<(Listeners, Options)>,
    monitoring: Router,
    stop: watch::Receiver<bool>,
) {
    let Some((listeners, options)) = listeners else { return };
    info!("gRPC proxy server metrics URL serving");
    let service = for_all_clients(monitoring.fallback(not_found));
    listeners
        .serve_routers(service, ConnectionThreads::per_core(), options, stop, Duration::ZERO)
        .await;
}

#[cfg(feature = "profile")]
fn pprof_router() -> Result<Router, Error> {
    profile::enable_heap_sampling();
    info!("path" = "/debug/pprof", "gRPC proxy enabled pprof");
    // The command line is safe to expose, because no proxy flag contains a password.
    let args = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned());
    Ok(debug::pprof_router(&args.collect::<Vec<_>>()))
}

#[cfg(not(feature = "profile"))]
fn pprof_router() -> Result<Router, Error> {
    Err(Error::NoProfiles)
}

#[cfg(test)]
mod tests {
    use harness::free_address;
    use listen::Keepalive;

    use super::*;

    #[tokio::test]
    async fn the_proxy_refuses_itself_as_an_endpoint() {
        for scheme in ["", "http://"] {
            let own_address = free_address();
            let stop = watch::Sender::new(false);
            let urls = Urls::parse(&[format!("http://{own_address}")]).unwrap();
            let keepalive = Keepalive { interval: DRAIN_TIMEOUT, timeout: DRAIN_TIMEOUT };
            let own_endpoint = format!("{scheme}{own_address}");
            let cluster = client::Options::new([free_address(), own_endpoint.clone()]);
            let result = start(Config::new(urls, keepalive, cluster), stop.subscribe()).await;
            assert!(
                matches!(result, Err(Error::Loop { endpoint, .. }) if endpoint == own_endpoint)
            );
        }
    }
}
