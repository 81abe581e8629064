//! Converts a snapshot sent by an etcd member into one that the local node can install. This
//! happens in a mixed cluster, which has both etcd and etcdd members.
//!
//! ```text
//!   header ──► position, Raft configuration, v2 store ──┐
//!   content ──► temporary bbolt file ───────────────────┴──► sorted records, ready to install
//! ```
//!
//! The intermediate files are in the spool. A temporary storage engine (see [`Scratch`]) sorts the
//! records. The member's own engine changes only when the node installs them, so a rejected
//! snapshot changes nothing.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use backend::{Fault, Records, Table};
use bolt::BoltReader;
use bytes::Bytes;
use consensus::Body;
use hosting::Spool;
use node::frame::{self, FrameError};
use node::{Intake, Marker, SpoolTicket};
use prost::Message;
use proto::raftpb;
use state::database::{
    BucketRecords, CONSISTENT_INDEX, DatabaseFile, KEY, META, MixedClusterState, stream_from_etcd,
    stream_out_of_service,
};
use state::mixed::{V2Content, V2StoreSnapshot, read_store, read_store_without_data};
use state::{Members, Version};
use transport::{ETCD_SNAPSHOT, Source};
use units::{ConfState, Index, NodeId};

use super::Scratch;
use super::space::FreeSpace;
use crate::latest::LatestState;
use crate::shutdown::Shutdown;

/// The first byte of a frame that contains a `raftpb.Message`.
const FRAME_VERSION: u8 = 1;

/// From this cluster version on, etcd reads the members and the cluster version from its database.
/// Earlier versions read them from the v2 store, and the copies in the database can be outdated.
const MEMBERS_IN_DATABASE: Version = Version { major: 3, minor: 6, patch: 0 };

/// How error messages refer to the database file.
const FILE_NAME: &str = "the snapshot of etcd";

