//! Turns a member's configuration into running components: the storage engine, the Raft log, the
//! transport and the node.
//!
//! [`MemberContext`] contains the settings and resources that all startup steps share. Some
//! settings differ for a member that uses a journal.

use std::net::UdpSocket;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use backend::{Backend, Fault, Stats};
use budget::{Memory, Shares};
use config::{ClusterState, Config, Error, LeaseCheckpoints};
use consensus::{Limits, ReadPolicy};
use datadir::etcd::{AdoptionSettings, save_history};
use datadir::{DataDir, JournalConnector, RecoveryFiles};
use host::{
    Inbox, Inline, JournalingConfig, MakeConsensus, MemberComponents, MemberHandle, RemovalClaims,
    RevisionRaise, Scratch, SpaceMonitor, StopReason,
};
use lifecycle::StartFlags;
use node::TrimPolicy;
use parking_lot::Mutex;
use raftlog::{Identity, Opened};
use recovery::times::TimeMap;
use state::Published;
use tokio::runtime::Handle as Runtime;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tracing::{info, warn};
use transport::{Peer, Sink, Transport};
use units::NodeId;

use crate::failure::MemberFailure;
use crate::log::audit::AuditWriter;
use crate::parts::{Carrier, ChosenParts, IncomingTunnels, TransportOptions, TransportSite};
use crate::peer_client::PeerDialer;
use crate::security::MemberTls;

/// A validated configuration, with the components that it chooses.
#[derive(Clone)]
pub(crate) struct CheckedConfig {
    pub(crate) config: Config,
    pub(crate) chosen: ChosenParts,
    pub(crate) release: &'static str,
}

/// The configuration, data directory, components and TLS settings that a member starts and runs
/// with.
pub(crate) struct MemberContext {
    pub(crate) config: Config,
    pub(crate) data: DataDir,
    pub(crate) chosen: ChosenParts,
    pub(crate) security: MemberTls,
    pub(crate) memory: Memory,
    /// `None` with a journal.
    pub(crate) removal_claims: Option<Arc<RemovalClaims>>,
    pub(crate) audit: Option<AuditWriter>,
    /// The map from wall-clock time to revision.
    pub(crate) time_map: Arc<Mutex<TimeMap>>,
    pub(crate) release: &'static str,
}

/// The open engine and Raft log that a member starts with.
pub(crate) struct OpenedStorage {
    pub(crate) engine: OpenedEngine,
    pub(crate) log: Opened,
    /// The other members, if the stored state does not list them yet.
    pub(crate) peers: Vec<Peer>,
    /// Whether the member first removes all other members (`--force-new-cluster`).
    pub(crate) force_new_cluster: bool,
}

/// The default interval between engine syncs. After a crash, a member replays about this much of
/// its log. The `host` crate defers syncs while there are few writes. If the cluster has a single
/// voter, it still does a cheaper, incremental sync in every interval.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);

/// How often the remaining TTL of long leases is checkpointed, if a feature gate enables that. The
/// interval is etcd's.
const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);

/// The largest snapshot that a member accepts, in bytes. It is far above the size of any realistic
/// database.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 40;

/// The maximum number of concurrent long-running reads. It is high enough to saturate a disk, and
/// low enough to leave CPUs for other work.
const READS_MAX: usize = 16;

/// By default, every member retains as many log entries as etcd does, up to this many bytes. A
/// leader retains more only while a peer needs them.
const RETAINED_ENTRIES: u64 = 5_000;
const RETAINED_BYTES_MAX: u64 = 64 << 20;

/// The approximate size of a segment file of the default Raft log. Each segment uses one file
/// descriptor.
const LOG_BYTES_PER_DESCRIPTOR: u64 = 8_000_000;

/// The log is also trimmed once this many bytes can be removed, even if that is fewer than
/// `--snapshot-count` entries. It is not trimmed more often, because each trim costs an fsync.
const TRIM_STEP_BYTES: u64 = 16 << 20;

/// The trim policy with a journal. The local log is in memory, so a trim costs no fsync. No entries
/// are retained, because lagging peers read the journal.
const JOURNAL_TRIM: TrimPolicy =
    TrimPolicy { kept_entries_max: 0, kept_bytes_max: 0, step_entries: 1_000, step_bytes: 1 << 20 };

