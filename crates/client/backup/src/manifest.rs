//! The manifest, a JSON file that describes one backup.

use std::fmt;
use std::time::Duration;

use bolt::digest::Hasher;
use jiff::Timestamp;
use recovery::Timeline;
use recovery::ledger::Corruption;
use recovery::retention::BackupClock;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::flat::is_flat;
use crate::names::BackupName;

/// The format version of manifests and data files. Each earlier format is a subset of it.
const FORMAT: u32 = 5;
/// The format version of a [flat](crate::flat) backup.
const FLAT_FORMAT: u32 = 4;

/// Describes one backup.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Manifest {
    /// The backup's ID, which its file names have.
    #[serde(skip)]
    pub(crate) id: u64,
    /// The backup's number, which is higher than those of its ancestors. It need not be unique.
    pub number: u64,
    /// Whether the backup is incremental or full, and why it is full.
    pub kind: BackupKind,
    /// The time of the backup. It contains no key changes made after this time.
    #[serde(with = "rfc3339")]
    pub time: Timestamp,
    /// The oldest revision that can be restored from this backup.
    pub oldest_revision: i64,
    /// The newest revision in the backup.
    pub revision: i64,
    /// The cluster's compacted revision, or -1.
    pub compact_revision: i64,
    /// The member's `HashKV` at `revision`. It is `None` if a compaction ran while the member sent
    /// its snapshot.
    pub hash: Option<u32>,
    /// The path of the data file, relative to the target.
    pub file: String,
    /// The size of the data file.
    pub bytes: u64,
    /// The digest at the end of the data file, or the digest of the entire file if it is encrypted.
    pub(crate) sha256: String,
    pub(crate) chain: ChainSummary,
    /// The state of the source cluster just before the backup.
    pub(crate) origin: SourceState,
    /// A key that earlier releases have recorded. It is only part of the manifest's digest.
    pub(crate) sample: Option<KeySample>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) encryption: Option<EncryptionInfo>,
    #[serde(skip)]
    pub(crate) extension: ManifestExtension,
}

/// The manifest fields that releases up to 0.1.3 lack. They are stored separately with their own
/// digest, so that those releases can still read the manifest.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct ManifestExtension {
    /// The cluster and the member that the backup was read from.
    pub(crate) provenance: Provenance,
    /// See [`Manifest::clock`].
    pub(crate) clock: BackupClock,
    /// The member's time-to-revision map for the revisions in this backup, in Base64.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) times: String,
    /// How far the member's clock was ahead of other hosts, if the skew exceeds the accuracy of the
    /// time map.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) clock_ahead_s: Option<i64>,
    /// The reason for a full backup, if no [`BackupKind`] expresses it. Earlier releases could not
    /// parse a new kind.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) reason: String,
    /// Set if the backup was saved by a command, and not by a member's backup schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) manual: Option<ManualSave>,
    /// The IDs of the parents that the manifest's name lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) further_parents: Vec<u64>,
    /// The retention period with which the backup was saved.
    #[serde(default)]
    pub(crate) keep_for: Duration,
    /// The number of chains that were to be kept when the backup was saved, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) keep_chains: Option<u64>,
    /// Whether an incremental backup has the [settings](crate::settings).
    #[serde(default)]
    pub(crate) has_settings: bool,
}

/// The cluster and the member that a backup was read from. etcd and releases up to 0.1.3 report
/// none of this.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Provenance {
    pub(crate) timeline: Timeline,
    /// The sorted peer URLs of the cluster.
    pub(crate) peer_urls: Vec<String>,
    /// The source member's ID; 0 in backups from release 0.1.4.
    pub(crate) member: u64,
    pub(crate) identity: Option<FlatIdentity>,
    /// The corruptions that the cluster had recorded.
    pub(crate) corruptions: Vec<Corruption>,
}

/// The identity of a [flat](crate::flat) backup, whose name has none.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct FlatIdentity {
    /// The identity, if the cluster has committed one for this backup.
    pub(crate) committed: Option<u64>,
}

/// The state of the backup schedule, which each manual backup copies from its predecessor. The
/// schedule then needs to read only the newest manifest.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct ManualSave {
    /// The Unix time of the last scheduled backup in the same history.
    pub(crate) scheduled_ms: Option<i64>,
    /// Whether this backup, or an earlier manual one, was saved with `--new-cluster`.
    #[serde(default)]
    pub(crate) is_confirmed: bool,
}

/// The reason why a file is not a valid manifest.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("not a valid manifest: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("the manifest is damaged: its SHA-256 does not match")]
    Digest,
    /// The manifest has a format version that this release cannot read.
    #[error("it has format {0}, and this program reads format 1 to {FORMAT}")]
    Format(u64),
}

