//! The description of one backup, and its encoding as JSON.

use std::fmt;

use bolt::digest::Hasher;
use jiff::Timestamp;
use recovery::Timeline;
use recovery::retention::BackupClock;
use recovery::succession::Provenance;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The version of the manifests and data files that this crate reads and writes.
const FORMAT: u32 = 1;

/// The version for a cluster with data of the v2 API. Programs that do not know it would add
/// backups without the changes of that data.
const FORMAT_WITH_V2: u32 = 2;

/// The version for a cluster with quotas or limits of users, for the same reason.
const FORMAT_WITH_LIMITS: u32 = 3;

/// The version for encrypted backups, and for a cluster with a registry.
const FORMAT_WITH_REGISTRY: u32 = 4;

/// Describes one backup.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Manifest {
    /// Backups are numbered from 1, in the order of their creation.
    pub number: u64,
    /// Whether the backup is full, and why.
    pub kind: BackupKind,
    /// The backup contains no change to a key that was made after this time.
    #[serde(with = "rfc3339")]
    pub time: Timestamp,
    /// The oldest revision that can be restored from this backup.
    pub oldest_revision: i64,
    /// The newest revision.
    pub revision: i64,
    /// The cluster's compacted revision, or -1.
    pub compact_revision: i64,
    /// The member's `HashKV` at `revision`. It is unknown if the cluster was compacted while it
    /// sent its snapshot.
    pub hash: Option<u32>,
    /// The name of the data file.
    pub file: String,
    /// The length of the data file.
    pub bytes: u64,
    /// The digest with which the data file ends, or that of all of an encrypted file.
    pub(crate) sha256: String,
    pub(crate) chain: ChainSummary,
    pub(crate) origin: SourceState,
    /// Only releases up to 0.1.4 read it, but the JSON output has it. An encrypted backup has none.
    pub(crate) sample: Option<KeySample>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) encryption: Option<EncryptionInfo>,
    #[serde(skip)]
    pub(crate) extension: ManifestExtension,
}

/// The fields that releases up to 0.1.3 lack. They are stored next to the others with a digest of
/// their own, so those releases can still read the manifest.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct ManifestExtension {
    pub(crate) provenance: Provenance,
    pub(crate) clock: BackupClock,
    /// The part of the member's time map with the revisions of this backup, in Base64.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) times: String,
    /// How far the member's clock was ahead of other machines, if that exceeds the map's accuracy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) clock_ahead_s: Option<i64>,
    /// Why the backup is a full one, if earlier releases have no [`BackupKind`] for that.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) reason: String,
    /// Is set if a command has saved the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) manual: Option<ManualSave>,
}

/// What a manual backup passes on, so that a schedule needs only the newest manifest.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct ManualSave {
    /// The Unix time of the last scheduled backup of its history.
    pub(crate) scheduled_ms: Option<i64>,
    /// Whether `--new-cluster` has saved this backup, or a manual one before it.
    #[serde(default)]
    pub(crate) is_confirmed: bool,
}

/// Why the content of a file is no manifest.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("not a valid manifest: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("the manifest is damaged: its SHA-256 does not match")]
    Digest,
    #[error("it has format {0}, and this program reads format {FORMAT} to {FORMAT_WITH_REGISTRY}")]
    Format(u64),
}

/// How a backup is encrypted.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct EncryptionInfo {
    pub(crate) recipients: Vec<String>,
    /// The cluster's authorities, or an empty text, encrypted and in Base64.
    pub(crate) authorities: String,
}

/// The kind of a backup. All kinds except `Changes` are full backups, named by their reason.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupKind {
    /// The changes since the previous backup.
    Changes,
    /// The store had no backup.
    First,
    /// The last full backup was older than the options allow.
    Due,
    /// The changes of the chain were larger than its snapshot.
    ChainTooLarge,
    /// A file of the chain was missing or damaged.
    ChainIncomplete,
    /// Users or roles had changed. Only snapshots contain the hashes of passwords.
    AuthChanged,
    /// The server does not report whether users or roles have changed.
    AuthUnknown,
    /// A compaction had removed the changes since the previous backup, or the proof that they
    /// continue it.
    Compacted,
    /// The cluster does not continue the history of the previous backup.
    NewHistory,
    /// The data of the v2 API had changed. Only snapshots contain it.
    V2Changed,
    /// Quotas or limits of users had changed. Only snapshots contain them.
    LimitsChanged,
    /// The registry of the autopilot had changed. Only snapshots contain it.
    RegistryChanged,
    /// The backups are encrypted to other keys. One key must open a whole chain.
    RecipientsChanged,
}

