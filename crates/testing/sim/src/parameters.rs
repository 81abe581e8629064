//! The parameters of a run, drawn at random from its seed. Most faults are disabled in most runs,
//! so that each fault also occurs in isolation. Limits are small, so that rare code paths run
//! often.

use std::ops::RangeInclusive;
use std::time::Duration;

use consensus::ReadPolicy;
use pipeline::Inline;
use state::Retention;

use crate::consensus_kind::ConsensusKind;
use crate::fault_kinds::FaultKind;
use crate::random::Random;

/// The cluster size, workload, latencies, limits and fault rates of one run.
#[derive(Clone, Debug)]
pub(crate) struct Parameters {
    /// The consensus implementation. It comes from the run's options, not from the seed.
    pub(crate) consensus: ConsensusKind,
    /// Voters at the start.
    pub(crate) members: usize,
    /// Clients, each with one request at a time.
    pub(crate) clients: usize,
    /// Whether every second client only reads. Such a client never blocks on a write, so it reads
    /// from isolated members more often.
    pub(crate) has_readers: bool,
    /// Clients that watch, each with one stream.
    pub(crate) watchers: usize,
    /// The number of keys that all clients share.
    pub(crate) keys: usize,
    /// The time between two requests of a client.
    pub(crate) think_time: RangeInclusive<Duration>,
    /// How long a client waits for a response.
    pub(crate) client_timeout: Duration,
    pub(crate) network: NetworkParameters,
    /// How long a sync of the log takes.
    pub(crate) sync: RangeInclusive<Duration>,
    /// How long it takes to install a snapshot.
    pub(crate) install: RangeInclusive<Duration>,
    /// How long it takes to apply a group of entries.
    pub(crate) apply: RangeInclusive<Duration>,
    /// How long it takes to wake one of the other threads.
    pub(crate) wake: RangeInclusive<Duration>,
    /// How long it takes to read old entries.
    pub(crate) read: RangeInclusive<Duration>,
    /// Which work the node's thread may do inline, instead of waking another thread.
    pub(crate) inline: Inline,
    /// How often a member finds so many requests in flight that it does not work inline.
    pub(crate) busy_permille: u64,
    /// The time between two syncs of the engine.
    pub(crate) engine_sync: RangeInclusive<Duration>,
    /// The time between two faults.
    pub(crate) fault_every: RangeInclusive<Duration>,
    /// The fault kinds of this run, if any. More frequent ones are listed more than once.
    pub(crate) faults: Vec<FaultKind>,
    /// The probability that a member loses power when a disk fault stops it. Otherwise only its
    /// process dies.
    pub(crate) power_off_permille: u64,
    /// How long a stopped member stays down.
    pub(crate) downtime: RangeInclusive<Duration>,
    /// How reads are confirmed.
    pub(crate) reads: ReadPolicy,
    /// The size of a log segment.
    pub(crate) segment_bytes: u64,
    /// How many entries the log retains for lagging followers.
    pub(crate) kept_entries: u64,
    /// The maximum size of the entries in a message.
    pub(crate) message_bytes: usize,
    /// The maximum number of messages in flight to a peer.
    pub(crate) inflight_messages: usize,
    /// The maximum size of the entries in memory.
    pub(crate) cached_bytes: usize,
    /// The size of the ring of recent changes for watchers.
    pub(crate) ring_bytes: usize,
    /// How often leases are checkpointed.
    pub(crate) checkpoint_every: Option<Duration>,
    /// Whether the run ends only after all leases have expired.
    pub(crate) awaits_lease_expiry: bool,
    /// Whether some members start with an older release.
    pub(crate) mixed_versions: bool,
    /// Whether there are users and roles, which clients change.
    pub(crate) users: bool,
    /// How much history automatic compaction retains, if it is enabled.
    pub(crate) retention: Option<Retention>,
    /// The settings for `upkeep`, the background maintenance, if members run it.
    pub(crate) upkeep: Option<UpkeepParameters>,
    pub(crate) failover: FailoverParameters,
    pub(crate) starts: StartParameters,
    /// The behavior of the journal, if members use one.
    pub(crate) journal: Option<JournalParameters>,
    pub(crate) autopilot: Option<AutopilotParameters>,
}

