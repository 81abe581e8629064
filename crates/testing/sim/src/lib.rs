//! Simulates whole clusters from a seed, with faults of the network, disks, clocks and processes.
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
//! The input is a seed. The output is a report, or the first violation of an invariant. The members
//! run the code that ships, up to `pipeline`, which decides in which order and on which thread a
//! member works. Time, threads, network and disks are simulated. One loop runs everything, so the
//! same seed always gives the same run, including a hash of all events. Each consumer of randomness
//! (network, nemesis, disk, member, client) draws from its own stream, derived from the seed. So a
//! new consumer does not change the numbers of the others.
//!
//! The engine is the in-memory one. A crash takes its unsynced tail, batch by batch, as with real
//! engines. Damage is simulated at the engine's interface: reading a damaged record returns the
//! fault that a failed checksum would cause.
//!
//! In about half of the runs, members also run `upkeep`: checks, repairs, promotions and versions.
//! A member whose data a fault may have changed is a suspect (`checks/upkeep.rs`). It has no
//! clients, and must have the right data again at the end of the run.
//!
//! Members start through the machines of `lifecycle` (`world/starts.rs`). In some runs, founders
//! start late, flags are wrong, and the power fails between the steps of a start.
//!
//! About an eighth of the runs loses its leader again and again (`nemesis/failover.rs`). In a
//! quarter of all runs, some members start without the rules for a lost leader, like an earlier
//! release.
//!
//! With [`ConsensusKind::Journal`], the entries are in a journal whose calls fail, arrive late or
//! are taken back by a failover (`world/database.rs`). Each start is a member with a new ID and a
//! log in memory. Clients and checks are the same, except that the journal takes the place of the
//! quorum (`checks/histories.rs`). Some of these runs end with a failover that loses acknowledged
//! entries (`world/settling.rs`). They have no users and no upkeep.
//!
//! With [`Options::autopilot`], the leader chooses the voters (`world/reconciler.rs`). An operator
//! only provides machines and states wishes (`nemesis/autopilot.rs`). The members of a world have
//! fixed IDs, so each such run also plays the autopilot's starts in a simpler model (`fleet.rs`).
//! Each run also plays restores, forced clusters and backups in such a model (`disasters.rs`),
//! with the same machines of `lifecycle` as a member.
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
//! - A simple model applies the same commands, and a search finds an order of all client calls that
//!   explains their results.
//! - A member fails only because of a fault that the simulator has caused.
//! - Each request is in the committed log at most once, and exactly once if it was answered.
//! - No lease ends before its TTL has passed since the last renewal that was answered.
//!
//! With `upkeep`:
//!
//! - The alarm CORRUPT names no member that has only hashed the right data, and is never raised in
//!   a cluster without wrong data.
//! - A repair installs exactly the right state of its index, and only if a majority of the voters
//!   has confirmed it without the repaired member.
//! - A learner is promoted only after it has caught up and shown the right keyspace.
//! - The cluster's version and level never exceed those of a member, and a downgrade does not end
//!   early.
//! - At the end, every member has the right keyspace, no alarm is left, and all promotions,
//!   upgrades and downgrades are complete. This needs a majority of voters with the right data.
//!
//! With the autopilot:
//!
//! - One change of members happens at a time, and to the voters for which it was decided.
//! - A member is removed only if it is surplus, or has been silent for the set time.
//! - At the end, the cluster has the wanted voters, none is lost, and a preferred one leads.
//! - No cluster is founded while a machine has data, or an empty one while there are backups.
//!
//! With a journal:
//!
//! - A member applies only entries that the journal holds durably.
//! - No member reports a loss unless entries were lost, or it has reached the primary from before a
//!   failover.
//! - After a loss, no member applies an entry or a checkpoint of the new history after a lost
//!   entry, and each member that holds a lost entry stops.
//! - At the end, each member can write, all have the same state, and exactly the running members
//!   are listed.
//!
//! The faults stay within what a repair promises. Only a minority of the voters has wrong or lost
//! data at a time. A member on an old copy is connected only to the leader that can reveal it. Work
//! takes no time in random runs, so background work rests only in `stories/scheduling.rs`.
//!
//! # What it does not know
//!
//! `host` with its threads, sockets and real disks. So decisions of `host` are not simulated, such
//! as when a disk counts as full and how members forward requests. `api` is not simulated either:
//! clients name their user without a token, and watch and compact without permission. The tasks of
//! `upkeep` and the files of a data directory are imitated (`world/tasks.rs`, `disk.rs`). No member
//! runs etcd, so no directory is converted.
//!
//! # Where to start
//!
//! [`run`], then `world.rs` for the events, `member/running.rs` for the environment of a member,
//! `checks.rs` for the invariants and `kinds.rs` for the faults.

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
