//! Converts between the state and the database files that etcd members send and receive in a [mixed
//! cluster](crate::mixed).
//!
//! Unlike a saved snapshot, such a file brings a member of a running cluster up to date. So it
//! includes the cluster version and the downgrade setting. It never includes the v2 store, which
//! etcd keeps separately [as JSON](crate::mixed::write_store).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use backend::{Backend, Fault, Records, Table};
use bytes::Bytes;
use mvcc::Overlay;
use units::Position;

use super::loading::{DatabaseFile, DatabaseLoader, LoadTarget};
use super::{
    AUTH_BUCKET, CLUSTER, CLUSTER_VERSION, DumpItem, LIMITS, META, STORAGE_VERSION, V2, dump,
};
use crate::export::StateExport;
use crate::level::Version;
use crate::mixed::V2Content;
use crate::published::Published;
use crate::records::alarm::Alarms;
use crate::records::members::Members;
use crate::records::out_of_service::OutOfService;
use crate::records::{downgrade, users};
use crate::tables::{self, AUTH_REVISION, DOWNGRADE};

/// The state of a mixed cluster that does not come from the database file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MixedClusterState {
    /// The members. The Raft configuration is derived from them.
    pub members: Members,
    /// The last applied entry.
    pub applied: Position,
    /// The cluster version.
    pub version: Option<Version>,
    /// The [etcd version to report to peers](Published::mixed_version). If the cluster version is
    /// higher, that is used instead.
    pub mixed_version: Version,
    /// The v2 API's data.
    pub v2: V2Content,
}

