//! Creates the jobs of a member from the bottom up, and starts their threads and tasks.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use budget::Memory;
use hosting::{Clock, Ids, Spool};
use lifecycle::Stalls;
use lifecycle::changes::ChangeRules;
use node::Event;
use tokio::runtime::Handle as Runtime;
use tokio::sync::{Mutex, Semaphore, mpsc};
use transport::{Peer, Transport};

use crate::config::{Config, Journaling};
use crate::disks::space::{FreeSpace, Space};
use crate::disks::{
    Checkpoints, CompactionHashes, Defragmenter, EngineSync, EtcdSnapshots, Images, Reads, Stores,
    Wanted,
};
use crate::inbox::{Inbox, QUESTIONS_MAX, Recipients};
use crate::latest::Latest;
use crate::lease_memory::LeaseMemory;
use crate::log_lines;
use crate::metrics_page::MetricsPage;
use crate::monitoring::Metrics;
use crate::peers::{Peers, first_election, probing};
use crate::queues::Queues;
use crate::removal_claims::RemovalClaims;
use crate::requests::{
    Answers, Handover, Leases, MemberChanges, ReadGroups, Registration, Requests, checkpointing,
    full_journal, own_proposals, transfer_monitor, v2_expiry,
};
use crate::running::{Running, Teardown};
use crate::shutdown::Shutdown;
use crate::threads::{Effects, JournalJobs, OwnProposal, SnapshotSender, Threads, journal_calls};
use crate::tokens::Tokens;
use crate::upkeep_tasks::UpkeepTasks;

/// A struct with a clone of each listed field of each source, and with the further fields.
macro_rules! wire {
    ($job:ident {
        $($source:tt: [$($shared:ident),*]),*
        $(; $($field:ident $(: $value:expr)?),*)?
    }) => {
        $job { $($($shared: Clone::clone(&$source.$shared),)*)* $($($field $(: $value)?),*)? }
    };
}

/// What a member has once its log and its engine are open.
pub(super) struct Foundation {
    pub(super) config: Arc<Config>,
    pub(super) catch_up_bytes_max: u64,
    pub(super) clock: Clock,
    pub(super) high_water_mark: Option<home::HighWaterMark>,
    pub(super) removal_claims: Option<Arc<RemovalClaims>>,
    pub(super) ids: Arc<Ids>,
    pub(super) latest: Arc<Latest>,
    pub(super) memory: Memory,
    pub(super) metrics: Arc<Metrics>,
    pub(super) queues: Arc<Queues>,
    pub(super) free_space: Arc<FreeSpace>,
    pub(super) spool: Arc<Spool>,
    pub(super) stores: Arc<Stores>,
    pub(super) runtime: Runtime,
    pub(super) journaling: Option<Journaling>,
}

