//! Scripted tests that run on the simulator. Each one covers a task of `upkeep` (the background
//! maintenance), or a situation in which a random run once found a problem. The steps are written
//! out and do not depend on a seed. All invariants are checked as in a random run.

mod failover;
mod healing;
mod keyspace;
mod leases;
mod members;
mod migration;
mod repairs;
mod scheduling;
mod snapshots;
mod versions;

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use consensus::ReadPolicy;
use node::Event;
use pipeline::Inline;
use proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, TxnRequest};
use raftlog_wal::files::DiskCallKind;
use state::{Command, MemberChange};
use units::{NodeId, Revision};
use upkeep::Checks;
use watch::{Create, Filters, WatchId};

use crate::checks::Violation;
use crate::consensus_kind::ConsensusKind;
use crate::parameters::{FailoverParameters, NetworkParameters, Parameters, UpkeepParameters};
use crate::workload::ClientRequest;
use crate::world::{Options, World, WorldEvent};

/// How long a scenario waits for a condition, in simulated time.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A simulated cluster without random faults, which a test drives step by step.
struct Scenario(World);

const fn exactly(span: Duration) -> RangeInclusive<Duration> {
    span..=span
}

const MILLISECOND: Duration = Duration::from_millis(1);

/// Returns parameters without faults. Limits are small: the log retains no entries for lagging
/// followers, and watchers read from the engine.
fn fault_free(members: usize) -> Parameters {
    Parameters {
        consensus: ConsensusKind::Raft,
        members,
        clients: 1,
        has_readers: false,
        watchers: 1,
        keys: 1,
        think_time: exactly(MILLISECOND),
        client_timeout: TIMEOUT,
        network: NetworkParameters {
            lost_permille: 0,
            duplicate_permille: 0,
            replayed_permille: 0,
            spike_permille: 0,
            late_forward_permille: 0,
            broken_transfer_permille: 0,
            delay: exactly(MILLISECOND),
            spike: exactly(MILLISECOND),
        },
        sync: exactly(MILLISECOND),
        install: exactly(MILLISECOND),
        apply: exactly(MILLISECOND),
        wake: exactly(Duration::ZERO),
        read: exactly(MILLISECOND),
        inline: Inline { apply: true, write_log: true },
        busy_permille: 0,
        starts: crate::parameters::StartParameters::default(),
        engine_sync: exactly(50 * MILLISECOND),
        fault_every: exactly(MILLISECOND),
        faults: Vec::new(),
        power_off_permille: 0,
        // A member that is down restarts only when the scenario restarts it.
        downtime: exactly(Duration::from_secs(1_000_000)),
        reads: ReadPolicy::Quorum,
        segment_bytes: 64 << 10,
        kept_entries: 0,
        message_bytes: 1 << 20,
        inflight_messages: 8,
        cached_bytes: 1 << 20,
        ring_bytes: 0,
        checkpoint_every: None,
        awaits_lease_expiry: false,
        mixed_versions: false,
        users: false,
        retention: None,
        upkeep: None,
        failover: FailoverParameters::default(),
        journal: None,
        autopilot: None,
    }
}

/// Like [`fault_free`], but members run `upkeep`, with all periodic checks once a second.
fn with_upkeep(members: usize) -> Parameters {
    let interval = Some(Duration::from_secs(1));
    let upkeep = Some(UpkeepParameters {
        checks: Checks {
            keyspace: interval,
            compactions: interval,
            downgrade: interval,
            learners: interval,
        },
        auto_repair: true,
        request_timeout: Duration::from_secs(3),
        work: exactly(5 * MILLISECOND),
    });
    Parameters { upkeep, kept_entries: 1_000, ..fault_free(members) }
}

/// Like [`fault_free`], but the transport reports when a peer exits, the log retains its entries,
/// and syncs take time on followers too.
fn with_peer_down_reports(consensus: ConsensusKind, members: usize) -> Parameters {
    let failover = FailoverParameters {
        reported_permille: 1_000,
        at_newest_level: true,
        ..FailoverParameters::default()
    };
    let inline = Inline { apply: true, write_log: false };
    Parameters { consensus, failover, inline, kept_entries: 1_000, ..fault_free(members) }
}

impl Scenario {
    /// Starts a cluster with this many members, and waits for a leader.
    fn new(members: usize) -> Self {
        Self::with_parameters(fault_free(members))
    }