/// Like [`dump`], but for an etcd peer or an etcd data directory.
///
/// # Errors
///
/// Fails if the storage engine does. The inner error is the visitor's first error, which stops the
/// dump.
pub fn dump_for_etcd<E>(
    published: &Published,
    visit: &mut dyn FnMut(DumpItem<'_>) -> Result<(), E>,
) -> Result<Result<(), E>, Fault> {
    let encode_version = |version: Version| Bytes::from(format!("{version}"));
    let version = published.cluster_version;
    let storage_version =
        version.filter(|version| *version >= Version::etcd(6)).map(encode_version);
    let downgrade = published.snapshot.view().get(tables::CLUSTER, DOWNGRADE)?;
    let cluster_records = [(CLUSTER_VERSION, version.map(encode_version)), (DOWNGRADE, downgrade)];
    let mut bucket = "";
    dump(published, &mut |item| {
        if let DumpItem::BucketStart(name) = item {
            // Always write the auth revision, which sorts last in its bucket. etcdd does not store
            // it until users or roles change, and etcd stores the initial revision only at startup.
            // If a running etcd received a snapshot without this key, it would count from 0, and
            // stay one revision behind the other members.
            if bucket == AUTH_BUCKET {
                visit(DumpItem::Record(AUTH_REVISION, &published.auth.revision().to_be_bytes()))?;
            }
            bucket = name;
        }
        match item {
            _ if bucket == V2 || bucket == LIMITS => Ok(()),
            DumpItem::Record(key, _) if bucket == AUTH_BUCKET && key == AUTH_REVISION => Ok(()),
            DumpItem::BucketStart(CLUSTER) => {
                visit(item)?;
                for (key, value) in &cluster_records {
                    if let Some(value) = value {
                        visit(DumpItem::Record(key, value))?;
                    }
                }
                Ok(())
            }
            DumpItem::Record(key, _) if bucket == META && key == STORAGE_VERSION => {
                match &storage_version {
                    Some(value) => visit(DumpItem::Record(key, value)),
                    None => Ok(()),
                }
            }
            _ => visit(item),
        }
    })
}

/// Converts a database file from an etcd member into engine records, and passes them to `consume`
/// in the order of [`TABLES`](crate::TABLES). `scratch` is a temporary engine that sorts the
/// records. It must be empty, and can be deleted afterwards.
///
/// # Errors
///
/// Fails if the scratch engine or `consume` does, or if the file has an unusable record. Also fails
/// if the state would not behave as it does in etcd; that error says how to fix it.
pub fn stream_from_etcd(
    file: &DatabaseFile<'_>,
    scratch: &dyn Backend,
    state: &MixedClusterState,
    consume: &mut dyn FnMut(&mut dyn Records) -> Result<(), Fault>,
) -> Result<(), Fault> {
    write_cluster(file, scratch, state)?;
    state.v2.write(scratch, state.version)?;
    let meta = Some(StateExport::of_view(scratch.view()));
    let loader = DatabaseLoader::new(file, scratch, LoadTarget::Mixed)?;
    // Reject malformed records here, because the state machine could not open the state once it is
    // installed.
    downgrade::open(loader.tables())?;
    Alarms::open(loader.tables())?;
    let has_auth = users::open(loader.tables())?.is_enabled();
    if has_auth && state.version.unwrap_or(state.mixed_version) == Version::etcd(4) {
        return Err(file.incompatible(
            "authentication is enabled in a cluster of etcd 3.4; disable it, or upgrade the \
             cluster to etcd 3.5 first",
        ));
    }
    consume(&mut MetaFirst { meta, loader })
}

/// Like [`stream_from_etcd`], but for when etcdd cannot use the file. The records contain only the
/// members and the versions, and mark the state as [out of service](Published::out_of_service): the
/// member still votes, but does not serve clients.
///
/// # Errors
///
/// Fails if the scratch engine or `consume` does.
pub fn stream_out_of_service(
    scratch: &dyn Backend,
    state: &MixedClusterState,
    reason: String,
    consume: &mut dyn FnMut(&mut dyn Records) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let mut overlay = Overlay::new(scratch.view());
    let mixed_version = write_members(&mut overlay, state);
    OutOfService { index: state.applied.index, why: reason }.write(&mut overlay, mixed_version);
    scratch.write(overlay.into_batch())?;
    consume(&mut StateExport::of_view(scratch.view()))
}

/// Writes the members, the applied position and the versions. Returns the etcd version that the
/// member will report to its peers.
fn write_members(overlay: &mut Overlay, state: &MixedClusterState) -> Version {
    state.members.store(overlay);
    overlay.put(tables::META, tables::APPLIED, tables::encode_position(state.applied));
    let mixed_version = state.mixed_version.without_patch();
    let mixed_version = state.version.map_or(mixed_version, |version| version.max(mixed_version));
    overlay.put(tables::CLUSTER, tables::MIXED_VERSION, format!("{mixed_version}"));
    if let Some(version) = state.version {
        overlay.put(tables::CLUSTER, CLUSTER_VERSION, format!("{version}"));
    }
    mixed_version
}

/// Writes the same records as [`write_members`], and the file's downgrade setting.
fn write_cluster(
    file: &DatabaseFile<'_>,
    scratch: &dyn Backend,
    state: &MixedClusterState,
) -> Result<(), Fault> {
    let mut overlay = Overlay::new(scratch.view());
    write_members(&mut overlay, state);
    if let Some(json) = file.read_value(CLUSTER, DOWNGRADE, |json| Some(Vec::from(json)))? {
        overlay.put(tables::CLUSTER, DOWNGRADE, json);
    }
    scratch.write(overlay.into_batch())
}

/// Reorders the records so that the `meta` table precedes the key versions, which
/// [`DatabaseLoader`] returns first.
struct MetaFirst<'a, 'f> {
    /// An export that starts with the `meta` table. `None` once that table has been read.
    meta: Option<StateExport>,
    loader: DatabaseLoader<'a, 'f>,
}

impl Records for MetaFirst<'_, '_> {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        if let Some(meta) = &mut self.meta {
            match meta.next()? {
                Some(record) if record.0 == tables::META => return Ok(Some(record)),
                Some(_) | None => self.meta = None,
            }
        }
        while let Some(record) = self.loader.next()? {
            if record.0 != tables::META {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }
}