/// The size limit of a peer frame, in bytes. It is far above this member's request size limit,
/// because another member may allow larger requests. An entry that cannot be sent would block all
/// later ones.
const FRAME_BYTES_MAX: usize = 64 << 20;

/// Flow control and memory limits for consensus, with etcd's values where etcd has them. The entry
/// cache serves peers that are a few seconds behind. Entries for slower peers are read from the
/// log.
const LIMITS: Limits = Limits {
    message_bytes_max: 1 << 20,
    inflight_messages_max: 512,
    // Keep the in-flight window smaller than a transport's send queue. Otherwise the queue would
    // drop messages, the leader would resend the whole window after each drop, and the
    // retransmissions would saturate a slow link.
    inflight_bytes_max: links::LANE_BYTES_MAX / 2,
    uncommitted_bytes_max: 256 << 20,
    cached_bytes_max: 24 << 20,
    apply_bytes_max: 4 << 20,
};

/// The lower bound of the limit for uncommitted entries, in bytes. It must cover the in-flight
/// proposals of all members, because a leader drops forwarded proposals beyond the limit.
const UNCOMMITTED_BYTES_MIN: usize = 32 << 20;

/// The runtime for a transport's I/O, and the UDP sockets that it receives on.
pub(crate) struct PeerIo {
    pub(crate) runtime: Runtime,
    pub(crate) sockets: Vec<UdpSocket>,
}

/// The routes and connections that the peer server must serve.
pub(crate) struct PeerServices {
    /// Routes for the peer port.
    pub(crate) routes: Router,
    /// Connections that the transport accepts on its own sockets. They are served like connections
    /// to the peer port.
    pub(crate) tunnels: Option<IncomingTunnels>,
    /// The endpoints at which a new machine requests its certificates. They are the only routes
    /// that a machine without a certificate can reach. Set only with `--machine-dir`.
    pub(crate) enrollment_routes: Option<Router>,
}

impl MemberContext {
    /// Starts the audit log, checks the TLS files, and generates missing self-signed certificates.
    pub(crate) fn new(
        CheckedConfig { config, chosen, release }: CheckedConfig,
    ) -> Result<Self, Error> {
        let audit = AuditWriter::start(&config.audit).map_err(|why| Error::Log(why.to_string()))?;
        let security = MemberTls::open(&config, &*chosen.transport)?;
        let data = DataDir::at(&config.storage.location(), &chosen.stores);
        let memory = config.cluster.memory_budget();
        let removal_claims = chosen.journal.is_none().then(Arc::default);
        info!("memory-limit-bytes" = memory.limit(), "set the memory budget");
        if memory.limit() < budget::LIMIT_BYTES_MIN {
            tracing::warn!(
                "recommended-bytes" = budget::LIMIT_BYTES_MIN,
                "the memory budget is small, so caches shrink and large requests wait"
            );
        }
        Ok(Self {
            config,
            data,
            chosen,
            security,
            memory,
            removal_claims,
            audit,
            time_map: Arc::default(),
            release,
        })
    }

    /// Returns the settings from which the `lifecycle` crate decides how the member starts.
    pub(crate) fn start_flags(&self) -> StartFlags {
        let Self { config, chosen, .. } = self;
        StartFlags {
            joins_existing: config.cluster.initial_state == ClusterState::Existing,
            has_journal: chosen.journal.is_some(),
            auto_repair: config.recovery.auto_repair,
            autopilot: config.autopilot.is_on,
            has_machine_dir: config.autopilot.machine_dir.is_some(),
            autopilot_restore: config.autopilot.restores,
            force_new: false,
            initial_corrupt_check: config.recovery.initial_corrupt_check,
            allows_outdated_etcd: config.cluster.allow_outdated_etcd,
            learners_max: config.cluster.learners_max,
            has_volatile_log: !chosen.stores.log.is_durable(),
            has_volatile_engine: !chosen.stores.engine.is_durable(),
            speaks_etcd: chosen.transport.speaks_etcd(),
        }
    }

    /// Returns the settings for converting an etcd data directory in place. Returns `None` with a
    /// journal, which does not support that.
    pub(crate) fn etcd_conversion(&self) -> Option<AdoptionSettings> {
        self.chosen.journal.is_none().then(|| AdoptionSettings {
            data_dir: self.config.storage.data_dir.clone(),
            wal_dir: self.config.storage.wal_dir.clone(),
            learners_max: self.config.cluster.learners_max,
            stores: self.chosen.stores.clone(),
        })
    }

