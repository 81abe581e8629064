//! Creates the subsystems of a member in dependency order, and starts their threads and tasks.
//!
//! Some subsystems exist only if the member has a journal.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use budget::Memory;
use hosting::{Clock, RequestIdGenerator, Spool};
use lifecycle::StallDetector;
use lifecycle::changes::ReconfigRules;
use node::Event;
use tokio::runtime::Handle as Runtime;
use tokio::sync::{Mutex, Semaphore, mpsc};
use transport::{Peer, Transport};

use crate::config::{Config, JournalingConfig};
use crate::disks::space::{FreeSpace, SpaceMonitor};
use crate::disks::{
    BlockingReads, CheckpointTransfers, CompactionHashes, Defragmenter, EngineSync,
    EtcdSnapshotReceiver, ImageSnapshots, LatestRequest, SharedStores,
};
use crate::inbox::{Inbox, InboxRecipients, PEER_REQUESTS_MAX};
use crate::latest::LatestState;
use crate::lease_memory::LeaseMemory;
use crate::log_lines;
use crate::metrics_collector::MetricsCollector;
use crate::monitoring::Metrics;
use crate::peers::{PeerNetwork, first_election, probing};
use crate::queues::WorkQueues;
use crate::removal_claims::RemovalClaims;
use crate::requests::{
    LeadershipHandover, LeaseRequests, LocalRequests, MembershipChanges, PeerRpcService,
    ReadGroups, RegistrationDriver, checkpointing, full_journal, own_proposals, transfer_monitor,
    v2_expiry,
};
use crate::running::{MemberSubsystems, Teardown};
use crate::shutdown::Shutdown;
use crate::threads::{
    EffectExecutor, JournalSubsystem, MemberThreads, OwnProposal, SnapshotSender, journal_calls,
};
use crate::tokens::SimpleTokens;
use crate::upkeep_tasks::UpkeepTasks;

/// Builds a struct literal whose fields are mostly cloned from other structs.
///
/// `wire!(Target { source: [a, b]; c: value })` expands to `Target { a: source.a.clone(), b:
/// source.b.clone(), c: value }`.
macro_rules! wire {
    ($job:ident {
        $($source:tt: [$($shared:ident),*]),*
        $(; $($field:ident $(: $value:expr)?),*)?
    }) => {
        $job { $($($shared: Clone::clone(&$source.$shared),)*)* $($($field $(: $value)?),*)? }
    };
}

/// The shared state that exists once the log and the engine are open. All subsystems are built from
/// it.
pub(super) struct StartupContext {
    pub(super) config: Arc<Config>,
    pub(super) catch_up_bytes_max: u64,
    pub(super) clock: Clock,
    pub(super) high_water_mark: Option<home::HighWaterMark>,
    pub(super) removal_claims: Option<Arc<RemovalClaims>>,
    pub(super) ids: Arc<RequestIdGenerator>,
    pub(super) latest: Arc<LatestState>,
    pub(super) memory: Memory,
    pub(super) metrics: Arc<Metrics>,
    pub(super) queues: Arc<WorkQueues>,
    pub(super) free_space: Arc<FreeSpace>,
    pub(super) spool: Arc<Spool>,
    pub(super) stores: Arc<SharedStores>,
    pub(super) runtime: Runtime,
    pub(super) journaling: Option<JournalingConfig>,
}

