//! Switches between a mixed and an etcdd-only cluster. This implements `etcdctl migrate finish`,
//! which makes a cluster etcdd-only, and `etcdctl migrate reopen`, which makes it mixed again. A
//! mixed cluster is always at the first command [`Level`].
//!
//! The proposer first queries whether each member runs etcd or etcdd. The command therefore carries
//! a digest of the member IDs, and is refused if the membership has changed since. For etcd, the
//! command is a no-op.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use auth::Auth;
use backend::{Backend, Batch, Fault, View};
use proto::autopilotpb::Registry;
use proto::etcdserverpb::AlarmType;
use units::Position;

use super::v2;
use crate::Command;
use crate::apply::context::ApplyContext;
use crate::codec::operation::{ClusterTransition, MembersDigest, OwnCommand};
use crate::level::{CommonVersion, Level, Version};
use crate::outcome::Outcome;
use crate::permit::LeaseWriterCache;
use crate::published::Published;
use crate::records::alarm::Alarms;
use crate::records::limits::Limits;
use crate::records::members::{Members, learner_limit};
use crate::records::registry;
use crate::refusal::Refusal;
use crate::tables::{
    AUTH, AUTH_REVISION, BACKUPS, CLUSTER, MIXED_VERSION, ORIGIN, REGISTRY, damaged,
    is_first_auth_revision, read_position,
};

/// The oldest etcd that can be a member.
const OLDEST_ETCD: Version = Version::etcd(4);

/// The newest etcd that can be a member. This is also the cluster version once the migration is
/// finished.
const NEWEST_ETCD: Version = Version::etcd(7);

impl ClusterTransition {
    /// Returns the command for this transition, which takes effect only with these members.
    #[must_use]
    pub fn command(self, members: &Members) -> Command {
        OwnCommand::Transition(self, MembersDigest::of(members.current.keys())).into()
    }
}

/// Durably marks a new member's engine as belonging to a mixed cluster. An engine that has already
/// applied an entry is left unchanged.
///
/// # Errors
///
/// Fails if the storage engine does.
pub fn seed(backend: &dyn Backend, version: Version) -> Result<(), Fault> {
    if read_position(&*backend.view())?.0 != Position::default() {
        return Ok(());
    }
    let mut batch = Batch::new();
    batch.put(CLUSTER, MIXED_VERSION, format!("{}", version.without_patch()).into_bytes());
    backend.write(batch)?;
    backend.sync()
}

/// Stores the cluster's [origin](Published::origin), the etcd version that it migrated from, in an
/// engine that is being converted from etcd's files.
///
/// # Errors
///
/// Fails if the storage engine does.
pub fn seed_origin(backend: &dyn Backend, version: Version) -> Result<(), Fault> {
    let mut batch = Batch::new();
    batch.put(CLUSTER, ORIGIN, format!("{}", version.without_patch()).into_bytes());
    backend.write(batch)
}

impl Published {
    /// Returns the etcd version from which this etcdd-only cluster migrated, or `None` if that is
    /// unknown.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does.
    pub fn origin(&self) -> Result<Option<Version>, Fault> {
        let Some(text) = self.snapshot.view().get(CLUSTER, ORIGIN)? else { return Ok(None) };
        let version = str::from_utf8(&text).ok().and_then(|text| text.parse().ok());
        version.map(Some).ok_or_else(|| damaged(CLUSTER, "the origin cannot be read"))
    }

    /// Lists the reasons why the cluster cannot be made mixed for etcd of this version, as messages
    /// for the operator.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does.
    pub fn obstacles_to_reopen(&self, version: Version) -> Result<Vec<String>, Fault> {
        let check = ReopenCheck {
            view: &**self.snapshot.view(),
            members: &self.members,
            alarms: &self.alarms,
            auth: &self.auth,
            limits: &self.limits,
            registry: &self.registry,
            downgrade: self.downgrade,
            level: self.level,
            mixed_version: self.mixed_version,
        };
        check.blockers(version.without_patch())
    }
}