    /// Returns the journal connector. Panics if the member does not use a journal.
    pub(crate) fn journal(&self) -> &JournalConnector {
        self.chosen.journal.as_ref().expect("the member is configured with a journal")
    }

    /// Builds the configuration for the `host` crate.
    pub(crate) fn host_config(&self) -> host::Config {
        let members_max = self.chosen.consensus.members_max();
        let memory = &self.memory;
        let mut config = host_config(&self.config, &self.data.spool, members_max, memory.shares());
        if self.chosen.stores.log.is_durable() {
            match has_custom_catchup_entries(&self.config) {
                true => config.trim.kept_bytes_max = log_bytes_within_fd_limit(),
                false => config.catch_up_bytes_max = log_bytes_within_fd_limit(),
            }
        }
        config
    }

    pub(crate) fn recovery_files(&self) -> RecoveryFiles {
        RecoveryFiles::at(&self.config.storage.data_dir)
    }

    /// Returns advice on salvaging data, which is appended to every error about damaged data.
    pub(crate) fn salvage_hint(&self) -> String {
        datadir::salvage_hint(&self.config.storage.data_dir, self.config.storage.wal_dir.as_deref())
    }

    /// Returns the scratch location where a repair stores the copy that it fetches from a peer.
    pub(crate) fn repair_scratch(&self) -> Scratch {
        let component = Arc::clone(&self.chosen.stores.engine);
        Scratch {
            directory: self.data.repair_copy_dir(),
            open: Arc::new(move |at| component.open_for_tools(at)),
        }
    }
}

/// Returns [`LIMITS`], lowered so that a leader with two followers buffers about `bytes` of entries
/// at most.
fn limits_within(bytes: usize) -> Limits {
    let uncommitted = (bytes / 2).max(UNCOMMITTED_BYTES_MIN);
    Limits {
        inflight_bytes_max: LIMITS.inflight_bytes_max.min(bytes / 8),
        uncommitted_bytes_max: LIMITS.uncommitted_bytes_max.min(uncommitted),
        cached_bytes_max: LIMITS.cached_bytes_max.min(bytes / 4),
        ..LIMITS
    }
}

fn host_config(
    config: &Config,
    spool: &Path,
    members_max: Option<usize>,
    shares: Shares,
) -> host::Config {
    host::Config {
        name: config.name.clone(),
        client_urls: config.clients.advertise_urls.to_strings(),
        version: proto::ETCD_VERSION.parse().expect("the API version is valid"),
        consensus: consensus::Config {
            // Placeholders: `host` sets the real ID and seed.
            id: NodeId(u64::MAX),
            seed: 0,
            heartbeat: config.raft.heartbeat,
            election_timeout: config.raft.election_timeout,
            pre_vote: config.raft.pre_vote,
            check_quorum: true,
            reads: ReadPolicy::Quorum,
            limits: limits_within(shares.log),
        },
        state: state::Config {
            node: NodeId(u64::MAX),
            lease: state::LeaseConfig {
                ttl_min_s: ttl_min_s(config),
                election_timeout: config.raft.election_timeout,
                retry: config.request_timeout(),
                checkpoint_every: (config.keyspace.lease_checkpoints != LeaseCheckpoints::Never)
                    .then_some(LEASE_CHECKPOINT_INTERVAL),
            },
            quota_bytes: config.keyspace.quota_bytes,
            learners_max: config.cluster.learners_max,
            store_checkpoints: config.keyspace.lease_checkpoints == LeaseCheckpoints::Stored,
            retention: config.keyspace.auto_compaction.retention(),
            level: state::Level::NEWEST,
        },
        watch: watch::Config {
            ring_bytes_max: shares.watch_ring,
            progress_every: config.keyspace.watch_progress_interval,
            seed: 0,
        },
        trim: trim_policy(config),
        request_timeout: config.request_timeout(),
        request_bytes_max: config.clients.request_bytes_max,
        token_ttl: config.auth.token_ttl,
        compaction_versions_max: config.storage.compaction_steps.versions_max.map(usize::from),
        compaction_rest: config.storage.compaction_steps.rest,
        slow_apply: config.monitoring.warning_apply_duration,
        hasten_first_election: config.raft.initial_election_tick_advance,
        strict_changes: config.cluster.strict_reconfig_check,
        members_max,
        sync_every: sync_interval(config),
        spool: spool.to_owned(),
        snapshot_bytes_max: SNAPSHOT_BYTES_MAX,
        reads_max: READS_MAX,
        inline: Inline { apply: true, write_log: true },
        urgent_revocations: config.keyspace.priority_request,
        renewals_wait: !config.keyspace.fast_lease_keep_alive,
        force_new_cluster: false,
        distrusts_peers: false,
        catch_up_bytes_max: 0,
        upkeep_slowdown: config.storage.upkeep_slowdown,
        revision_raise: None,
        checks: config.checks(),
        scratch: None,
        auto_repair: config.recovery.auto_repair,
    }
}

