//! Downloads the data of a backup: a snapshot for a full backup, or watch events, leases and
//! changed settings for an incremental one.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Download, Fragments, Keys, Watch};
use futures_util::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use prost::Message;
use proto::etcdserverpb::WatchResponse;
use proto::leasepb::Lease;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use recovery::times::{TOLERANCE_S, TimeMap};
use tokio::time::timeout;

use crate::database::{
    BoltInput, BoltOutput, KEY_BUCKET, LEASE_BUCKET, LeaseMap, TOMBSTONE, revision_key,
};
use crate::error::Error;
use crate::manifest::{Manifest, ManifestExtension};
use crate::pending::PendingFile;
use crate::source::{HashInput, SourceMember, ask_member, none_if_compacted};
use crate::spool::{ChangeSpool, SpoolReader};

/// How often a snapshot is downloaded until it has all acknowledged writes. It can lack some only
/// if a proxy has sent the request to a member that lags.
const DOWNLOADS_MAX: usize = 3;
/// How long a watch may stay idle while more changes are expected. A watch has no timeout of its
/// own, and would wait forever for a stopped member.
const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The limit on concurrent lease TTL requests. More would compete with the cluster's clients.
const LEASE_REQUESTS_MAX: usize = 32;

/// A summary of a newly written data file. [`Manifest`] documents the fields.
pub(crate) struct DataFileInfo {
    pub(crate) time: Timestamp,
    pub(crate) oldest_revision: i64,
    pub(crate) revision: i64,
    pub(crate) compact_revision: i64,
    pub(crate) hash: Option<u32>,
    pub(crate) has_settings: bool,
}

/// The reason why the changes since a backup are not available.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MissingChanges {
    Compacted,
    /// The member responds to requests, but its watch sends nothing. etcd takes minutes to split a
    /// very large deletion into fragments.
    Stalled,
}

/// Where the changes since a backup come from.
enum ChangeSource {
    Watch(Fragments),
    Spool(SpoolReader),
}

impl SourceMember {
    /// Downloads the changes since `base` into `file`, or a snapshot if there is no base. If the
    /// changes are not available, downloads a snapshot instead, and also returns the reason.
    pub(crate) async fn download(
        &self,
        file: &PendingFile,
        base: Option<&Manifest>,
        spool: Option<&ChangeSpool>,
        mut progress: impl FnMut(&Download),
    ) -> Result<(DataFileInfo, Option<MissingChanges>), Error> {
        let mut missing = None;
        if let Some(base) = base {
            match self.download_changes(file, base, spool).await? {
                Ok(contents) => return Ok((contents, None)),
                Err(reason) => missing = Some(reason),
            }
        }
        for _ in 0..DOWNLOADS_MAX {
            file.clear()?;
            if let Some(contents) = self.download_snapshot(file, &mut progress).await? {
                return Ok((contents, missing));
            }
        }
        Err(Error::new(
            "the endpoint keeps returning snapshots that lack acknowledged writes; if it is a \
             proxy, use a member's endpoint"
                .to_owned(),
        ))
    }

    /// Adds the member's time map, which records when each revision was written, to `extension`. It
    /// covers only the revisions in the data file. Also adds the member's clock skew, if that is
    /// significant.
    pub(crate) async fn add_time_map(
        &self,
        contents: &DataFileInfo,
        extension: &mut ManifestExtension,
    ) -> Result<(), Error> {
        let sent_s = Timestamp::now().as_second();
        let Some(times) = self.client.revision_times().await? else { return Ok(()) };
        // Of all local times during the request, take the one closest to the member's time, so that
        // latency does not count as skew.
        let local_s = times.now_seconds.min(Timestamp::now().as_second()).max(sent_s);
        let offsets =
            [self.metadata.clock_ahead_seconds, times.now_seconds.saturating_sub(local_s)];
        extension.clock_ahead_s = offsets.into_iter().find(|it| it.saturating_abs() > TOLERANCE_S);
        let revisions = contents.oldest_revision..=contents.revision;
        extension.times =
            STANDARD.encode(TimeMap::decode(&times.time_map).slice(revisions).as_bytes());
        Ok(())
    }

