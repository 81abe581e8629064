//! Logs etcd's startup warnings about settings that are valid, but deprecated or discouraged.

use tracing::warn;

use crate::storage::WATCH_PROGRESS_MIN;
use crate::table::NAME_DEFAULT;
use crate::{Config, LeaseCheckpoints, RawSettings};

/// Deprecated flags, each with etcd's warning.
const DEPRECATED: [(&str, &str); 2] = [
    ("max-snapshots", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
    (
        "v2-deprecation",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is \
         enforced, ignoring user input.",
    ),
];

impl RawSettings {
    /// Logs the warnings for these settings. `config` must have been built from them.
    pub fn log_warnings(&self, config: &Config) {
        for (_, warning) in DEPRECATED.iter().filter(|(flag, _)| self.is_set_explicitly(flag)) {
            warn!("{warning}");
        }
        if config.keyspace.lease_checkpoints == LeaseCheckpoints::Noted {
            warn!(
                "Detected that checkpointing is enabled without persistence. Consider enabling \
                 feature gate LeaseCheckpointPersist"
            );
        }
        if config.name == NAME_DEFAULT {
            warn!(
                "name" = NAME_DEFAULT,
                "it isn't recommended to use default name, please set a value for --name. Note \
                 that etcd might run into issue when multiple members have the same default name"
            );
        }
        if self.text("data-dir").is_empty() {
            let data_dir = config.storage.data_dir.display();
            warn!("data-dir" = %data_dir, "'data-dir' was empty; using default");
        }
        let progress = self.value("watch-progress-notify-interval").positive_duration();
        if progress.is_some_and(|interval| interval < WATCH_PROGRESS_MIN) {
            warn!(
                "min-watch-progress-notify-interval" = ?WATCH_PROGRESS_MIN,
                "adjusting watch progress notify interval to minimum period"
            );
        }
    }
}