/// The flags of members that run the autopilot, which manages the membership.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AutopilotParameters {
    pub(crate) replace_after: Duration,
    /// The number of distinct leader priorities.
    pub(crate) priorities: u64,
}

/// The latencies and fault rates of the journal.
#[derive(Clone, Debug)]
pub(crate) struct JournalParameters {
    /// The one-way latency of a call or its response.
    pub(crate) delay: RangeInclusive<Duration>,
    /// The probability of a latency spike, which often exceeds an election timeout.
    pub(crate) spike_permille: u64,
    /// The probability that a call suffers a fault.
    pub(crate) faulty_permille: u64,
    /// The probability that the leader stores a checkpoint each time it has waited for an append.
    pub(crate) checkpoint_permille: u64,
    /// The number of election timeouts after which the leader removes an unresponsive member.
    pub(crate) expiry_rounds: u32,
    /// Whether the run ends with a failover that loses acknowledged entries.
    pub(crate) is_lossy: bool,
}

/// The parameters for leader failover.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FailoverParameters {
    /// The probability that a peer's transport reports a member's exit. The QUIC transport never
    /// does.
    pub(crate) reported_permille: u64,
    /// The probability that a member starts without failover handling, like an earlier release.
    pub(crate) unbound_permille: u64,
    /// Whether the cluster bootstraps at the newest command level, at which a new leader
    /// checkpoints the leases that it inherits.
    pub(crate) at_newest_level: bool,
    /// Whether keep-alives go to a member that believes that it is the leader, as when `host`
    /// forwards them.
    pub(crate) renews_at_leader: bool,
}

/// The faults at member startup, and how strictly membership changes are checked.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StartParameters {
    /// Each bootstrap member starts after a random delay up to this one.
    pub(crate) delay_max: Duration,
    /// The probability of a power failure before each startup step.
    pub(crate) crash_permille: u64,
    /// The probability that a member starts with `--initial-cluster-state=existing` by mistake, or
    /// without `--auto-repair`.
    pub(crate) wrong_flag_permille: u64,
    /// `--strict-reconfig-check`. It depends on the member names that `upkeep` publishes.
    pub(crate) is_strict: bool,
}

/// The settings of the members' upkeep.
#[derive(Clone, Debug)]
pub(crate) struct UpkeepParameters {
    pub(crate) checks: upkeep::Checks,
    /// Whether a member with a CORRUPT alarm repairs itself, instead of waiting for the operator.
    pub(crate) auto_repair: bool,
    /// The timeout of a proposal, a read or a peer RPC.
    pub(crate) request_timeout: Duration,
    /// How long it takes to hash a state, or to apply the log to a copy.
    pub(crate) work: RangeInclusive<Duration>,
}

/// The latencies and fault rates of the network.
#[derive(Clone, Debug)]
pub(crate) struct NetworkParameters {
    pub(crate) lost_permille: u64,
    pub(crate) duplicate_permille: u64,
    /// The probability that a frame arrives a second time, much later.
    pub(crate) replayed_permille: u64,
    pub(crate) spike_permille: u64,
    /// The additional probability of a latency spike for forwarded proposals.
    pub(crate) late_forward_permille: u64,
    pub(crate) delay: RangeInclusive<Duration>,
    pub(crate) spike: RangeInclusive<Duration>,
    /// The probability that the connection breaks during a snapshot transfer.
    pub(crate) broken_transfer_permille: u64,
}

const fn millis(low: u64, high: u64) -> RangeInclusive<Duration> {
    Duration::from_millis(low)..=Duration::from_millis(high)
}

