//! DNS SRV discovery of cluster members, for the gateway and the gRPC proxy.

use std::path::PathBuf;

use cmdline::flags::{Flag, FlagType, ParsedArgs};
use srv::{Domain, Service, WeightedUrl};
use tls::{Connector, HANDSHAKE_TIMEOUT};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::{info, warn};
use urls::Urls;

pub(crate) const SRV_NAME: Flag =
    Flag::new("discovery-srv-name", FlagType::String, "suffix of the SRV service name");

pub(crate) const INSECURE: Flag =
    Flag::new("insecure-discovery", FlagType::Bool, "accept SRV records without a TLS check");

/// Looks up the SRV records of the `--discovery-srv` domain. Unless `--insecure-discovery` is set,
/// returns only the members whose certificate is valid for that domain. `ca_flag` names the flag
/// that holds the CA file.
///
/// The caller uses `--endpoints` if the result is empty. If no member is valid, that flag must be
/// set explicitly, because its default may be a member of another cluster.
pub(crate) async fn discover(
    flags: &ParsedArgs,
    ca_flag: &str,
) -> Result<Vec<WeightedUrl>, String> {
    let domain_name = flags.string("discovery-srv");
    if domain_name.is_empty() {
        return Ok(Vec::new());
    }
    let domain =
        Domain { name: domain_name.to_owned(), suffix: flags.string(SRV_NAME.name).to_owned() };
    let lookups = spawn_blocking(move || domain.records(Service::Clients)).await;
    let records: Vec<WeightedUrl> = match lookups.map_err(|error| error.to_string())? {
        [Err(secure), Err(plain)] => {
            return Err(format!("dns lookup errors: {secure} and {plain}"));
        }
        // Most domains publish either the TLS or the plaintext records, so one failed lookup is
        // fine.
        lookups => lookups.into_iter().flatten().flatten().collect(),
    };
    info!(
        "srv-server" = domain_name, "endpoints" = ?urls_of(&records),
        "discovered cluster from SRV"
    );
    if flags.bool(INSECURE.name) {
        return Ok(records);
    }
    let ca_file = Some(flags.string(ca_flag)).filter(|file| !file.is_empty()).map(PathBuf::from);
    let server_name = Some(domain_name.to_owned());
    let settings = tls::Settings { trusted: ca_file, server_name, ..tls::Settings::default() };
    let connector = Connector::new(&settings, &[]);
    connector.config().map_err(|error| error.to_string())?;
    let valid = retain_valid(records, domain_name, &connector).await;
    if valid.is_empty() && !flags.is_set("endpoints") {
        return Err(format!(
            "no member in the SRV records of {domain_name} responds with a certificate for that \
             domain; set --{ca_flag}, --insecure-discovery or --endpoints"
        ));
    }
    Ok(valid)
}

/// Returns the records whose endpoints complete a TLS handshake, and logs the other ones.
async fn retain_valid(
    records: Vec<WeightedUrl>,
    domain_name: &str,
    connector: &Connector,
) -> Vec<WeightedUrl> {
    let endpoints = urls_of(&records);
    info!(
        "srv-server" = domain_name, "endpoints" = ?endpoints,
        "validating discovered SRV endpoints"
    );
    let mut valid = Vec::new();
    let mut errors = Vec::new();
    for record in records {
        match validate(&record.url, connector).await {
            Ok(()) => valid.push(record),
            Err(error) => errors.push(error),
        }
    }
    let endpoints = urls_of(&valid);
    if errors.is_empty() {
        info!(
            "srv-server" = domain_name,
            "endpoints" = ?endpoints,
            "using validated discovered SRV endpoints"
        );
    } else {
        warn!(
            "srv-server" = domain_name,
            "endpoints" = ?endpoints,
            "error" = errors.join(","),
            "failed to validate discovered endpoints"
        );
    }
    valid
}

async fn validate(endpoint: &str, connector: &Connector) -> Result<(), String> {
    let dial_error = |reason: String| format!("{endpoint:?} failed to dial ({reason})");
    let urls = Urls::parse(&[endpoint]).map_err(|error| dial_error(error.to_string()))?;
    let url = urls.iter().find(|url| url.is_secure());
    let url = url.ok_or_else(|| format!("{endpoint:?} is insecure"))?;
    let connected = timeout(HANDSHAKE_TIMEOUT, connector.connect(url.host(), url.port())).await;
    let connected = connected.map_err(|elapsed| dial_error(elapsed.to_string()))?;
    connected.map(drop).map_err(|error| dial_error(error.to_string()))
}

pub(crate) fn urls_of(records: &[WeightedUrl]) -> Vec<String> {
    records.iter().map(|record| record.url.clone()).collect()
}
