//! Restricts what a member of a mixed cluster may propose, and encodes its proposals so that the
//! etcd members can apply them.

use alloc::string::String;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType, RequestHeader};
use v2store::Method;

use super::rules::incompatibility;
use super::transitions::can_etcd_parse;
use super::v2::FIRST_WITHOUT_V2;
use crate::Command;
use crate::codec::entry::{decode, encode, has_level_marker, target_level};
use crate::codec::etcd_v2::{V2Effect, V2Request};
use crate::codec::operation::{CommandOp, v2_request};
use crate::codec::undecodable::UndecodableCommand;
use crate::codec::users::UserChange;
use crate::level::{Level, Version};
use crate::published::Published;
use crate::records::members::MemberChange;

/// The suffix of every [`Forbidden`] message.
const REMEDY: &str = "the cluster is mixed: run `etcdctl migrate finish` when all members \
    run etcdd";

/// Why a member of a mixed cluster rejects a request instead of proposing it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Forbidden {
    /// The request activates an alarm of an unknown type, and etcd 3.4 or 3.5 may be a member.
    #[error("this alarm cannot be activated, because etcd does not know its type; {}", REMEDY)]
    AlarmType,
    /// The request enables authentication, and etcd 3.4 may be a member.
    #[error("authentication cannot be enabled, because etcd 3.4 checks it differently; {}", REMEDY)]
    Authentication,
    /// The request sets the cluster version or the command level.
    #[error("the cluster's version cannot be set, because etcd decides it; {}", REMEDY)]
    ClusterVersion,
    /// The request enables, cancels or tests a downgrade.
    #[error("a downgrade is not possible, because etcdd keeps the cluster's version; {}", REMEDY)]
    Downgrade,
    /// The request updates the peer URLs of a learner.
    #[error("a learner cannot be updated, because etcd may then list it as a voter; {}", REMEDY)]
    LearnerUpdate,
    /// The request sets a password, and etcd 3.4 may be a member.
    #[error("a password cannot be set, because etcd 3.4 ignores its hash; {}", REMEDY)]
    Password,
    /// The request has a peer URL that would crash etcd.
    #[error("the peer URL {url} cannot be used, because etcd cannot parse it; {}", REMEDY)]
    PeerUrl {
        /// The URL.
        url: String,
    },
    /// The request belongs to the v2 API.
    #[error("the v2 API is not available, because etcd would not apply its writes; {}", REMEDY)]
    V2Api,
    /// The request changes a prefix quota or a per-user rate limit.
    #[error("quotas and limits cannot be set, because etcd does not enforce them; {}", REMEDY)]
    Limits,
    /// The request changes the registry.
    #[error("the autopilot is not available, because etcd does not store its state; {}", REMEDY)]
    Registry,
}

impl Published {
    /// Returns the reason why this member must not propose the command, or `None` if it may. An
    /// etcdd-only cluster forbids nothing. This does not read the engine.
    #[must_use]
    pub fn forbids(&self, command: &Command) -> Option<Forbidden> {
        let mixed_version = self.mixed_version?;
        let etcd_3_4 = Version::etcd(4);
        let has_etcd_3_4 = mixed_version == etcd_3_4 || self.cluster_version == Some(etcd_3_4);
        match CommandOp::of(command) {
            CommandOp::V2(_) => {
                v2_sync_time_ns(command, mixed_version).is_none().then_some(Forbidden::V2Api)
            }
            CommandOp::ChangeLimits(_) => Some(Forbidden::Limits),
            CommandOp::RecordBackup(_) | CommandOp::SetRegistry(_) => Some(Forbidden::Registry),
            CommandOp::SetDowngrade(_) | CommandOp::TestDowngrade(_) => Some(Forbidden::Downgrade),
            CommandOp::SetVersion(set) => {
                // From bootstrap on, the cluster version follows that of the etcd members. So this
                // member may only raise it.
                let is_upgrade = |version| self.cluster_version < Some(version);
                (!set.ver.parse().is_ok_and(is_upgrade)).then_some(Forbidden::ClusterVersion)
            }
            CommandOp::ChangeUsers(UserChange::Enable) if has_etcd_3_4 => {
                Some(Forbidden::Authentication)
            }
            CommandOp::ChangeUsers(change) if has_etcd_3_4 => {
                change.password().map(|_| Forbidden::Password)
            }
            CommandOp::Alarm(request) if mixed_version < Version::etcd(6) => {
                activates_unknown_alarm(request, has_etcd_3_4).then_some(Forbidden::AlarmType)
            }
            _ => None,
        }
    }