/// Groups of faults that are enabled together, each with its probability in thousandths among the
/// runs with faults.
const GROUPS: [(u64, &[FaultKind]); 13] = [
    (
        600,
        &[
            FaultKind::Crash,
            FaultKind::Crash,
            FaultKind::Kill,
            FaultKind::CrashAll,
            FaultKind::Storm,
            FaultKind::PowerOff,
        ],
    ),
    (250, &[FaultKind::Stop]),
    (300, &[FaultKind::CrashInRecovery, FaultKind::PowerOff, FaultKind::Crash]),
    (
        400,
        &[
            FaultKind::Partition,
            FaultKind::Partition,
            FaultKind::Mend,
            FaultKind::MendOne,
            FaultKind::MendOne,
        ],
    ),
    (
        250,
        &[
            FaultKind::IsolateLeader,
            FaultKind::IsolateLeader,
            FaultKind::MendOne,
            FaultKind::MendOne,
        ],
    ),
    (250, &[FaultKind::SlowLink, FaultKind::ResetLink, FaultKind::ResetLink, FaultKind::MendOne]),
    (300, &[FaultKind::PauseShort, FaultKind::PauseLong]),
    (250, DISKS),
    (250, &[FaultKind::StalledSync, FaultKind::StalledSync]),
    (150, &[FaultKind::FullDisk]),
    (500, &[FaultKind::MoveLeader]),
    (300, &[FaultKind::ClientDies]),
    (200, CLOCKS),
];

/// Disks that return errors.
const DISKS: &[FaultKind] = &[
    FaultKind::EngineError,
    FaultKind::ReadError,
    FaultKind::RotSnapshot,
    FaultKind::SyncError,
    FaultKind::WriteError,
];

/// The retention settings for automatic compaction. A run takes about 25 s of simulated time.
const RETENTIONS: [Retention; 3] = [
    Retention::Period(Duration::from_millis(500)),
    Retention::Period(Duration::from_secs(5)),
    Retention::Revisions { kept: 10, every: Duration::from_secs(1) },
];

/// Membership changes by an operator.
const MEMBERSHIP: &[FaultKind] = &[
    FaultKind::AddMember,
    FaultKind::AddLearner,
    FaultKind::Promote,
    FaultKind::Promote,
    FaultKind::Remove,
];

/// Disk damage, after which the operator replaces members. A run has either this or `MEMBERSHIP`,
/// because with both the simulation could not determine which quorum has a good copy.
pub(crate) const DAMAGE: &[FaultKind] = &[
    FaultKind::GarbageTail,
    FaultKind::Misdirect,
    FaultKind::RotEngine,
    FaultKind::RotLog,
    FaultKind::Wipe,
];

/// Faults that only a repair can undo.
const DATA: &[FaultKind] =
    &[FaultKind::Diverge, FaultKind::LoseDirectory, FaultKind::LoseEngine, FaultKind::OldCopy];

/// Like [`GROUPS`], for the runs that focus on repairs.
const DATA_GROUPS: [(u64, &[FaultKind]); 8] = [
    (700, &[FaultKind::Diverge, FaultKind::Diverge]),
    (300, &[FaultKind::LoseDirectory]),
    (300, &[FaultKind::LoseEngine]),
    (400, &[FaultKind::OldCopy, FaultKind::OldCopy]),
    (400, &[FaultKind::Repair]),
    (500, &[FaultKind::CrashInRepair]),
    (300, &[FaultKind::RotCopy]),
    (350, &[FaultKind::AddLearner]),
];

/// Faults of clocks.
const CLOCKS: &[FaultKind] = &[FaultKind::Drift, FaultKind::Freeze, FaultKind::Jump];

/// Like [`GROUPS`], for the detection of a failed leader. Every run with faults can have these.
const DETECTION_GROUPS: [(u64, &[FaultKind]); 3] = [
    (200, &[FaultKind::FalseReport]),
    (100, &[FaultKind::StalledLog]),
    (60, &[FaultKind::SlowLogs]),
];