fn trim_policy(config: &Config) -> TrimPolicy {
    TrimPolicy {
        kept_entries_max: config.raft.snapshot_catchup_entries,
        kept_bytes_max: RETAINED_BYTES_MAX,
        step_entries: config.raft.snapshot_count.max(1),
        step_bytes: TRIM_STEP_BYTES,
    }
}

/// Returns whether the user has set `--snapshot-catchup-entries`. A value other than the default
/// also counts, because an embedding application sets the `Config` field directly, without the
/// flag.
fn has_custom_catchup_entries(config: &Config) -> bool {
    config.raft.sets_catchup_entries || config.raft.snapshot_catchup_entries != RETAINED_ENTRIES
}

/// Returns the largest Raft log size for which the process has enough file descriptors.
fn log_bytes_within_fd_limit() -> u64 {
    RETAINED_BYTES_MAX + listen::log_descriptors_reserved() * LOG_BYTES_PER_DESCRIPTOR
}

/// Returns the interval between engine syncs. With a journal, `--backend-batch-interval` is
/// ignored. Such a member has no durable log, so it can detect that the journal has lost entries
/// only if its engine has synced them.
fn sync_interval(config: &Config) -> Duration {
    let requested =
        config.storage.backend_batch_interval.filter(|_| config.storage.journal.is_none());
    requested.unwrap_or_default().clamp(SYNC_INTERVAL, host::SYNC_GAP_MAX)
}

/// Returns the minimum lease TTL in seconds: one and a half election timeouts, rounded as in etcd.
fn ttl_min_s(config: &Config) -> i64 {
    let ticks = config.raft.election_timeout.as_nanos() / config.raft.heartbeat.as_nanos().max(1);
    let shortest = config.raft.heartbeat * u32::try_from(3 * ticks / 2).unwrap_or(u32::MAX);
    let seconds = shortest.as_secs() + u64::from(shortest.subsec_nanos() > 0);
    i64::try_from(seconds).unwrap_or(i64::MAX)
}

/// An open storage engine, and the free-space tracker for the member's disks.
pub(crate) type OpenedEngine = (Arc<dyn Backend>, SpaceMonitor);

/// Defragments the engine if that frees at least `freed_bytes_min` bytes.
fn defragment(engine: &dyn Backend, freed_bytes_min: u64) -> Result<(), Fault> {
    let Stats { disk_bytes, live_bytes, .. } = engine.stats();
    if disk_bytes.saturating_sub(live_bytes) < freed_bytes_min {
        info!(
            "current-db-size-bytes" = disk_bytes,
            "current-db-size-in-use-bytes" = live_bytes,
            "bootstrap-defrag-threshold-bytes" = freed_bytes_min,
            "Skipping defragmentation"
        );
        return Ok(());
    }
    match engine.defragment() {
        // The member can start without the space that this would have freed.
        Err(Fault::Full { .. }) => {
            warn!("the engine is not defragmented, because the disk is full");
            return Ok(());
        }
        done => done?,
    }
    info!(
        "current-db-size-bytes-diff" = disk_bytes.saturating_sub(engine.stats().disk_bytes),
        "current-db-size-bytes" = engine.stats().disk_bytes,
        "finished defragmenting directory"
    );
    Ok(())
}