impl Foundation {
    /// Starts the member. `peers` are those that it must know before it has applied its log.
    pub(super) fn start(
        self,
        space: Space,
        inbox: &Inbox,
        transport: Arc<dyn Transport>,
        peers: Vec<Peer>,
    ) -> Running {
        let (proposer, proposals) = mpsc::unbounded_channel();
        let (upkeep_sender, upkeep_effects) = mpsc::unbounded_channel();
        let effects = self.effects(proposer, upkeep_sender);
        let (answers, upkeep) = self.requests(&effects);
        let recipients = Arc::new(wire!(Recipients {
            self: [free_space, latest, metrics, queues, removal_claims, spool, runtime],
            effects: [peers, shutdown];
            effects: Arc::clone(&effects),
            answers: Arc::clone(&answers),
            etcd_snapshots: wire!(EtcdSnapshots {
                self: [free_space, latest, spool],
                effects: [shutdown];
                scratch: self.config.scratch.clone(),
                version: self.config.version
            }),
            node: self.latest.identity.node,
            questions: Arc::new(Semaphore::new(QUESTIONS_MAX))
        }));
        // The thread that checks the disks reports only changes, so the node learns the first
        // result here.
        self.queues.post(Event::Intake(self.free_space.intake()));
        inbox.open(Arc::downgrade(&recipients));
        effects.peers.connect(transport, peers);
        // This comes after `connect`, because `connect` replaces all peers.
        effects.peers.update(&self.latest.published());
        let effective = self.config.state.or_shared(self.latest.published().registry());
        log_lines::starting(&self.latest, effective.quota_bytes);

        let threads = Threads::start(&effects, space);
        let registration = self.spawn_proposers(&effects, &upkeep.requests, proposals);
        let checkpoints = effects.journal.as_ref().map(|jobs| {
            let (store, requests) = (Arc::clone(&jobs.checkpoints), Arc::clone(&upkeep.requests));
            let storing = checkpointing::run(Arc::clone(&store), requests, Arc::clone(&answers));
            async { tokio::join!(storing, store.fetch_wanted()).0 }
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
            turn: Arc::default()
        });
        let page = wire!(MetricsPage {
            self: [config, free_space, latest, memory, metrics, spool, stores, runtime],
            effects: [peers, reads],
            upkeep: [requests]
        });
        wire!(Running {
            self: [config, ids, latest, memory, metrics, stores],
            effects: [peers, reads, shutdown, tokens],
            answers: [leases],
            upkeep: [handover, members, requests];
            answers, registration,
            upkeep,
            defragmenter,
            page,
            _recipients: recipients,
            teardown: Mutex::new(Some(teardown))
        })
    }

