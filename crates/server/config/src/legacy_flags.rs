//! Flags of etcd 3.4 to 3.6 that have another name in etcd 3.7, or have become feature gates.
//!
//! etcdd accepts them because it replaces these versions without a change of their flags.

/// What all former names begin with.
const PREFIX: &str = "experimental-";

/// Flags whose former name is the prefix and their name.
const RENAMED: [&str; 18] = [
    "backend-bbolt-freelist-type",
    "bootstrap-defrag-threshold-megabytes",
    "compact-hash-check-time",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "distributed-tracing-address",
    "distributed-tracing-instance-id",
    "distributed-tracing-sampling-rate",
    "distributed-tracing-service-name",
    "downgrade-check-time",
    "enable-distributed-tracing",
    "memory-mlock",
    "peer-skip-client-san-verification",
    "snapshot-catchup-entries",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "watch-progress-notify-interval",
];

/// Former switches without the prefix, each with its feature gate.
const GATE_FLAGS: [(&str, &str); 7] = [
    ("compact-hash-check-enabled", "CompactHashCheck"),
    ("enable-lease-checkpoint", "LeaseCheckpoint"),
    ("enable-lease-checkpoint-persist", "LeaseCheckpointPersist"),
    ("initial-corrupt-check", "InitialCorruptCheck"),
    ("set-member-localaddr", "SetMemberLocalAddr"),
    ("stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"),
    ("txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer"),
];

/// A flag of an earlier version of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LegacyFlag {
    /// Its name without the prefix.
    stem: &'static str,
    /// The flag that replaces it.
    pub(crate) flag: &'static str,
    /// The gate that it sets, if that flag is `--feature-gates`.
    pub(crate) gate: Option<&'static str>,
}

impl LegacyFlag {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        let renamed = RENAMED.map(|flag| Self { stem: flag, flag, gate: None });
        let gates =
            GATE_FLAGS.map(|(stem, gate)| Self { stem, flag: "feature-gates", gate: Some(gate) });
        renamed.into_iter().chain(gates)
    }

    pub(crate) fn find(name: &str) -> Option<Self> {
        let stem = name.strip_prefix(PREFIX)?;
        Self::all().find(|legacy| legacy.stem == stem)
    }

    /// The flag with this key in a configuration file. Case is ignored, as in all keys.
    pub(crate) fn find_by_file_key(key: &str) -> Option<Self> {
        // etcd spells one key unlike its flag.
        Self::find(&key.to_lowercase().replace("-catch-up-", "-catchup-"))
    }

    pub(crate) fn name(self) -> String {
        format!("{PREFIX}{}", self.stem)
    }

    /// The value of the flag that replaces it, for this value of its own.
    pub(crate) fn translate(self, value: &str) -> String {
        self.gate.map_or_else(|| value.to_owned(), |gate| format!("{gate}={value}"))
    }
}