/// How a backup is encrypted.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct EncryptionInfo {
    pub(crate) recipients: Vec<String>,
    /// The cluster's CA certificates and private keys, encrypted and in Base64. The plaintext can
    /// be empty.
    pub(crate) authorities: String,
}

/// The kind of a backup. All kinds except `Changes` are full backups, named after the reason for
/// them.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupKind {
    /// An incremental backup, with the changes since the previous one.
    Changes,
    /// The store had no backup.
    First,
    /// The last full backup was older than the configured interval between full backups.
    Due,
    /// The chain's incremental backups had grown larger than its snapshot.
    ChainTooLarge,
    /// A file of the chain was missing or damaged.
    ChainIncomplete,
    /// Users or roles had changed, and the server sends them only in a snapshot.
    AuthChanged,
    /// The server does not report whether users or roles have changed.
    AuthUnknown,
    /// The changes since the previous backup were compacted, or the member did not send them.
    /// Alternatively, a compaction had removed the data needed to compare the cluster's hash with
    /// that backup's.
    Compacted,
    /// The target has no ancestor on the cluster's timeline, for example because the cluster was
    /// restored or replaced.
    NewHistory,
    /// The v2 API data had changed. Only snapshots contain it.
    V2Changed,
    /// Prefix quotas or per-user limits had changed, and the server sends them only in a snapshot.
    LimitsChanged,
    /// The autopilot's registry had changed, and the server sends it only in a snapshot.
    RegistryChanged,
    /// The encryption recipients had changed. A single key must be able to decrypt a whole chain.
    RecipientsChanged,
}

/// A summary of the chain up to and including one backup, so that the next backup needs to read
/// only the newest manifest.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct ChainSummary {
    /// The number of the full backup.
    pub(crate) first: u64,
    /// The time of the full backup.
    #[serde(with = "rfc3339")]
    pub(crate) began: Timestamp,
    pub(crate) snapshot_bytes: u64,
    pub(crate) changes_bytes: u64,
    /// The digest of the previous backup's data file.
    pub(crate) previous_sha256: Option<String>,
}

/// The state of the source cluster just before a backup.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct SourceState {
    pub(crate) cluster_id: String,
    pub(crate) raft_index: u64,
    /// Whether authentication is enabled, and the auth revision.
    pub(crate) auth: Option<(bool, u64)>,
    /// The index of the v2 store, if it is in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) v2_index: Option<i64>,
    /// The digest of the prefix quotas and per-user limits, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) limits_sha256: Option<String>,
    /// The version of the registry, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) registry_version: Option<u64>,
    /// The random ID of the cluster's history, if it has one. Each restore changes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<String>,
}

/// A recently written key, and the digest of its record at the backup's revision.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct KeySample {
    pub(crate) key: Vec<u8>,
    pub(crate) sha256: String,
}

