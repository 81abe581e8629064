//! Builds the member inventory for `etcdctl migrate`: the endpoint at which each member responds,
//! and whether it runs etcd or etcdd.

use std::fmt;
use std::time::Duration;

use client::{Client, Code, Consistency, Error, Reason};
use proto::etcdserverpb::{Member, MemberListResponse, StatusResponse};
use proto::migratepb::{self, MemberProgram};

use crate::member_queries::{find_out_of_service, is_from, query_all};
use crate::shell::endpoints_flag;

/// The default timeout for slow operations. It is enough for a member to hash 8 GiB.
const WORK_TIMEOUT: Duration = Duration::from_secs(120);

/// Options for the migration commands. A member counts as reachable if it responds within the
/// client's own timeout.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MigrateOptions {
    /// The timeout for slow operations: hashing, and finishing or reopening the migration.
    pub work_timeout: Duration,
    /// The timeout for an HTTP request to a member.
    pub http_timeout: Duration,
    /// The TLS settings for HTTP requests.
    pub tls: Option<tls::Settings>,
    /// The free disk space of a member, if known.
    pub free_bytes: Option<u64>,
    /// The space that must stay free on that disk for a member to accept writes.
    pub reserved_bytes: u64,
    /// The flags to add to suggested `etcdctl` commands. If empty, the client's endpoints are used.
    pub etcdctl_flags: Vec<String>,
}

impl Default for MigrateOptions {
    fn default() -> Self {
        let http_timeout = Duration::from_secs(5);
        Self {
            work_timeout: WORK_TIMEOUT,
            http_timeout,
            tls: None,
            free_bytes: None,
            reserved_bytes: 0,
            etcdctl_flags: Vec::new(),
        }
    }
}

/// An error from checking, finishing or reopening a migration.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum MigrateError {
    /// A request failed.
    #[error(transparent)]
    Client(#[from] Error),
    /// A member sent an invalid response.
    #[error("cannot read the answer of a member: {0}")]
    InvalidResponse(String),
    /// The members had different compacted revisions on every attempt to compare their hashes.
    #[error(
        "cannot compare hashes, because the members have compacted different revisions: repeat \
         the command when the compaction has ended"
    )]
    Compacting,
    /// The responding member is out of service: it votes, but serves no clients. The message is
    /// from its status.
    #[error("{0}; repeat this command at another member")]
    OutOfService(String),
    /// The migration cannot be finished, for the given reasons. etcd members can still join the
    /// cluster.
    #[error("cannot finish: {0}")]
    CannotFinish(String),
    /// The cluster cannot be reopened to etcd, for the given reasons.
    #[error("cannot reopen: {0}")]
    CannotReopen(String),
}

/// The server software that a member runs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberSoftware {
    /// etcd, with its version.
    Etcd(String),
    /// etcdd.
    Etcdd,
    /// The member does not respond.
    Unreachable,
}

impl MemberSoftware {
    fn from_proto(member: &MemberProgram) -> Self {
        match member.program() {
            migratepb::Program::Etcd => Self::Etcd(member.etcd_release.clone()),
            migratepb::Program::Etcdd => Self::Etcdd,
            _ => Self::Unreachable,
        }
    }

    /// Returns etcd's major, minor and patch version, ignoring a suffix such as `-rc.1`.
    pub(super) fn release(&self) -> Option<[u16; 3]> {
        let Self::Etcd(version) = self else { return None };
        let numbers = version.split(['-', '+']).next()?.split('.');
        let numbers: Option<Vec<u16>> = numbers.map(|number| number.parse().ok()).collect();
        numbers?.try_into().ok()
    }
}

impl fmt::Display for MemberSoftware {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Etcd(version) => write!(f, "etcd {version}"),
            Self::Etcdd => f.write_str("etcdd"),
            Self::Unreachable => f.write_str("unreachable"),
        }
    }
}

/// All members of a cluster.
pub(super) struct ClusterInventory {
    pub(super) members: Vec<InventoryEntry>,
    /// A connection to a member that runs etcdd. That member is a learner only if no responding
    /// voter runs etcdd.
    pub(super) etcdd_member: Option<RespondingEndpoint>,
    /// The etcd version that may join the cluster, according to `etcdd_member`. `None` if there is
    /// no such member, or if the cluster accepts only etcdd.
    pub(super) joinable_etcd_version: Option<String>,
    /// The flags that direct an `etcdctl` command to this cluster.
    pub(super) etcdctl_flags: Vec<String>,
}

pub(super) struct InventoryEntry {
    pub(super) list_entry: Member,
    pub(super) software: MemberSoftware,
    /// `None` if the member responds at no known endpoint.
    pub(super) connection: Option<RespondingEndpoint>,
}

/// An endpoint that has responded, with its status.
#[derive(Clone)]
pub(super) struct RespondingEndpoint {
    pub(super) endpoint: String,
    /// A client for this endpoint only, with [`MigrateOptions::work_timeout`] as its timeout.
    pub(super) client: Client,
    pub(super) status: StatusResponse,
}

