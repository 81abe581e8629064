//! The settings for corruption checks, repairs and forced starts.

use std::time::Duration;

use crate::value::SettingValue;
use crate::{BadConfig, RawSettings};

/// The settings for detecting damage, for repairs and for forced starts.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RecoveryConfig {
    /// The `InitialCorruptCheck` feature gate: whether the member compares its data with that of
    /// the other members before it serves clients.
    pub initial_corrupt_check: bool,
    /// `--corrupt-check-time`; `None` disables the check.
    pub corrupt_check_interval: Option<Duration>,
    /// The `CompactHashCheck` feature gate.
    pub compact_hash_check: bool,
    /// `--compact-hash-check-time`
    pub compact_hash_check_interval: Duration,
    /// `--auto-repair`: whether damaged, missing or diverged data is replaced with a copy from the
    /// peers.
    pub auto_repair: bool,
    /// Whether `--force-new-cluster` is set, or `--force-new-cluster-on` selects this member.
    pub force_new: bool,
    /// `--force-new-cluster-again`: the token from the log that confirms a repeated
    /// `--force-new-cluster`.
    pub force_again: String,
    /// The `ID` in `--force-new-cluster-on=NAME@ID`. Each ID takes effect only once per data
    /// directory.
    pub force_id: Option<String>,
    /// Whether `--force-new-cluster-on` is set.
    pub(crate) has_force_target: bool,
    /// Whether this start is one step of `etcdd join --force-new-cluster`. The forced recovery then
    /// counts as interrupted until that command has finished its remaining steps.
    pub force_has_more_steps: bool,
}

impl RecoveryConfig {
    pub(crate) fn from_settings(settings: &RawSettings) -> Result<Self, BadConfig> {
        Ok(Self {
            initial_corrupt_check: settings.gates().is_on("InitialCorruptCheck"),
            corrupt_check_interval: parse_check_interval(settings, "corrupt-check-time")?,
            compact_hash_check: settings.gates().is_on("CompactHashCheck"),
            compact_hash_check_interval: parse_check_interval(settings, "compact-hash-check-time")?
                .ok_or_else(|| not_positive("compact-hash-check-time", "0s"))?,
            auto_repair: settings.bool("auto-repair"),
            force_new: match settings.text("force-new-cluster-on") {
                "" => settings.bool("force-new-cluster"),
                name => name.split('@').next() == Some(settings.text("name")),
            },
            force_again: settings.text("force-new-cluster-again").to_owned(),
            force_id: settings.text("force-new-cluster-on").split_once('@').map(|it| it.1.into()),
            has_force_target: !settings.text("force-new-cluster-on").is_empty(),
            force_has_more_steps: false,
        })
    }

    /// Returns whether a forced start raises the revision. It does with `etcdd join` and with
    /// `--force-new-cluster-on`. etcd's own flag keeps etcd's revisions.
    #[must_use]
    pub fn force_raises_revision(&self) -> bool {
        self.force_has_more_steps || self.has_force_target
    }
}

/// Reads the interval of a periodic check. Returns `None` for 0, and an error for a negative value.
fn parse_check_interval(settings: &RawSettings, flag: &str) -> Result<Option<Duration>, BadConfig> {
    match settings.value(flag) {
        SettingValue::Duration { nanoseconds } if *nanoseconds < 0 => {
            let magnitude = go::format_duration(Duration::from_nanos(nanoseconds.unsigned_abs()));
            Err(not_positive(flag, &format!("-{magnitude}")))
        }
        value => Ok(value.positive_duration()),
    }
}

fn not_positive(flag: &str, value: &str) -> BadConfig {
    BadConfig::Cluster(format!("--{flag} must be >0 (set to {value})"))
}