/// The top-level JSON object of a manifest file.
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
    /// Returns the unique name of the backup.
    pub fn name(&self) -> BackupName {
        BackupName { number: self.number, id: Some(self.id) }
    }

    /// Returns the cluster ID in hex.
    pub fn cluster_id(&self) -> &str {
        &self.origin.cluster_id
    }

    /// Returns the random ID of the cluster's history, which each restore changes, or the cluster
    /// ID if it has none.
    pub fn history(&self) -> &str {
        self.origin.history.as_ref().unwrap_or(&self.origin.cluster_id)
    }

    /// Returns the timeline of the saved cluster.
    pub fn timeline(&self) -> &Timeline {
        &self.extension.provenance.timeline
    }

    /// Returns the peer URLs of the saved cluster. etcd and releases up to 0.1.3 report none.
    #[must_use]
    pub fn peer_urls(&self) -> &[String] {
        &self.extension.provenance.peer_urls
    }

    /// Returns the ID of the member that the backup was read from.
    pub fn member(&self) -> u64 {
        self.provenance().member
    }

    /// Returns a Raft index that the saved cluster had reached.
    pub fn raft_index(&self) -> u64 {
        self.origin.raft_index
    }

    /// Describes the backup for an operator, with the peer URLs or the ID of its cluster.
    pub(crate) fn describe(&self) -> String {
        let Self { number, time, oldest_revision, revision, .. } = self;
        let writer = go::escape(&match self.peer_urls() {
            [] => format!("cluster {}", self.cluster_id()),
            urls => urls.join(","),
        });
        format!(
            "backup {number}: {time:.3}, revisions {oldest_revision} to {revision}, from {writer}"
        )
    }

    pub(crate) fn provenance(&self) -> &Provenance {
        &self.extension.provenance
    }

    /// Returns whether this backup continues `earlier`, which precedes it in a line. Flat backups
    /// are linked by their numbers alone, so they may not.
    pub(crate) fn may_continue(&self, earlier: &Self) -> bool {
        !is_flat(self.id)
            || self.kind != BackupKind::NewHistory
                && !self.timeline().compare(earlier.timeline()).differs()
    }

    /// Returns the number of the full backup that starts this backup's chain.
    pub fn chain_number(&self) -> u64 {
        self.chain.first
    }

    /// Returns the time of the last scheduled backup in this history, up to and including this one.
    /// Manual backups saved by release 0.1.4 are not marked, so they count as scheduled.
    pub fn scheduled_time(&self) -> Option<Timestamp> {
        let Some(manual) = self.extension.manual else { return Some(self.time) };
        Timestamp::from_millisecond(manual.scheduled_ms?).ok()
    }

    /// Returns whether the target is known to be the intended one for this history. A scheduled
    /// backup confirms that, and so does a manual one with `--new-cluster`. Other manual backups do
    /// not: if the backup disk is not mounted, a cron job still saves into the empty mount point.
    pub fn is_target_confirmed(&self) -> bool {
        self.extension
            .manual
            .is_none_or(|manual| manual.scheduled_ms.is_some() || manual.is_confirmed)
    }

    /// Returns whether this backup records that the source member of its `ancestor` was afterwards
    /// found to be corrupt, or was repaired.
    pub(crate) fn distrusts(&self, ancestor: &Self) -> bool {
        let is_later = |it: &Corruption| {
            it.member == ancestor.member() && it.index > ancestor.origin.raft_index
        };
        ancestor.member() != 0 && self.provenance().corruptions.iter().any(is_later)
    }

    /// Describes the kind of the backup for an operator, with the reason if it is full.
    pub fn describe_kind(&self) -> String {
        match &*self.extension.reason {
            "" => self.kind.to_string(),
            reason => format!("full ({})", go::escape(reason)),
        }
    }

    /// Returns the backup clock: the monotonic time that members have accumulated from backup to
    /// backup, up to this one. Retention checks it in addition to the wall clock, which can be
    /// wrong.
    pub fn clock(&self) -> BackupClock {
        self.extension.clock
    }

    /// Returns the public keys to which the backup is encrypted.
    pub fn recipients(&self) -> &[String] {
        self.encryption.as_ref().map_or(&[], |encryption| &encryption.recipients)
    }

    /// Returns the manifest as single-line JSON, without the extension fields such as the timeline
    /// and the clock.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self)
            .expect("a manifest has no maps, so it always serializes to JSON")
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let extension = serde_json::to_value(&self.extension)
            .expect("the extension has no maps, so it always serializes to JSON");
        let envelope = ManifestEnvelope {
            format: if is_flat(self.id) { FLAT_FORMAT } else { FORMAT },
            backup: self,
            sha256: sha256(self.to_json()),
            extension_sha256: Some(sha256(extension.to_string())),
            extension: Some(extension),
        };
        serde_json::to_vec(&envelope)
            .expect("a manifest has no maps, so it always serializes to JSON")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let json: Value = serde_json::from_slice(bytes)?;
        let supported = 1..=u64::from(FORMAT);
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
    /// Returns whether both states have the same users, v2 data, limits and registry. Changes to
    /// those create no MVCC revision.
    pub(crate) fn has_same_settings(&self, other: &Self) -> bool {
        self.auth == other.auth
            && self.v2_index == other.v2_index
            && self.limits_sha256 == other.limits_sha256
            && self.registry_version == other.registry_version
    }
}

impl ChainSummary {
    /// Starts a new chain at the full backup with number `first`.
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

/// Returns the content of the [end marker](crate::flat::END_MARKER).
pub(crate) fn end_marker_text() -> String {
    json!({ "format": FORMAT }).to_string()
}

/// Returns the SHA-256 of `bytes` in hex.
pub(crate) fn sha256(bytes: impl AsRef<[u8]>) -> String {
    let mut hasher = Hasher::new();
    hasher.update(bytes.as_ref());
    base16ct::lower::encode_string(&hasher.finish())
}

mod rfc3339 {
    //! Serializes timestamps as RFC 3339 with milliseconds.

    use jiff::Timestamp;
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(time: &Timestamp, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(&format_args!("{time:.3}"))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<Timestamp, D::Error> {
        String::deserialize(input)?.parse().map_err(de::Error::custom)
    }
}
