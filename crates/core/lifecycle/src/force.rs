//! What `--force-new-cluster` does in a start.
//!
//! A start with the flag stores a random token, and a start without it removes the token. While
//! the token exists, the flag is repeated: it may be left over, or needed again.
//!
//! | the flag | the member |
//! |---|---|
//! | is new, or comes with the token | forces, and replaces the token |
//! | is repeated | starts as usual; a voter forces if no other responds within [`REPEAT_TIMEOUT`] |
//! | is repeated, and [acts once](ForceFlag::acts_once) | starts as usual |
//! | is repeated at another peer URL | refuses if it has other voters; otherwise it forces |
//! | has an ID that an earlier start had | starts as usual |
//! | is missing after an interrupted force | refuses |

#[cfg(test)]
mod tests;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use tracing::warn;
use units::planted;

use crate::fencing::{RestoreScope, TimelineRecord};

/// How long a repeated flag waits for another voter. Members that restart together meet sooner.
pub const REPEAT_TIMEOUT: Duration = Duration::from_secs(10);

/// The stored form of [`LastStart::Unfinished`].
const UNFINISHED: &str = "unfinished";

/// The flags that ask a member to force a new cluster.
#[derive(Clone, Debug, Default)]
pub struct ForceFlag {
    /// Whether a repetition is ignored, as with the autopilot or `--force-new-cluster-on`.
    pub acts_once: bool,
    /// `--force-new-cluster-again`
    pub token: String,
    /// What follows `@` in `--force-new-cluster-on`.
    pub id: Option<String>,
    /// Whether the force counts as interrupted until `etcdd join` has finished its own steps.
    pub has_more_steps: bool,
}

/// What a data directory remembers about the flag.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForceRecord {
    /// What the last start did with it.
    pub last_start: LastStart,
    /// The [IDs](ForceFlag::id) with which the member has started.
    pub used_ids: Vec<String>,
}

/// What the last start did with the flag.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum LastStart {
    /// It did not have the flag.
    #[default]
    WithoutFlag,
    /// It began to force. The data may have lost its peers without having left their timeline.
    Unfinished,
    /// It had the flag, even if that was ignored.
    WithFlag {
        /// The token for `--force-new-cluster-again`.
        token: String,
        /// The peer URLs for which it is valid, separated by commas.
        peer_urls: String,
    },
}

/// What a member knows about forces and restores before it opens its data.
#[derive(Clone, Debug, Default)]
pub struct RecoveryInputs {
    /// `None` if no flag asks this member to force.
    pub flag: Option<ForceFlag>,
    /// What its directory remembers about that flag.
    pub force: ForceRecord,
    /// What its directory remembers about its timeline.
    pub timeline: TimelineRecord,
    /// Whether it has an engine and a log, or the files of etcd.
    pub has_data: bool,
    /// Whether it has a log of etcdd.
    pub has_log: bool,
    /// Its peer URLs, separated by commas.
    pub peer_urls: String,
    /// The peer URLs of the other members in `--initial-cluster`.
    pub initial_peers: Vec<String>,
    /// Where a restore of its cluster can begin.
    pub restore_sites: RestoreScope,
    /// A random number, for a new token.
    pub random: u32,
}

/// When a start forces a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForceTiming {
    /// It does not.
    Never,
    /// Before the member runs, unless it has no data.
    Immediately,
    /// When no other voter has responded within [`REPEAT_TIMEOUT`].
    IfAlone,
}

/// What a start has decided about the flag.
#[derive(Debug)]
pub(crate) struct ForcePlan {
    pub(crate) facts: RecoveryInputs,
    pub(crate) timing: ForceTiming,
    /// What is stored once the member runs.
    pub(crate) next_record: ForceRecord,
    /// Whether the effect that forces has begun, and has not ended.
    pub(crate) is_forcing: bool,
    /// Whether the other machines must be asked before a force.
    pub(crate) has_autopilot: bool,
}

/// Why a member does not start because of the flag.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForceRefusal {
    /// The flag is missing after an interrupted force.
    #[error(
        "--force-new-cluster was interrupted; repeat that command, or move the data directory \
         away, and add this member to the former cluster again"
    )]
    Interrupted,
    /// The flag is repeated at another peer URL. This is the token.
    #[error(
        "--force-new-cluster was already used with this data, at another peer URL; if the member \
         has moved, remove the flag; if this is a copy, add --force-new-cluster-again={0}"
    )]
    OtherPeerUrl(String),
    /// The cluster does not need the force. The text says why, and what later starts do.
    #[error("{0}")]
    ClusterIsAlive(String),
}

