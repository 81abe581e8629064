//! Validates the flags for `--consensus=journal`, and creates its consensus implementation.
//!
//! In this mode the journal orders and stores the entries instead of Raft.

use ::consensus::{Consensus, Start};
use units::{ClusterId, Time};

use crate::Config;

/// The value of `--consensus` for this mode. The mode is not a
/// [`ConsensusPart`](super::ConsensusPart), because it also needs a journal and the cluster ID.
const NAME: &str = "journal";

/// Creates the consensus state machine.
pub(super) type JournalConsensusFactory =
    fn(Time, ::consensus::Config, Start, ClusterId) -> Box<dyn Consensus>;

#[cfg(feature = "consensus-journal")]
const FACTORY: Option<JournalConsensusFactory> = Some(|now, config, start, cluster| {
    Box::new(consensus_journal::JournalConsensus::new(now, config, start, cluster))
});

#[cfg(not(feature = "consensus-journal"))]
const FACTORY: Option<JournalConsensusFactory> = None;

/// An invalid combination of the journal flags and other flags.
#[derive(Debug, thiserror::Error)]
pub(super) enum JournalFlagError {
    #[error("--journal and its flags need --consensus=journal")]
    ConsensusIsNotJournal,
    #[error("--consensus=journal is not compiled in: build with the feature journal-postgres")]
    NotCompiledIn,
    #[error("--consensus=journal needs --journal, the journal's URL")]
    MissingUrl,
    #[error("--journal-checkpoint-bytes must be >0")]
    ZeroCheckpointBytes,
    #[error("{flag} cannot be used with --consensus=journal: {reason}")]
    Conflict { flag: String, reason: String },
}

/// Returns the factory if the configuration uses a journal, and `None` if it does not. Fails if the
/// flags are inconsistent.
pub(super) fn choose(config: &Config) -> Result<Option<JournalConsensusFactory>, JournalFlagError> {
    let journal =
        match (config.components.consensus.as_deref() == Some(NAME), &config.storage.journal) {
            (false, None) => return Ok(None),
            (false, Some(_)) => {
                return Err(JournalFlagError::ConsensusIsNotJournal);
            }
            (true, journal) => journal.as_ref().filter(|journal| !journal.location.url.is_empty()),
        };
    let factory = FACTORY.ok_or(JournalFlagError::NotCompiledIn)?;
    let journal = journal.ok_or(JournalFlagError::MissingUrl)?;
    if journal.checkpoint_bytes_min == 0 {
        return Err(JournalFlagError::ZeroCheckpointBytes);
    }
    match conflicting_flag(config) {
        Some((flag, reason)) => {
            Err(JournalFlagError::Conflict { flag: flag.to_string(), reason: reason.to_string() })
        }
        None => Ok(Some(factory)),
    }
}

/// Returns a flag that is set but only applies to Raft, and the reason why it does not apply to a
/// journal.
fn conflicting_flag(config: &Config) -> Option<(&'static str, &'static str)> {
    const SELF_REGISTRATION: &str = "members find each other through the journal";
    const NO_LOG: &str = "the journal is the log";
    let cluster = &config.cluster;
    let has_log = config.components.raft_log.as_deref().is_some_and(|log| log != "memory");
    [
        (
            config.cluster.initial_members.len() > 1,
            "--initial-cluster with several members",
            SELF_REGISTRATION,
        ),
        (cluster.discovery_srv.is_some(), "--discovery-srv", SELF_REGISTRATION),
        (!cluster.discovery_token.is_empty(), "--discovery-endpoints", SELF_REGISTRATION),
        (config.recovery.force_new, "--force-new-cluster", "a single member needs no quorum"),
        (cluster.auto_promote_learners, "--auto-promote-learners", "there are no learners"),
        (config.storage.wal_dir.is_some(), "--wal-dir", NO_LOG),
        (has_log, "--raft-log", NO_LOG),
    ]
    .into_iter()
    .find_map(|(is_set, flag, reason)| is_set.then_some((flag, reason)))
}