/// The chain that ends with a backup. With it, a new backup needs only the newest manifest.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct ChainSummary {
    /// The number of the full backup.
    pub(crate) first: u64,
    #[serde(with = "rfc3339")]
    pub(crate) began: Timestamp,
    pub(crate) snapshot_bytes: u64,
    pub(crate) changes_bytes: u64,
    /// The digest of the data that this backup extends.
    pub(crate) previous_sha256: Option<String>,
}

/// The state of the cluster just before a backup.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct SourceState {
    pub(crate) cluster_id: String,
    pub(crate) raft_index: u64,
    /// Whether authentication is enabled, and the revision of users and roles.
    pub(crate) auth: Option<(bool, u64)>,
    /// The index of the store of the v2 API, if that is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) v2_index: Option<i64>,
    /// The digest of the quotas and the limits of users, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) limits_sha256: Option<String>,
    /// The version of the registry, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) registry_version: Option<u64>,
    /// The ID of the history, if it has one. Each restore changes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<String>,
}

/// A key that was written recently, and the digest of its record at the revision of the backup.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct KeySample {
    pub(crate) key: Vec<u8>,
    pub(crate) sha256: String,
}

#[derive(Deserialize, Serialize)]
struct ManifestEnvelope<T> {
    format: u32,
    backup: T,
    /// The digest of `backup`, as [`Manifest::to_json`] encodes it.
    sha256: String,
    extension: Option<Value>,
    extension_sha256: Option<String>,
}

impl Manifest {
    /// The ID of the cluster, in hexadecimal.
    pub fn cluster_id(&self) -> &str {
        &self.origin.cluster_id
    }

    /// The ID of the history, or else that of the cluster.
    pub fn history(&self) -> &str {
        self.origin.history.as_ref().unwrap_or(&self.origin.cluster_id)
    }

    /// The timeline of the saved cluster.
    pub fn timeline(&self) -> &Timeline {
        &self.extension.provenance.timeline
    }

    /// The peer URLs of the saved cluster. etcd and releases up to 0.1.3 report none.
    #[must_use]
    pub fn peer_urls(&self) -> &[String] {
        &self.extension.provenance.peer_urls
    }

    /// The saved cluster, in words for an operator.
    pub(crate) fn describe_writer(&self) -> String {
        let describe_writer = match self.peer_urls() {
            [] => format!("cluster {}", self.cluster_id()),
            urls => urls.join(","),
        };
        describe_writer.escape_debug().to_string()
    }

    /// Where the backup comes from.
    pub fn provenance(&self) -> &Provenance {
        &self.extension.provenance
    }

    /// The number of the full backup that starts its chain.
    pub fn chain_number(&self) -> u64 {
        self.chain.first
    }

    /// The time of the last scheduled backup of this history, up to this one. Release 0.1.4 does
    /// not mark manual backups.
    pub fn scheduled_time(&self) -> Option<Timestamp> {
        let Some(manual) = self.extension.manual else { return Some(self.time) };
        Timestamp::from_millisecond(manual.scheduled_ms?).ok()
    }

    /// Whether a member or `--new-cluster` has chosen the target for this history. A timer's
    /// command also saves into the empty mount point of a missing disk.
    pub fn is_target_confirmed(&self) -> bool {
        self.extension.manual.is_none_or(|it| it.scheduled_ms.is_some() || it.is_confirmed)
    }

    /// Whether a later backup records that this one's member was found corrupt, or was repaired.
    pub fn is_distrusted_by(&self, later: &Self) -> bool {
        later.provenance().distrusts(self.provenance(), self.origin.raft_index)
    }

    /// Whether the backup is full, and why, in words.
    pub fn describe_kind(&self) -> String {
        match &*self.extension.reason {
            "" => self.kind.to_string(),
            reason => format!("full ({})", reason.escape_debug()),
        }
    }