/// Like [`GROUPS`], for the runs that focus on leader failover.
const FAILOVER_GROUPS: [(u64, &[FaultKind]); 3] = [
    (1_000, &[FaultKind::LoseLeader, FaultKind::LoseLeader]),
    (500, &[FaultKind::MoveLeader, FaultKind::MoveLeader]),
    (500, &[FaultKind::DeafFollower, FaultKind::DeafFollower]),
];

/// Faults that a run with a journal does not have, because its members' logs are in memory.
const LOG_DISK_FAULTS: &[FaultKind] =
    &[FaultKind::CrashInRecovery, FaultKind::FullDisk, FaultKind::PowerOff];

/// Like [`GROUPS`], for the runs with a journal.
const JOURNAL_GROUPS: [(u64, &[FaultKind]); 7] = [
    (300, &[FaultKind::JournalCut, FaultKind::JournalCut]),
    (150, &[FaultKind::JournalCut, FaultKind::JournalCut, FaultKind::Drift, FaultKind::Freeze]),
    (200, &[FaultKind::JournalDown]),
    (600, &[FaultKind::JournalFailover, FaultKind::JournalFailover]),
    (300, &[FaultKind::Wipe]),
    (150, &[FaultKind::WipeAll]),
    (250, &[FaultKind::AddMember, FaultKind::Remove]),
];

/// Like [`GROUPS`], for the runs with the autopilot.
const AUTOPILOT_GROUPS: [(u64, &[FaultKind]); 3] =
    [(400, &[FaultKind::Drain]), (700, &[FaultKind::LoseMachine]), (600, &[FaultKind::SetVoters])];

impl Parameters {
    /// Draws the parameters for a seed. Each topic has its own random stream, so that a change to
    /// one topic does not affect the others.
    pub(crate) fn from_seed(seed: u64, consensus: ConsensusKind) -> Self {
        let stream = |topic| Random::new(seed).stream(topic, 0);
        let drawn = Self::draw(&mut stream("parameters"));
        if consensus == ConsensusKind::Journal {
            return drawn
                .with_failover(&mut stream("failover"))
                .with_journal(&mut stream("journal"));
        }
        let drawn = drawn.with_upkeep(&mut stream("upkeep")).with_failover(&mut stream("failover"));
        Self { consensus, ..drawn.with_starts(&mut stream("starts")) }
    }

    /// Draws the parameters for a run with the autopilot. Its steps take seconds, so there are few
    /// clients and faults.
    pub(crate) fn for_autopilot(seed: u64, consensus: ConsensusKind) -> Self {
        assert!(consensus != ConsensusKind::Journal, "the autopilot does not work with a journal");
        let random = &mut Random::new(seed).stream("autopilot", 0);
        let mut drawn = Self::draw(random).with_failover(random);
        let retain_permille = *random.pick(&[100, 400, 1_000]);
        drawn.faults.retain(|kind| !MEMBERSHIP.contains(kind) && !DAMAGE.contains(kind));
        drawn.faults.retain(|_| random.permille(retain_permille));
        add_groups(&mut drawn.faults, &AUTOPILOT_GROUPS, random);
        drawn.failover.at_newest_level = true;
        drawn.starts.is_strict = random.permille(700);
        let replace_after = random.duration(&millis(1_000, 8_000));
        Self {
            consensus,
            members: *random.pick(&[1, 3, 3, 3, 5]),
            clients: 2,
            think_time: millis(0, 2_000),
            fault_every: random.pick(&[millis(100, 1_500), millis(500, 5_000)]).clone(),
            mixed_versions: false,
            upkeep: Some(UpkeepParameters::draw(random)),
            autopilot: Some(AutopilotParameters {
                replace_after,
                priorities: random.in_range(1..=3),
            }),
            ..drawn
        }
    }