impl MemberContext {
    /// Checks the free disk space, and then opens or creates the engine, and locks it. A member
    /// reserves some space on each disk. If a disk is nearly full, that reserve is released first,
    /// so that the engine and the log can still be opened.
    pub(crate) fn prepare_engine(&self) -> Result<OpenedEngine, Error> {
        let space = self.check_disks();
        Ok((self.open_engine().map_err(Error::Engine)?, space))
    }

    /// Runs the first step of [`prepare_engine`](Self::prepare_engine), and returns the free-space
    /// tracker.
    pub(crate) fn check_disks(&self) -> SpaceMonitor {
        let data = &self.data;
        // If the log is on another disk, that disk's space is reserved in the log directory,
        // because the parent directory may not belong to this member.
        let directories = [&data.member, &data.log, &data.engine, &data.spool].map(Clone::clone);
        SpaceMonitor::for_directories(&directories)
    }

    /// Runs the second step of [`prepare_engine`](Self::prepare_engine): opens the engine, and
    /// defragments it if configured.
    pub(crate) fn open_engine(&self) -> Result<Arc<dyn Backend>, Fault> {
        let Shares { engine_cache, memtables, .. } = self.memory.shares();
        let component = &self.chosen.stores.engine;
        let engine = component.open_within(&self.data.engine, engine_cache, memtables)?;
        if self.config.storage.bootstrap_defrag_bytes > 0 {
            defragment(&*engine, self.config.storage.bootstrap_defrag_bytes)?;
        }
        Ok(engine)
    }

    /// Opens the existing Raft log.
    pub(crate) fn open_log(&self) -> Result<Opened, Error> {
        self.chosen.stores.log.open(&self.data.log_site()).map_err(Error::Raftlog)
    }

    /// Opens the existing Raft log that belongs to `engine`.
    pub(crate) fn open_log_for(&self, engine: &dyn Backend) -> Result<Opened, Error> {
        Ok(self.data.open_log(&self.chosen.stores, engine)?)
    }