/// Why a snapshot from etcd was rejected. In the messages, "it" is the snapshot.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EtcdSnapshotError {
    /// The database file is newer than the snapshot index in the Raft message.
    #[error("its database has applied entry {file}, but its message names the earlier {message}")]
    AheadOfMessage { file: Index, message: Index },
    /// This is an etcdd-only cluster, which does not admit etcd members.
    #[error("the cluster is etcdd-only; `etcdctl migrate reopen` makes it mixed")]
    NotMixedCluster,
    #[error("its database cannot be read: {0}")]
    Database(#[from] bolt::Error),
    #[error("{0}")]
    Fault(#[from] Fault),
    #[error("its header is invalid: {0}")]
    InvalidHeader(#[from] FrameError),
    #[error("it cannot be stored: {0}")]
    Io(#[from] io::Error),
    /// The snapshot's member list differs from the Raft configuration in the message.
    #[error("its members give the raft configuration {members:?}, but its message has {message:?}")]
    MembersMismatch { members: Box<ConfState>, message: Box<ConfState> },
    #[error("its database has no bucket \"{0}\"")]
    MissingBucket(&'static str),
    /// No temporary engine is configured for the conversion.
    #[error("this member has no second engine in which to convert it")]
    NoTemporaryEngine,
    #[error("its v2 store cannot be parsed")]
    InvalidV2Store,
    #[error("its cluster version {0} needs a newer version of etcdd")]
    TooNew(Version),
}

/// Receives the snapshots of members that run etcd.
pub(crate) struct EtcdSnapshotReceiver {
    pub(crate) free_space: Arc<FreeSpace>,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) spool: Arc<Spool>,
    pub(crate) scratch: Option<Scratch>,
    /// The version of etcd that this member implements.
    pub(crate) version: Version,
}

/// The parsed Raft message that accompanies a snapshot from etcd.
struct EtcdSnapshotHeader {
    /// The message, re-encoded as a peer frame for the node, without the v2 store.
    frame: Bytes,
    /// Raft's snapshot metadata: the last included entry, and the configuration at that entry.
    marker: Marker,
    v2_store: V2StoreSnapshot,
    /// Whether the v2 keys could not be parsed, so that `store` has only the members and the
    /// version.
    is_v2_data_missing: bool,
}

impl EtcdSnapshotReceiver {
    /// Converts a snapshot and stores its records in the spool. Returns the header for the node,
    /// and the ticket that identifies the snapshot in the spool. This function blocks.
    pub(crate) fn receive(
        &self,
        from: NodeId,
        header: &[u8],
        source: &mut dyn Source,
    ) -> Result<(Bytes, SpoolTicket), EtcdSnapshotError> {
        let admitted_version = self.latest.cluster_policy().admitted_etcd;
        let admitted_version = admitted_version.ok_or(EtcdSnapshotError::NotMixedCluster)?;
        let scratch = self.scratch.as_ref().ok_or(EtcdSnapshotError::NoTemporaryEngine)?;
        let EtcdSnapshotHeader { frame, marker, v2_store, is_v2_data_missing } =
            read_header(from, self.latest.identity.node, header)?;
        let spare_bytes = || self.free_space.bytes_for_records();
        let mut conversion = self.spool.begin_conversion()?;
        let path = conversion.store_original(source, &spare_bytes)?;
        // The block closes the file and the engine before their directory is removed.
        {
            let reader = open_database(&path)?;
            let file = self.buckets(&reader);
            let state = read_mixed_cluster_state(&file, &marker, v2_store, admitted_version)?;
            if let Some(version) = state.version.filter(|version| *version > self.version) {
                return Err(EtcdSnapshotError::TooNew(version));
            }
            let create_engine = |name: &str| -> Result<_, EtcdSnapshotError> {
                let directory = conversion.directory().join(name);
                fs::create_dir(&directory)?;
                Ok((scratch.open)(&directory)?)
            };
            // If reading the database file fails, the spool returns only the error's text. Save the
            // original error here, to decide below whether a retry could succeed.
            let mut failure = None;
            let loaded =
                (!is_v2_data_missing).then(|| create_engine("engine")).transpose()?.map(|engine| {
                    stream_from_etcd(&file, &*engine, &state, &mut |records| {
                        let mut records = FaultRecordingSource { records, failure: &mut failure };
                        conversion
                            .store_records(&mut records, &spare_bytes)
                            .map_err(conversion_fault)
                    })
                });
            // `reason` says why the snapshot's data can never be used, and is `None` if it was
            // converted. A transient error is returned instead.
            let reason = match loaded.map(|loaded| loaded.map_err(|fault| failure.unwrap_or(fault)))
            {
                None => Some("the keys of its v2 API are too deep".to_owned()),
                Some(Err(fault)) if file.is_permanent_fault(&fault) => Some(fault.to_string()),
                Some(loaded) => loaded.map(|()| None)?,
            };
            // If the data is unusable, install only the membership, and mark the member as out of
            // service, so that it serves no data to clients. If the member rejected the snapshot
            // instead, it could never acknowledge an entry again.
            if let Some(reason) = reason {
                let reason = format!("whose snapshot it cannot use: {reason}");
                stream_out_of_service(
                    &*create_engine("members")?,
                    &state,
                    reason,
                    &mut |records| {
                        conversion.store_records(records, &spare_bytes).map_err(conversion_fault)
                    },
                )?;
            }
        }
        Ok((frame, conversion.finish()?))
    }

    /// Returns a reader for the buckets of a database file. Reading fails once the member has
    /// stopped.
    fn buckets<'a>(&'a self, reader: &'a BoltReader) -> DatabaseFile<'a> {
        let bucket = move |name: &str| -> Result<BucketRecords<'a>, Fault> {
            let records = reader.records(name.as_bytes()).map_err(conversion_fault)?;
            Ok(Box::new(records.map(move |record| {
                if self.shutdown.has_stopped() {
                    return Err(conversion_fault("the member has stopped"));
                }
                record.map_err(conversion_fault)
            })))
        };
        DatabaseFile { name: FILE_NAME.to_owned(), bucket: Box::new(bucket) }
    }
}

/// Wraps a record source, and saves the error that the source returns.
struct FaultRecordingSource<'a> {
    records: &'a mut dyn Records,
    failure: &'a mut Option<Fault>,
}

impl Records for FaultRecordingSource<'_> {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        self.records.next().inspect_err(|fault| *self.failure = Some(fault.clone()))
    }
}

