//! The endpoint and the certificates of a machine on which `etcdd init` or `etcdd join` has run.

use pki::MachineDir;

use crate::failure::Failure;
use crate::flags::Parsed;

/// With one of these flags, the operator may mean another cluster or another user.
const CHOICES: [&str; 7] =
    ["auth-jwt-token", "cacert", "cert", "discovery-srv", "endpoints", "key", "user"];

/// Adds the machine's variables, unless a flag or a variable says how to connect.
pub(crate) fn complete(
    flags: &Parsed,
    mut variables: Vec<(String, String)>,
) -> Result<Vec<(String, String)>, Failure> {
    let has =
        |wanted: &str| variables.iter().any(|(name, value)| name == wanted && !value.is_empty());
    let is_chosen = |flag: &str| {
        flags.given(flag) || has(&format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_")))
    };
    let directory = MachineDir::usual(rustix::process::geteuid().as_raw());
    if let Some(file) = directory.map(|directory| directory.file(MachineDir::ETCDCTL))
        && !CHOICES.into_iter().any(is_chosen)
        && (file.exists() || has("ETCDD_DIR"))
    {
        variables.extend(pki::read_variables(&file).map_err(Failure::arguments)?);
    }
    Ok(variables)
}
