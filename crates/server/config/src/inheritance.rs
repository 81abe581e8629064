//! Decides which flags a machine inherits from the cluster when it joins or restores a cluster that
//! was created with `etcdd init`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use urls::Urls;

use crate::flags::{AUTOPILOT_DEFAULTS, RawSettings};
use crate::table::find;

/// The flags that `etcdd init` and `etcdd join` set by default.
pub const INIT_DEFAULTS: [(&str, &str); 3] = [
    ("auto-compaction-retention", "1h"),
    ("corrupt-check-time", "1h"),
    ("feature-gates", "InitialCorruptCheck=true,CompactHashCheck=true"),
];

/// The flags that are never inherited, because they are specific to one machine or one start, or
/// because `init` and `join` set them. A trailing `*` matches any suffix.
const MACHINE_LOCAL_FLAGS: &str = "advertise-client-urls audit-log-outputs \
    autopilot autopilot-founders autopilot-restore* backend \
    backup-identity-file backup-spill-dir cert-file client-cert-auth client-cert-file \
    client-key-file config-file data-dir discovery-* distributed-tracing-instance-id \
    enable-log-rotation force-new-cluster* initial-advertise-peer-urls initial-cluster \
    initial-cluster-state journal* key-file leader-priority learner-serves listen-client-urls \
    listen-peer-urls log-outputs log-rotation-config-json machine-dir memory-* name peer-cert-file \
    peer-client-* peer-key-file peer-skip-client-san-verification peer-trusted-ca-file raft-log \
    root-password-file standby trusted-ca-file wal-dir";

/// Returns whether other machines inherit this flag. A `listen-*` flag is inherited only if all of
/// its URLs have a wildcard host.
#[must_use]
pub fn is_inherited(name: &str, value: &str) -> bool {
    let is_wildcard = |host: &str| host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    let has_only_wildcard_urls =
        || Urls::parse_list(value).is_ok_and(|urls| urls.iter().all(|url| is_wildcard(url.host())));
    !MACHINE_LOCAL_FLAGS.split(' ').any(|pattern| matches(pattern, name))
        && (!name.starts_with("listen-") || has_only_wildcard_urls())
}

/// Suggests the correct spelling of a misspelled environment variable, such as `ETCD_LOG_LEVEL` for
/// `ETCDD_LOG_LEVEL`. Returns `None` if `name` is already correct, or resembles no flag. An
/// ordinary variable without a prefix, such as `NAME`, may be meant for another program.
#[must_use]
pub fn suggest_env_var(name: &str) -> Option<String> {
    if !name.starts_with("ETCD") && name.chars().all(|it| it.is_ascii_uppercase() || it == '_') {
        return None;
    }
    let variable =
        format!("ETCD_{}", find(&as_flag_name(name))?.name.to_uppercase().replace('-', "_"));
    (variable != name).then_some(variable)
}

/// Spells a variable or a key like a flag: in lower case, with hyphens, and without a prefix.
pub(crate) fn as_flag_name(name: &str) -> String {
    let lower = name.to_lowercase().replace('_', "-");
    let prefixes = ["etcdd-", "etcd-", "-"];
    prefixes.iter().fold(&*lower, |rest, prefix| rest.trim_start_matches(prefix)).to_owned()
}

/// Returns the flags that a joining machine must inherit to run with these settings. Flags are
/// omitted if the machine would default to the same value.
pub(crate) fn inherited_flags(settings: &RawSettings) -> BTreeMap<String, String> {
    // If one of the `INIT_DEFAULTS` is not set here, pass on the flag's ordinary default. Otherwise
    // `etcdd join` would apply its own default.
    let ordinary_defaults =
        INIT_DEFAULTS.iter().filter_map(|(name, _)| Some((*name, find(name)?.default)));
    let explicit = settings.raw_values.iter().map(|(name, text)| (*name, text.as_str()));
    let flags = BTreeMap::from_iter(ordinary_defaults.chain(explicit)).into_iter().filter(|flag| {
        is_inherited(flag.0, flag.1)
            && !INIT_DEFAULTS.contains(flag)
            && !AUTOPILOT_DEFAULTS.contains(flag)
    });
    flags.map(|(name, text)| (name.to_owned(), text.to_owned())).collect()
}

fn matches(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secrets::SECRET_FLAGS;
    use crate::table::FLAGS;

    #[test]
    fn secrets_and_machine_specific_addresses_are_not_inherited() {
        for pattern in MACHINE_LOCAL_FLAGS.split(' ') {
            assert!(FLAGS.iter().any(|flag| matches(pattern, flag.name)), "{pattern}");
        }
        assert!(!SECRET_FLAGS.iter().any(|name| is_inherited(name, "")));
        assert!(!is_inherited("listen-metrics-urls", "http://10.0.0.1:2381"));
        assert!(is_inherited("listen-metrics-urls", "http://0.0.0.0:2381"));
        assert!(is_inherited("backend-batch-limit", "1"));
    }

    #[test]
    fn misspelled_environment_variables_get_a_suggestion() {
        for name in ["--log-level", "log-level", "ETCDD_LOG_LEVEL", "etcd_log_level"] {
            assert_eq!(suggest_env_var(name).as_deref(), Some("ETCD_LOG_LEVEL"), "{name}");
        }
        assert_eq!(
            ["ETCD_LOG_LEVEL", "AWS_REGION", "NAME"].map(suggest_env_var),
            [None, None, None]
        );
    }
}
