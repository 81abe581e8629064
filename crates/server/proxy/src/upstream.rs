//! Creates the proxy's connections to the cluster, and keeps their endpoints up to date.

use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use client::{Client, Consistency, Options};
use tls::Connector;
use tokio::time::sleep;
use tracing::{info, warn};
use urls::{EndpointTarget, Urls};

use crate::config::Error;

/// How long a call keeps trying other members. It is long enough for a leader election, and short
/// enough that a client with etcd's usual five-second timeout still receives the error.
pub(crate) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Creates the cluster client, which connects on first use.
pub(crate) fn client(mut options: Options) -> Result<Client, Error> {
    // The front end already limits the request size. Apply no second limit here, because adding the
    // namespace prefix to every key can make an accepted request larger.
    options.send_bytes_max = i32::MAX as usize;
    Ok(Client::for_proxy(options)?)
}

/// Fails if an endpoint resolves to the proxy's own listener at `own_address`.
pub(crate) async fn reject_loops(options: &Options, own_address: SocketAddr) -> Result<(), Error> {
    for endpoint in &options.endpoints {
        // Skip Unix sockets, and invalid endpoints, which the client reports.
        let target = EndpointTarget::parse(endpoint, options.tls.is_some()).ok();
        let target = target.filter(|target| target.socket.is_none());
        let Some(urls) = target.and_then(|target| Urls::parse(&[target.uri]).ok()) else {
            continue;
        };
        for url in urls.iter() {
            if forwarder::resolve_to_listener(url, own_address).await.is_some() {
                return Err(Error::Loop { endpoint: endpoint.clone(), own_address });
            }
        }
    }
    Ok(())
}

/// Creates the HTTP connector for fetching members' metrics.
pub(crate) fn metrics_connector(options: &Options) -> Result<Connector, Error> {
    let connector = Connector::anonymous(&options.tls.clone().unwrap_or_default(), &[b"http/1.1"])
        .with_proxy_of_environment();
    if options.tls.is_some() {
        // Load the TLS files now, so that a bad file fails startup. The loaded files also stay in
        // use if a later reload is rejected.
        connector.config()?;
    }
    Ok(connector)
}

/// Replaces the client's endpoints with the voters' client URLs at every `interval`. Never returns.
pub(crate) async fn sync_endpoints_loop(client: &Client, interval: Option<Duration>) {
    let Some(interval) = interval else { return pending().await };
    let mut current = client.endpoints().to_vec();
    loop {
        sleep(interval).await;
        if let Err(error) = sync_endpoints(client, &mut current).await {
            info!("error" = %error, "Auto sync endpoints failed.");
        }
    }
}

async fn sync_endpoints(client: &Client, current: &mut Vec<String>) -> Result<(), client::Error> {
    let members = client.members(Consistency::Linearizable).await?.members;
    let voters = members.into_iter().filter(|member| !member.is_learner);
    let endpoints: Vec<String> = voters.flat_map(|member| member.client_urls).collect();
    if endpoints.is_empty() {
        warn!("no member advertises a client URL; keeping the endpoints");
    } else if endpoints != *current {
        client.redirect(endpoints.clone())?;
        info!("endpoints" = ?endpoints, "set etcd endpoints by autoSync");
        *current = endpoints;
    }
    Ok(())
}
