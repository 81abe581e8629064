//! Default connection settings for a machine that has run `etcdd init` or `etcdd join`.
//!
//! Those commands save an endpoint and client certificates in the machine's directory, so that
//! `etcdctl` works there without flags.

use std::path::Path;

use pki::MachineDir;
use urls::Url;

use crate::failure::CliFailure;
use crate::flags::ParsedArgs;

/// The flags that disable the machine's defaults, because they suggest that the operator wants
/// another cluster or user.
const OVERRIDING_FLAGS: [&str; 6] =
    ["auth-jwt-token", "cacert", "cert", "discovery-srv", "key", "user"];

const ENDPOINTS_ENV: &str = "ETCDCTL_ENDPOINTS";

/// The backup settings of a machine's cluster.
pub(crate) struct MachineBackups {
    pub(crate) target: String,
    pub(crate) recipients: Vec<String>,
    /// The member's environment, which can have the credentials for a bucket.
    pub(crate) variables: pki::Variables,
}

/// Adds the machine's saved `ETCDCTL_*` variables to `env_vars`, unless the operator has specified
/// other credentials or an endpoint outside the machine's cluster. Also reads the password from
/// `ETCDD_PASSWORD_FILE`, if that is set.
pub(crate) fn add_machine_defaults(
    flags: &ParsedArgs,
    mut env_vars: Vec<(String, String)>,
) -> Result<Vec<(String, String)>, CliFailure> {
    let env_value = |key: &str| {
        env_vars
            .iter()
            .find(|(name, env_value)| name == key && !env_value.is_empty())
            .map(|entry| entry.1.clone())
    };
    let is_set = |flag: &str| {
        flags.is_set(flag)
            || env_value(&format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_"))).is_some()
    };
    let endpoints = flags
        .is_set("endpoints")
        .then(|| flags.strings("endpoints").join(","))
        .or(env_value(ENDPOINTS_ENV));
    let mut defaults = pki::Variables::new();
    if let Some(directory) = MachineDir::default_for_user(rustix::process::geteuid().as_raw())
        && !OVERRIDING_FLAGS.into_iter().any(is_set)
        && endpoints
            .iter()
            .flat_map(|list| list.split(','))
            .all(|entry| is_member(&directory, entry.trim()) == Some(true))
        && (directory.file(MachineDir::ETCDCTL).exists() || env_value("ETCDD_DIR").is_some())
    {
        defaults = pki::read_variables(&directory.file(MachineDir::ETCDCTL))
            .map_err(CliFailure::bad_arguments)?;
        defaults.retain(|name, _| name != ENDPOINTS_ENV || endpoints.is_none());
    }
    if let Some(path) = env_value("ETCDD_PASSWORD_FILE").filter(|_| !is_set("password")) {
        defaults.insert(
            "ETCDCTL_PASSWORD".into(),
            pki::read_password(Path::new(&path)).map_err(CliFailure::bad_arguments)?,
        );
    }
    env_vars.extend(defaults);
    Ok(env_vars)
}

/// Reads the backup settings from the machine's files, so that they are known without a quorum.
/// Returns `None` unless the machine has a target, and all `endpoints` belong to its cluster.
pub(crate) fn backup_settings(endpoints: &[String]) -> Result<Option<MachineBackups>, CliFailure> {
    let directory = MachineDir::default_for_user(rustix::process::geteuid().as_raw());
    let is_own_cluster = |directory: &MachineDir| {
        endpoints.iter().all(|endpoint| is_member(directory, endpoint) == Some(true))
    };
    let Some(directory) = directory.filter(is_own_cluster) else { return Ok(None) };
    let is_packaged = directory.0 == Path::new(MachineDir::SYSTEM_PATH);
    let system_file = is_packaged.then(|| MachineDir::SYSTEM_CONFIGURATION.into());
    let files = system_file.into_iter().chain([directory.file(MachineDir::CONFIGURATION)]);
    let mut variables = pki::Variables::new();
    for file in files.filter(|file| file.exists()) {
        variables.extend(pki::read_variables(&file).map_err(CliFailure::bad_arguments)?);
    }
    let shared = directory.intact_cache();
    let shared =
        shared.map_err(|it| CliFailure::bad_arguments(format!("{it}; name the target")))?.settings;
    let setting = |flag: &str, variable: &str| {
        shared.get(flag).or(variables.get(variable)).cloned().unwrap_or_default()
    };
    let target = setting("backup-target", "ETCD_BACKUP_TARGET");
    let recipients = setting("backup-encrypt-to", "ETCD_BACKUP_ENCRYPT_TO");
    let recipients = recipients.split_terminator(',').map(str::to_owned).collect();
    Ok((!target.is_empty()).then_some(MachineBackups { target, recipients, variables }))
}

/// Returns whether `endpoint` is a member of the machine's cluster, or a load balancer that is
/// listed in the SANs of the machine's certificate. Returns `None` if a URL or the machine's files
/// cannot be parsed.
fn is_member(directory: &MachineDir, endpoint: &str) -> Option<bool> {
    let address = endpoint.strip_prefix("https://").unwrap_or(endpoint);
    let url: Url = format!("https://{}", address.trim_end_matches('/')).parse().ok()?;
    let own_url: Url = directory.credential().ok()?.peer_url.parse().ok()?;
    let host = if ["localhost", "127.0.0.1", "::1"].contains(&url.host()) {
        own_url.host()
    } else {
        url.host()
    };
    // A member's client port is its peer port minus one.
    let matches_peer = |peer: &Url| {
        [host, url.host()].contains(&peer.host()) && peer.port().checked_sub(1) == Some(url.port())
    };
    // `address` differs from `endpoint` only if the endpoint has an explicit `https://` scheme.
    let is_load_balancer =
        address != endpoint && host != own_url.host() && directory.sans().contains(host);
    Some(is_load_balancer || directory.peers().ok()?.iter().any(matches_peer))
}