    /// Returns the settings for HTTP requests to other members, which work before the transport
    /// runs.
    pub(crate) fn dialer(&self) -> PeerDialer<'_> {
        PeerDialer::new(&self.config, &*self.chosen.transport, &self.security.peer_settings)
    }

    /// Starts the transport and the node. If `distrusts_peers` is set, the node drops messages from
    /// established peers until [`lifecycle::bootstrap_check`] has verified that this member was not
    /// wiped. Also returns the routes that the peer port must serve for the transport. Must be
    /// called on a blocking thread of the member's runtime.
    pub(crate) fn start(
        &self,
        storage: OpenedStorage,
        peer_io: PeerIo,
        distrusts_peers: bool,
    ) -> Result<(MemberHandle, PeerServices), MemberFailure> {
        let OpenedStorage { engine: (backend, space), log, peers, force_new_cluster } = storage;
        let inbox = Arc::new(Inbox::default());
        let (transport, peer_services) =
            self.start_transport(log.identity, peer_io, Arc::clone(&inbox) as _)?;
        let consensus = self.chosen.consensus.clone();
        let cluster = log.identity.cluster;
        let consensus: MakeConsensus =
            Box::new(move |now, config, start| consensus.create(now, config, start, cluster));
        let journaling = self.journaling_config();
        let is_synced = journaling.is_none()
            && self.chosen.stores.log.is_durable()
            && !self.data.log_site().skips_syncs;
        let components = MemberComponents {
            log,
            backend,
            consensus,
            transport,
            inbox,
            space,
            runtime: Runtime::current(),
            memory: self.memory.clone(),
            high_water_mark: is_synced.then(|| self.data.high_water_mark()),
            removal_claims: self.removal_claims.clone(),
        };
        let base = host::Config { distrusts_peers, ..self.host_config() };
        let handle = if let Some(journaling) = journaling {
            host::start_journaled(
                components,
                host::Config { trim: JOURNAL_TRIM, ..base },
                journaling,
            )
        } else {
            let scratch = Some(self.repair_scratch());
            let revision_raise = self.revision_raise();
            let config = host::Config { force_new_cluster, revision_raise, scratch, ..base };
            host::start(components, config, peers)
        };
        Ok((handle.map_err(MemberFailure::Stopped)?, peer_services))
    }

    /// Returns how a forced start raises the revision, if it does. A full disk must not prevent a
    /// recovery, so it continues if there is no space for the history.
    fn revision_raise(&self) -> Option<RevisionRaise> {
        let data_dir = self.config.storage.data_dir.clone();
        let save_history = Arc::new(move |state: &Published| {
            let saved = save_history(&data_dir, state).map_err(|error| Fault::Io {
                doing: "saving the key history before the forced start compacts it".into(),
                error: error.to_string(),
            })?;
            match saved {
                Some(path) => info!(
                    "path" = %path.display(),
                    "saved the key history for `etcdctl rollback --from-snapshot`; delete the file \
                     when you no longer need it"
                ),
                None => warn!("discarding the key history, because the disk has no space for it"),
            }
            Ok(())
        });
        self.config.recovery.force_raises_revision().then_some(RevisionRaise { save_history })
    }

    fn journaling_config(&self) -> Option<JournalingConfig> {
        let connector = self.chosen.journal.clone()?;
        let peer_urls = self.config.peers.advertise_urls.to_strings();
        let mut journaling_config =
            JournalingConfig::new(Arc::new(move || connector.open()), peer_urls);
        journaling_config.checkpoint_bytes_min =
            self.config.storage.journal.as_ref()?.checkpoint_bytes_min;
        Some(journaling_config)
    }

    pub(crate) fn start_transport(
        &self,
        identity: Identity,
        peer_io: PeerIo,
        sink: Arc<dyn Sink>,
    ) -> Result<(Arc<dyn Transport>, PeerServices), Error> {
        let site = self.transport_site(identity, peer_io);
        let carrier = self.chosen.transport.start(site, sink);
        let Carrier { transport, routes, tunnels } =
            carrier.map_err(|error| Error::Ended(StopReason::Unfit(error.to_string())))?;
        Ok((transport, PeerServices { routes, tunnels, enrollment_routes: None }))
    }

    fn transport_site(&self, identity: Identity, peer_io: PeerIo) -> TransportSite {
        let config = &self.config;
        let options = TransportOptions {
            cluster: identity.cluster,
            id: identity.node,
            urls: config.peers.advertise_urls.to_strings(),
            frame_bytes_max: FRAME_BYTES_MAX
                .max(config.clients.request_bytes_max.saturating_mul(2)),
            call_timeout: config.request_timeout(),
            connect_timeout: config.connect_timeout(),
            snapshot_bytes_per_second: config.peers.snapshot_rate_limit.unwrap_or(NonZeroU64::MAX),
            local_address: config.local_address(),
        };
        let PeerIo { runtime, sockets } = peer_io;
        let tls = self.security.peer_settings.clone();
        let revocations = Some(self.security.outbound_revocations.clone());
        TransportSite { options, sockets, tls, revocations, runtime }
    }
}

/// Runs blocking disk I/O on Tokio's blocking thread pool.
pub(crate) async fn run_blocking<T: Send + 'static, E: From<Error> + Send + 'static>(
    ctx: &Arc<MemberContext>,
    work: impl FnOnce(&MemberContext) -> Result<T, E> + Send + 'static,
) -> Result<T, E> {
    let ctx = Arc::clone(ctx);
    let done = spawn_blocking(move || work(&ctx)).await;
    done.unwrap_or_else(|error| Err(Error::System(error.to_string()).into()))
}