impl ApplyContext<'_> {
    /// Stores the etcd version from which the cluster migrated, if the level supports that.
    pub(crate) fn store_origin(&mut self, version: Version) {
        if self.level >= Level::CORRECTED {
            self.batch.tables_mut().put(CLUSTER, ORIGIN, format!("{version}").into_bytes());
        }
    }

    /// Applies a command built by [`ClusterTransition::command`].
    pub(crate) fn apply_transition(
        &mut self,
        command: &Command,
        transition: ClusterTransition,
        proposed_digest: MembersDigest,
    ) -> Result<Result<Outcome, Refusal>, Fault> {
        let current_digest = MembersDigest::of(self.members.current.keys());
        if proposed_digest != current_digest || !self.can_apply_transition(transition)? {
            return Ok(Err(Refusal::Unsupported));
        }
        // A transition never has to detach keys from missing leases, because the levels before and
        // after it both follow the rules in `apply/imported.rs`. So all changes fit into one batch,
        // except for the removal of lease checkpoints.
        match transition {
            ClusterTransition::Finish => {
                self.store_versions(
                    CommonVersion { version: NEWEST_ETCD, level: Level::MIGRATION },
                    None,
                );
            }
            ClusterTransition::Reopen(version) => {
                self.remove_checkpoints(command)?;
                self.prepare_v2_for_reopen()?;
                self.batch.tables_mut().delete(CLUSTER, BACKUPS);
                self.batch.tables_mut().delete(CLUSTER, ORIGIN);
                self.batch.tables_mut().delete(CLUSTER, REGISTRY);
                self.registry = Arc::default();
                if is_first_auth_revision(AUTH, AUTH_REVISION, &self.auth.revision().to_be_bytes())
                {
                    self.batch.tables_mut().delete(AUTH, AUTH_REVISION);
                }
                self.store_versions(CommonVersion { version, level: Level::FIRST }, Some(version));
            }
        }
        // The cached permission checks were made under the rules of another level.
        *self.lease_writers = LeaseWriterCache::default();
        // A peer that lacks this entry must get a snapshot, because it may not be able to apply
        // older entries.
        self.set_floor();
        Ok(Ok(Outcome::Done))
    }

    fn can_apply_transition(&self, transition: ClusterTransition) -> Result<bool, Fault> {
        let ClusterTransition::Reopen(version) = transition else {
            return Ok(self.level == Level::FIRST);
        };
        let check = ReopenCheck {
            view: self.batch.tables(),
            members: &self.members,
            alarms: &self.alarms,
            auth: &self.auth,
            limits: &self.limits,
            registry: &self.registry,
            downgrade: self.downgrade,
            level: self.level,
            mixed_version: self.mixed_version,
        };
        Ok(check.blockers(version)?.is_empty())
    }
}

/// Returns whether etcd of this version can parse a peer URL that etcdd accepts.
pub(super) fn can_etcd_parse(url: &str, version: Version) -> bool {
    let Some((scheme, rest)) = url.trim().split_once(':') else { return false };
    match scheme.to_ascii_lowercase().as_str() {
        "http" | "https" => true,
        // etcd 3.4 and early 3.5 releases require a host and a port even for a Unix socket.
        "unix" | "unixs" => {
            let is_address = |address: &str| address.contains(':') && !address.contains('/');
            version >= Version::etcd(6) || rest.strip_prefix("//").is_some_and(is_address)
        }
        _ => false,
    }
}

/// The state that determines whether a cluster can be made mixed. It is borrowed from the
/// published state or from the apply context.
struct ReopenCheck<'a> {
    view: &'a dyn View,
    members: &'a Members,
    alarms: &'a Alarms,
    auth: &'a Auth,
    limits: &'a Limits,
    registry: &'a Registry,
    downgrade: Option<Version>,
    level: Level,
    mixed_version: Option<Version>,
}

impl ReopenCheck<'_> {
    fn blockers(&self, version: Version) -> Result<Vec<String>, Fault> {
        let etcd = format!("etcd {}.{}", version.major, version.minor);
        let mut blockers = Vec::new();
        if !(OLDEST_ETCD..=NEWEST_ETCD).contains(&version) {
            blockers.push(format!("{etcd} cannot be a member: choose a version from 3.4 to 3.7"));
        }
        if let Some(Version { major, minor, .. }) = self.mixed_version {
            blockers.push(format!(
                "the cluster is mixed (etcd {major}.{minor}): run `etcdctl migrate finish` first"
            ));
        } else if self.level < Level::MIGRATION {
            blockers.push(format!(
                "the cluster uses command level {}, and needs level {}: upgrade all members, and \
                 run `etcdctl upgrade finish`",
                self.level,
                Level::MIGRATION
            ));
        }
        blockers.extend(v2::reopen_blocker(self.view, version)?.map(String::from));
        blockers.extend(self.limits.obstacle().map(String::from));
        blockers.extend(registry::reopen_blocker(self.registry).map(String::from));
        for member in self.members.current.values() {
            for url in member.peer_urls.iter().filter(|url| !can_etcd_parse(url, version)) {
                let id = member.id;
                blockers
                    .push(format!("{etcd} cannot parse the peer URL {url}: update member {id:x}"));
            }
        }
        let learners = self.members.current.len() - self.members.voters();
        if learners > learner_limit(Level::FIRST, Some(version), usize::MAX) {
            blockers.push(format!(
                "{etcd} allows one learner, and the cluster has {learners}: promote or remove some"
            ));
        }
        if version == OLDEST_ETCD && self.auth.is_enabled() {
            blockers.push(format!("{etcd} cannot be a member with authentication: disable it"));
        }
        if let Some(target) = self.downgrade {
            blockers.push(format!("a downgrade to {target} is enabled: cancel it"));
        }
        if self.alarms.any(AlarmType::Corrupt) {
            blockers.push("the alarm CORRUPT is active: repair or replace the member".into());
        }
        Ok(blockers)
    }
}
