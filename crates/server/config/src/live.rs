//! Live settings: the flags that `etcdctl config set` can change on all members without a restart.
//! The manual and the error messages call them *shared settings*.

use std::collections::{BTreeMap, BTreeSet};

use go::format_duration;

use crate::autopilot::AutopilotFlagError;
use crate::autopilot::{AutopilotConfig, canonical_host};
use crate::compaction::AutoCompaction;
use crate::config::Config;
use crate::flags::FlagParseError;
use crate::flags::RawSettings;
use crate::invalid::BadConfig;
use crate::storage::quota;

/// Why the shared settings of a cluster cannot be changed as requested.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SharedSettingError {
    /// A name is not a shared setting. Contains that name, and the list of valid names.
    #[error("{0:?} is not a shared setting; these are: {1}")]
    Unknown(String, String),
    /// The compaction mode is `revision`, but the retention is not a number of revisions.
    #[error(
        "auto-compaction-mode=revision needs auto-compaction-retention with a number of \
         revisions, such as 10000"
    )]
    RetentionNotACount,
    /// A value is invalid for its flag.
    #[error(transparent)]
    Flag(#[from] FlagParseError),
    /// The compaction settings are invalid.
    #[error(transparent)]
    Compaction(#[from] BadConfig),
    /// The backup settings or the SANs are invalid.
    #[error(transparent)]
    Autopilot(#[from] AutopilotFlagError),
}

impl Config {
    /// Returns the flags that can change without a restart, with their current values.
    #[must_use]
    pub fn live_settings(&self) -> BTreeMap<String, String> {
        let (mode, retention) = match self.keyspace.auto_compaction {
            // The mode is irrelevant while compaction is disabled.
            disabled if disabled.retention().is_none() => ("periodic", "0".to_owned()),
            AutoCompaction::Periodic(period) => ("periodic", format_duration(period)),
            AutoCompaction::Revision(revisions) => ("revision", revisions.to_string()),
        };
        let autopilot = &self.autopilot;
        let backups = autopilot.backups.as_ref().filter(|value| value.saves);
        let values = [
            ("auto-compaction-mode", Some(mode.to_owned())),
            ("auto-compaction-retention", Some(retention)),
            ("backup-encrypt-to", backups.map(|value| join_sorted(&value.recipients))),
            ("backup-interval", backups.map(|value| format_duration(value.interval))),
            ("backup-keep-for", backups.map(|value| format_duration(value.keep_for))),
            ("backup-target", backups.map(|value| value.target.clone())),
            (
                "quota-backend-bytes",
                Some(self.keyspace.quota_bytes.map_or("-1".into(), |value| value.to_string())),
            ),
            ("tls-san", Some(join_sorted(&autopilot.sans))),
        ];
        values.map(|(name, value)| (name.to_owned(), value.unwrap_or_default())).into()
    }

    /// Returns a copy of this configuration with new values for some [live
    /// settings](Self::live_settings).
    pub fn with_live_settings(
        &self,
        changes: &BTreeMap<String, String>,
    ) -> Result<Self, SharedSettingError> {
        let mut values = self.live_settings();
        let mut config = self.clone();
        if changes.is_empty() {
            return Ok(config);
        }
        self.check_live_names(changes.keys())?;
        values.retain(|_, value| !value.is_empty());
        values.extend(changes.clone());
        let mut settings = RawSettings::defaults();
        let arguments = values.iter().map(|(name, value)| format!("--{name}={value}"));
        settings.parse_arguments(arguments)?;
        config.keyspace.quota_bytes = quota(settings.int("quota-backend-bytes"));
        config.keyspace.auto_compaction = AutoCompaction::from_settings(&settings)?;
        let AutopilotConfig { backups, sans, .. } = AutopilotConfig::parse_flags(&settings)?;
        config.autopilot.backups = backups;
        config.autopilot.sans = sans;
        Ok(config)
    }

    /// Fails if any of the names is not a live setting.
    pub fn check_live_names<'a>(
        &self,
        mut names: impl Iterator<Item = &'a String>,
    ) -> Result<(), SharedSettingError> {
        let current_settings = self.live_settings();
        let Some(name) = names.find(|name| !current_settings.contains_key(*name)) else {
            return Ok(());
        };
        Err(SharedSettingError::Unknown(
            name.to_string(),
            join_sorted(current_settings.keys()).replace(',', ", ").to_string(),
        ))
    }

    /// Returns the SANs that the member's server certificate needs: the advertised client hosts,
    /// `own_host` and `--tls-san`.
    #[must_use]
    pub fn server_names(&self, own_host: &str) -> BTreeSet<String> {
        let advertised = self.clients.advertise_urls.iter().filter(|url| !url.is_unix());
        let hosts = advertised.map(urls::Url::host).chain([own_host]).map(canonical_host);
        hosts.chain(self.autopilot.sans.clone()).collect()
    }
}

/// Rejects a retention such as `1h` in `revision` mode, where etcd would interpret its nanoseconds
/// as a number of revisions.
pub fn check_retention(flags: &BTreeMap<String, String>) -> Result<(), SharedSettingError> {
    let is_count = flags
        .get("auto-compaction-retention")
        .is_some_and(|retention| retention.parse::<u64>().is_ok());
    if flags.get("auto-compaction-mode").is_some_and(|mode| mode == "revision") && !is_count {
        return Err(SharedSettingError::RetentionNotACount);
    }
    Ok(())
}

fn join_sorted<'a>(items: impl IntoIterator<Item = &'a String>) -> String {
    Vec::from_iter(items.into_iter().map(String::as_str).collect::<BTreeSet<_>>()).join(",")
}