    /// Like [`forbids`](Self::forbids), for a membership change.
    #[must_use]
    pub fn forbids_change(&self, change: &MemberChange) -> Option<Forbidden> {
        let version = self.mixed_version?;
        let urls = match change {
            MemberChange::Add(member) => &member.peer_urls,
            MemberChange::Update { id, peer_urls } => {
                if self.members.current.get(id).is_some_and(|member| member.is_learner) {
                    return Some(Forbidden::LearnerUpdate);
                }
                peer_urls
            }
            MemberChange::Promote { .. } | MemberChange::Remove { .. } => return None,
        };
        let url = urls.iter().find(|url| !can_etcd_parse(url, version))?;
        Some(Forbidden::PeerUrl { url: url.clone() })
    }

    /// Encodes a command for a log entry, so that all members of this cluster can apply it.
    #[must_use]
    pub fn encode(&self, command: &Command) -> Bytes {
        let Some(version) = self.mixed_version else { return encode(command) };
        let id = command.header.as_ref().map_or(command.id, |header| header.id);
        if let Some(time_ns) = v2_sync_time_ns(command, version) {
            return V2Request::sync(id, time_ns).encode_to_vec().into();
        }
        // Check `mixed_version`, not the cluster version. A new member sees old cluster versions
        // while it replays the log, and this v2 request would crash etcd 3.7.
        if version == Version::etcd(4)
            && let CommandOp::SetAttributes(set) = CommandOp::of(command)
        {
            return V2Request::set_attributes(id, set).encode_to_vec().into();
        }
        // etcd 3.4 crashes on the command with which later versions set the cluster version.
        if let CommandOp::SetVersion(set) = CommandOp::of(command)
            && set.ver.parse().ok() == Some(Version::etcd(4))
        {
            return V2Request::set_version(id, set).encode_to_vec().into();
        }
        let is_revocation = matches!(CommandOp::of(command), CommandOp::Revoke(_));
        let header = match &command.header {
            // etcd crashes on a command without a header.
            None => RequestHeader::default(),
            // The revocation of an expired lease has no auth revision, so etcd 3.5 may refuse it.
            Some(header) if is_revocation && is_lease_expiry(header) => {
                RequestHeader { auth_revision: u64::MAX, ..header.clone() }
            }
            Some(_) => return command.encode_to_vec().into(),
        };
        Command { header: Some(header), ..command.clone() }.encode_to_vec().into()
    }

    /// Returns whether a normal entry that a peer has forwarded may be appended to the log. An
    /// entry is rejected if etcdd could not apply it as etcd does, because that would take the
    /// member out of service.
    #[must_use]
    pub fn admits_proposal(&self, data: &Bytes) -> bool {
        match (decode(data.clone()), self.mixed_version) {
            (decoded, None) => decoded.is_ok(),
            (Ok(command), Some(_)) => {
                // A command with a level marker comes from a member that has not yet seen that the
                // cluster is mixed.
                let is_outdated = has_level_marker(data) && self.forbids(&command).is_some();
                !is_outdated
                    && !matches!(CommandOp::of(&command), CommandOp::V2(_))
                    && target_level(&command) == Level::FIRST
                    && incompatibility(&command, self.cluster_version).is_none()
            }
            (Err(_), Some(version)) => {
                match V2Request::read(data).map(|request| request.effect()) {
                    Some(Ok(V2Effect::Write(..))) => version < FIRST_WITHOUT_V2,
                    Some(Ok(V2Effect::Command(_) | V2Effect::Read)) => true,
                    Some(Err(_)) => false,
                    None => UndecodableCommand::read(data)
                        .is_some_and(|command| command.incompatibility(&self.auth).is_none()),
                }
            }
        }
    }
}

/// If the command removes expired v2 nodes, and etcd of this version has the equivalent `SYNC`
/// request, returns the time up to which nodes expire. Only the leader proposes `SYNC`, so an etcdd
/// leader must propose it on behalf of the etcd members.
fn v2_sync_time_ns(command: &Command, version: Version) -> Option<i64> {
    let request = v2_request(command)?;
    (request.method() == Method::Sync && version < FIRST_WITHOUT_V2).then_some(request.time_ns)
}

/// Returns whether the request activates an alarm of an unknown type, which crashes etcd 3.5. With
/// etcd 3.4, an alarm without a type counts too, because 3.4 stores it and other versions ignore
/// it.
fn activates_unknown_alarm(request: &AlarmRequest, has_etcd_3_4: bool) -> bool {
    request.action == i32::from(AlarmAction::Activate)
        && AlarmType::try_from(request.alarm)
            .map_or(true, |kind| has_etcd_3_4 && kind == AlarmType::None)
}

fn is_lease_expiry(header: &RequestHeader) -> bool {
    header.username == auth::ROOT && header.auth_revision == 0
}
