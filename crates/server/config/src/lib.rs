//! The configuration of a member: etcd's flags, environment variables and configuration files.
//!
//! ```text
//!   arguments, environment, file ──► parse ──► RawSettings ──┬──► Config
//!                                                            └──► LogConfig
//! ```
//!
//! The `member` crate re-exports [`Config`] and its sub-configurations for applications that embed
//! etcdd.
//!
//! # Invariants
//!
//! - Every flag is a row in one table, from which `--help` and `docs/reference/flags.md` are
//!   generated.
//! - Settings are validated in the same order as in etcd, and rejected with etcd's error messages.
//!
//! # Out of scope
//!
//! This crate does not depend on a running member, or on which storage engines, Raft logs and
//! transports are compiled in.
//!
//! # Where to start
//!
//! Read `table.rs`, then [`parse`] and [`Config`].

mod advertise;
mod audit;
mod autopilot;
pub mod build_info;
mod cluster;
mod compaction;
mod config;
mod diagnostics;
mod error;
mod file;
mod flags;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod gates;
mod help;
mod http;
mod inheritance;
mod invalid;
mod legacy_flags;
mod live;
mod logging;
mod recovery;
mod resources;
pub mod secrets;
mod security;
mod serving;
mod startup_fields;
mod storage;
mod table;
#[cfg(test)]
mod tests;
mod value;
mod warnings;
mod yaml;

pub use self::audit::AuditConfig;
pub use self::config::Config;
pub use advertise::host_name;
pub use autopilot::{
    AutopilotConfig, AutopilotFlagError, BackupConfig, RECIPIENTS_FLAG, RestoreConfig,
};
pub use cluster::{ClusterConfig, ClusterState, format_initial_cluster};
pub use compaction::{AutoCompaction, CompactionSteps};
pub use diagnostics::{DiagnosticsConfig, TracingConfig};
pub use error::{Error, JOURNAL_LOSS_REMEDY, OUTDATED_LOG_REMEDY};
pub use flags::{
    FlagParseError, Invocation, RawSettings, SHADOWED_ENV_VAR_MESSAGE, StartupNotice, parse,
};
pub use help::{help, reference, usage};
pub use http::HttpConfig;
pub use inheritance::{INIT_DEFAULTS, is_inherited, suggest_env_var};
pub use invalid::BadConfig;
pub use live::{SharedSettingError, check_retention};
pub use logging::{LogConfig, LogFormat, LogLevel, LogOutput, Rotation};
pub use recovery::RecoveryConfig;
pub use serving::{AuthConfig, ClientsConfig, MonitoringConfig, PeersConfig};
pub use storage::{
    ComponentsConfig, JournalConfig, KeyspaceConfig, LeaseCheckpoints, RaftConfig, StorageConfig,
};