    pub(crate) fn draw(random: &mut Random) -> Self {
        let faults = Self::draw_faults(random);
        let accurate_clocks = !faults.iter().any(|kind| CLOCKS.contains(kind));
        // Reads that rely on the leader's lease are only linearizable if all clocks run at the same
        // rate.
        let by_lease = accurate_clocks && random.permille(250);
        Self {
            consensus: ConsensusKind::default(),
            members: *random.pick(&[1, 2, 3, 3, 3, 3, 3, 5, 5, 7]),
            clients: random.below(7) + 2,
            has_readers: random.permille(400),
            watchers: random.below(4),
            keys: random.below(12) + 1,
            think_time: random.pick(&[millis(0, 50), millis(0, 200), millis(0, 1_000)]).clone(),
            client_timeout: random.duration(&millis(500, 7_000)),
            network: NetworkParameters::draw(random),
            sync: random.pick(&[millis(0, 1), millis(1, 20), millis(1, 300)]).clone(),
            apply: random.pick(&[millis(0, 1), millis(0, 10), millis(1, 200)]).clone(),
            wake: random.pick(&[millis(0, 0), millis(0, 1), millis(0, 20)]).clone(),
            read: random.pick(&[millis(0, 1), millis(0, 50)]).clone(),
            inline: Inline { apply: random.permille(500), write_log: random.permille(500) },
            busy_permille: *random.pick(&[0, 100, 500, 1_000]),
            engine_sync: random.pick(&[millis(10, 200), millis(500, 5_000)]).clone(),
            fault_every: random
                .pick(&[millis(50, 400), millis(100, 1_000), millis(500, 5_000)])
                .clone(),
            faults,
            downtime: random.pick(&[millis(10, 500), millis(500, 10_000)]).clone(),
            reads: if by_lease { ReadPolicy::Lease } else { ReadPolicy::Quorum },
            segment_bytes: *random.pick(&[512, 4 << 10, 64 << 10]),
            kept_entries: *random.pick(&[0, 5, 20, 1_000]),
            message_bytes: *random.pick(&[64, 1 << 10, 1 << 20]),
            inflight_messages: *random.pick(&[1, 2, 8, 512]),
            cached_bytes: *random.pick(&[0, 256, 4 << 10, 1 << 20]),
            ring_bytes: *random.pick(&[0, 500, 4 << 10, 1 << 20]),
            checkpoint_every: random.permille(250).then_some(Duration::from_secs(1)),
            awaits_lease_expiry: random.permille(250),
            install: random.pick(&[millis(0, 20), millis(1, 300), millis(500, 5_000)]).clone(),
            power_off_permille: 500,
            mixed_versions: random.permille(250),
            users: random.permille(250),
            retention: random.permille(250).then(|| *random.pick(&RETENTIONS)),
            upkeep: None,
            failover: FailoverParameters::default(),
            starts: StartParameters::default(),
            journal: None,
            autopilot: None,
        }
    }

    /// Enables `upkeep` in about half of the runs. The other runs spend all their events on
    /// consensus and clients.
    pub(crate) fn with_upkeep(mut self, random: &mut Random) -> Self {
        let mut upkeep = UpkeepParameters::draw(random);
        if random.permille(200) {
            self.add_data_faults(random);
            // Only this check finds every difference.
            upkeep.checks.keyspace.get_or_insert(Duration::from_secs(3));
            if self.faults.contains(&FaultKind::AddLearner) && random.permille(700) {
                // With this long interval, the check before a promotion runs first.
                upkeep.checks.keyspace = Some(Duration::from_secs(15));
                upkeep.checks.learners = Some(Duration::from_millis(500));
            }
        } else if !self.mixed_versions && random.permille(800) {
            return self;
        } else if !self.faults.iter().any(|kind| DAMAGE.contains(kind)) {
            let requests = [FaultKind::Repair, FaultKind::Downgrade, FaultKind::Downgrade];
            self.faults.extend(requests.iter().filter(|_| random.permille(400)));
            // A cluster that is made mixed has only the newest release.
            if !self.mixed_versions && random.permille(600) {
                self.faults.retain(|kind| *kind != FaultKind::Downgrade);
                self.faults.extend([FaultKind::Migrate; 3]);
            } else if self.faults.contains(&FaultKind::Downgrade) {
                // A downgrade takes one step to enable it, and one for each member.
                self.faults.extend([FaultKind::Downgrade; 6]);
            }
        }
        Self { upkeep: Some(upkeep), ..self }
    }