    /// Downloads a snapshot into `file`. Returns `None` if it lacks acknowledged writes.
    async fn download_snapshot(
        &self,
        file: &PendingFile,
        mut progress: impl FnMut(&Download),
    ) -> Result<Option<DataFileInfo>, Error> {
        let snapshot = self.client.snapshot().await?;
        // Record the time when the first chunk arrives, because the snapshot's content is fixed by
        // then. The next backup is scheduled from this time. Using the end of the download would
        // delay that backup, and the changes that it needs might be compacted in the meantime.
        let mut started = None;
        let progress = |download: &Download| {
            started.get_or_insert_with(Timestamp::now);
            progress(download);
        };
        snapshot.download(file.buffered(), progress).await.map_err(|error| match &error {
            client::DownloadError::Write(cause) => Error::io(cause, error.to_string()),
            _ => Error::new(error.to_string()),
        })?;
        let time = started.expect("a verified snapshot has at least one chunk");
        let input = BoltInput::open(file.path(), "the member's snapshot".to_owned())?;
        let compacted = input.compact_revision()?;
        let oldest_revision = compacted.max(1);
        let record = input.reader.last(KEY_BUCKET)?;
        let last_revision =
            record.as_ref().map(|(key, _)| input.parse_revision(key)).transpose()?;
        let revision = last_revision.unwrap_or_default().max(oldest_revision);
        // Users, leases and limits change without a new revision, so compare the Raft index too.
        let index = input.applied_index()?;
        if revision < self.revision || index.is_some_and(|index| index < self.applied_index) {
            return Ok(None);
        }
        // A request for the compacted revision returns the hash from before the compaction. A
        // request for the newest revision (0) makes the member compute a new hash.
        let hash_revision = if revision == compacted { 0 } else { revision };
        let mut hash = none_if_compacted(self.hash(hash_revision, HashInput::Stored).await)?
            .filter(|hash| hash.hash_revision == revision && hash.compact_revision >= compacted);
        if let Some(response) = &hash
            && self.may_be_compaction_hash(response).await?
        {
            hash = None;
        }
        Ok(Some(DataFileInfo {
            time,
            oldest_revision,
            revision,
            compact_revision: hash.map_or(compacted, |hash| hash.compact_revision),
            hash: hash.map(|hash| hash.hash),
            has_settings: false,
        }))
    }

    /// Writes the changes since the `previous` backup and all leases to `file`, and the settings if
    /// they have changed.
    async fn download_changes(
        &self,
        file: &PendingFile,
        previous: &Manifest,
        spool: Option<&ChangeSpool>,
    ) -> Result<Result<DataFileInfo, MissingChanges>, Error> {
        if self.has_namespace {
            return Err(Error::new(
                "the endpoint is a proxy with --namespace, which hides changes from an incremental \
                 backup; use a member's endpoint, or pass --full".to_owned()));
        }
        let mut hash = self.hash(0, HashInput::Cached).await?;
        if hash.hash_revision < self.revision {
            let request = || self.hash(0, HashInput::Cached);
            hash = ask_member(self.provenance.member, request, |it| it.header).await?;
        }
        let revision = hash.hash_revision;
        let time = Timestamp::now();
        let leases = self.leases().await?;
        let mut output = BoltOutput::new(file)?;
        let has_settings = !self.state.has_same_settings(&previous.origin);
        if has_settings {
            for bucket in self.settings().await?.chunk_by(|one, next| one.bucket == next.bucket) {
                output.start_bucket(bucket[0].bucket.as_bytes())?;
                for record in bucket {
                    output.put(&record.key, &record.value).await?;
                }
            }
        }
        output.start_bucket(KEY_BUCKET)?;
        if revision != previous.revision
            && let Some(missing) =
                self.copy_changes(&mut output, spool, previous.revision, revision).await?
        {
            return Ok(Err(missing));
        }
        output.start_bucket(LEASE_BUCKET)?;
        output.put_leases(&leases).await?;
        output.finish().await?;
        Ok(Ok(DataFileInfo {
            time,
            oldest_revision: revision.min(previous.revision + 1),
            revision,
            compact_revision: hash.compact_revision,
            hash: Some(hash.hash),
            has_settings,
        }))
    }

