//! Shared code for tests that run members in one process.

mod mock_transport;

use std::path::PathBuf;
use std::time::Duration;

use consensus::Limits;
use node::TrimPolicy;
use state::{LeaseConfig, Version};
use units::NodeId;

use crate::{Config, Inline};

pub use mock_transport::MockTransportState;

/// The heartbeat interval. It is short, so that a lost leader is replaced quickly.
pub const HEARTBEAT: Duration = Duration::from_millis(50);

/// The election timeout. It is short for the same reason as [`HEARTBEAT`].
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

/// The interval between engine syncs. It is short, so that logs are trimmed while a test runs.
pub const SYNC_EVERY: Duration = Duration::from_millis(20);

/// Returns a member configuration with limits that are small enough for a test to reach. `spool` is
/// the directory for received snapshots.
#[must_use]
pub fn config(id: NodeId, spool: PathBuf) -> Config {
    Config {
        name: format!("member-{id}"),
        client_urls: vec![format!("client://{id}")],
        version: Version { major: 3, minor: 7, patch: 1 },
        consensus: consensus::Config {
            heartbeat: HEARTBEAT,
            election_timeout: ELECTION_TIMEOUT,
            limits: Limits {
                inflight_bytes_max: 64 << 20,
                uncommitted_bytes_max: 64 << 20,
                cached_bytes_max: 1 << 20,
                ..consensus::suite::LIMITS
            },
            seed: 0,
            ..consensus::suite::config(id)
        },
        state: state::Config {
            node: id,
            lease: LeaseConfig {
                ttl_min_s: 1,
                election_timeout: ELECTION_TIMEOUT,
                retry: Duration::from_secs(1),
                checkpoint_every: None,
            },
            quota_bytes: None,
            learners_max: 1,
            store_checkpoints: false,
            retention: None,
            level: state::Level::NEWEST,
        },
        watch: watch::Config {
            ring_bytes_max: 100_000,
            progress_every: Duration::from_secs(600),
            seed: 0,
        },
        trim: TrimPolicy {
            kept_entries_max: 50,
            kept_bytes_max: 1 << 20,
            step_entries: 20,
            step_bytes: 1 << 20,
        },
        request_timeout: Duration::from_secs(7),
        request_bytes_max: 1_500_000,
        token_ttl: Duration::from_secs(300),
        compaction_versions_max: None,
        compaction_rest: None,
        slow_apply: Duration::from_millis(100),
        hasten_first_election: true,
        strict_changes: true,
        members_max: None,
        sync_every: SYNC_EVERY,
        spool,
        snapshot_bytes_max: 100 << 20,
        reads_max: 4,
        inline: Inline { apply: true, write_log: true },
        urgent_revocations: false,
        renewals_wait: false,
        force_new_cluster: false,
        revision_raise: None,
        scratch: None,
        auto_repair: false,
        catch_up_bytes_max: 0,
        upkeep_slowdown: scheduler::DEFAULT_SLOWDOWN,
        distrusts_peers: false,
        checks: crate::Checks::default(),
    }
}
