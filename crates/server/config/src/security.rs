//! Reads the TLS settings from the flags.

use std::path::PathBuf;

use tls::{Allowed, Pair, Protocol};

use crate::{BadConfig, RawSettings};

/// Reads the TLS versions and cipher suites, which apply to both clients and peers.
pub(crate) fn protocol(settings: &RawSettings) -> Result<Protocol, BadConfig> {
    let min = settings.text("tls-min-version");
    let max = settings.text("tls-max-version");
    Protocol::of(min, max, &list(settings, "cipher-suites")).map_err(BadConfig::TlsProtocol)
}

/// Reads the TLS settings for client connections.
pub(crate) fn client_tls(
    settings: &RawSettings,
    protocol: &Protocol,
) -> Result<tls::Settings, BadConfig> {
    let common = common(settings, "")?;
    Ok(tls::Settings {
        revoked: file(settings, "client-crl-file"),
        allowed: match common.own {
            Some(_) => {
                let common_names = settings.client_common_names.clone();
                allowed(common_names, list(settings, "client-cert-allowed-hostname"))?
            }
            None => Allowed::All,
        },
        protocol: protocol.clone(),
        ..common
    })
}

/// Reads the TLS settings for incoming and outgoing peer connections.
pub(crate) fn peer_tls(
    settings: &RawSettings,
    protocol: &Protocol,
) -> Result<tls::Settings, BadConfig> {
    let common = common(settings, "peer-")?;
    let names = || {
        let common_names = list(settings, "peer-cert-allowed-cn");
        allowed(common_names, list(settings, "peer-cert-allowed-hostname"))
    };
    // A forged SRV record could point to any host that has a publicly trusted certificate. As in
    // etcd, peer certificates must therefore be valid for the discovery domain, unless the cluster
    // has its own CA.
    let domain = settings.text("discovery-srv");
    Ok(tls::Settings {
        revoked: file(settings, "peer-crl-file"),
        server_name: (!domain.is_empty() && common.trusted.is_none()).then(|| domain.to_owned()),
        // etcd ignores the `--peer-cert-allowed-*` flags if no certificate is configured.
        allowed: if common.own.is_some() { names()? } else { Allowed::All },
        checks_addresses: !settings.bool("peer-skip-client-san-verification"),
        protocol: protocol.clone(),
        ..common
    })
}

/// Reads the settings that clients and peers both have, whose flags differ only by `prefix`.
fn common(settings: &RawSettings, prefix: &str) -> Result<tls::Settings, BadConfig> {
    let text = |flag: &str| settings.text(&format!("{prefix}{flag}"));
    let certificate_pair = Pair::of(text("cert-file"), text("key-file"));
    let client_pair = Pair::of_client(text("client-cert-file"), text("client-key-file"));
    Ok(tls::Settings {
        own: certificate_pair.map_err(BadConfig::Tls)?,
        client: client_pair.map_err(BadConfig::Tls)?,
        trusted: file(settings, &format!("{prefix}trusted-ca-file")),
        asks_clients: settings.bool(&format!("{prefix}client-cert-auth")),
        ..tls::Settings::default()
    })
}

fn allowed(common_names: Vec<String>, host_names: Vec<String>) -> Result<Allowed, BadConfig> {
    Allowed::of(common_names, host_names).map_err(BadConfig::Tls)
}

fn file(settings: &RawSettings, flag: &str) -> Option<PathBuf> {
    Some(settings.text(flag)).filter(|path| !path.is_empty()).map(PathBuf::from)
}

fn list(settings: &RawSettings, flag: &str) -> Vec<String> {
    let items = if settings.text(flag).is_empty() { Vec::new() } else { settings.list(flag) };
    items.into_iter().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests;
