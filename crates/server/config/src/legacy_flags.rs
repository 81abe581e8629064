//! The `--experimental-*` flags of etcd 3.4 to 3.6, which etcd 3.7 has renamed or turned into
//! feature gates.
//!
//! etcdd accepts them so that it can replace those versions without any change to their flags.

/// The prefix of all legacy flag names.
const PREFIX: &str = "experimental-";

/// Flags whose legacy name is the current name with the prefix.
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

/// Legacy boolean flags, without the prefix, each with the feature gate that replaces it.
const GATE_FLAGS: [(&str, &str); 7] = [
    ("compact-hash-check-enabled", "CompactHashCheck"),
    ("enable-lease-checkpoint", "LeaseCheckpoint"),
    ("enable-lease-checkpoint-persist", "LeaseCheckpointPersist"),
    ("initial-corrupt-check", "InitialCorruptCheck"),
    ("set-member-localaddr", "SetMemberLocalAddr"),
    ("stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"),
    ("txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer"),
];

/// A flag from an earlier etcd version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LegacyFlag {
    /// The legacy name without the prefix.
    stem: &'static str,
    /// The flag that replaces it.
    pub(crate) flag: &'static str,
    /// The feature gate that it sets, if its replacement is `--feature-gates`.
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

    /// Finds the legacy flag for a key in a configuration file. As with all keys, case is ignored.
    pub(crate) fn find_by_file_key(key: &str) -> Option<Self> {
        // etcd spells the key for `snapshot-catchup-entries` differently from the flag.
        Self::find(&key.to_lowercase().replace("-catch-up-", "-catchup-"))
    }

    pub(crate) fn name(self) -> String {
        format!("{PREFIX}{}", self.stem)
    }

    /// Converts a value of the legacy flag to the equivalent value of its replacement.
    pub(crate) fn translate(self, value: &str) -> String {
        self.gate.map_or_else(|| value.to_owned(), |gate| format!("{gate}={value}"))
    }
}
