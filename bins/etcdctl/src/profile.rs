//! The endpoint and the certificates of a machine on which `etcdd init` or `etcdd join` has run.

use std::path::Path;

use pki::MachineDir;
use urls::Url;

use crate::failure::Failure;
use crate::flags::Parsed;

/// With one of these flags, the operator may mean another cluster or another user.
const CHOICES: [&str; 6] = ["auth-jwt-token", "cacert", "cert", "discovery-srv", "key", "user"];

const ENDPOINTS: &str = "ETCDCTL_ENDPOINTS";

/// Adds the machine's variables, unless a flag or a variable says how to connect.
pub(crate) fn complete(
    flags: &Parsed,
    mut variables: Vec<(String, String)>,
) -> Result<Vec<(String, String)>, Failure> {
    let value = |wanted: &str| {
        variables
            .iter()
            .find(|(name, value)| name == wanted && !value.is_empty())
            .map(|it| it.1.clone())
    };
    let is_chosen = |flag: &str| {
        flags.given(flag)
            || value(&format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_"))).is_some()
    };
    let endpoints =
        flags.given("endpoints").then(|| flags.strings("endpoints").join(",")).or(value(ENDPOINTS));
    let mut added = pki::Variables::new();
    if let Some(directory) = MachineDir::default_for_user(rustix::process::geteuid().as_raw())
        && !CHOICES.into_iter().any(is_chosen)
        && endpoints
            .iter()
            .flat_map(|list| list.split(','))
            .all(|it| is_member(&directory, it.trim()) == Some(true))
        && (directory.file(MachineDir::ETCDCTL).exists() || value("ETCDD_DIR").is_some())
    {
        added = pki::read_variables(&directory.file(MachineDir::ETCDCTL))
            .map_err(Failure::arguments)?;
        added.retain(|name, _| name != ENDPOINTS || endpoints.is_none());
    }
    if let Some(path) = value("ETCDD_PASSWORD_FILE").filter(|_| !is_chosen("password")) {
        added.insert(
            "ETCDCTL_PASSWORD".into(),
            pki::read_password(Path::new(&path)).map_err(Failure::arguments)?,
        );
    }
    variables.extend(added);
    Ok(variables)
}

/// Whether an endpoint is a member of the machine's cluster, or a load balancer in its SANs.
fn is_member(directory: &MachineDir, endpoint: &str) -> Option<bool> {
    let address = endpoint.strip_prefix("https://").unwrap_or(endpoint);
    let url: Url = format!("https://{}", address.trim_end_matches('/')).parse().ok()?;
    let own: Url = directory.credential().ok()?.peer_url.parse().ok()?;
    let host = if ["localhost", "127.0.0.1", "::1"].contains(&url.host()) {
        own.host()
    } else {
        url.host()
    };
    let is_at = |peer: &Url| {
        [host, url.host()].contains(&peer.host()) && peer.port().checked_sub(1) == Some(url.port())
    };
    let is_balancer = address != endpoint && host != own.host() && directory.sans().contains(host);
    Some(is_balancer || directory.peers().ok()?.iter().any(is_at))
}
