//! The cluster-wide settings, which are stored in the registry.
//!
//! The registry has two maps from names to values ([`Variables`]):
//!
//! - `settings` holds the shared settings from `etcdctl config set`, which override each member's
//!   flags.
//! - `flags` tracks the flags that the members run with, so that a machine inherits them when it
//!   joins or restores.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

use config::{AutoCompaction, Config, RECIPIENTS_FLAG};
use lifecycle::discovery::UnusableResponse;
use metrics::Page;
use pki::{MachineDir, Variables};
use proto::autopilotpb::{ConfigResponse, ConfigSetRequest, MemberSettings, Registry};
use proto::message;
use tonic::Status;
use tracing::info;

use crate::member_reports::{self, MemberReports, label};
use crate::peer_http::to_json;
use crate::pilot::Pilot;

/// The two auto-compaction settings. They are stored together, because a retention value is
/// meaningless without its mode.
const COMPACTION_SETTINGS: [&str; 2] = ["auto-compaction-mode", "auto-compaction-retention"];

/// The size limit for all settings together. They must fit into a request between members.
const SETTINGS_BYTES_MAX: usize = 5_000;

/// A change to the shared settings that no responding member has rejected.
pub(crate) struct SettingsProposal {
    pub(crate) current: Variables,
    pub(crate) next: Variables,
    pub(crate) reports: MemberReports,
}

/// Stores the shared settings in the registry. `base` can be the configuration of any member.
///
/// # Errors
///
/// Returns an error if a name or a value is invalid.
pub fn store(registry: &mut Registry, base: &Config, settings: Variables) -> Result<(), Status> {
    let config = base
        .with_live_settings(&settings)
        .map_err(|reason| Status::invalid_argument(reason.to_string()))?;
    let quota = config.keyspace.quota_bytes.map_or(-1, u64::cast_signed);
    registry.quota_bytes = settings.contains_key("quota-backend-bytes").then_some(quota);
    (registry.retention_ns, registry.retention_revisions) = match config.keyspace.auto_compaction {
        _ if !settings.contains_key(COMPACTION_SETTINGS[1]) => (None, None),
        AutoCompaction::Periodic(period) => {
            (Some(period.as_nanos().try_into().unwrap_or(u64::MAX)), None)
        }
        AutoCompaction::Revision(revisions) => (None, Some(revisions)),
    };
    registry.settings = settings;
    Ok(())
}

/// Adds the effective values of the settings that can change at runtime to the metrics in `page`.
pub fn write_metrics(pilot: &Pilot, page: &mut Page) {
    for (name, mut value) in pilot.effective_config().iter().flat_map(Config::live_settings) {
        // Hash sensitive values, because the metrics are served without authentication. A digest is
        // enough to compare members.
        if !value.is_empty() && [RECIPIENTS_FLAG, "backup-target"].contains(&&*name) {
            value = format!("sha256:{:.8}", pki::hash(value));
        }
        page.add("etcdd_setting", &[("name", &*name), ("value", &*value)], true);
    }
    if pilot.machine_dir().is_ok() && pilot.supports_shared_settings() {
        page.add("etcdd_setting", &[("name", "config-set"), ("value", "true")], true);
    }
}

/// Reads an `etcdd.conf` as systemd does.
///
/// # Errors
///
/// Returns an error that names the first line that is malformed, or that misspells a flag.
pub fn read_file(path: &Path) -> Result<Variables, pki::Error> {
    pki::read_systemd_variables(path, config::suggest_env_var)
}

/// Checks the `etcdd.conf` files that configure this machine's member, because systemd starts the
/// member without the lines that it does not understand.
///
/// # Errors
///
/// Fails like [`read_file`].
pub fn check_files(directory: &MachineDir) -> Result<(), pki::Error> {
    let is_system = directory.0 == Path::new(MachineDir::SYSTEM_PATH);
    let system_file = is_system.then(|| MachineDir::SYSTEM_CONFIGURATION.into());
    let paths = system_file.into_iter().chain([directory.file(MachineDir::CONFIGURATION)]);
    // systemd reads the files as root, so the member's user may have no access to them.
    paths.filter(|path| File::open(path).is_ok()).try_for_each(|path| read_file(&path).map(drop))
}