    /// Like [`Self::new`], with this consensus implementation.
    fn with_consensus(consensus: ConsensusKind, members: usize) -> Self {
        Self::with_parameters(Parameters { consensus, ..fault_free(members) })
    }

    fn with_parameters(parameters: Parameters) -> Self {
        let mut scenario = Self::start(parameters);
        scenario.wait_until("a member leads", |world| leader(world).is_some());
        scenario
    }

    /// Starts a cluster, and does not wait for a leader.
    fn start(parameters: Parameters) -> Self {
        let mut world =
            World::with_parameters(parameters, 0, &Options { keeps_log: true, ..Options::new(0) });
        world.injects_faults = false;
        world.clients_stopped = true;
        world.finishes_upgrades = false;
        let mut scenario = Self(world);
        scenario.expect_ok(|world| world.start_cluster());
        scenario
    }

    /// Runs `act` on the world, and fails the test if it violates an invariant.
    #[track_caller]
    fn expect_ok<T>(&mut self, act: impl FnOnce(&mut World) -> Result<T, Violation>) -> T {
        match act(&mut self.0) {
            Ok(done) => done,
            Err(violation) => self.fail(&violation.to_string()),
        }
    }

    #[track_caller]
    fn fail(&mut self, reason: &str) -> ! {
        let lines = std::mem::take(&mut self.0.log).into_lines();
        panic!("{}\n{reason}", lines.join("\n"))
    }

    /// Runs the simulation until this condition is true.
    #[track_caller]
    fn wait_until(&mut self, what: &str, condition: impl Fn(&World) -> bool) {
        let end = self.0.now + TIMEOUT;
        while !condition(&self.0) {
            if self.0.now > end {
                self.fail(&format!("timed out before {what}"));
            }
            self.expect_ok(World::step);
        }
    }

    #[track_caller]
    fn run_for(&mut self, span: Duration) {
        let end = self.0.now + span;
        while self.0.now < end {
            self.expect_ok(World::step);
        }
    }

    /// Executes all events that take no time, such as waking a thread.
    #[track_caller]
    fn run_due_events(&mut self) {
        self.run_for(Duration::from_micros(1));
    }

    #[track_caller]
    fn leader(&mut self) -> u64 {
        self.wait_until("a member leads", |world| leader(world).is_some());
        leader(&self.0).expect("a member leads").0
    }

    /// Sends a command to the leader, and waits for the response.
    #[track_caller]
    fn execute(&mut self, command: Command) {
        let leader = self.leader();
        self.send(leader, command);
        let completed = self.0.clients.completed;
        self.wait_until("the command is answered", |world| world.clients.completed > completed);
    }

    /// Sends a command to a member, and does not wait for the response.
    #[track_caller]
    fn send(&mut self, id: u64, command: Command) {
        let request = ClientRequest::Write(Box::new(command));
        self.expect_ok(|world| world.send_request(0, NodeId(id), request));
    }

    /// Requests the removal of the member `id` through the member `by`.
    #[track_caller]
    fn request_removal(&mut self, by: u64, id: u64) {
        let change = MemberChange::Remove { id: NodeId(id) };
        self.expect_ok(|world| world.propose_change(NodeId(by), &change));
    }

    #[track_caller]
    fn put(&mut self, key: &str, value: &str) {
        self.execute(put(key, value));
    }

    #[track_caller]
    fn delete(&mut self, key: &str) {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        self.execute(Command { delete_range: Some(delete), ..Command::default() });
    }

    #[track_caller]
    fn txn(&mut self, txn: TxnRequest) {
        self.execute(Command { txn: Some(txn), ..Command::default() });
    }

    #[track_caller]
    fn compact(&mut self, revision: i64) {
        let compaction = Some(CompactionRequest { revision, physical: false });
        self.execute(Command { compaction, ..Command::default() });
    }

    /// Hashes a member's keyspace, and checks that other members got the same hash for that
    /// revision.
    #[track_caller]
    fn check_hash(&mut self, id: u64) {
        self.expect_ok(|world| {
            world.with_member(NodeId(id), |running, checks| {
                let published = running.store.published();
                let hashed = state::read::hash_kv(&published, Revision(0));
                let hashed = crate::stop::or_stop(hashed)?.expect("the newest can be hashed");
                Ok(checks.check_kv_hash(NodeId(id), &hashed)?)
            })
        });
    }

