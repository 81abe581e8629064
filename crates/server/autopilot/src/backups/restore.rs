//! Founds a cluster from the newest backup.

use std::fs;

use backup::RestorePoint;
use config::{BackupConfig, Config};
use datadir::ChosenStores;
use datadir::etcd::Restore;
use jiff::Timestamp;
use state::Member;
use tracing::info;

use super::target::{apart, clear, newest, open_to_restore};

/// The revision rises by this, as Kubernetes recommends, and by [`BUMP_PER_SECOND`].
const BUMP_MIN: u64 = 1_000_000_000;

/// More revisions than a cluster makes in a second, for each second of the backup's age. So no
/// client has seen the new revision, even from an earlier restore of the same backup.
const BUMP_PER_SECOND: u64 = 1_000_000;

/// The TTL in seconds of a lease that the backups lack. It is that of `etcdctl backup restore`.
const LEASE_TTL_S: i64 = 60;

/// Whether the target has a backup.
///
/// # Errors
///
/// When it cannot be listed, or its disk is not mounted.
pub async fn has_any(config: &BackupConfig) -> Result<bool, String> {
    let config = config.clone();
    apart(async move || Ok(newest(&config).await?.is_some())).await
}

/// Writes the folder `member` of a cluster with these founders, at once or not at all.
///
/// # Errors
///
/// When the backup cannot be read, or the disk fails.
pub async fn restore(
    config: &Config,
    stores: &ChosenStores,
    founders: &[Member],
) -> Result<(), String> {
    let (backups, stores) =
        (config.cluster.autopilot.backups.clone().ok_or("no target")?, stores.clone());
    let (root, scratch) = (config.data_dir.clone(), config.data_dir.join("restoring"));
    // Each member publishes its own name later, and names need not differ.
    let named = |it: &Member| pki::hash(it.peer_urls.concat());
    let listed = founders
        .iter()
        .flat_map(|it| it.peer_urls.iter().map(move |url| format!("{:.8}={url}", named(it))));
    let own = config.advertise_peer_urls.to_strings();
    let mut restore = Restore {
        snapshot: scratch.join("snapshot"),
        data_dir: scratch.join("data"),
        wal_dir: config.wal_dir.clone(),
        name: format!("{:.8}", pki::hash(own.concat())),
        peer_urls: own.join(","),
        cluster: listed.collect::<Vec<_>>().join(","),
        token: pki::new_secret(),
        skips_hash_check: false,
        bump: BUMP_MIN,
    };
    apart(async move || {
        let store = open_to_restore(&backups)?.with_scratch(scratch.clone());
        clear(&scratch)?;
        let restored =
            backup::restore(&store, RestorePoint::Newest, &restore.snapshot, LEASE_TTL_S);
        let backup = restored.await?.backup;
        let age_s = Timestamp::now().duration_since(backup.time).as_secs().max(0).unsigned_abs();
        restore.bump += age_s * BUMP_PER_SECOND;
        restore.run(&stores, &mut drop).map_err(|error| error.to_string())?;
        fs::rename(restore.data_dir.join("member"), root.join("member"))
            .and_then(|()| home::sync_names(&root))
            .and_then(|()| fs::remove_dir_all(&scratch))
            .map_err(|error| {
                format!("cannot move the data out of {}: {error}", scratch.display())
            })?;
        info!("number" = backup.number, "time" = %backup.time, "restored a backup");
        Ok(())
    })
    .await
}