/// Parses a snapshot header: the [`ETCD_SNAPSHOT`] prefix, followed by a `raftpb.Message`.
fn read_header(
    from: NodeId,
    to: NodeId,
    header: &[u8],
) -> Result<EtcdSnapshotHeader, EtcdSnapshotError> {
    let wire = header.strip_prefix(ETCD_SNAPSHOT).ok_or(FrameError::Malformed)?;
    let whole = Bytes::from([&[FRAME_VERSION][..], wire].concat());
    // Decode the frame first, because `frame::decode` limits the memory that decoding may use.
    let (message, _) = frame::decode(from, to, &whole)?;
    let Body::Snapshot { marker } = &message.body else {
        return Err(FrameError::Invalid { what: "a snapshot with another message" }.into());
    };
    let wire = raftpb::Message::decode(whole.slice(1..)).map_err(|_| FrameError::Malformed)?;
    let json = wire.snapshot.and_then(|snapshot| snapshot.data).unwrap_or_default();
    // Parse the whole v2 store. If that fails, fall back to only its members and version.
    let whole = if json.is_empty() {
        Some(V2StoreSnapshot {
            members: Members::default(),
            version: None,
            v2: V2Content::default(),
        })
    } else {
        read_store(&json)
    };
    let is_v2_data_missing = whole.is_none();
    let v2_store = whole
        .or_else(|| read_store_without_data(&json))
        .ok_or(EtcdSnapshotError::InvalidV2Store)?;
    let frame = frame::encode(&message, Intake::Open);
    Ok(EtcdSnapshotHeader { frame, marker: marker.clone(), v2_store, is_v2_data_missing })
}

/// Opens a bbolt file, and checks that it has etcd's buckets. Otherwise any bbolt file would pass
/// as an empty keyspace.
fn open_database(path: &Path) -> Result<BoltReader, EtcdSnapshotError> {
    let reader = BoltReader::open(path)?;
    let buckets = reader.buckets()?;
    match [KEY, META].into_iter().find(|name| !buckets.iter().any(|bucket| bucket == name)) {
        Some(name) => Err(EtcdSnapshotError::MissingBucket(name)),
        None => Ok(reader),
    }
}

/// Reads the members and the cluster version from the database file or the v2 store, and checks
/// that the file matches the Raft message's snapshot metadata (`marker`). `admitted_version` is the
/// etcd version that may join this cluster.
fn read_mixed_cluster_state(
    file: &DatabaseFile<'_>,
    marker: &Marker,
    v2_store: V2StoreSnapshot,
    admitted_version: Version,
) -> Result<MixedClusterState, EtcdSnapshotError> {
    // A leader that has just restarted replays entries that its database already contains, so its
    // database can be ahead of its message. etcd would skip those entries, but this member would
    // apply them twice. Reject the snapshot: the leader's next one is consistent.
    let parse_index = |bytes: &[u8]| Some(Index(u64::from_be_bytes(bytes.try_into().ok()?)));
    let message = marker.position.index;
    if let Some(file) =
        file.read_value(META, CONSISTENT_INDEX, parse_index)?.filter(|file| *file > message)
    {
        return Err(EtcdSnapshotError::AheadOfMessage { file, message });
    }
    let version = match v2_store.version {
        Some(version) if version < MEMBERS_IN_DATABASE => Some(version),
        v2_version => file.cluster_version()?.or(v2_version),
    };
    let is_in_file = version >= Some(MEMBERS_IN_DATABASE) || v2_store.members.current.is_empty();
    let members = if is_in_file { file.members()? } else { v2_store.members };
    let learners: Vec<u64> = marker.conf_state.learners.iter().map(|id| id.0).collect();
    let members = members.with_learners(&learners);
    let conf_state = conf_state(&members);
    if conf_state != marker.conf_state {
        let members = Box::new(conf_state);
        let message = Box::new(marker.conf_state.clone());
        return Err(EtcdSnapshotError::MembersMismatch { members, message });
    }
    let admitted_version =
        version.map_or(admitted_version, |version| version.max(admitted_version));
    Ok(MixedClusterState {
        members,
        applied: marker.position,
        version,
        mixed_version: admitted_version,
        v2: v2_store.v2,
    })
}

/// Returns the Raft configuration of these members, sorted like that of a decoded frame.
fn conf_state(members: &Members) -> ConfState {
    let ids = members.current.keys().copied().filter(|id| !members.removed.contains(id));
    let (learners, voters) = ids.partition(|id| members.current[id].is_learner);
    ConfState { voters, learners, ..ConfState::default() }
}

fn conversion_fault(error: impl ToString) -> Fault {
    Fault::Io { doing: format!("converting {FILE_NAME}"), error: error.to_string() }
}