    /// Writes the revisions after `after_revision`, up to and including `last_revision`, from the
    /// spool if it has them, and otherwise from a watch. Returns the reason if some are missing.
    async fn copy_changes(
        &self,
        output: &mut BoltOutput<'_>,
        spool: Option<&ChangeSpool>,
        after_revision: i64,
        last_revision: i64,
    ) -> Result<Option<MissingChanges>, Error> {
        if let Some(spool) = spool
            && let Ok(Some(reader)) =
                timeout(WATCH_IDLE_TIMEOUT, spool.read(after_revision, last_revision)).await
        {
            return ChangeSource::Spool(reader).copy(output, after_revision, last_revision).await;
        }
        let watch = Watch::new(Keys::all()).start_revision(after_revision + 1);
        let missing = match timeout(WATCH_IDLE_TIMEOUT, self.client.watch_fragments(watch)).await {
            Ok(it) => ChangeSource::Watch(it?).copy(output, after_revision, last_revision).await?,
            Err(_) => Some(MissingChanges::Stalled),
        };
        // A watch that starts exactly at the compacted revision succeeds, but may miss some of that
        // revision's events. So check for a compaction afterwards. The request also fails if the
        // watch has stalled because the member is stopped.
        let is_compacted = self.is_compacted(after_revision).await?;
        Ok(if is_compacted { Some(MissingChanges::Compacted) } else { missing })
    }

    async fn leases(&self) -> Result<LeaseMap, Error> {
        let list = ask_member(self.provenance.member, || self.client.leases(), |it| it.header);
        let mut responses = stream::iter(list.await?.leases)
            .map(|lease| self.client.time_to_live(lease.id))
            .buffer_unordered(LEASE_REQUESTS_MAX);
        let mut leases = LeaseMap::new();
        while let Some(response) = responses.try_next().await? {
            // A lease that has expired or was revoked since it was listed has no granted TTL.
            if response.granted_ttl > 0 {
                let lease = Lease { id: response.id, ttl: response.granted_ttl, remaining_ttl: 0 };
                leases.insert(lease.id.cast_unsigned(), lease);
            }
        }
        Ok(leases)
    }
}

impl ChangeSource {
    /// Writes the revisions after `after_revision`, up to and including `last_revision`, in etcd's
    /// storage format. Returns the reason if some are missing.
    async fn copy(
        mut self,
        output: &mut BoltOutput<'_>,
        after_revision: i64,
        last_revision: i64,
    ) -> Result<Option<MissingChanges>, Error> {
        let mut revision = after_revision;
        let mut sub_revision = 0;
        loop {
            let response = match timeout(WATCH_IDLE_TIMEOUT, self.next()).await {
                Ok(response) => response?,
                Err(_) => return Ok(Some(MissingChanges::Stalled)),
            };
            let Some(response) = response else { return Ok(Some(MissingChanges::Compacted)) };
            for event in response.events {
                let is_deletion = event.r#type() == EventType::Delete;
                let mut record = event.kv.unwrap_or_default();
                match record.mod_revision - revision {
                    // A spool can start earlier.
                    _ if record.mod_revision <= after_revision => continue,
                    0 => sub_revision += 1,
                    _ if revision == last_revision => return Ok(None),
                    1 => {
                        revision = record.mod_revision;
                        sub_revision = 0;
                    }
                    _ => return Ok(Some(MissingChanges::Compacted)),
                }
                let mut key = revision_key(revision, sub_revision);
                if is_deletion {
                    key.push(TOMBSTONE);
                    record = KeyValue { key: record.key, ..KeyValue::default() };
                }
                output.put(&key, &record.encode_to_vec()).await?;
            }
            // The last revision may continue in the next fragment.
            if revision >= last_revision && !response.fragment {
                return Ok(None);
            }
        }
    }

    /// Returns the next response, or `None` if no more are available.
    async fn next(&mut self) -> Result<Option<WatchResponse>, Error> {
        match self {
            Self::Watch(fragments) => none_if_compacted(fragments.next().await),
            Self::Spool(reader) => reader.next(),
        }
    }
}
