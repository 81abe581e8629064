//! Decides whether `--force-new-cluster` takes effect, so that a leftover flag does not destroy a
//! working cluster.
//!
//! To *force* is to remove all other members, and start a new timeline.
//!
//! A start with the flag stores a random token, and a start without it removes the token. While the
//! token exists, the flag counts as *repeated*: it may be a leftover, or it may be needed again. An
//! operator confirms a repeated flag by passing the token to `--force-new-cluster-again`.
//!
//! - If the flag is new, or comes with the token, the member forces and replaces the token.
//! - If the flag is repeated, the member starts normally. One of two voters then forces if the
//!   other does not respond within [`REPEATED_FLAG_TIMEOUT`]. That loses nothing, because each of
//!   two voters has every acknowledged write.
//! - If the flag is repeated and is [one-shot](ForceFlag::is_one_shot), the member starts normally.
//! - If the flag is repeated and the member's peer URL has changed, the member forces if there are
//!   no other voters. Otherwise it refuses to start.
//! - If `--force-new-cluster-on=NAME@ID` has an ID that an earlier start has used, the member
//!   starts normally.
//! - If the flag is missing after an interrupted forced start, the member refuses to start.

#[cfg(test)]
mod tests;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use tracing::warn;
use units::injected_bug;

use crate::fencing::{RestoreScope, TimelineRecord};

/// How long a member with a repeated flag waits for another voter. Members that restart together
/// connect sooner than that.
pub const REPEATED_FLAG_TIMEOUT: Duration = Duration::from_secs(10);

/// The stored form of [`LastStart::Unfinished`].
const UNFINISHED: &str = "unfinished";

/// The flags that ask a member to force a new cluster.
#[derive(Clone, Debug, Default)]
pub struct ForceFlag {
    /// Whether the flag takes effect only once, so that a repeated flag is always ignored. This is
    /// the case with `--autopilot` and with `--force-new-cluster-on`.
    pub is_one_shot: bool,
    /// The value of `--force-new-cluster-again`.
    pub token: String,
    /// The ID in `--force-new-cluster-on=NAME@ID`.
    pub id: Option<String>,
    /// Whether this start is one step of `etcdd join --force-new-cluster`. It then counts as
    /// interrupted until that command has finished its remaining steps.
    pub is_part_of_join: bool,
    /// Whether only that command may force, because the member has a machine directory.
    pub needs_join: bool,
}

/// The data directory's record of how earlier starts used the flag.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForceRecord {
    /// How the last start used the flag.
    pub last_start: LastStart,
    /// The [IDs](ForceFlag::id) that earlier starts have used.
    pub used_ids: Vec<String>,
}

/// How the last start used the flag.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum LastStart {
    /// The last start did not have the flag.
    #[default]
    WithoutFlag,
    /// The last start began to force, but did not finish. The other members may have been removed
    /// without a new timeline having started.
    Unfinished,
    /// The last start had the flag, even if it was ignored.
    WithFlag {
        /// The token for `--force-new-cluster-again`.
        token: String,
        /// The peer URLs for which the token is valid, separated by commas.
        peer_urls: String,
    },
}

/// The inputs for deciding whether a member forces, or is fenced. They are read before the member
/// opens its data.
#[derive(Clone, Debug, Default)]
pub struct RecoveryInputs {
    /// `None` if no flag asks this member to force.
    pub flag: Option<ForceFlag>,
    /// The stored record of earlier forced starts.
    pub force: ForceRecord,
    /// The stored record of the member's timeline.
    pub timeline: TimelineRecord,
    /// Whether the member has both an engine and a log, or an etcd data directory.
    pub has_data: bool,
    /// Whether the member has a Raft log in etcdd's format.
    pub has_log: bool,
    /// The member's peer URLs, separated by commas.
    pub peer_urls: String,
    /// The peer URLs of the other members in `--initial-cluster`.
    pub initial_peers: Vec<String>,
    /// The members whose peer URLs a restore must use to count as a replacement for the cluster.
    pub restore_scope: RestoreScope,
    /// A random number, for a new token.
    pub random: u32,
}

/// When a start forces a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForceTiming {
    /// Never.
    Never,
    /// Before the member runs, unless it has no data.
    Immediately,
    /// If there is exactly one other voter, and it does not respond within
    /// [`REPEATED_FLAG_TIMEOUT`].
    IfAlone,
}

/// A start's decision about the flag, and its progress.
#[derive(Debug)]
pub(crate) struct ForcePlan {
    pub(crate) inputs: RecoveryInputs,
    pub(crate) timing: ForceTiming,
    /// The record to store once the member runs.
    pub(crate) next_record: ForceRecord,
    /// Whether the effect that forces is in progress.
    pub(crate) is_forcing: bool,
    /// Whether `--autopilot` is set, so that the other machines must be checked for a quorum before
    /// forcing.
    pub(crate) has_autopilot: bool,
}