    /// The monotonic time that members had accumulated at this backup.
    pub fn clock(&self) -> BackupClock {
        self.extension.clock
    }

    /// The public keys to which the backup is encrypted.
    pub fn recipients(&self) -> &[String] {
        self.encryption.as_ref().map_or(&[], |encryption| &encryption.recipients)
    }

    /// The fields as a JSON object in one line, without the timeline and the clock.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a manifest contains no map")
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let Self { origin, kind, .. } = self;
        let format = if self.encryption.is_some()
            || origin.registry_version.is_some()
            || *kind == BackupKind::RegistryChanged
        {
            FORMAT_WITH_REGISTRY
        } else if origin.limits_sha256.is_some() || *kind == BackupKind::LimitsChanged {
            FORMAT_WITH_LIMITS
        } else if origin.v2_index.is_some() || *kind == BackupKind::V2Changed {
            FORMAT_WITH_V2
        } else {
            FORMAT
        };
        let extension = serde_json::to_value(&self.extension).expect("it contains no map");
        let envelope = ManifestEnvelope {
            format,
            backup: self,
            sha256: sha256(self.to_json()),
            extension_sha256: Some(sha256(extension.to_string())),
            extension: Some(extension),
        };
        serde_json::to_vec(&envelope).expect("a manifest contains no map")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let json: Value = serde_json::from_slice(bytes)?;
        let supported = u64::from(FORMAT)..=u64::from(FORMAT_WITH_REGISTRY);
        if let Some(format) = json["format"].as_u64().filter(|format| !supported.contains(format)) {
            return Err(DecodeError::Format(format));
        }
        let envelope: ManifestEnvelope<Self> = serde_json::from_slice(bytes)?;
        let extension_sha256 = envelope.extension.as_ref().map(|it| sha256(it.to_string()));
        if envelope.sha256 != sha256(envelope.backup.to_json())
            || envelope.extension_sha256 != extension_sha256
        {
            return Err(DecodeError::Digest);
        }
        let extension = envelope.extension.map(serde_json::from_value).transpose()?;
        Ok(Self { extension: extension.unwrap_or_default(), ..envelope.backup })
    }
}

impl SourceState {
    /// Whether both have the same users, v2 data, limits and registry. Those have no revisions.
    pub(crate) fn has_same_settings(&self, other: &Self) -> bool {
        self.auth == other.auth
            && self.v2_index == other.v2_index
            && self.limits_sha256 == other.limits_sha256
            && self.registry_version == other.registry_version
    }
}

impl ChainSummary {
    /// The chain of a full backup.
    pub(crate) fn starting_at(first: u64, began: Timestamp, snapshot_bytes: u64) -> Self {
        Self { first, began, snapshot_bytes, changes_bytes: 0, previous_sha256: None }
    }
}

impl fmt::Display for BackupKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Changes => "changes",
            Self::First => "full (first backup)",
            Self::Due => "full (due)",
            Self::ChainTooLarge => "full (the changes exceed the last snapshot)",
            Self::ChainIncomplete => "full (an earlier file is missing or damaged)",
            Self::AuthChanged => "full (users or roles have changed)",
            Self::AuthUnknown => "full (the server is older than etcd 3.5)",
            Self::Compacted => "full (the changes are compacted)",
            Self::NewHistory => "full (the cluster was restored or replaced)",
            Self::V2Changed => "full (data of the v2 API has changed)",
            Self::LimitsChanged => "full (quotas or limits have changed)",
            Self::RegistryChanged => "full (the registry of the autopilot has changed)",
            Self::RecipientsChanged => "full (the recipients have changed)",
        })
    }
}

/// The SHA-256 of some bytes, in hexadecimal.
pub(crate) fn sha256(bytes: impl AsRef<[u8]>) -> String {
    let mut hasher = Hasher::new();
    hasher.update(bytes.as_ref());
    hex(&hasher.finish())
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

mod rfc3339 {
    //! Times with milliseconds.

    use jiff::Timestamp;
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(time: &Timestamp, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(&format_args!("{time:.3}"))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<Timestamp, D::Error> {
        String::deserialize(input)?.parse().map_err(de::Error::custom)
    }
}
