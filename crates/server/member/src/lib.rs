//! Builds a cluster member from its configuration, and runs it.
//!
//! ```text
//!   arguments, environment ──► Config ──► Parts, DataDir, Lifecycle ──► start ──► Member
//!                                   peer port: transport, endpoints ◄──┤
//!                          client port: front ends, once joined     ◄──┘
//! ```
//!
//! The input is etcd's flags. The output is a running member, or a one-line error. Applications can
//! embed a member with [`Config`] and [`Member`]. The Raft log, storage engine, transport and
//! consensus implementation are pluggable components, which this API calls [`Parts`]. The `datadir`
//! crate manages data directories and the components that write to them.
//!
//! # How a member starts
//!
//! 1. `lifecycle::start` decides each step from the data directory and the flags. `start.rs`
//!    performs the file and network I/O for those steps.
//! 2. `datadir` checks that the directory was written by the configured Raft log and engine, or
//!    converts an etcd data directory in place. A member without data creates both. If it
//!    bootstraps the cluster, `host::bootstrap` writes the entries that add the initial members.
//!    The remaining steps are the same as in a restart.
//! 3. `MemberContext::start` creates the transport, and calls `host::start`.
//! 4. That compares the engine with the Raft log (`pipeline::reconcile`), rejects a log that ends
//!    before the high-water mark, and starts the threads. They apply the entries that the engine
//!    lacks.
//! 5. `serving.rs` builds the client API, and serves the peers. `lifecycle::bootstrap_check` stops
//!    the member if they reveal that it should not have started, as after its directory was wiped.
//! 6. `upkeep` (`versions.rs`) proposes the member's name and client URLs. The member has *joined*
//!    once they are applied and a linearizable read has succeeded. It then serves clients.
//!
//! # Invariants
//!
//! - A new member creates its data only after its flags and its cluster have been checked.
//!   Self-signed certificates are the only exception.
//! - The member serves clients if, and only if, it has joined its cluster.
//! - Only this crate and `datadir` depend on the implementations of the components.
//!
//! # Out of scope
//!
//! This crate does not interpret client requests.
//!
//! # Where to start
//!
//! Read [`run_of`], which the binary calls, then `start_once` in `member.rs`, then `start.rs`. The
//! `server` crate re-exports this crate with all front ends enabled. A module imports only modules
//! in the rows below its own.
//!
//! | modules | purpose |
//! |---|---|
//! | `entry_point` | arguments, signals, logging and exit codes |
//! | `assembly`, `member`, `conversion` | the embedding API |
//! | `start` | executes the effects of [`lifecycle::start`], which decides how a member starts |
//! | `serving` | the servers, and the front ends that Cargo features enable |
//! | `autopilot_tasks` | connects the `autopilot` crate to a running member |
//! | `timelines` | executes the effects of [`lifecycle::timeline_monitor`] |
//! | `peer_trust`, `time_sampler`, `root_password` | background tasks; the first root user |
//! | `context` | creates the components from the configuration |
//! | `peer_client`, `security`, `failure` | HTTP requests to peers; TLS; why a member exits |
//! | `parts`, `handle`, `log` | the available components; an application's handle; the log |

mod assembly;
mod autopilot_tasks;
mod context;
mod conversion;
mod entry_point;
mod failure;
mod handle;
mod log;
mod member;
mod parts;
mod peer_client;
mod peer_trust;
mod root_password;
mod security;
mod serving;
mod start;
mod time_sampler;
mod timelines;

pub use self::member::Member;
pub use assembly::Assembly;
pub use config::{
    AuthConfig, AutoCompaction, AutopilotConfig, BackupConfig, BadConfig, ClientsConfig,
    ClusterConfig, ClusterState, CompactionSteps, ComponentsConfig, Config, DiagnosticsConfig,
    Error, HttpConfig, JournalConfig, KeyspaceConfig, LeaseCheckpoints, MonitoringConfig,
    PeersConfig, RaftConfig, RecoveryConfig, RestoreConfig, StorageConfig, TracingConfig,
};
pub use conversion::Conversion;
pub use datadir::{
    Choices, Converted, EnginePart, JournalConnector, JournalLocation, JournalPart, LogPart,
    LogSite, Progress, Step, raise_descriptors_max,
};
pub use entry_point::{run, run_of, run_service};
pub use handle::Handle;
pub use host::UpgradeAction;
pub use listen::Keepalive;
pub use parts::{
    Carrier, ConsensusPart, IncomingTunnels, OpeningTunnel, Parts, TransportOptions, TransportPart,
    TransportSite, Tunnel,
};
#[cfg(feature = "profile")]
pub use profile::ProfiledAllocator;
/// The TLS settings in [`Config`] and [`TransportSite`].
pub use tls;
/// The URLs that a [`TransportPart`] connects to.
pub use urls::{Scheme, Url};