impl StartupContext {
    /// Starts the member. `peers` are the peers that it must know before it has applied its log.
    pub(super) fn start(
        self,
        space: SpaceMonitor,
        inbox: &Inbox,
        transport: Arc<dyn Transport>,
        peers: Vec<Peer>,
    ) -> MemberSubsystems {
        let (proposal_sender, proposals) = mpsc::unbounded_channel();
        let (upkeep_sender, upkeep_effects) = mpsc::unbounded_channel();
        let effects = self.build_effects(proposal_sender, upkeep_sender);
        let (peer_rpc, upkeep) = self.build_requests(&effects);
        let recipients = Arc::new(wire!(InboxRecipients {
            self: [free_space, latest, metrics, queues, removal_claims, spool, runtime],
            effects: [peers, shutdown];
            effects: Arc::clone(&effects),
            peer_rpc: Arc::clone(&peer_rpc),
            etcd_snapshots: wire!(EtcdSnapshotReceiver {
                self: [free_space, latest, spool],
                effects: [shutdown];
                scratch: self.config.scratch.clone(),
                version: self.config.version
            }),
            node: self.latest.identity.node,
            peer_request_permits: Arc::new(Semaphore::new(PEER_REQUESTS_MAX))
        }));
        // Tell the node whether the disk has space for new commands (its `Intake`). The disk space
        // thread reports only changes, so the result of the first check must be sent here.
        self.queues.post(Event::Intake(self.free_space.intake()));
        inbox.open(Arc::downgrade(&recipients));
        effects.peers.connect(transport, peers);
        // This must follow `connect`, which replaces all peers.
        effects.peers.update(&self.latest.published());
        // Cluster-wide settings override this member's flags.
        let state_config = self.config.state.or_shared(self.latest.published().registry());
        log_lines::log_startup(&self.latest, state_config.quota_bytes);

        let threads = MemberThreads::start(&effects, space);
        let registration = self.spawn_proposers(&effects, &upkeep.requests, proposals);
        let checkpoints = effects.journal.as_ref().map(|journal| {
            let store = Arc::clone(&journal.checkpoints);
            let requests = Arc::clone(&upkeep.requests);
            let writer = checkpointing::run(Arc::clone(&store), requests, Arc::clone(&peer_rpc));
            async { tokio::join!(writer, store.run_fetcher()).0 }
        });
        self.spawn_tasks(&effects, Arc::clone(&upkeep.handover));
        let teardown = wire!(Teardown {
            self: [latest, queues, stores, runtime],
            effects: [hashes, peers, reads, shutdown, snapshot_sender];
            threads,
            checkpoints_task: checkpoints.map(|task| self.runtime.spawn(task)),
            upkeep_task: self.runtime.spawn(Arc::clone(&upkeep).run(upkeep_effects))
        });
        let defragmenter = wire!(Defragmenter {
            self: [latest, stores, runtime],
            effects: [hashes, shutdown];
            lock: Arc::default()
        });
        let collector = wire!(MetricsCollector {
            self: [config, free_space, latest, memory, metrics, spool, stores, runtime],
            effects: [peers, reads],
            upkeep: [requests]
        });
        wire!(MemberSubsystems {
            self: [config, ids, latest, memory, metrics, stores],
            effects: [peers, reads, shutdown, tokens],
            upkeep: [handover, members, requests];
            peer_rpc, registration,
            upkeep,
            defragmenter,
            collector,
            _recipients: recipients,
            teardown: Mutex::new(Some(teardown))
        })
    }

    /// Creates the subsystems in `peers`, `disks` and `threads`. Starts the journal thread, if the
    /// member has a journal.
    fn build_effects(
        &self,
        own_proposals: mpsc::UnboundedSender<OwnProposal>,
        upkeep_effects: mpsc::UnboundedSender<upkeep::Effect>,
    ) -> Arc<EffectExecutor> {
        let Self { config, ids, latest, queues, runtime, .. } = self;
        let peers = Arc::new(PeerNetwork::new(latest.clone(), ids.clone()));
        let shutdown = Arc::new(Shutdown::new(queues.clone(), peers.clone(), runtime.clone()));
        let reads =
            BlockingReads::new(config.reads_max, latest.clone(), shutdown.clone(), runtime.clone());
        let pace = Arc::clone(&self.stores.pace);
        let hashes = Arc::new(CompactionHashes::new(
            pace,
            config.checks,
            peers.clone(),
            shutdown.clone(),
            runtime.clone(),
        ));
        let engine_sync = Arc::new(wire!(EngineSync {
            self: [catch_up_bytes_max, high_water_mark, latest, queues, stores];
            shutdown: Arc::clone(&shutdown),
            trim: config.trim,
            durable_index: AtomicU64::new(0),
            snapshot_index: AtomicU64::new(latest.published().applied.index.0),
            non_routine_index: AtomicU64::new(0),
            unsynced_bytes: AtomicU64::new(0)
        }));
        let (calls, queued_calls) = std::sync::mpsc::channel();
        let journal = self.build_checkpoints(&shutdown).map(|checkpoints| {
            let health = Arc::clone(&checkpoints.health);
            let report_lock = parking_lot::Mutex::new(());
            Arc::new(JournalSubsystem { calls, report_lock, checkpoints, health })
        });
        let images = Arc::new(
            wire!(ImageSnapshots { self: [free_space, spool, stores]; failed_at: None.into() }),
        );
        let snapshot_sender = Arc::new(wire!(SnapshotSender {
            self: [latest, metrics, queues, stores, runtime];
            images: Arc::clone(&images),
            peers: Arc::clone(&peers),
            shutdown: Arc::clone(&shutdown),
            states: parking_lot::Mutex::default(),
            arrived_at: parking_lot::Mutex::default(),
            failed_receiver: tokio::sync::watch::Sender::default(),
            damage: tokio::sync::watch::Sender::default(),
            negotiations: Arc::default()
        }));
        let effects = Arc::new(wire!(EffectExecutor {
            self: [config, clock, latest, metrics, queues, spool, stores, runtime];
            peers, shutdown, hashes, engine_sync, own_proposals, upkeep_effects, journal,
            reads: Arc::new(reads),
            second_engine: Arc::default(),
            images, snapshot_sender,
            lease_memory: LeaseMemory::new(&self.memory, self.latest.published().leases),
            tokens: Arc::new(SimpleTokens::new(config.token_ttl)),
            stalls: StallDetector::new(config.consensus.heartbeat)
        }));
        if let Some(journaling) = &self.journaling {
            journal_calls::start(&effects, Arc::clone(&journaling.open), queued_calls);
        }
        effects
    }