/// Why a member refuses to start because of the flag.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForceRefusal {
    /// The flag is missing after an interrupted forced start.
    #[error(
        "--force-new-cluster was interrupted; repeat that command, or move the data directory \
         away, and add this member to the former cluster again"
    )]
    Interrupted,
    /// The flag is repeated at another peer URL. The value is the token that overrides this
    /// refusal.
    #[error(
        "--force-new-cluster was already used with this data, at another peer URL; if the member \
         has moved, remove the flag; if this is a copy, add --force-new-cluster-again={0}"
    )]
    OtherPeerUrl(String),
    /// Only `etcdd join` records that the other machines may return. Otherwise the autopilot takes
    /// them for removed by an operator, and revokes them.
    #[error(
        "on a machine from `etcdd init`, remove the force flag from etcdd.conf, and run `etcdd \
         join -- --force-new-cluster`"
    )]
    NeedsJoin,
    /// The cluster is still working, so it must not be forced. The text says where it is running,
    /// and how later starts treat the flag.
    #[error("{0}")]
    ClusterIsAlive(String),
}

impl LastStart {
    /// Parses the stored form.
    #[must_use]
    pub fn parse(text: Option<&str>) -> Self {
        match text.map(|text| (text, text.split_once(' '))) {
            Some((UNFINISHED, _)) => Self::Unfinished,
            Some((_, Some((token, urls)))) => {
                Self::WithFlag { token: token.into(), peer_urls: urls.into() }
            }
            // The file is damaged, but only a start with the flag creates it.
            Some(_) => Self::WithFlag { token: "damaged".into(), peer_urls: String::new() },
            None => Self::WithoutFlag,
        }
    }

    /// Returns the stored form, or `None` if there is nothing to store.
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
        let is_id_used = id.as_ref().is_some_and(|id| used_ids.contains(id));
        used_ids.extend(id.filter(|_| !is_id_used));
        let (timing, last_start) = match &self.flag {
            Some(flag) if !is_id_used => self.decide_with_flag(flag, has_autopilot)?,
            _ if self.force.last_start == LastStart::Unfinished && self.has_data => {
                return Err(ForceRefusal::Interrupted);
            }
            // Store a token even though the flag is ignored. The flag then still counts as repeated
            // at the next start, so that changing only its ID does not force.
            Some(_) => {
                warn!("ignoring --force-new-cluster-on, because an earlier start had the same ID");
                (ForceTiming::Never, self.new_token())
            }
            None => (ForceTiming::Never, LastStart::WithoutFlag),
        };
        let needs_join = |flag: &ForceFlag| flag.needs_join && !flag.is_part_of_join;
        if timing == ForceTiming::Immediately && self.flag.as_ref().is_some_and(needs_join) {
            return Err(ForceRefusal::NeedsJoin);
        }
        Ok((timing, ForceRecord { last_start, used_ids }))
    }

    fn decide_with_flag(
        &self,
        flag: &ForceFlag,
        has_autopilot: bool,
    ) -> Result<(ForceTiming, LastStart), ForceRefusal> {
        if flag.is_part_of_join {
            return Ok((ForceTiming::Immediately, LastStart::Unfinished));
        }
        // Without the autopilot, an empty member bootstraps or joins according to its flags, as in
        // etcd.
        if !self.has_data && has_autopilot && !injected_bug!(EmptyMemberForced) {
            warn!("ignoring --force-new-cluster, because this member has no data");
            return Ok((ForceTiming::Never, self.new_token()));
        }
        let last_start = &self.force.last_start;
        let (token, peer_urls) = match last_start {
            LastStart::WithFlag { token, peer_urls }
                if self.has_data && *token != flag.token && !injected_bug!(ForceRepeated) =>
            {
                (token, peer_urls)
            }
            _ => return Ok((ForceTiming::Immediately, self.new_token())),
        };
        // The peer URL has changed, so the data was either copied or moved. A copy must start its
        // own timeline, but a moved member must not remove its peers. Forcing is right in both
        // cases only if there are no other voters. Without a timeline, none are recorded.
        if *peer_urls != self.peer_urls {
            return if self.timeline.voters.is_empty() && !self.timeline.timeline.is_unknown() {
                Ok((ForceTiming::Immediately, self.new_token()))
            } else {
                Err(ForceRefusal::OtherPeerUrl(token.clone()))
            };
        }
        let override_flag = format!("--force-new-cluster-again={token}");
        if flag.is_one_shot {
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
             exactly one other voter, which does not respond within {} seconds; remove the flag, \
             or add the override to remove all other members at once",
            REPEATED_FLAG_TIMEOUT.as_secs()
        );
        Ok((ForceTiming::IfAlone, last_start.clone()))
    }

    fn new_token(&self) -> LastStart {
        // The leading letter keeps YAML from parsing the token as a number.
        LastStart::WithFlag {
            token: format!("t{:x}", self.random),
            peer_urls: self.peer_urls.clone(),
        }
    }
}

/// Returns whether `etcdd init` or `etcdd join` must ignore the flag, because the previous run of
/// that command had it too. A container reruns the command at each restart, so the flag takes
/// effect only once, unless the forced start was interrupted.
#[must_use]
pub fn is_command_repeated(previous_had_flag: bool, record: &ForceRecord) -> bool {
    previous_had_flag && record.last_start == LastStart::WithoutFlag
}
