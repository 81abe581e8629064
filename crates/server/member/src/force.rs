//! Applies the decision about `--force-new-cluster` ([`recovery::force`]) to a start.

use config::{Config, Error};
use datadir::{ChosenStores, DataDir, RecoveryFiles, random_id};
use host::Handle;
use recovery::force::{ForceDecision, ForceRequest};
use tracing::{info, warn};
use units::Index;

/// Is stored instead of a token while a force changes the data. Such data may have lost its peers
/// without having left their timeline.
pub(crate) const UNFINISHED: &str = "unfinished";

const INTERRUPTED: &str = "--force-new-cluster was interrupted; repeat that command, or move the \
    data directory away, and add this member to the former cluster again";

/// Clears the flag unless it acts in this start. Returns what to store once the member runs: a
/// token, and the peer URLs for which it is valid.
pub(crate) fn settle(config: &mut Config, stores: &ChosenStores) -> Result<Option<String>, Error> {
    if !stores.log.is_durable() {
        return Ok(None);
    }
    let files = RecoveryFiles::at(&config.data_dir);
    let (stored, urls) = (files.force_token()?, config.advertise_peer_urls.to_strings().join(","));
    let used = files.force_ids()?;
    let is_replayed =
        config.cluster.force_id.take_if(|id| used.lines().any(|it| it == *id)).is_some();
    if is_replayed {
        warn!("ignoring --force-new-cluster-on, because an earlier start had the same ID");
        config.cluster.force_new = false;
    }
    // The inspection fails for a directory of etcd. The start reports any other cause.
    let contents = || DataDir::at(&config.site(), stores).inspect(stores);
    let has_data = || !contents().is_ok_and(|it| !it.has_engine || !it.has_log);
    if !config.cluster.force_new {
        let is_interrupted = stored.as_deref() == Some(UNFINISHED) && has_data();
        if is_interrupted {
            return Err(Error::DataDir(INTERRUPTED.into()));
        }
        // The token stays as long as the flag does, so that a new ID alone does not force again.
        return Ok(is_replayed.then(|| new_record(&urls)));
    }
    if config.cluster.force_has_more_steps {
        return Ok(Some(UNFINISHED.into()));
    }
    let (stored_token, stored_urls) = stored.as_deref().and_then(|it| it.split_once(' ')).unzip();
    let again = format!("--force-new-cluster-again={}", stored_token.unwrap_or_default());
    let request = ForceRequest {
        has_data: has_data(),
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
    Ok(Some(new_record(&urls)))
}

fn new_record(urls: &str) -> String {
    // The letter keeps YAML from reading the token as a number.
    format!("t{:x} {urls}", random_id() >> 32)
}

/// Uses up a flag that is refused because the cluster works. Otherwise a supervisor would restart
/// the member until the next outage, and its stale data would replace the cluster's.
pub(crate) fn refuse(config: &Config, record: Option<&str>, why: String) -> Error {
    let files = RecoveryFiles::at(&config.data_dir);
    let record = record.filter(|_| config.data_dir.join("member").exists());
    let disarm = || match record.and_then(|it| it.split_once(' ')) {
        Some((token, _)) if files.force_token()?.as_deref() != Some(UNFINISHED) => {
            files.set_force_token(record)?;
            files.add_force_id(config.cluster.force_id.as_deref())?;
            Ok(format!("{why}; later starts ignore it without --force-new-cluster-again={token}"))
        }
        _ => Ok(why),
    };
    disarm().map_or_else(|error: Error| error, Error::Bootstrap)
}

/// Logs etcd's line. A script may stop the member as soon as it appears.
pub(crate) fn log_finished(handle: &Handle, former_commit: Index) {
    info!(
        "cluster-id" = %handle.identity().cluster,
        "local-member-id" = %handle.identity().node,
        "wal-commit-index" = former_commit.0,
        "commit-index" = handle.published().applied.index.0,
        "forcing restart member"
    );
}
