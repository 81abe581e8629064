//! A deterministic simulator. It runs whole clusters from a seed, injects network, disk, clock and
//! process faults, and checks invariants after every event.
//!
//! ```text
//!   seed ──► parameters ──► World ──┬── members: pipeline, node, raft, raftlog-wal, state, upkeep
//!                                   ├── network: loses, duplicates, replays, delays, partitions
//!                                   ├── disks: lose unsynced data, tear writes, fail, fill up, rot
//!                                   ├── data: becomes wrong, lost, or replaced by an old copy
//!                                   ├── nemesis: injects faults, and acts as an operator
//!                                   ├── workload: clients that send requests, retry, and watch;
//!                                   │   in some runs as users, whose permissions change
//!                                   ├── model: a simple reference implementation of the results
//!                                   └── checks, after every event ──► Report | Failure
//! ```
//!
//! The input is a seed. The output is a report, or the first invariant violation. The members run
//! production code, up to and including `pipeline`, which decides in which order and on which
//! thread a member does its work. Time, threads, the network and disks are simulated. One loop runs
//! everything, so the same seed always produces the same run, with the same hash of all events.
//! Each consumer of randomness (network, nemesis, disk, member, client) has its own random stream,
//! derived from the seed, so adding a consumer does not change the numbers that the others get.
//!
//! Members use the in-memory storage engine. A crash discards a random number of its last unsynced
//! batches, as with real engines. Corruption is simulated at the engine's interface: reading a
//! damaged record returns the fault that a checksum mismatch would cause.
//!
//! In about half of the runs, members also run `upkeep`, the background maintenance: corruption
//! checks, repairs, learner promotions and version changes. Clients avoid a suspect member
//! (`checks/upkeep.rs`), and its data must be correct again at the end of the run.
//!
//! Members start through the state machines of `lifecycle` (`world/starts.rs`). In some runs,
//! bootstrap members start late, flags are wrong, and the power fails between two startup steps.
//!
//! About an eighth of the runs lose their leader repeatedly (`nemesis/failover.rs`). In a quarter
//! of all runs, some members start without the failover handling of `node`, like an earlier
//! release.
//!
//! With [`ConsensusKind::Journal`], a journal replaces Raft. Its calls fail, arrive late or are
//! rolled back by a database failover (`world/database.rs`). On each start, a member gets a new ID
//! and an in-memory log. Clients and checks are the same, except that the journal takes the place
//! of the quorum (`checks/journal_history.rs`). Some of these runs end with a failover that loses
//! acknowledged entries (`world/convergence.rs`). Runs with a journal have no users and no upkeep.
//!
//! With [`Options::autopilot`], the leader adds and removes voters by itself
//! (`world/reconciler.rs`). The operator only provides machines and sets the desired state
//! (`nemesis/autopilot.rs`). The members of a world have fixed IDs, so each such run also tests the
//! autopilot's startup logic in a simpler model (`fleet.rs`). Every run tests restores, forced
//! clusters and backups in another simple model (`disasters.rs`). Both models use the same
//! `lifecycle` state machines as a real member. A third model (`backups.rs`) tests the rules by
//! which backups form a tree.
//!
//! # Invariants
//!
//! - A run depends on its seed alone, not on real clocks, threads or memory addresses.
//! - The checks run after every event, not only at the end.
//! - A run has two phases. In the first, any fault can happen. In the second, all faults are
//!   repaired, and the cluster must finish its outstanding work within a bounded time.
//!
//! # What it checks
//!
//! - A simple model applies the same commands, and a linearizability search finds an order of all
//!   client calls that explains their results.
//! - A member fails only because of a fault that the simulator has injected.
//! - Each request is in the committed log at most once, and exactly once if it was acknowledged.
//! - No lease expires before its TTL has passed since the last acknowledged renewal.
//!
//! With `upkeep`:
//!
//! - The CORRUPT alarm is never raised for a member that has only hashed correct data, or in a
//!   cluster without wrong data.
//! - A repair installs exactly the correct state for its index, and only if a majority of the
//!   voters, not counting the repaired member, has confirmed that state.
//! - A learner is promoted only after it has caught up and reported the correct keyspace hash.
//! - The cluster version and the command level (the set of enabled replicated features) never
//!   exceed what a member supports, and a downgrade does not end early.
//! - At the end, every member has the correct keyspace, no alarm is left, and all promotions,
//!   upgrades and downgrades are complete. This requires a majority of voters with correct data.
//!
//! With the autopilot:
//!
//! - Only one membership change runs at a time, and it applies to the voter set for which it was
//!   decided.
//! - A member is removed only if it is surplus, or has been unresponsive for the configured time.
//! - At the end, the cluster has the desired number of voters, none of them is lost, and a
//!   preferred one leads.
//! - No cluster is bootstrapped while a machine has data, and no empty one while backups exist.
//!
//! With a journal:
//!
//! - A member applies only entries that are durable in the journal.
//! - No member reports a loss unless entries were lost, or it has reached the old primary from
//!   before a failover.
//! - After a loss, no member applies an entry or a checkpoint of the new history on top of a lost
//!   entry, and each member that has applied a lost entry stops.
//! - At the end, each member can write, all have the same state, and the member list contains
//!   exactly the running members.
//!
//! The injected faults stay within the guarantees of a repair. Only a minority of the voters has
//! wrong or lost data at a time. A member that restarts on an old copy of its data is connected
//! only to the leader that can detect that. Work takes no time in random runs, so background work
//! is throttled only in `scenarios/scheduling.rs`.
//!
//! # What it does not simulate
//!
//! The `host` crate, with its threads, sockets and real disks, is not simulated. Neither are its
//! decisions, such as when a disk counts as full and how members forward requests. The `api` crate
//! is not simulated either: clients name their user without a token, and watch and compact without
//! a permission check. Upkeep tasks and the files of a data directory have stand-ins
//! (`world/tasks.rs`, `disk.rs`). No member runs etcd, so no data directory is converted.
//!
//! # Where to start
//!
//! Start with [`run`]. Then read `world.rs` for the events, `member/running.rs` for a member's
//! environment, `checks.rs` for the invariants and `fault_kinds.rs` for the faults.

mod backups;
mod checks;
mod clock;
mod consensus_kind;
mod disasters;
mod disk;
mod engine;
mod fault_kinds;
mod fleet;
mod member;
mod model;
mod nemesis;
mod network;
mod parameters;
mod random;
#[cfg(feature = "planted")]
mod rare_bugs;
#[cfg(test)]
mod scenarios;
mod stop;
mod store;
mod tally;
mod violation;
mod workload;
mod world;

pub use checks::Violation;
pub use consensus_kind::ConsensusKind;
pub use fault_kinds::{FaultKind, FaultKinds};
#[cfg(feature = "planted")]
pub use rare_bugs::can_trigger;
pub use tally::Tally;
pub use world::{Failure, Options, Oracles, Report, run};
