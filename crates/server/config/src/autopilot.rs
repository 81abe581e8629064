//! The flags for the autopilot, which manages a cluster automatically: it bootstraps and joins
//! members, replaces dead voters, renews certificates, and saves and restores backups.
//!
//! The *bootstrap members* (`--autopilot-founders`) are the members that create a new cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use tls::rustls::pki_types::DnsName;
use urls::{Scheme, Url, Urls};

use crate::flags::{RawSettings, StartupNotice};
use crate::inheritance::{as_flag_name, inherited_flags};
use crate::invalid::BadConfig;

/// The flag that lists the age public keys to which scheduled backups are encrypted.
pub const RECIPIENTS_FLAG: &str = "backup-encrypt-to";

/// The minimum for the interval flags. It catches a missing unit, because a bare number in a
/// configuration file means nanoseconds.
const PERIOD_MIN: Duration = Duration::from_secs(1);

/// The minimum certificate lifetime. It must leave time for a renewal, which has only half of the
/// lifetime to succeed.
const CERTIFICATE_LIFETIME_MIN: Duration = Duration::from_secs(15);

/// The settings for automatic cluster management, certificates and backups.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AutopilotConfig {
    /// `--autopilot`: whether the autopilot is enabled.
    pub is_on: bool,
    /// `--autopilot-founders`: the peer URLs of the bootstrap members, sorted.
    pub founders: Vec<Url>,
    /// `--autopilot-peers`: additional peer URLs at which to look for the cluster.
    pub peers: Vec<Url>,
    /// `--autopilot-replace-after`: how long a voter may be down before it is replaced.
    pub replace_after: Duration,
    /// `--autopilot-restore`: whether a backup is restored if none of the bootstrap members has
    /// data.
    pub restores: bool,
    /// Which backup is restored.
    pub restore: RestoreConfig,
    /// The backup settings, or `None` if there is neither a backup target nor a restore source.
    pub backups: Option<BackupConfig>,
    /// `--certificate-life`: the lifetime of the certificates that this member signs.
    pub certificate_life: Duration,
    /// `--leader-priority`: the healthy voter with the highest priority becomes the leader.
    pub leader_priority: i64,
    /// `--machine-dir`: the directory with this machine's certificates, which `etcdd init` or
    /// `etcdd join` creates.
    pub machine_dir: Option<PathBuf>,
    /// `--backup-spill-dir`: the directory for a backup's temporary files if the data directory
    /// lacks the space.
    pub backup_spill_dir: Option<PathBuf>,
    /// `--tls-san`: additional SANs for the server certificate, in canonical form.
    pub sans: BTreeSet<String>,
    /// The explicitly set flags that joining machines inherit. Empty without `--machine-dir`.
    pub inherited_flags: BTreeMap<String, String>,
}

/// Selects the backup to restore. The default is the newest one in the member's own backup target.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RestoreConfig {
    /// `--autopilot-restore-from`: the directory or bucket to restore from, instead of the backup
    /// target.
    pub source: Option<String>,
    /// `--autopilot-restore-number`: the number or the name of the backup to restore.
    pub number: Option<String>,
    /// `--autopilot-restore-rev`: the revision to restore.
    pub revision: Option<i64>,
    /// `--autopilot-restore-time`: the point in time to restore.
    pub time: Option<String>,
    /// `--autopilot-restore-skip-hash-check`: whether to restore data that does not match the
    /// recorded hash.
    pub skips_hash_check: bool,
    /// Whether the restore is run by `etcdd init`, which has no log and prints progress to standard
    /// error.
    pub is_interactive: bool,
}

/// The settings for scheduled backups.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupConfig {
    /// `--backup-target`: the directory or bucket that stores the backups. It defaults to
    /// `--autopilot-restore-from`.
    pub target: String,
    /// `--backup-interval`: the time between backups.
    pub interval: Duration,
    /// `--backup-keep-for`: the retention period for point-in-time restores.
    pub keep_for: Duration,
    /// `--backup-encrypt-to`: the `age` public keys to which backups are encrypted.
    pub recipients: Vec<String>,
    /// `--backup-identity-file`: the file with the `age` private key, for restoring.
    pub identity_file: Option<PathBuf>,
    /// Whether the member saves backups. Otherwise it only restores from the target.
    pub saves: bool,
}