    /// Adds faults that only a repair can undo. A repair needs a majority of intact voters, so no
    /// voter is removed or damaged in another way.
    fn add_data_faults(&mut self, random: &mut Random) {
        self.members = *random.pick(&[3, 3, 3, 3, 4, 5, 5]);
        // A leader with wrong data may not know a lease, which then never expires.
        self.awaits_lease_expiry = false;
        self.fault_every = random.pick(&[millis(50, 400), millis(100, 1_000)]).clone();
        // With all the other faults, few repairs would make progress.
        let retain_permille = *random.pick(&[0, 300, 1_000]);
        self.faults.retain(|kind| !MEMBERSHIP.contains(kind) && !DAMAGE.contains(kind));
        self.faults.retain(|_| random.permille(retain_permille));
        add_groups(&mut self.faults, &DATA_GROUPS, random);
    }

    /// Draws the failover parameters. A quarter of the runs without upkeep focus on failover.
    pub(crate) fn with_failover(mut self, random: &mut Random) -> Self {
        self.failover.reported_permille = *random.pick(&[0, 900, 900, 900]);
        self.failover.unbound_permille = *random.pick(&[0, 0, 0, 400]);
        if self.upkeep.is_none() && random.permille(250) {
            self.lose_leaders_often(random);
        }
        if !self.faults.is_empty() {
            add_groups(&mut self.faults, &DETECTION_GROUPS, random);
        }
        self
    }

    /// Adds startup faults to a fifth of the runs with faults, and to half of those that focus on
    /// repairs.
    pub(crate) fn with_starts(mut self, random: &mut Random) -> Self {
        self.starts.is_strict = self.upkeep.is_some() && random.permille(500);
        let permille = if self.has_data_faults() { 500 } else { 200 };
        if !self.faults.is_empty() && random.permille(permille) {
            self.starts.delay_max = Duration::from_millis(*random.pick(&[0, 500, 4_000]));
            self.starts.crash_permille = *random.pick(&[0, 30, 80]);
            self.starts.wrong_flag_permille = *random.pick(&[0, 200, 500]);
        }
        self
    }

    /// Configures frequent leader changes while clients have requests in flight at followers.
    fn lose_leaders_often(&mut self, random: &mut Random) {
        self.members = *random.pick(&[3, 3, 3, 5]);
        self.clients = random.below(4) + 5;
        self.think_time = random.pick(&[millis(0, 200), millis(0, 1_000)]).clone();
        // A node does not retry a proposal whose client has timed out.
        self.client_timeout = random.duration(&millis(3_000, 7_000));
        self.fault_every = random.pick(&[millis(100, 1_000), millis(500, 2_500)]).clone();
        self.downtime = millis(10, 500);
        // With these, a follower that misses a few entries needs a snapshot.
        self.kept_entries = *random.pick(&[0, 0, 1_000]);
        self.engine_sync = millis(10, 200);
        self.checkpoint_every = random.permille(400).then_some(Duration::from_secs(1));
        self.network.late_forward_permille = *random.pick(&[0, 50, 200]);
        self.failover.at_newest_level = true;
        self.failover.renews_at_leader = true;
        // With all the other faults, there would seldom be a leader to lose.
        let retain_permille = *random.pick(&[0, 0, 300]);
        self.faults.retain(|kind| !DAMAGE.contains(kind) && random.permille(retain_permille));
        add_groups(&mut self.faults, &FAILOVER_GROUPS, random);
    }

