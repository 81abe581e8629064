//! Assembles a member of a cluster from a configuration, and runs it.
//!
//! ```text
//!   arguments, environment ──► Config ──► parts, DataDir, Lifecycle ──► start ──► Member
//!                                       peer port: transport, pages ◄──┤
//!                          client port: front ends, once joined     ◄──┘
//! ```
//!
//! The input is what etcd's flags say. The output is a running member, or an error of one line.
//! Other programs can embed members with [`Config`] and [`Member`]. The crate `datadir` contains
//! data directories and the parts that write them.
//!
//! # The path of a restart
//!
//! 1. `lifecycle::start` decides each step from the directory and the flags. `start.rs` executes
//!    its effects with files and sockets.
//! 2. `datadir` checks that the chosen components wrote the directory, or converts etcd's in place.
//! 3. `pipeline::reconcile` compares the engine with the log. The engine is ahead only after a
//!    crash during a snapshot installation; the log then takes the snapshot's position. `host`
//!    refuses a log that ends before the high-water mark.
//! 4. This crate creates the transport, and `host` starts the node. Entries that the engine lacks
//!    are applied again.
//! 5. The member serves peers at once, and clients when it has joined its cluster.
//!    `lifecycle::bootstrap_check` stops it if its peers later reveal a wrong start.
//!
//! # Invariants
//!
//! - A new member creates its data only after its flags and its cluster have been checked.
//!   Certificates that it makes itself are the only exception.
//! - The member serves clients if, and only if, it has joined its cluster.
//! - Only this crate and `datadir` know which parts exist.
//!
//! # What it does not know
//!
//! The meaning of requests.
//!
//! # Where to start
//!
//! [`run()`], the program's entry point, then [`Member`]. The crate `server` offers this crate with
//! all front ends. A module imports only modules in the rows below its own.
//!
//! | modules | job |
//! |---|---|
//! | `program` | arguments, signals, the log, and exit codes |
//! | `assembly`, `member`, `conversion` | what other programs use |
//! | `start` | the effects of [`lifecycle::start`], which decides how a member starts |
//! | `serving` | the servers, and the front ends that features choose |
//! | `autopilot_tasks` | joins the crate `autopilot` to a running member |
//! | `timelines` | the effects of [`lifecycle::timeline_monitor`] |
//! | `plan` | makes the parts from the configuration |
//! | `peer_client`, `security`, `failure` | questions to peers over HTTP; TLS; why a member ends |
//! | `parts` | the available parts |

mod assembly;
mod autopilot_tasks;
mod conversion;
mod entry_point;
mod failure;
mod log;
mod member;
mod parts;
mod peer_client;
mod plan;
mod root_password;
mod security;
mod serving;
mod start;
mod time_sampler;
mod timelines;

pub use self::member::Member;
pub use assembly::Assembly;
pub use config::{
    AutoCompaction, AutopilotConfig, BackupConfig, BadConfig, ClusterConfig, ClusterState,
    CompactionSteps, Config, DiagnosticsConfig, Error, HttpConfig, JournalConfig, LeaseCheckpoints,
    RestoreConfig, TracingConfig,
};
pub use conversion::Conversion;
pub use datadir::{
    Choices, Converted, EnginePart, JournalConnector, JournalLocation, JournalPart, LogPart,
    LogSite, Progress, Step, raise_descriptors_max,
};
pub use entry_point::{run, run_of, run_service};
pub use host::{Handle, Unrepaired, UpgradeAction};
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

// Released names, which programs may still use.
#[cfg_attr(not(semver_check), doc(hidden))]
pub use self::{IncomingTunnels as Visitors, OpeningTunnel as Visiting, Tunnel as Passage};