/// Why the flags of the autopilot or of backups are invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AutopilotFlagError {
    /// A duration flag is below its minimum.
    #[error("--{0} must be at least {1}")]
    TooShort(&'static str, String),
    /// A backup recipient is not an age public key.
    #[error("--backup-encrypt-to takes public keys, which begin with age1")]
    NotAPublicKey,
    /// The list of backup recipients is empty, probably because a shell variable is unset.
    #[error("--backup-encrypt-to is empty; pass a public key, or omit it for plaintext backups")]
    NoRecipients,
    /// An environment variable or a file key with this name was meant to list the recipients.
    #[error(
        "{0} has no effect, so backups would be plaintext; remove it if you want that; otherwise \
         put a public key into ETCD_BACKUP_ENCRYPT_TO, or backup-encrypt-to in a --config-file"
    )]
    IgnoredRecipients(String),
    /// The SANs exceed this many bytes.
    #[error("--tls-san must have at most {0} bytes")]
    SansTooLong(usize),
    /// A SAN is neither a DNS name nor an IP address.
    #[error("--tls-san: {0:?} must be a DNS name or an IP address, without a port")]
    InvalidSan(String),
    /// The first flag is set without the second.
    #[error("--{0} needs --{1}")]
    MissingFlag(&'static str, &'static str),
    /// `--journal` (consensus through PostgreSQL) is combined with flags that need Raft.
    #[error("--journal does not go with --autopilot or --leader-priority")]
    Journal,
    /// `--autopilot` is set, but no flag specifies where to find the other members.
    #[error("--autopilot needs --autopilot-founders or --autopilot-peers")]
    NoPeers,
    /// A flag has a URL with an unsupported scheme.
    #[error("--{0}: {1} must begin with http:// or https://")]
    UrlScheme(String, String),
}

impl AutopilotConfig {
    pub(crate) fn from_settings(settings: &RawSettings) -> Result<Self, BadConfig> {
        check_combinations(settings)
            .and_then(|()| Self::parse_flags(settings))
            .map_err(|error| BadConfig::Cluster(error.to_string()))
    }

    /// Parses the flags without checking how they are combined.
    pub(crate) fn parse_flags(settings: &RawSettings) -> Result<Self, AutopilotFlagError> {
        let path =
            |flag| Some(settings.text(flag)).filter(|value| !value.is_empty()).map(PathBuf::from);
        let duration_at_least = |flag, min| {
            let duration = settings.value(flag).positive_duration().filter(|value| *value >= min);
            duration.ok_or_else(|| AutopilotFlagError::TooShort(flag, go::format_duration(min)))
        };
        let recipients = settings.text(RECIPIENTS_FLAG).split_terminator(',');
        let text = |flag| Some(settings.text(flag).to_owned()).filter(|value| !value.is_empty());
        let restore = RestoreConfig {
            source: text("autopilot-restore-from"),
            number: text("autopilot-restore-number").filter(|value| value != "0"),
            revision: Some(settings.int("autopilot-restore-rev")).filter(|value| *value != 0),
            time: text("autopilot-restore-time"),
            skips_hash_check: settings.bool("autopilot-restore-skip-hash-check"),
            is_interactive: false,
        };
        let backups = BackupConfig {
            target: text("backup-target").or(restore.source.clone()).unwrap_or_default(),
            interval: duration_at_least("backup-interval", PERIOD_MIN)?,
            keep_for: duration_at_least("backup-keep-for", PERIOD_MIN)?,
            recipients: recipients.map(|recipient| recipient.trim().to_owned()).collect(),
            identity_file: path("backup-identity-file"),
            saves: text("backup-target").is_some(),
        };
        if backups.recipients.iter().any(|recipient| !recipient.starts_with("age1")) {
            // The error omits the value, because it may be a private key.
            return Err(AutopilotFlagError::NotAPublicKey);
        }
        Ok(Self {
            is_on: settings.bool("autopilot"),
            founders: peer_urls(settings, "autopilot-founders")?,
            peers: peer_urls(settings, "autopilot-peers")?,
            replace_after: duration_at_least("autopilot-replace-after", PERIOD_MIN)?,
            restores: settings.bool("autopilot-restore"),
            restore,
            backups: (!backups.target.is_empty()).then_some(backups),
            certificate_life: duration_at_least("certificate-life", CERTIFICATE_LIFETIME_MIN)?,
            leader_priority: settings.int("leader-priority"),
            machine_dir: path("machine-dir"),
            backup_spill_dir: path("backup-spill-dir"),
            sans: parse_sans(settings.text("tls-san"))?,
            inherited_flags: path("machine-dir")
                .map(|_| inherited_flags(settings))
                .unwrap_or_default(),
        })
    }
}

