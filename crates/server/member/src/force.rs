//! Applies the decision about `--force-new-cluster` ([`recovery::force`]) to a start.

use config::{Config, Error};
use datadir::{ChosenStores, DataDir, RecoveryFiles, random_id};
use recovery::force::{ForceDecision, ForceRequest};
use tracing::warn;

/// Clears the flag unless it acts in this start. Returns what to store once the member runs: a
/// token, and the peer URLs for which it is valid.
pub(crate) fn settle(config: &mut Config, stores: &ChosenStores) -> Result<Option<String>, Error> {
    if !config.cluster.force_new || !stores.log.is_durable() {
        return Ok(None);
    }
    let files = RecoveryFiles::at(&config.data_dir);
    let (stored, urls) = (files.force_token()?, config.advertise_peer_urls.to_strings().join(","));
    let (stored_token, stored_urls) = stored.as_deref().and_then(|it| it.split_once(' ')).unzip();
    let again = format!("--force-new-cluster-again={}", stored_token.unwrap_or_default());
    // The inspection fails for a directory of etcd. The start reports any other cause.
    let contents = DataDir::at(&config.site(), stores).inspect(stores);
    let request = ForceRequest {
        has_data: !contents.is_ok_and(|it| !it.has_engine || !it.has_log),
        stored_token,
        given_token: &config.cluster.force_again,
    };
    match request.decide() {
        ForceDecision::Force => {}
        // Without the autopilot, such a member bootstraps or joins by its flags, as in etcd.
        ForceDecision::NoData if !config.cluster.autopilot.is_on => {}
        ForceDecision::NoData => {
            warn!("ignoring --force-new-cluster, because this member has no data");
            config.cluster.force_new = false;
        }
        // A copy must leave its timeline, and a member that has moved must not remove the others.
        ForceDecision::AlreadyUsed if stored_urls != Some(&urls) => {
            if !files.timeline()?.voters.is_empty() {
                return Err(Error::Bootstrap(format!(
                    "--force-new-cluster was already used with this data, at another peer URL; if \
                     the member has moved, remove the flag; if this is a copy, add {again}"
                )));
            }
        }
        ForceDecision::AlreadyUsed => {
            warn!(
                "override" = again,
                "ignoring --force-new-cluster, because the previous start had it too; remove the \
                 flag, or add the override to remove all other members"
            );
            config.cluster.force_new = false;
            return Ok(stored);
        }
    }
    // The letter keeps YAML from reading the token as a number.
    Ok(Some(format!("t{:x} {urls}", random_id() >> 32)))
}
