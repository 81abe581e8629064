//! Presents a plain snapshot file as a backup store with a single backup, so that a restore can
//! read it.

use std::path::Path;

use jiff::Timestamp;
use serde::Deserialize;

use crate::database::{self, BoltInput, KEY_BUCKET};
use crate::error::Error;
use crate::manifest::{BackupKind, ChainSummary, Manifest, ManifestExtension, SourceState};

/// The name under which the snapshot appears in that store.
pub(crate) const DATA_FILE_NAME: &str = "backup-0000000001-00000000.snapshot";

/// A record in the `members` bucket.
#[derive(Deserialize)]
struct StoredMember {
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
}

/// Builds a manifest (the description of a backup) for a snapshot file. The backup's time is the
/// file's modification time.
pub(crate) fn manifest(path: &Path) -> Result<Manifest, Error> {
    let input = BoltInput::open(path, format!("{path:?}"))?;
    let compact_revision = input.compact_revision()?;
    let oldest_revision = compact_revision.max(1);
    let last_revision =
        input.reader.last(KEY_BUCKET)?.map(|(key, _)| input.parse_revision(&key)).transpose()?;
    let modified =
        path.metadata().and_then(|it| it.modified()).map_err(Error::file("read", path))?;
    let time = Timestamp::try_from(modified).unwrap_or_default();
    let (bytes, sha256) = database::length_and_stored_digest(path)?;

    let mut extension = ManifestExtension::default();
    let invalid = |problem: &str| Error::new(format!("{path:?} has {problem}"));
    // etcdd's snapshots record a timeline, which identifies the cluster's history since its last
    // bootstrap, restore or forced start.
    if let Some(text) = input.reader.get(b"etcdd_timeline", b"timeline")? {
        let timeline = String::from_utf8_lossy(&text).parse();
        extension.provenance.timeline = timeline.map_err(|_| invalid("an invalid timeline"))?;
    }
    for record in input.reader.records(b"members")? {
        let member: StoredMember =
            serde_json::from_slice(&record?.1).map_err(|_| invalid("an invalid member"))?;
        extension.provenance.peer_urls.extend(member.peer_urls);
    }
    Ok(Manifest {
        id: 1,
        number: 1,
        kind: BackupKind::First,
        time,
        oldest_revision,
        revision: last_revision.unwrap_or_default().max(oldest_revision),
        compact_revision,
        hash: None,
        file: DATA_FILE_NAME.to_owned(),
        bytes,
        sha256,
        chain: ChainSummary::starting_at(1, time, bytes),
        origin: SourceState::default(),
        sample: None,
        encryption: None,
        extension,
    })
}