pub(crate) async fn get(pilot: &Pilot) -> ConfigResponse {
    let members =
        member_reports::collect(pilot, None).await.into_iter().map(
            |(member, report)| match report {
                Ok(report) => {
                    message!(MemberSettings { name: label(&member), settings: report.settings })
                }
                Err(UnusableResponse(error)) => {
                    message!(MemberSettings { name: label(&member), error: error })
                }
            },
        );
    message!(ConfigResponse {
        members: members.collect(),
        settings: pilot.registry_and_members().0.settings.clone()
    })
}

/// Validates a change with all members that respond, without applying it.
pub(crate) async fn propose(
    pilot: &Pilot,
    request: &ConfigSetRequest,
) -> Result<SettingsProposal, Status> {
    // A cluster without a machine directory cannot set values. It can still unset them, to drop
    // settings that came with a restored snapshot.
    if pilot.machine_dir().is_err() && !request.set.is_empty() {
        let reason = "only a cluster from `etcdd init` stores settings; change each member's flags";
        return Err(Status::failed_precondition(reason));
    }
    pilot.require_shared_settings().await?;
    let current = pilot.registry_and_members().0.settings.clone();
    let next = apply_request(&pilot.config, &current, request)
        .map_err(|reason| Status::invalid_argument(reason.to_string()))?;
    let unsets_any = current.keys().any(|name| !next.contains_key(name));
    let reports = member_reports::collect(pilot, Some(&next)).await;
    for (member, report) in &reports {
        let reason = match report.as_ref().map(|report| report.objection.clone()) {
            Ok(Some(objection)) => objection,
            Err(reason) if unsets_any => {
                // After an unset, a member falls back to its own flags, which cannot be checked
                // while it does not respond.
                format!("{reason}; its own flags are unknown, so set a value")
            }
            _ => continue,
        };
        return Err(Status::invalid_argument(format!(
            "nothing was changed: member {}: {reason}",
            label(member)
        )));
    }
    Ok(SettingsProposal { current, next, reports })
}

pub(crate) async fn set(pilot: &Pilot, request: &ConfigSetRequest) -> Result<(), Status> {
    let SettingsProposal { current, next, .. } = propose(pilot, request).await?;
    let stored = pilot.update_registry(|registry, _| {
        if registry.settings != current {
            return Err(Status::aborted("the settings were changed meanwhile; try again"));
        }
        store(registry, &pilot.config, next.clone())
    });
    stored.await?;
    info!("set" = ?request.set, "unset" = ?request.unset, "changed the shared settings");
    Ok(())
}

/// Updates the flags that machines inherit.
pub(crate) async fn record_flags(pilot: &Pilot) -> Result<(), Status> {
    let own_flags = &pilot.config.autopilot.inherited_flags;
    if !pilot.supports_shared_settings()
        || pilot.registry_and_members().0.flags == *own_flags && pilot.is_registered()
    {
        return Ok(());
    }
    let reports = member_reports::collect(pilot, None).await;
    if !member_reports::has_majority(&reports, |_, _| true) {
        return Err(Status::unavailable("too few voters report their flags"));
    }
    let in_use = Vec::from_iter(
        reports.into_iter().flat_map(|(_, report)| report).map(|report| report.flags),
    );
    let recorded = pilot.update_registry(|registry, _| {
        registry.flags = merge_flags(&registry.flags, own_flags, &in_use);
        // The data comes from another cluster's snapshot, so do not keep that cluster's backup
        // target.
        if !pilot.is_registered() && pilot.handle.cluster().leader_status().ready {
            registry.settings.remove("backup-target");
        }
        Ok(())
    });
    recorded.await
}

/// Returns the flags to record. This member's value replaces a recorded value only once no member
/// uses the recorded one. An experimental flag on one member therefore does not spread to new
/// machines.
fn merge_flags(recorded: &Variables, own_flags: &Variables, in_use: &[Variables]) -> Variables {
    let names = BTreeSet::from_iter(recorded.keys().chain(own_flags.keys()));
    let value_of = |name: &String| {
        let is_in_use = in_use.iter().any(|flags| flags.get(name) == recorded.get(name));
        Some((name.clone(), if is_in_use { recorded } else { own_flags }.get(name)?.clone()))
    };
    names.into_iter().filter_map(value_of).collect()
}

