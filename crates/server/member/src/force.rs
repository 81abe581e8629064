//! Applies the decision about `--force-new-cluster` ([`recovery::force`]) to a start.

use config::{Config, Error};
use datadir::{ChosenStores, DataDir, RecoveryFiles, random_id};
use recovery::force::{ForceDecision, ForceRequest};
use tracing::warn;

/// Clears the flag unless it acts in this start. Returns the token to store once the member runs.
pub(crate) fn settle(config: &mut Config, stores: &ChosenStores) -> Result<Option<String>, Error> {
    if !config.cluster.force_new || !stores.log.is_durable() {
        return Ok(None);
    }
    let stored = RecoveryFiles::at(&config.data_dir).force_token()?;
    // The inspection fails for a directory of etcd. The start reports any other cause.
    let contents = DataDir::at(&config.site(), stores).inspect(stores);
    let request = ForceRequest {
        has_data: !contents.is_ok_and(|it| !it.has_engine || !it.has_log),
        stored_token: stored.as_deref(),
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
        ForceDecision::AlreadyUsed => {
            warn!(
                "override" = stored.as_ref().map(|it| format!("--force-new-cluster-again={it}")),
                "ignoring --force-new-cluster, because the previous start had it too; remove the \
                 flag, or add the override to remove all other members"
            );
            config.cluster.force_new = false;
            return Ok(stored);
        }
    }
    // The letter keeps YAML from reading the token as a number.
    Ok(Some(format!("t{:x}", random_id() >> 32)))
}