impl LastStart {
    /// Reads the stored form.
    #[must_use]
    pub fn parse(text: Option<&str>) -> Self {
        match text.map(|text| (text, text.split_once(' '))) {
            Some((UNFINISHED, _)) => Self::Unfinished,
            Some((_, Some((token, urls)))) => {
                Self::WithFlag { token: token.into(), peer_urls: urls.into() }
            }
            _ => Self::WithoutFlag,
        }
    }

    /// The stored form; `None` if nothing is stored.
    #[must_use]
    pub fn to_text(&self) -> Option<String> {
        match self {
            Self::WithoutFlag => None,
            Self::Unfinished => Some(UNFINISHED.into()),
            Self::WithFlag { token, peer_urls } => Some(format!("{token} {peer_urls}")),
        }
    }
}

impl RecoveryInputs {
    /// Decides when this start forces, and what it stores once the member runs.
    pub(crate) fn decide(
        &self,
        has_autopilot: bool,
    ) -> Result<(ForceTiming, ForceRecord), ForceRefusal> {
        let mut used_ids = self.force.used_ids.clone();
        let id = self.flag.as_ref().and_then(|flag| flag.id.clone());
        let is_replayed = id.as_ref().is_some_and(|id| used_ids.contains(id));
        used_ids.extend(id.filter(|_| !is_replayed));
        let (timing, last_start) = match &self.flag {
            Some(flag) if !is_replayed => self.decide_with_flag(flag, has_autopilot)?,
            _ if self.force.last_start == LastStart::Unfinished && self.has_data => {
                return Err(ForceRefusal::Interrupted);
            }
            // The token stays as long as the flag does, so that a new ID alone does not force.
            Some(_) => {
                warn!("ignoring --force-new-cluster-on, because an earlier start had the same ID");
                (ForceTiming::Never, self.new_token())
            }
            None => (ForceTiming::Never, LastStart::WithoutFlag),
        };
        Ok((timing, ForceRecord { last_start, used_ids }))
    }

    fn decide_with_flag(
        &self,
        flag: &ForceFlag,
        has_autopilot: bool,
    ) -> Result<(ForceTiming, LastStart), ForceRefusal> {
        if flag.has_more_steps {
            return Ok((ForceTiming::Immediately, LastStart::Unfinished));
        }
        // Without the autopilot, an empty member bootstraps or joins by its flags, as in etcd.
        if !self.has_data && has_autopilot && !planted!(EmptyMemberForced) {
            warn!("ignoring --force-new-cluster, because this member has no data");
            return Ok((ForceTiming::Never, self.new_token()));
        }
        let last_start = &self.force.last_start;
        let (token, peer_urls) = match last_start {
            LastStart::WithFlag { token, peer_urls }
                if self.has_data && *token != flag.token && !planted!(ForceRepeated) =>
            {
                (token, peer_urls)
            }
            _ => return Ok((ForceTiming::Immediately, self.new_token())),
        };
        // A copy must leave its timeline, and a member that has moved must not remove the others.
        if *peer_urls != self.peer_urls {
            return if self.timeline.voters.is_empty() {
                Ok((ForceTiming::Immediately, self.new_token()))
            } else {
                Err(ForceRefusal::OtherPeerUrl(token.clone()))
            };
        }
        let override_flag = format!("--force-new-cluster-again={token}");
        if flag.acts_once {
            warn!(
                "override" = override_flag,
                "ignoring --force-new-cluster, because the previous start had it too; remove the \
                 flag, or add the override to remove all other members"
            );
            return Ok((ForceTiming::Never, last_start.clone()));
        }
        warn!(
            "override" = override_flag,
            "the previous start had --force-new-cluster too, so it acts only if this member has \
             other voters, and none responds within {} seconds; remove the flag, or add the \
             override to remove all other members at once",
            REPEAT_TIMEOUT.as_secs()
        );
        Ok((ForceTiming::IfAlone, last_start.clone()))
    }

    fn new_token(&self) -> LastStart {
        // The letter keeps YAML from reading the token as a number.
        LastStart::WithFlag {
            token: format!("t{:x}", self.random),
            peer_urls: self.peer_urls.clone(),
        }
    }
}

/// Whether `etcdd init` or `etcdd join` ignores the flag. A container repeats that command at each
/// restart, so it acts once, unless it was interrupted.
#[must_use]
pub fn is_command_repeated(previous_had_flag: bool, record: &ForceRecord) -> bool {
    previous_had_flag && record.last_start == LastStart::WithoutFlag
}