    /// Configures the members to use a journal. They run the newest release, with no users and no
    /// upkeep.
    pub(crate) fn with_journal(mut self, random: &mut Random) -> Self {
        let has_faults = !self.faults.is_empty();
        let absent = [LOG_DISK_FAULTS, DISKS, DAMAGE, MEMBERSHIP];
        self.faults.retain(|kind| !absent.iter().any(|kinds| kinds.contains(kind)));
        if has_faults {
            add_groups(&mut self.faults, &JOURNAL_GROUPS, random);
        }
        self.failover.unbound_permille = 0;
        let journal = JournalParameters {
            delay: random.pick(&[millis(0, 2), millis(1, 20), millis(5, 100)]).clone(),
            spike_permille: *random.pick(&[0, 0, 10, 50]),
            faulty_permille: *random.pick(&[0, 20, 100, 300]),
            checkpoint_permille: *random.pick(&[0, 50, 400]),
            is_lossy: random.permille(300),
            expiry_rounds: *random.pick(&[1, 2, lifecycle::registration::EXPIRY_ROUNDS]),
        };
        let consensus = ConsensusKind::Journal;
        let reads = ReadPolicy::Quorum;
        Self {
            consensus,
            reads,
            mixed_versions: false,
            users: false,
            journal: Some(journal),
            ..self
        }
    }

    /// Whether all clocks run at the simulation's rate.
    pub(crate) fn has_accurate_clocks(&self) -> bool {
        !self.faults.iter().any(|kind| CLOCKS.contains(kind))
    }

    /// Whether the run has faults that only a repair can undo.
    pub(crate) fn has_data_faults(&self) -> bool {
        self.faults.iter().any(|kind| DATA.contains(kind))
    }

    /// Draws the fault kinds. Some runs have none, and most have a few.
    fn draw_faults(random: &mut Random) -> Vec<FaultKind> {
        let mut kinds = Vec::new();
        if random.permille(120) {
            return kinds;
        }
        add_groups(&mut kinds, &GROUPS, random);
        match random.below(4) {
            0 => kinds.extend_from_slice(MEMBERSHIP),
            1 => kinds.extend_from_slice(DAMAGE),
            _ => {}
        }
        kinds
    }
}

impl UpkeepParameters {
    fn draw(random: &mut Random) -> Self {
        let mut interval =
            |permille| random.permille(permille).then(|| random.duration(&millis(200, 3_000)));
        let checks = upkeep::Checks {
            keyspace: interval(750),
            compactions: interval(400),
            downgrade: interval(1_000),
            learners: interval(700),
        };
        Self {
            checks,
            auto_repair: random.permille(750),
            request_timeout: Duration::from_secs(*random.pick(&[3, 7])),
            work: random.pick(&[millis(0, 5), millis(0, 200), millis(100, 2_500)]).clone(),
        }
    }
}

impl NetworkParameters {
    fn draw(random: &mut Random) -> Self {
        let mut sometimes =
            |most: u64| if random.permille(350) { random.in_range(1..=most) } else { 0 };
        Self {
            lost_permille: sometimes(200),
            duplicate_permille: sometimes(100),
            replayed_permille: sometimes(50),
            spike_permille: sometimes(50),
            broken_transfer_permille: sometimes(500),
            delay: random.pick(&[millis(1, 2), millis(1, 20), millis(5, 80)]).clone(),
            spike: millis(200, 3_000),
            late_forward_permille: 0,
        }
    }
}

/// Adds each group of faults with its probability.
fn add_groups(kinds: &mut Vec<FaultKind>, groups: &[(u64, &[FaultKind])], random: &mut Random) {
    for (permille, group) in groups {
        if random.permille(*permille) {
            kinds.extend_from_slice(group);
        }
    }
}
