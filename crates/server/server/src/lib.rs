//! Runs a member of an etcdd cluster, as a program of its own or inside another program.
//!
//! This crate is the crate `member` with all front ends. Its features choose the parts. A program
//! that leaves out front ends depends on `member` instead.
//!
//! The features for front ends are in `member`, because features only add: a program that uses this
//! crate with `default-features = false` must keep all front ends.
//!
//! # Where to start
//!
//! The [`guide`], then [`Config`] and [`Member`].

pub mod guide;

// The items are listed, because each one is promised. `member::run_service` is only for `etcdd`.
pub use member::{
    Assembly, AutoCompaction, BadConfig, Carrier, Choices, ClusterConfig, ClusterState,
    CompactionSteps, Config, ConsensusPart, Conversion, Converted, DiagnosticsConfig, EnginePart,
    Error, Handle, HttpConfig, IncomingTunnels, JournalConfig, JournalConnector, JournalLocation,
    JournalPart, Keepalive, LeaseCheckpoints, LogPart, LogSite, Member, OpeningTunnel, Parts,
    Passage, Progress, Scheme, Step, TracingConfig, TransportOptions, TransportPart, TransportSite,
    Tunnel, Unrepaired, Url, Visiting, Visitors, raise_descriptors_max, run, run_of, tls,
};
pub use profile::ProfiledAllocator;