impl ClusterInventory {
    /// Requests the status of all members. Every member that responds is assumed to run etcd, until
    /// [`Self::find_etcdd`] corrects that.
    pub(super) async fn collect(
        client: &Client,
        options: &MigrateOptions,
    ) -> Result<Self, MigrateError> {
        let mut list = list_members(client).await?;
        list.members.sort_by_key(|member| member.id);
        let query = |endpoint| Some(connect(client, endpoint, options));
        let results = query_all(&list, client.endpoints(), query).await;
        let results: Vec<_> = results.into_iter().map(|(_, result)| result).collect();
        let is_denied =
            |error: &&Error| matches!(error.reason(), Reason::PermissionDenied | Reason::UserEmpty);
        if let Some(error) =
            results.iter().filter_map(|candidate| candidate.as_ref().err()).find(is_denied)
        {
            return Err(error.clone().into());
        }
        let cluster_id = list.header.unwrap_or_default().cluster_id;
        let entry = |list_entry: Member| {
            let mut connections = results.iter().flatten();
            let connection =
                connections.find(|candidate| is_from(&candidate.status, cluster_id, list_entry.id));
            let version = connection.map(|connection| connection.status.version.clone());
            let software = version.map_or(MemberSoftware::Unreachable, MemberSoftware::Etcd);
            InventoryEntry { list_entry, software, connection: connection.cloned() }
        };
        let members = list.members.into_iter().map(entry).collect();
        let etcdctl_flags = match options.etcdctl_flags.is_empty() {
            true => vec![endpoints_flag(client.endpoints())],
            false => options.etcdctl_flags.clone(),
        };
        Ok(Self { members, etcdd_member: None, joinable_etcd_version: None, etcdctl_flags })
    }

    /// Finds a member that runs etcdd, and asks it which software each member runs.
    pub(super) async fn find_etcdd(&mut self) -> Result<(), MigrateError> {
        let mut connections: Vec<RespondingEndpoint> = self.connections().cloned().collect();
        // Only etcdd can be out of service. Such a member serves no RPC except `Status`, so it
        // cannot be queried below.
        for member in &mut self.members {
            if member.connection.as_ref().is_some_and(is_out_of_service) {
                member.software = MemberSoftware::Etcdd;
            }
        }
        connections.retain(|connection| !is_out_of_service(connection));
        connections.sort_by_key(|connection| connection.status.is_learner);
        let mut last_error = None;
        for connection in connections {
            let migration = match connection.client.migrate_status().await {
                Ok(status) => status,
                Err(error) if is_unsupported(&error) => continue,
                Err(error) => {
                    last_error = Some(error);
                    continue;
                }
            };
            for member in &mut self.members {
                let id = member.list_entry.id;
                if let Some(reported) = migration.members.iter().find(|reported| reported.id == id)
                {
                    member.software = MemberSoftware::from_proto(reported);
                }
            }
            self.etcdd_member = Some(connection);
            self.joinable_etcd_version = migration.open_for;
            return Ok(());
        }
        last_error.map_or(Ok(()), |error| Err(error.into()))
    }

    pub(super) fn connections(&self) -> impl Iterator<Item = &RespondingEndpoint> {
        self.members.iter().filter_map(|member| member.connection.as_ref())
    }
}

/// Returns whether the member is out of service, because it has detected that its data is wrong.
pub(super) fn is_out_of_service(connection: &RespondingEndpoint) -> bool {
    find_out_of_service(&connection.status.errors).is_some()
}

/// Formats a member's ID and name for use in a message.
pub(super) fn display_name(id: u64, name: &str) -> String {
    match name {
        "" => format!("member {id:x}"),
        name => format!("member {id:x} ({})", go::escape(name)),
    }
}

async fn list_members(client: &Client) -> Result<MemberListResponse, MigrateError> {
    let result = client.members(Consistency::Linearizable).await;
    // A member that is out of service rejects every retry of the request. Report that as the cause
    // of the failure.
    if matches!(result, Err(Error::Deadline { last: Some(_) } | Error::Refused { .. }))
        && let Ok(status) = client.status().await
        && let Some(notice) = find_out_of_service(&status.errors)
    {
        return Err(MigrateError::OutOfService(notice.replace(char::is_control, " ")));
    }
    match result {
        // The cluster may have no quorum, so fall back to a serializable read.
        Err(Error::Deadline { .. }) => Ok(client.members(Consistency::Serializable).await?),
        result => Ok(result?),
    }
}

async fn connect(
    client: &Client,
    endpoint: String,
    options: &MigrateOptions,
) -> Result<RespondingEndpoint, Error> {
    let client = client.separate(vec![endpoint.clone()])?;
    let status = client.status().await?;
    Ok(RespondingEndpoint {
        endpoint,
        client: client.with_timeout(Some(options.work_timeout)),
        status,
    })
}

/// Returns whether `error` is how etcd rejects a migration RPC, which it does not implement.
fn is_unsupported(error: &Error) -> bool {
    let Error::Refused { code, reason, .. } = error else { return false };
    *code == Code::Unimplemented || *reason == Reason::NotSupportedForLearner
}