    /// Creates the checkpoint subsystem, if the member has a journal.
    fn build_checkpoints(&self, shutdown: &Arc<Shutdown>) -> Option<Arc<CheckpointTransfers>> {
        let journaling = self.journaling.as_ref()?;
        let health = self.latest.journal.clone()?;
        Some(Arc::new(wire!(CheckpointTransfers {
            self: [free_space, latest, metrics, queues, spool, runtime],
            journaling: [open];
            health,
            bytes_min: journaling.checkpoint_bytes_min,
            election_timeout: self.config.consensus.election_timeout,
            pace: Arc::clone(&self.stores.pace),
            shutdown: Arc::clone(shutdown),
            to_store: LatestRequest::empty(),
            to_fetch: LatestRequest::empty()
        })))
    }

    /// Spawns the tasks that make proposals without a client. If the member has a journal, this
    /// also starts and returns the driver that maintains the member list.
    fn spawn_proposers(
        &self,
        effects: &EffectExecutor,
        requests: &Arc<LocalRequests>,
        proposals: mpsc::UnboundedReceiver<OwnProposal>,
    ) -> Option<Arc<RegistrationDriver>> {
        effects.shutdown.spawn(own_proposals::run(Arc::clone(requests), proposals));
        effects.shutdown.spawn(v2_expiry::run(Arc::clone(requests), Arc::clone(&effects.reads)));
        let journaling = self.journaling.as_ref()?;
        let health = self.latest.journal.clone()?;
        effects.shutdown.spawn(full_journal::run(Arc::clone(requests), Arc::clone(&health)));
        let registration = Arc::new(wire!(RegistrationDriver {
            effects: [config, latest, peers, shutdown],
            journaling: [peer_urls];
            health,
            handover: wire!(LeadershipHandover {
                requests: [config, latest, peers];
                requests: Arc::clone(requests)
            }),
            requests: Arc::clone(requests)
        }));
        effects.shutdown.spawn(Arc::clone(&registration).run());
        Some(registration)
    }

    /// Creates the subsystems in `requests` and `upkeep_tasks`.
    fn build_requests(
        &self,
        effects: &Arc<EffectExecutor>,
    ) -> (Arc<PeerRpcService>, Arc<UpkeepTasks>) {
        let requests = Arc::new(wire!(LocalRequests {
            self: [config, free_space, ids, latest, metrics, queues],
            effects: [peers, shutdown];
            effects: Arc::clone(effects), read_groups: ReadGroups::default()
        }));
        let handover = Arc::new(wire!(LeadershipHandover {
            requests: [config, latest, peers];
            requests: Arc::clone(&requests)
        }));
        let leases = Arc::new(wire!(LeaseRequests {
            effects: [config, latest, metrics, peers, reads];
            requests: Arc::clone(&requests)
        }));
        let members = Arc::new(wire!(MembershipChanges {
            requests: [config, latest, metrics, peers];
            requests: Arc::clone(&requests), add_learner_lock: Mutex::default(),
            rules: ReconfigRules {
                is_strict: self.config.strict_changes,
                members_max: self.config.members_max,
                members_self_register: self.latest.policy.members_self_register,
            }
        }));
        let peer_rpc = wire!(PeerRpcService {
            self: [config, ids, latest, metrics, queues],
            effects: [hashes, images, peers, reads];
            leases,
            hash_cache: Arc::default(),
            members: Arc::clone(&members)
        });
        let upkeep = wire!(UpkeepTasks {
            self: [clock, config, free_space, latest, queues, stores],
            effects: [hashes, peers, reads, second_engine, shutdown];
            requests, handover, members,
            repairs: parking_lot::Mutex::default()
        });
        (Arc::new(peer_rpc), Arc::new(upkeep))
    }

    /// Spawns the tasks that monitor connections, snapshot transfers and disks.
    fn spawn_tasks(&self, effects: &EffectExecutor, handover: Arc<LeadershipHandover>) {
        let peers = Arc::clone(&effects.peers);
        let metrics = Arc::clone(&self.metrics);
        let config = Arc::clone(&self.config);
        let queues = Arc::clone(&self.queues);
        let is_full = self.free_space.watch_full();
        let failed_receiver = effects.snapshot_sender.failed_receiver.subscribe();
        let damage = effects.snapshot_sender.damage.subscribe();
        effects.shutdown.spawn(async move {
            let first_election = async {
                if config.hasten_first_election {
                    first_election::fast_forward(&peers, &queues, &config.consensus).await;
                }
            };
            tokio::join!(
                first_election,
                peers.poll_connections(),
                probing::run(&peers, &metrics),
                transfer_monitor::run(&handover.requests),
                handover.transfer_when_disk_full(is_full),
                handover.transfer_when_damaged(failed_receiver),
                handover.stop_when_dispensable(damage),
            );
        });
    }
}
