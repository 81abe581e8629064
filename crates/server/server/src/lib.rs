//! Runs an etcdd cluster member, as a standalone process or embedded in an application.
//!
//! This crate is the `member` crate with all front ends enabled. Its Cargo features choose the
//! components: the Raft log, storage engine, transport and consensus implementation. To leave out
//! front ends, depend on `member` instead.
//!
//! This crate has no features for the front ends. If it had, an application that sets
//! `default-features = false` to choose its components would lose the front ends too.
//!
//! # Where to start
//!
//! Read `docs/development/embedding.md`, then [`Config`] and [`Member`].

// `member::run_service` is left out, because only the `etcdd` binary uses it.
pub use member::{
    Assembly, AuthConfig, AutoCompaction, BadConfig, Carrier, Choices, ClientsConfig,
    ClusterConfig, ClusterState, CompactionSteps, ComponentsConfig, Config, ConsensusPart,
    Conversion, Converted, DiagnosticsConfig, EnginePart, Error, Handle, HttpConfig,
    IncomingTunnels, JournalConfig, JournalConnector, JournalLocation, JournalPart, Keepalive,
    KeyspaceConfig, LeaseCheckpoints, LogPart, LogSite, Member, MonitoringConfig, OpeningTunnel,
    Parts, PeersConfig, Progress, RaftConfig, RecoveryConfig, Scheme, Step, StorageConfig,
    TracingConfig, TransportOptions, TransportPart, TransportSite, Tunnel, Url,
    raise_descriptors_max, run, run_of, tls,
};
pub use profile::ProfiledAllocator;