    /// Watches all keys from a revision on, with their previous values, and checks what arrives.
    #[track_caller]
    fn watch(&mut self, start: i64) {
        self.expect_ok(|world| {
            world.open_stream(0)?;
            let create = Create {
                id: WatchId(1),
                key: Bytes::from_static(b"\0"),
                range_end: Bytes::from_static(b"\0"),
                start: Revision(start),
                filters: Filters { omits_puts: false, omits_deletes: false },
                previous: true,
                progress: false,
                fragment: false,
            };
            let stream = world.watch_clients[0].stream.expect("the stream was just opened");
            let node = NodeId(1);
            world.create_watcher(stream, node, create)
        });
        self.run_for(Duration::from_secs(1));
        self.expect_ok(World::check_watchers_complete);
    }

    /// Cuts the power of a member.
    #[track_caller]
    fn crash(&mut self, id: u64) {
        self.expect_ok(|world| world.crash(NodeId(id)));
    }

    /// Kills a member's process.
    #[track_caller]
    fn kill(&mut self, id: u64) {
        self.expect_ok(|world| world.kill(NodeId(id)));
    }

    /// Transfers the leadership, and waits until the new leader's followers know it.
    #[track_caller]
    fn move_leader(&mut self, id: u64) {
        let from = NodeId(self.leader());
        let ticket = self.0.clients.next_ticket();
        let to = NodeId(id);
        self.expect_ok(|world| world.send_to_node(from, Event::Transfer { ticket, to }));
        self.wait_until("the leadership has moved", |world| leader(world) == Some(to));
        self.run_for(200 * MILLISECOND);
    }

    #[track_caller]
    fn restart(&mut self, id: u64) {
        self.expect_ok(|world| world.start(NodeId(id)));
    }

    /// Makes the next sync of the member's log fail.
    fn fail_next_sync(&mut self, id: u64) {
        let member = self.0.members.get_mut(&NodeId(id)).expect("the member exists");
        member.disk.fail_next(DiskCallKind::Sync);
    }

    /// Stalls the member's next sync.
    fn stall_next_sync(&mut self, id: u64) {
        self.0.members.get_mut(&NodeId(id)).expect("the member exists").syncs_to_stall = 1;
    }

    /// Cuts the power of the member's log after this many disk calls.
    fn cut_power_after(&mut self, id: u64, calls: u64) {
        let member = self.0.members.get_mut(&NodeId(id)).expect("the member exists");
        member.disk.power_off_after(calls);
    }

    #[track_caller]
    fn wait_for_exit(&mut self, id: u64) {
        self.wait_until("the member ends", |world| world.running(NodeId(id)).is_none());
    }

    /// Pauses the member for this long.
    fn pause(&mut self, id: u64, span: Duration) {
        let until = self.0.now + span;
        self.0.members.get_mut(&NodeId(id)).expect("the member exists").paused = Some(until);
    }

    /// Ends all faults, and checks that the cluster finishes its outstanding work.
    #[track_caller]
    fn finish_without_faults(&mut self) {
        self.0.clients_stopped = false;
        self.0.schedule_after(Duration::ZERO, WorldEvent::Client { client: 0 });
        self.expect_ok(World::heal);
    }

    fn isolate(&mut self, id: u64) {
        let ids = self.0.live_ids();
        self.0.network.isolate(NodeId(id), &ids);
    }

    fn heal_network(&mut self) {
        self.0.network.heal_all();
    }

    /// Waits until the member has applied everything that is committed.
    #[track_caller]
    fn wait_for_catch_up(&mut self, id: u64) {
        self.wait_until("the member has caught up", |world| {
            world.applied(NodeId(id)) == Some(world.checks.last_committed().index)
        });
    }

    /// Returns how often the named situation has occurred.
    fn count(&self, what: &str) -> u64 {
        count(&self.0, what)
    }

    /// Runs the simulation until the named situation occurs once more.
    #[track_caller]
    fn wait_for_next(&mut self, what: &str) {
        let before = self.count(what);
        self.wait_until(what, |world| count(world, what) > before);
    }
}

fn count(world: &World, what: &str) -> u64 {
    world.checks.tally.iter().find(|(name, _)| *name == what).map_or(0, |(_, times)| times)
}

fn leader(world: &World) -> Option<NodeId> {
    let leads = |id: &NodeId| world.members[id].running.as_ref().is_some_and(|it| it.is_leader());
    let mut leaders = world.live_ids().into_iter().filter(leads);
    leaders.next().filter(|_| leaders.next().is_none())
}

fn put(key: &str, value: &str) -> Command {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let put = PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() };
    Command { put: Some(put), ..Command::default() }
}
