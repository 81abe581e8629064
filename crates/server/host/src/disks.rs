//! Disk work outside the write path: engine syncs, long reads, hashes, snapshots, checkpoints and
//! free space monitoring.

mod checkpoints;
mod defragment;
mod detached_journal;
mod engine_sync;
mod from_etcd;
mod hashes;
pub(crate) mod images;
mod metered;
mod pace;
mod reads;
pub(crate) mod scrub;
mod second_engine;
mod snapshot_file;
pub(crate) mod space;
mod stores;
mod to_etcd;

pub(crate) use self::checkpoints::{CheckpointTransfers, LatestRequest};
pub use self::defragment::Defragmented;
pub(crate) use self::defragment::Defragmenter;
pub use self::detached_journal::OpenJournal;
pub use self::engine_sync::SYNC_GAP_MAX;
pub(crate) use self::engine_sync::{EngineSync, raise_high_water_mark};
pub(crate) use self::from_etcd::EtcdSnapshotReceiver;
pub(crate) use self::hashes::CompactionHashes;
pub use self::hashes::KeyspaceHash;
pub(crate) use self::images::ImageSnapshots;
pub(crate) use self::metered::{MeteredEngine, MeteredLog};
pub use self::pace::{AwaitedCompaction, Pace};
pub(crate) use self::reads::BlockingReads;
pub use self::reads::join_parallel;
pub use self::second_engine::{OpenEngine, Scratch};
pub(crate) use self::second_engine::{SecondEngine, thread_failure};
pub use self::snapshot_file::{SnapshotChunk, send_snapshot_file};
pub(crate) use self::stores::SharedStores;
pub(crate) use self::to_etcd::snapshot_for_etcd;