/// Runs a function on a dedicated thread. Unlike a blocking task, the thread does not delay the
/// runtime's shutdown, so a signal can abort startup immediately.
pub(crate) fn run_detached<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<impl Future<Output = Result<T, Error>>, Error> {
    let failed = move |error: &dyn std::error::Error| {
        Error::System(format!("the thread {name} has failed: {error}"))
    };
    let (sender, result) = oneshot::channel();
    // The receiver is gone if the start was cancelled.
    let spawned =
        std::thread::Builder::new().name(name.into()).spawn(move || drop(sender.send(work())));
    spawned.map_err(|error| failed(&error))?;
    Ok(async move { result.await.map_err(|error| failed(&error)) })
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use backend::{Backend, Batch, Fault, Records, Stats, View};
    use budget::Memory;
    use state::Retention;

    use super::{LIMITS, defragment, host_config, limits_within};
    use crate::Config;

    /// An engine that only reports its size.
    struct FakeEngine {
        disk_bytes: AtomicU64,
    }

    /// The size of [`FakeEngine`] after defragmentation.
    const LIVE_BYTES: u64 = 100;

    impl Backend for FakeEngine {
        fn view(&self) -> Arc<dyn View> {
            panic!("nothing is read")
        }

        fn write(&self, _: Batch) -> Result<(), Fault> {
            panic!("nothing is written")
        }

        fn sync(&self) -> Result<(), Fault> {
            panic!("nothing is written")
        }

        fn replace(&self, _: &mut dyn Records) -> Result<(), Fault> {
            panic!("nothing is written")
        }

        fn defragment(&self) -> Result<(), Fault> {
            self.disk_bytes.store(LIVE_BYTES, Ordering::Relaxed);
            Ok(())
        }

        fn stats(&self) -> Stats {
            let disk_bytes = self.disk_bytes.load(Ordering::Relaxed);
            Stats { disk_bytes, live_bytes: LIVE_BYTES, ..Stats::default() }
        }
    }

    #[test]
    fn an_engine_is_defragmented_if_that_frees_enough() {
        let engine = FakeEngine { disk_bytes: AtomicU64::new(150) };
        let size_after = |freed_bytes_min| {
            defragment(&engine, freed_bytes_min).expect("the engine has no fault");
            engine.stats().disk_bytes
        };
        assert_eq!(size_after(51), 150);
        assert_eq!(size_after(50), LIVE_BYTES);
    }

    #[test]
    fn only_a_small_memory_limit_lowers_the_consensus_limits() {
        let sizes = |limits: consensus::Limits| {
            [limits.inflight_bytes_max, limits.uncommitted_bytes_max, limits.cached_bytes_max]
        };
        let within = |limit| sizes(limits_within(Memory::new(limit).shares().log));
        assert_eq!(within(4 << 30), sizes(LIMITS));
        assert_eq!(within(512 << 20), [8 << 20, 32 << 20, 16 << 20]);
    }

    #[test]
    fn auto_compaction_flags_set_the_retention() {
        let retention = |flags: &[&str]| {
            let config = Config::from_flags(flags.iter().copied()).expect("the flags are valid");
            host_config(&config, Path::new("spool"), None, Memory::unlimited().shares())
                .state
                .retention
        };
        assert_eq!(retention(&[]), None);
        assert_eq!(retention(&["--auto-compaction-mode=revision"]), None);
        let day = Duration::from_secs(24 * 3_600);
        assert_eq!(retention(&["--auto-compaction-retention=24"]), Some(Retention::Period(day)));
        let thousand = ["--auto-compaction-mode=revision", "--auto-compaction-retention=1000"];
        let every = Duration::from_secs(300);
        assert_eq!(retention(&thousand), Some(Retention::Revisions { kept: 1_000, every }));
    }

    #[test]
    fn the_batch_interval_is_clamped_and_is_ignored_with_a_journal() {
        let seconds = |flags: &str| {
            let flags = format!("--backend-batch-interval={flags}");
            let config = Config::from_flags(flags.split(' ')).expect("the flags are valid");
            let host = host_config(&config, Path::new("spool"), None, Memory::unlimited().shares());
            host.sync_every.as_secs()
        };
        assert_eq!(["0", "-1m", "100ms", "1m", "9h"].map(seconds), [5, 5, 5, 60, 240]);
        assert_eq!(seconds("1m --consensus=journal --journal=postgres://localhost/etcdd"), 5);
    }

    #[test]
    fn feature_gates_are_passed_to_the_host_config() {
        let settings = |gates: &str| {
            let flag = format!("--feature-gates={gates}");
            let config = Config::from_flags([flag.as_str()]).expect("the feature gates are valid");
            let host = host_config(&config, Path::new("spool"), None, Memory::unlimited().shares());
            let checkpoints = host.state.lease.checkpoint_every.is_some();
            let stored = host.state.store_checkpoints;
            (host.urgent_revocations, host.renewals_wait, checkpoints, stored)
        };
        assert_eq!(settings(""), (false, false, false, false));
        assert_eq!(settings("PriorityRequest=true"), (true, false, false, false));
        assert_eq!(settings("FastLeaseKeepAlive=false"), (false, true, false, false));
        assert_eq!(settings("LeaseCheckpoint=true"), (false, false, true, false));
        let both = "LeaseCheckpoint=true,LeaseCheckpointPersist=true";
        assert_eq!(settings(both), (false, false, true, true));
    }
}