/// Normalizes a host name or IP address, so that different spellings of it compare equal.
pub(crate) fn canonical_host(host: &str) -> String {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    address.map_or_else(|_| host.to_lowercase(), |address| address.to_string())
}

fn parse_sans(list: &str) -> Result<BTreeSet<String>, AutopilotFlagError> {
    // A machine sends this list in its certificate request, and the voter that signs the
    // certificate accepts only a few kilobytes.
    const BYTES_MAX: usize = 2_000;
    if list.len() > BYTES_MAX {
        return Err(AutopilotFlagError::SansTooLong(BYTES_MAX));
    }
    let check = |item: &str| {
        let san = canonical_host(item.trim_end_matches('.'));
        let is_valid = san.parse::<IpAddr>().is_ok()
            || DnsName::try_from(san.strip_prefix("*.").unwrap_or(&san)).is_ok();
        let invalid_san = || AutopilotFlagError::InvalidSan(item.to_string());
        is_valid.then_some(san).ok_or_else(invalid_san)
    };
    list.split(',').map(str::trim).filter(|item| !item.is_empty()).map(check).collect()
}

/// Rejects flags that are set without a flag that they require, or together with a conflicting one.
fn check_combinations(settings: &RawSettings) -> Result<(), AutopilotFlagError> {
    let defaults = RawSettings::defaults();
    let is_set = |flag: &str| settings.value(flag) != defaults.value(flag);
    for (flag, required) in [
        // Without `--autopilot`, the peers in these flags would be ignored, and each member would
        // bootstrap a separate cluster.
        ("autopilot-founders", "autopilot"),
        ("autopilot-peers", "autopilot"),
        ("machine-dir", "autopilot"),
        ("autopilot", "auto-repair"),
        ("autopilot-restore", "autopilot-founders"),
        (
            "autopilot-restore",
            if is_set("autopilot-restore-from") { "autopilot" } else { "backup-target" },
        ),
        ("autopilot-restore-from", "autopilot-restore"),
        ("autopilot-restore-number", "autopilot-restore"),
        ("autopilot-restore-rev", "autopilot-restore"),
        ("autopilot-restore-skip-hash-check", "autopilot-restore"),
        ("autopilot-restore-time", "autopilot-restore"),
        (RECIPIENTS_FLAG, "backup-target"),
        ("backup-interval", "backup-target"),
        ("backup-keep-for", "backup-target"),
        ("client-cert-optional", "trusted-ca-file"),
        ("tls-san", "machine-dir"),
    ] {
        if is_set(flag) && !is_set(required) {
            return Err(AutopilotFlagError::MissingFlag(flag, required));
        }
    }
    if settings.is_set_explicitly(RECIPIENTS_FLAG) && saves_plaintext(settings) {
        return Err(AutopilotFlagError::NoRecipients);
    }
    check_ignored_recipients(settings)?;
    if is_set("journal") && (is_set("autopilot") || is_set("leader-priority")) {
        return Err(AutopilotFlagError::Journal);
    }
    let seed_flags = ["autopilot-founders", "autopilot-peers", "initial-cluster", "machine-dir"];
    if is_set("autopilot") && !seed_flags.into_iter().any(is_set) {
        return Err(AutopilotFlagError::NoPeers);
    }
    Ok(())
}

