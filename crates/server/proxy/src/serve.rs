//! Joins the front end, the layers and the remote cluster, and serves them.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use client::Client;
use grpc::Grpc;
use layers::{Counters, KeyOwner};
use listen::{Bound, Listening, Options, Ports, Workers, for_all_clients};
use port::{Access, Port, not_found};
use services::{Connection, Services};
use tls::Acceptor;
use tokio::sync::watch;
use tracing::info;
use urls::{Url, Urls};

use crate::call_log::CallLines;
use crate::config::{Config, Error};
use crate::leasing::{run_sessions, with_leasing};
use crate::members::Proxies;
use crate::ordering::ordered;
use crate::pages::Pages;
use crate::upstream;

/// How long calls may continue after the proxy was told to stop. Streams of watchers take all of
/// this time, so it is short.
const DRAIN: Duration = Duration::from_secs(1);

/// A future that is compiled in this crate. Without the box, the program would compile it, with the
/// optimization that only members need.
type Boxed<T> = Pin<Box<dyn Future<Output = T>>>;

/// Begins to listen. The returned future serves clients until `stop` is true. The cluster need not
/// be reachable yet.
///
/// # Errors
///
/// When an address, an endpoint or a TLS file cannot be used, or an endpoint is the proxy itself.
pub fn start(config: Config, stop: watch::Receiver<bool>) -> Boxed<Result<Boxed<()>, Error>> {
    Box::pin(async { Ok(Box::pin(prepare(config, stop).await?) as Boxed<()>) })
}

async fn prepare(
    config: Config,
    stop: watch::Receiver<bool>,
) -> Result<impl Future<Output = ()>, Error> {
    let cluster = upstream::client(config.cluster.clone())?;
    let connector = upstream::page_connector(&config.cluster)?;
    let profiles = if config.profiles { profile_pages()? } else { Router::new() };
    let (listening, options) = listen_at(&config.listen, &config).await?;
    if let Some(own) = listening.address() {
        upstream::refuse_loops(&config.cluster, own).await?;
    }
    let address = config.listen.iter().map(Url::address).collect::<Vec<_>>().join(",");
    info!("address" = address, "listening for gRPC proxy client requests");
    let mut for_metrics = None;
    if let Some(urls) = &config.listen_metrics {
        for_metrics = Some(listen_at(urls, &config).await?);
        info!("address" = urls.to_strings().join(","), "gRPC proxy listening for metrics");
    }

    let counters = Arc::new(Counters::default());
    let (services, proxies, owner) = layered(&config, &cluster, &counters);
    let mut front = port::Options::new(config.cluster.send_bytes_max, stop.clone());
    if config.logs_calls {
        front.tracers.push(Arc::new(CallLines));
    }
    let (proxy, calls) = (Client::over(services.clone()), Grpc::new(services, front));
    let has_tls = config.cluster.tls.is_some();
    let pages = Pages {
        cluster: cluster.clone(),
        proxy,
        connector,
        has_tls,
        calls: calls.clone(),
        counters,
    };
    let pages = pages.router();
    let port = Port::new(calls, Access::default()).with_router(pages.clone().merge(profiles));
    let service = move |listen::Client { address, certificate, is_secure }| {
        let mut connection = Connection::default();
        connection.address = address;
        connection.certificate = certificate;
        connection.is_secure = is_secure;
        port.on(connection)
    };
    info!("address" = address, "started gRPC proxy");

    Ok(async move {
        let clients = listening.serve(service, Workers::threads(), options, stop.clone(), DRAIN);
        let metrics = serve_metrics(for_metrics, pages, stop.clone());
        let registered = async {
            if let Some(proxies) = &proxies {
                proxies.stay_registered(stop.clone()).await;
            }
        };
        let sessions = run_sessions(owner, stop.clone());
        tokio::select! {
            _ = async { tokio::join!(clients, metrics, registered, sessions) } => {}
            () = upstream::follow_members(&cluster, config.sync_interval) => {}
        }
        info!("address" = address, "stop listening gRPC proxy client requests");
    })
}

/// The services that clients call, the proxies if these are listed instead of the members, and the
/// owner of keys if there is a leasing prefix.
fn layered(
    config: &Config,
    cluster: &Client,
    counters: &Arc<Counters>,
) -> (Services, Option<Arc<Proxies>>, Option<KeyOwner>) {
    // A client cancels its call when its own timeout expires.
    let remote = cluster.with_timeout(None).remote_retrying_for(upstream::RETRYING);
    let namespace = layers::namespace(remote, config.namespace.clone().into());
    let proxies = config.advertised.clone().map(|address| {
        let client = Client::over(namespace.clone());
        Arc::new(Proxies::new(client, address, config.registration.clone()))
    });
    let (leasing, owner) = with_leasing(namespace, &config.leasing_prefix);
    let mut services = layers::cache_counted(leasing, Arc::clone(counters));
    services = layers::merge_watches_counted(services, Arc::clone(counters));
    services = layers::merge_keep_alives(services);
    if config.orders_reads {
        // This layer is outside the cache, because answers of the cache can be too old as well.
        services = ordered(services);
    }
    if let Some(proxies) = &proxies {
        services = Arc::clone(proxies).listed_in(services);
    }
    (services, proxies, owner)
}

async fn listen_at(urls: &Urls, config: &Config) -> Result<(Listening, Options), Error> {
    let is_secure = urls.iter().any(Url::is_secure);
    let acceptor = is_secure.then(|| Acceptor::new(&config.listen_tls, &[b"h2", b"http/1.1"]));
    if let Some(acceptor) = &acceptor {
        // This reports unusable files at once. Otherwise only handshakes would fail.
        acceptor.config()?;
    }
    let listening = Bound::bind(urls, Ports::Exclusive).await?.listen()?;
    Ok((listening, Options::clients(config.streams_max, config.keepalive, acceptor)))
}

async fn serve_metrics(
    listening: Option<(Listening, Options)>,
    pages: Router,
    stop: watch::Receiver<bool>,
) {
    let Some((listening, options)) = listening else { return };
    info!("gRPC proxy server metrics URL serving");
    let service = for_all_clients(pages.fallback(not_found));
    listening.serve(service, Workers::threads(), options, stop, Duration::ZERO).await;
}

#[cfg(feature = "profile")]
fn profile_pages() -> Result<Router, Error> {
    profile::sample_heap();
    info!("path" = "/debug/pprof", "gRPC proxy enabled pprof");
    // No flag of a proxy contains a password.
    let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    Ok(debug::profile_pages(&words.collect::<Vec<_>>()))
}

#[cfg(not(feature = "profile"))]
fn profile_pages() -> Result<Router, Error> {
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
            let (own, stop) = (free_address(), watch::Sender::new(false));
            let urls = Urls::parse(&[format!("http://{own}")]).unwrap();
            let keepalive = Keepalive { interval: DRAIN, timeout: DRAIN };
            let itself = format!("{scheme}{own}");
            let cluster = client::Options::new([free_address(), itself.clone()]);
            let started = start(Config::new(urls, keepalive, cluster), stop.subscribe()).await;
            assert!(matches!(started, Err(Error::Loop { endpoint, .. }) if endpoint == itself));
        }
    }
}
