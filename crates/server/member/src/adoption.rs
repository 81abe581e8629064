//! Takes a data directory over from etcd: converts it, and keeps etcd from starting on it again.

use std::sync::Arc;

use datadir::etcd::{Adoption, adopt, former_files};
use datadir::{ChosenStores, throttled};
use host::Handle;
use state::Level;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tracing::{info, warn};

use crate::assemble::Plan;
use crate::start::blocking;
use crate::{Config, Error};

/// Converts the data directory in place, if it is etcd's.
pub(crate) async fn convert(config: &Config, chosen: &ChosenStores) -> Result<(), Error> {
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
        let former = adopt(&adoption, &mut tell).and_then(|()| former_files(&adoption.data_dir));
        // The receiver is gone if the start was cancelled.
        drop(sender.send(former));
    });
    let failed = |error: &dyn std::error::Error| {
        Error::System(format!("the thread that inspects the data directory failed: {error}"))
    };
    spawned.map_err(|error| failed(&error))?;
    for folder in result.await.map_err(|error| failed(&error))?? {
        info!(
            "path" = %folder.display(),
            "remove-with" = format!("etcdutl cleanup --data-dir {}", config.data_dir.display()),
            "etcd's files from before the conversion are kept; they lack all later writes"
        );
    }
    Ok(())
}

/// Gives the data directory its placeholder if the cluster's level allows that. From this level on,
/// the versions that would take the file for a database refuse to start anyway.
async fn write_placeholder(plan: &Arc<Plan>, level: Level) {
    if level >= Level::PLACEHOLDER
        && let Err(error) = blocking(plan, |plan| Ok(plan.data.write_placeholder()?)).await
    {
        warn!("error" = %error, "failed to write member/snap/db; the next start tries again");
    }
}

/// Writes the placeholder at once, or in a task that waits for the level. Dropping the set ends it.
pub(crate) async fn keep_etcd_out(plan: &Arc<Plan>, handle: &Handle) -> JoinSet<()> {
    let (mut states, mut task) = (handle.watch_published(), JoinSet::new());
    let level = states.borrow().level;
    write_placeholder(plan, level).await;
    if level < Level::PLACEHOLDER {
        let plan = Arc::clone(plan);
        task.spawn(async move {
            if states.wait_for(|state| state.level >= Level::PLACEHOLDER).await.is_ok() {
                drop(states);
                write_placeholder(&plan, Level::PLACEHOLDER).await;
            }
        });
    }
    task
}