fn saves_plaintext(settings: &RawSettings) -> bool {
    !settings.text("backup-target").is_empty() && settings.text(RECIPIENTS_FLAG).is_empty()
}

/// Fails if backups would be plaintext, although an environment variable or an unknown key
/// of the configuration file asks for encryption. etcd ignores such names, so other misspelled
/// settings do not keep a member from starting.
fn check_ignored_recipients(settings: &RawSettings) -> Result<(), AutopilotFlagError> {
    let keys = settings.notices.iter().filter_map(|notice| match notice {
        StartupNotice::UnknownKey(key) => Some(key),
        _ => None,
    });
    let names = settings.env_var_names.iter();
    match names.chain(keys).find(|name| as_flag_name(name).starts_with("backup-enc")) {
        Some(name) if saves_plaintext(settings) => {
            Err(AutopilotFlagError::IgnoredRecipients(name.clone()))
        }
        _ => Ok(()),
    }
}

fn peer_urls(settings: &RawSettings, flag: &str) -> Result<Vec<Url>, AutopilotFlagError> {
    let mut urls: Vec<Url> =
        settings.urls_if_any(flag).iter().flat_map(Urls::iter).cloned().collect();
    urls.sort_by(|left, right| left.as_str().cmp(right.as_str()));
    urls.dedup();
    match urls.iter().find(|url| !matches!(url.scheme(), Scheme::Http | Scheme::Https)) {
        Some(url) => Err(AutopilotFlagError::UrlScheme(flag.to_string(), url.to_string())),
        None => Ok(urls),
    }
}

#[cfg(test)]
mod tests {
    use crate::{Config, Invocation, parse};

    #[test]
    fn an_empty_list_of_recipients_is_rejected() {
        let error = Config::from_flags(["--backup-target=/b", "--backup-encrypt-to="]).unwrap_err();
        assert!(error.to_string().contains("--backup-encrypt-to is empty"), "{error}");
        Config::from_flags(["--backup-target=/b"]).unwrap();
    }

    fn parse_with_variable(flags: &[&str], name: &str, value: &str) -> Result<Config, String> {
        match parse(flags.iter().map(|flag| flag.to_string()), [(name.into(), value.into())]) {
            Ok(Invocation::Run(settings)) => {
                Config::from_settings(&settings).map_err(|error| error.to_string())
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_empty_variable_does_not_lead_to_plaintext_backups() {
        let parse = |flags| parse_with_variable(flags, "ETCD_BACKUP_ENCRYPT_TO", "");
        let error = parse(&["--backup-target=/b"]).unwrap_err();
        assert!(error.starts_with("ETCD_BACKUP_ENCRYPT_TO has no effect"), "{error}");
        parse(&[]).unwrap();
    }

    #[test]
    fn a_misspelled_variable_does_not_lead_to_plaintext_backups() {
        for name in [
            "ETCDD_BACKUP_ENCRYPT_TO",
            "etcd_backup_encrypt_to",
            "BACKUP_ENCRYPT_TO",
            "ETCD_BACKUP_ENCRYPTO_TO",
        ] {
            let parse = |flags| parse_with_variable(flags, name, "age1a");
            let error = parse(&["--backup-target=/b"]).unwrap_err();
            assert!(error.starts_with(&format!("{name} has no effect")), "{error}");
            // A script may pass its own variable on to the flag.
            parse(&["--backup-target=/b", "--backup-encrypt-to=age1a"]).unwrap();
            parse(&[]).unwrap();
        }
    }
}
