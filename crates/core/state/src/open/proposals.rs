//! What a member of an open cluster may propose, and how it encodes that for etcd.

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

/// The end of every message of [`Forbidden`].
const REMEDY: &str = "the cluster is open for etcd: run `etcdctl migrate finish` when all members \
    run etcdd";

/// Why an open cluster refuses a request before it is proposed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Forbidden {
    /// The request activates an alarm of an unknown type beside etcd 3.4 or 3.5.
    #[error("this alarm cannot be activated, because etcd does not know its type; {}", REMEDY)]
    AlarmType,
    /// The request enables authentication beside etcd 3.4.
    #[error("authentication cannot be enabled, because etcd 3.4 checks it differently; {}", REMEDY)]
    Authentication,
    /// The request sets the cluster's version or level.
    #[error("the cluster's version cannot be set, because etcd decides it; {}", REMEDY)]
    ClusterVersion,
    /// The request is about a downgrade.
    #[error("a downgrade is not possible, because etcdd keeps the cluster's version; {}", REMEDY)]
    Downgrade,
    /// The request updates the peer URLs of a learner.
    #[error("a learner cannot be updated, because etcd may then list it as a voter; {}", REMEDY)]
    LearnerUpdate,
    /// The request sets a password beside etcd 3.4.
    #[error("a password cannot be set, because etcd 3.4 ignores its hash; {}", REMEDY)]
    Password,
    /// The request has a peer URL that would stop etcd.
    #[error("the peer URL {url} cannot be used, because etcd cannot parse it; {}", REMEDY)]
    PeerUrl {
        /// The URL.
        url: String,
    },
    /// The request belongs to the v2 API.
    #[error("the v2 API is not available, because etcd would not apply its writes; {}", REMEDY)]
    V2Api,
    /// The request changes a quota of a prefix, or the limits of a user.
    #[error("quotas and limits cannot be set, because etcd does not enforce them; {}", REMEDY)]
    Limits,
    /// The request changes the registry of the autopilot.
    #[error("the autopilot is not available, because etcd does not store its state; {}", REMEDY)]
    Registry,
}

impl Published {
    /// Why this member must not propose the command; `None` if it may, as always in a closed
    /// cluster. This does not read the engine.
    #[must_use]
    pub fn forbids(&self, command: &Command) -> Option<Forbidden> {
        let open_version = self.open_version?;
        let oldest = Version::etcd(4);
        let has_etcd_3_4 = open_version == oldest || self.cluster_version == Some(oldest);
        match CommandOp::of(command) {
            CommandOp::V2(_) => {
                v2_sync_time_ns(command, open_version).is_none().then_some(Forbidden::V2Api)
            }
            CommandOp::ChangeLimits(_) => Some(Forbidden::Limits),
            CommandOp::RecordBackup(_) | CommandOp::SetRegistry(_) => Some(Forbidden::Registry),
            CommandOp::SetDowngrade(_) | CommandOp::TestDowngrade(_) => Some(Forbidden::Downgrade),
            CommandOp::SetVersion(set) => {
                // The version follows the members that run etcd, from the founding on.
                let is_upgrade = |version| self.cluster_version < Some(version);
                (!set.ver.parse().is_ok_and(is_upgrade)).then_some(Forbidden::ClusterVersion)
            }
            CommandOp::ChangeUsers(UserChange::Enable) if has_etcd_3_4 => {
                Some(Forbidden::Authentication)
            }
            CommandOp::ChangeUsers(change) if has_etcd_3_4 => {
                change.password().map(|_| Forbidden::Password)
            }
            CommandOp::Alarm(request) if open_version < Version::etcd(6) => {
                activates_unknown_alarm(request, has_etcd_3_4).then_some(Forbidden::AlarmType)
            }
            _ => None,
        }
    }

    /// Like [`forbids`](Self::forbids), for a membership change.
    #[must_use]
    pub fn forbids_change(&self, change: &MemberChange) -> Option<Forbidden> {
        let version = self.open_version?;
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
        let Some(version) = self.open_version else { return encode(command) };
        let id = command.header.as_ref().map_or(command.id, |header| header.id);
        if let Some(time_ns) = v2_sync_time_ns(command, version) {
            return V2Request::sync(id, time_ns).encode_to_vec().into();
        }
        // The cluster's version would not do: a new member replays old ones, and this request stops
        // etcd 3.7.
        if version == Version::etcd(4)
            && let CommandOp::SetAttributes(set) = CommandOp::of(command)
        {
            return V2Request::set_attributes(id, set).encode_to_vec().into();
        }
        // etcd 3.4 stops at the command of later versions.
        if let CommandOp::SetVersion(set) = CommandOp::of(command)
            && set.ver.parse().ok() == Some(Version::etcd(4))
        {
            return V2Request::set_version(id, set).encode_to_vec().into();
        }
        let is_revocation = matches!(CommandOp::of(command), CommandOp::Revoke(_));
        let header = match &command.header {
            // etcd stops at a command without a header.
            None => RequestHeader::default(),
            // The expiry of a lease has no revision of users and roles, which etcd 3.5 may refuse.
            Some(header) if is_revocation && is_lease_expiry(header) => {
                RequestHeader { auth_revision: u64::MAX, ..header.clone() }
            }
            Some(_) => return command.encode_to_vec().into(),
        };
        Command { header: Some(header), ..command.clone() }.encode_to_vec().into()
    }

    /// Whether a normal entry that a peer has forwarded may enter the log. It must not take a
    /// member out of service.
    #[must_use]
    pub fn admits_proposal(&self, data: &Bytes) -> bool {
        match (decode(data.clone()), self.open_version) {
            (decoded, None) => decoded.is_ok(),
            (Ok(command), Some(_)) => {
                // The proposer of a marked command does not know yet that the cluster is open.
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

/// The time of a command that removes expired nodes of the v2 API, if etcd of this version has such
/// a request. Only the leader proposes it, so a leader that runs etcdd must do so.
fn v2_sync_time_ns(command: &Command, version: Version) -> Option<i64> {
    let request = v2_request(command)?;
    (request.method() == Method::Sync && version < FIRST_WITHOUT_V2).then_some(request.time_ns)
}

/// Such an alarm stops etcd 3.5. etcd 3.4 also stores one without a type, which the others ignore.
fn activates_unknown_alarm(request: &AlarmRequest, has_etcd_3_4: bool) -> bool {
    request.action == i32::from(AlarmAction::Activate)
        && AlarmType::try_from(request.alarm)
            .map_or(true, |kind| has_etcd_3_4 && kind == AlarmType::None)
}

fn is_lease_expiry(header: &RequestHeader) -> bool {
    header.username == auth::ROOT && header.auth_revision == 0
}
