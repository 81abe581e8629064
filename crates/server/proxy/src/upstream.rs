//! The connections to the cluster.

use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use client::{Client, Consistency, Options};
use tls::Connector;
use tokio::time::sleep;
use tracing::{info, warn};
use urls::{EndpointTarget, Urls};

use crate::config::Error;

/// How long a call tries further members. That is enough for an election, and a client with etcd's
/// usual timeout of five seconds still receives the reason.
pub(crate) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Creates the client of the cluster. It connects when it is first used.
pub(crate) fn client(mut options: Options) -> Result<Client, Error> {
    // The front end limits requests. A namespace makes them longer, once for each key.
    options.send_bytes_max = i32::MAX as usize;
    Ok(Client::for_proxy(options)?)
}

/// Fails if an endpoint leads to the proxy's listener at `own`.
pub(crate) async fn reject_loops(options: &Options, own: SocketAddr) -> Result<(), Error> {
    for endpoint in &options.endpoints {
        // The client reports invalid endpoints. Only those with a host and a port are compared.
        let target = EndpointTarget::parse(endpoint, options.tls.is_some()).ok();
        let target = target.filter(|target| target.socket.is_none());
        let Some(urls) = target.and_then(|target| Urls::parse(&[target.uri]).ok()) else {
            continue;
        };
        for url in urls.iter() {
            if forwarder::resolves_to(url, own).await.is_some() {
                return Err(Error::Loop { endpoint: endpoint.clone(), own });
            }
        }
    }
    Ok(())
}

/// Creates the connector with which pages of members are requested.
pub(crate) fn metrics_connector(options: &Options) -> Result<Connector, Error> {
    let connector = Connector::anonymous(&options.tls.clone().unwrap_or_default(), &[b"http/1.1"])
        .with_proxy_of_environment();
    if options.tls.is_some() {
        // These contents of the files stay in use if later ones are refused.
        connector.config()?;
    }
    Ok(connector)
}

/// Makes the client URLs of the voters the client's endpoints, after each interval. Never returns.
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