    /// Creates the jobs of `peers`, `disks` and `threads`. Starts the thread of a journal.
    fn effects(
        &self,
        own_proposals: mpsc::UnboundedSender<OwnProposal>,
        upkeep_effects: mpsc::UnboundedSender<upkeep::Effect>,
    ) -> Arc<Effects> {
        let Self { config, ids, latest, queues, runtime, .. } = self;
        let peers = Arc::new(Peers::new(latest.clone(), ids.clone()));
        let shutdown = Arc::new(Shutdown::new(queues.clone(), peers.clone(), runtime.clone()));
        let reads = Reads::new(config.reads_max, latest.clone(), shutdown.clone(), runtime.clone());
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
            notable_index: AtomicU64::new(0),
            unsynced_bytes: AtomicU64::new(0)
        }));
        let (calls, queued_calls) = std::sync::mpsc::channel();
        let journal = self.checkpoints(&shutdown).map(|checkpoints| {
            let (health, reporting) =
                (Arc::clone(&checkpoints.health), parking_lot::Mutex::new(()));
            Arc::new(JournalJobs { calls, reporting, checkpoints, health })
        });
        let images =
            Arc::new(wire!(Images { self: [free_space, spool, stores]; failed_at: None.into() }));
        let snapshot_sender = Arc::new(wire!(SnapshotSender {
            self: [latest, metrics, queues, stores, runtime];
            images: Arc::clone(&images),
            peers: Arc::clone(&peers),
            shutdown: Arc::clone(&shutdown),
            states: parking_lot::Mutex::default(),
            arrived_at: parking_lot::Mutex::default(),
            damaged_for: tokio::sync::watch::Sender::default(),
            negotiations: Arc::default()
        }));
        let effects = Arc::new(wire!(Effects {
            self: [config, clock, latest, metrics, queues, spool, stores, runtime];
            peers, shutdown, hashes, engine_sync, own_proposals, upkeep_effects, journal,
            reads: Arc::new(reads),
            second_engine: Arc::default(),
            images, snapshot_sender,
            lease_memory: LeaseMemory::new(&self.memory, self.latest.published().leases),
            tokens: Arc::new(Tokens::new(config.token_ttl)),
            stalls: Stalls::new(config.consensus.heartbeat)
        }));
        if let Some(journaling) = &self.journaling {
            journal_calls::start(&effects, Arc::clone(&journaling.open), queued_calls);
        }
        effects
    }

    /// Creates the job for checkpoints, if the member has a journal.
    fn checkpoints(&self, shutdown: &Arc<Shutdown>) -> Option<Arc<Checkpoints>> {
        let (journaling, health) = (self.journaling.as_ref()?, self.latest.journal.clone()?);
        Some(Arc::new(wire!(Checkpoints {
            self: [free_space, latest, metrics, queues, spool, runtime],
            journaling: [open];
            health,
            bytes_min: journaling.checkpoint_bytes_min,
            election_timeout: self.config.consensus.election_timeout,
            pace: Arc::clone(&self.stores.pace),
            shutdown: Arc::clone(shutdown),
            to_store: Wanted::nothing(),
            to_fetch: Wanted::nothing()
        })))
    }

    /// Starts the tasks that propose without a client. Returns the one that a journal adds.
    fn spawn_proposers(
        &self,
        effects: &Effects,
        requests: &Arc<Requests>,
        proposals: mpsc::UnboundedReceiver<OwnProposal>,
    ) -> Option<Arc<Registration>> {
        effects.shutdown.spawn(own_proposals::run(Arc::clone(requests), proposals));
        effects.shutdown.spawn(v2_expiry::run(Arc::clone(requests), Arc::clone(&effects.reads)));
        let (journaling, health) = (self.journaling.as_ref()?, self.latest.journal.clone()?);
        effects.shutdown.spawn(full_journal::run(Arc::clone(requests), Arc::clone(&health)));
        let registration = Arc::new(wire!(Registration {
            effects: [config, latest, peers, shutdown],
            journaling: [peer_urls];
            health,
            handover: wire!(Handover {
                requests: [config, latest, peers];
                requests: Arc::clone(requests)
            }),
            requests: Arc::clone(requests)
        }));
        effects.shutdown.spawn(Arc::clone(&registration).run());
        Some(registration)
    }

    /// Creates the jobs of `requests` and `upkeep_tasks`.
    fn requests(&self, effects: &Arc<Effects>) -> (Arc<Answers>, Arc<UpkeepTasks>) {
        let requests = Arc::new(wire!(Requests {
            self: [config, free_space, ids, latest, metrics, queues],
            effects: [peers, shutdown];
            effects: Arc::clone(effects), read_groups: ReadGroups::default()
        }));
        let handover = Arc::new(wire!(Handover {
            requests: [config, latest, peers];
            requests: Arc::clone(&requests)
        }));
        let leases = Arc::new(wire!(Leases {
            effects: [config, latest, metrics, peers, reads];
            requests: Arc::clone(&requests)
        }));
        let members = Arc::new(wire!(MemberChanges {
            requests: [config, latest, metrics, peers];
            requests: Arc::clone(&requests), adding: Mutex::default(),
            rules: ChangeRules {
                is_strict: self.config.strict_changes,
                members_max: self.config.members_max,
                members_register: self.latest.policy.members_register,
            }
        }));
        let answers = wire!(Answers {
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
        (Arc::new(answers), Arc::new(upkeep))
    }

    /// Starts the tasks that watch the connections and the disks.
    fn spawn_tasks(&self, effects: &Effects, handover: Arc<Handover>) {
        let (peers, metrics) = (Arc::clone(&effects.peers), Arc::clone(&self.metrics));
        let (config, queues) = (Arc::clone(&self.config), Arc::clone(&self.queues));
        let is_full = self.free_space.watch_full();
        let damaged_for = effects.snapshot_sender.damaged_for.subscribe();
        effects.shutdown.spawn(async move {
            let first_election = async {
                if config.hasten_first_election {
                    first_election::hasten(&peers, &queues, &config.consensus).await;
                }
            };
            tokio::join!(
                first_election,
                peers.compare_connections(),
                probing::run(&peers, &metrics),
                transfer_monitor::run(&handover.requests),
                handover.while_full(is_full),
                handover.while_damaged(damaged_for),
            );
        });
    }
}
