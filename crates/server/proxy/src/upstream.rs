//! The connections to the cluster.

use std::future::pending;
use std::path::Path;
use std::time::Duration;

use client::{Client, Consistency, Options};
use tls::Names;
use tls::rustls::pki_types::CertificateDer;
use tls::rustls::pki_types::pem::PemObject;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::config::Error;

/// How long a call tries further members. That is enough for an election, and a client with etcd's
/// usual timeout of five seconds still receives the reason.
pub(crate) const RETRYING: Duration = Duration::from_secs(3);

/// Creates the client of the cluster. It connects when it is first used.
pub(crate) fn client(mut options: Options) -> Result<Client, Error> {
    let pair = options.tls.as_ref().and_then(|tls| tls.client.as_ref().or(tls.own.as_ref()));
    let certificate = pair.map(|pair| pair.certificate.clone());
    // The front end limits requests. A namespace makes them longer, once for each key.
    options.send_bytes_max = i32::MAX as usize;
    let client = Client::new(options)?;
    if let Some(file) = certificate {
        let name = common_name(&file)?;
        if !name.is_empty() {
            return Err(Error::CommonName { name, file });
        }
    }
    Ok(client)
}

fn common_name(file: &Path) -> Result<String, tls::Error> {
    let unusable = |why: String| tls::Error::Content { path: file.to_owned(), why };
    let certificate =
        CertificateDer::from_pem_file(file).map_err(|why| unusable(why.to_string()))?;
    Ok(Names::of(&certificate).map_err(unusable)?.common_name)
}

/// Makes the client URLs of the voters the client's endpoints, after each interval. Never returns.
pub(crate) async fn follow_members(client: &Client, interval: Option<Duration>) {
    let Some(interval) = interval else { return pending().await };
    let mut current = client.endpoints().to_vec();
    loop {
        sleep(interval).await;
        if let Err(error) = sync(client, &mut current).await {
            info!("error" = %error, "Auto sync endpoints failed.");
        }
    }
}

async fn sync(client: &Client, current: &mut Vec<String>) -> Result<(), client::Error> {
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
