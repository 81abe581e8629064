//! Starts a member on the data directory of etcd, by converting it first.

use datadir::etcd::{Adoption, adopt};
use datadir::{Chosen, throttled};
use tokio::sync::oneshot;
use tracing::{info, warn};

use crate::{Config, Error};

/// If the data directory is etcd's, changes the configuration to the converted directory. The first
/// start creates that.
pub(crate) async fn redirect(config: &mut Config, chosen: &Chosen) -> Result<(), Error> {
    let adoption = Adoption {
        data_dir: config.data_dir.clone(),
        wal_dir: config.wal_dir.clone(),
        learners_max: config.learners_max,
        chosen: chosen.clone(),
    };
    let (sender, result) = oneshot::channel();
    // The runtime would wait for a blocking task, but a signal must end a long conversion.
    let spawned = std::thread::Builder::new().name("convert".to_owned()).spawn(move || {
        let mut tell = throttled(|progress| {
            info!("progress" = %progress, "converting the data directory of etcd");
        });
        // The receiver is gone if the start was cancelled.
        drop(sender.send(adopt(&adoption, &mut tell)));
    });
    let failed = |error: &dyn std::error::Error| {
        Error::System(format!("the thread that inspects the data directory failed: {error}"))
    };
    spawned.map_err(|error| failed(&error))?;
    let Some(converted) = result.await.map_err(|error| failed(&error))?? else { return Ok(()) };
    warn!(
        "etcd-data-dir" = %config.data_dir.display(),
        "data-dir" = %converted.display(),
        "using the converted copy of etcd's data directory; etcd's own files are not updated"
    );
    (config.data_dir, config.wal_dir) = (converted, None);
    Ok(())
}