/// Why a request to change the shared settings is invalid.
#[derive(Debug, thiserror::Error)]
enum SettingsEditError {
    #[error(transparent)]
    Invalid(#[from] config::SharedSettingError),
    #[error("set {mode} and {retention} in one command")]
    ModeWithoutRetention { mode: &'static str, retention: &'static str },
    #[error("backup-target must be outside the data directory")]
    TargetInDataDir,
    #[error("backup-target must be an absolute path or a bucket's URL")]
    RelativeTarget,
    #[error("{name} needs a backup-target")]
    NoTarget { name: String },
    #[error("the settings must have at most {SETTINGS_BYTES_MAX} bytes")]
    TooLarge,
}

/// Returns the settings that result from applying `request` to `current`, in canonical form.
fn apply_request(
    base: &Config,
    current: &Variables,
    request: &ConfigSetRequest,
) -> Result<Variables, SettingsEditError> {
    let [mode, retention] = COMPACTION_SETTINGS;
    let mut changed = request.set.clone();
    base.check_live_names(request.unset.iter())?;
    let is_unset = |name: &str| request.unset.iter().any(|unset_name| unset_name == name);
    let mut next = current.clone();
    next.retain(|name, _| {
        !(is_unset(name)
            || COMPACTION_SETTINGS.contains(&&**name)
                && COMPACTION_SETTINGS.into_iter().any(is_unset))
    });
    if changed.contains_key(retention) {
        let effective = base.with_live_settings(&next)?.live_settings();
        changed.entry(mode.to_owned()).or_insert(effective[mode].clone());
    } else if changed.contains_key(mode) {
        return Err(SettingsEditError::ModeWithoutRetention { mode, retention });
    }
    config::check_retention(&changed)?;
    next.extend(changed.clone());
    let values = base.with_live_settings(&next)?.live_settings();
    let target = &values["backup-target"];
    for name in changed.into_keys() {
        match &*name {
            "backup-target" if Path::new(target).starts_with(&base.storage.data_dir) => {
                return Err(SettingsEditError::TargetInDataDir);
            }
            "backup-target"
                if target.is_empty() || target.starts_with('/') || target.contains("://") => {}
            "backup-target" => {
                return Err(SettingsEditError::RelativeTarget);
            }
            _ if name.starts_with("backup-") && target.is_empty() => {
                return Err(SettingsEditError::NoTarget { name: name.to_string() });
            }
            _ => {}
        }
        next.insert(name.clone(), values[&name].clone());
    }
    if to_json(&next).len() > SETTINGS_BYTES_MAX {
        return Err(SettingsEditError::TooLarge);
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `name=value` pairs. In a name, `~` abbreviates `auto-compaction-`.
    fn pairs(text: &str) -> Variables {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs
            .map(|(name, value)| (name.replace('~', "auto-compaction-"), value.to_owned()))
            .collect()
    }

    #[test]
    fn a_flag_is_recorded_once_no_member_uses_the_old_value() {
        let in_use = ["raised=2 tried=2 new=1 own=1", "raised=3 tried=1 new=1"].map(pairs);
        let flags = merge_flags(&pairs("raised=1 tried=1 gone=1"), &in_use[0], &in_use);
        assert_eq!(flags, pairs("raised=2 tried=1 new=1"));
    }

    #[test]
    fn values_are_validated_and_normalized() {
        let base = Config::from_flags([]).unwrap();
        for (current, set, expected) in [
            ("", "~retention=2", Ok("~mode=periodic ~retention=2h0m0s")),
            ("~mode=revision ~retention=5", "~retention=9", Ok("~mode=revision ~retention=9")),
            ("", "tls-san=B.example.,[::2]", Ok("tls-san=::2,b.example")),
            ("~mode=revision ~retention=5", "~retention=1h", Err("number of revisions")),
            ("", "~mode=revision", Err("in one command")),
            ("", "quota-backend-bytes=8GB", Err("invalid value")),
            ("", "tls-san=a.example:2379", Err("without a port")),
            ("", "backup-interval=1m", Err("needs a backup-target")),
            ("", "backup-target=here", Err("absolute path")),
            ("", "data-dir=/x", Err("not a shared setting")),
        ] {
            let result = apply_request(
                &base,
                &pairs(current),
                &message!(ConfigSetRequest { set: pairs(set) }),
            );
            match expected {
                Ok(settings) => assert_eq!(result.unwrap(), pairs(settings)),
                Err(reason) => assert!(result.unwrap_err().to_string().contains(reason), "{set}"),
            }
        }
    }
}
